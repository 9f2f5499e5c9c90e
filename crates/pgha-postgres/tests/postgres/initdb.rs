//! A data directory is created atomically, distinguished from foreign directories, and readable
//! offline.

use std::os::unix::fs::PermissionsExt;

use nix::sys::signal::Signal;
use pgha_core::TimelineId;
use pgha_data::control::ClusterState;
use pgha_data::existing::{read_server_settings, stored_slots, stored_superusers};
use pgha_data::{DataDirectory, Marker};
use pgha_postgres::{InitdbOptions, JobError, PostInit, initdb};

use crate::common::{self, Node, PASSWORD, execute, initdb_options, installation, parameters};

/// Runs an `initdb` that must fail, and returns its error.
async fn initdb_error(node: &Node, options: &InitdbOptions) -> JobError {
    let made = initdb(&installation(), &node.layout, options).await;
    made.unwrap_err()
}

#[test]
fn creates_cluster_without_leftovers() {
    common::run(async {
        let node = Node::new("n1");
        let data_dir = &node.layout.data_dir;
        assert_eq!(node.inspect(), DataDirectory::Missing);
        std::fs::create_dir(data_dir).unwrap();
        assert_eq!(node.inspect(), DataDirectory::Empty);

        let started = std::time::Instant::now();
        let identifier = node.initdb().await;
        println!("initdb took {:?}", started.elapsed());

        let cluster = node.cluster();
        assert_eq!(cluster.control.system_identifier, identifier);
        assert!(cluster.control.checksums);
        assert_eq!(cluster.control.timeline, TimelineId(1));
        assert!(!Marker::exists(&node.layout.run_dir).unwrap());
        let mode = std::fs::metadata(data_dir).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        let left: Vec<_> = std::fs::read_dir(&node.layout.run_dir).unwrap().collect();
        assert!(left.is_empty(), "{left:?}");

        let again = initdb_error(&node, &initdb_options()).await;
        assert!(matches!(again, JobError::NotEmpty { .. }), "{again}");
    });
}

#[test]
fn refuses_foreign_directory() {
    common::run(async {
        let node = Node::new("n1");
        let data_dir = &node.layout.data_dir;
        std::fs::create_dir(data_dir).unwrap();
        std::fs::write(data_dir.join("thesis.txt"), "years").unwrap();
        let example = "thesis.txt".into();
        assert_eq!(node.inspect(), DataDirectory::NotPostgres { example });
        initdb_error(&node, &initdb_options()).await;
        assert!(data_dir.join("thesis.txt").exists());
        std::fs::write(data_dir.join("PG_VERSION"), "9\n").unwrap();
        let major = "9".into();
        assert_eq!(node.inspect(), DataDirectory::OtherMajor { major });
        let major = installation().version.major;
        std::fs::write(data_dir.join("PG_VERSION"), format!("{major}\n")).unwrap();
        let found = node.inspect();
        assert!(matches!(found, DataDirectory::Corrupt { .. }), "{found:?}");
    });
}

#[test]
fn a_failed_initdb_leaves_no_cluster() {
    common::run(async {
        let node = Node::new("n1");
        let mut options = initdb_options();
        options.locale = "xx_XX.no-such-locale".into();
        let error = initdb_error(&node, &options).await;
        assert!(error.to_string().contains("invalid locale name"), "{error}");
        assert!(!error.to_string().contains(PASSWORD));
        assert!(!node.layout.data_dir.exists());
    });
}

#[test]
fn init_scripts_are_all_or_nothing() {
    common::run(async {
        let node = Node::new("n1");
        let scripts = tempfile::tempdir().unwrap();
        let write =
            |name: &str, text: &str| std::fs::write(scripts.path().join(name), text).unwrap();
        let options = InitdbOptions {
            superuser: "app".into(),
            post_init: Some(PostInit {
                database: "the shop".into(),
                scripts: Some(scripts.path().to_owned()),
                parameters: parameters(&[("work_mem", "1234kB")]),
                host_auth: None,
            }),
            ..initdb_options()
        };
        let create = "step=one; docker_process_sql -c 'CREATE TABLE steps (step text)'";
        write("1.sh", create);
        let insert = "\"${psql[@]}\" -c \"INSERT INTO steps VALUES ('$step')\"";
        write("2.sh", insert);
        write("3.sql", "SELECT nonsense;");
        let error = initdb_error(&node, &options).await;
        assert!(matches!(error, JobError::PostInit(_)), "{error}");
        assert!(error.to_string().contains("nonsense"), "{error}");
        assert!(!node.layout.data_dir.exists());

        let found = node.layout.run_dir.join("found");
        let more = "INSERT INTO steps VALUES (current_database()), (current_setting('work_mem'));";
        write("3.sql", more);
        let copy = format!(
            "COPY (SELECT string_agg(step, ',') FROM steps) TO '{}';",
            found.display()
        );
        write("4.sql", &copy);
        let made = initdb(&installation(), &node.layout, &options).await;
        made.unwrap();
        let found = std::fs::read_to_string(&found).unwrap();
        assert_eq!(found, "one,the shop,1234kB\n");
        assert_eq!(node.cluster().control.state, ClusterState::ShutDown);
    });
}

#[test]
fn reads_superusers_slots_and_settings_from_stopped_cluster() {
    common::run(async {
        let mut node = Node::new("n1");
        node.initdb().await;
        node.settings.parameters = parameters(&[("wal_level", "logical")]);
        node.start(None);
        let session = node.session().await;
        session.ensure_own_role(common::LIMIT).await.unwrap();
        let client = node.client().await;
        let sql = "CREATE ROLE \"Chef de cuisine\" SUPERUSER LOGIN; CREATE ROLE waiter LOGIN; CREATE ROLE group1 SUPERUSER; \
                   CREATE ROLE gone SUPERUSER LOGIN; CREATE ROLE former SUPERUSER LOGIN; ALTER ROLE former NOSUPERUSER; \
                   DROP ROLE gone; ALTER SYSTEM SET work_mem = '7MB'";
        for statement in sql.split("; ") {
            execute(&client, statement).await;
        }
        let slots = "SELECT pg_create_physical_replication_slot('backup', true), \
                     pg_create_physical_replication_slot('idle'), \
                     pg_create_logical_replication_slot('cdc', 'pgoutput')";
        execute(&client, slots).await;
        let everybody = ["postgres", "pgha_sidecar", "Chef de cuisine"];
        node.stop(Signal::SIGINT).await;
        let data_dir = node.layout.data_dir.clone();
        assert_eq!(stored_superusers(&data_dir), everybody);

        let slots = stored_slots(&data_dir).into_iter();
        let slots = slots.map(|slot| (slot.name, slot.is_logical, slot.restart_lsn.is_some()));
        let made = [
            ("backup", false, true),
            ("cdc", true, true),
            ("idle", false, false),
        ];
        let made = made.map(|(name, is_logical, has_wal)| (name.to_owned(), is_logical, has_wal));
        assert_eq!(slots.collect::<Vec<_>>(), made);

        let settings = read_server_settings(&data_dir).unwrap();
        let last = |name: &str| {
            let found = settings.iter().rfind(|given| given.name == name);
            found.map(|given| given.value.clone())
        };
        assert_eq!(last("work_mem").as_deref(), Some("7MB"));
        assert_eq!(last("port"), Some(node.port.to_string()));

        // The catalog gets another file.
        node.start(None);
        let _ready = node.session().await;
        execute(&node.client().await, "VACUUM FULL pg_authid").await;
        node.stop(Signal::SIGINT).await;
        assert_eq!(stored_superusers(&data_dir), everybody);
    });
}

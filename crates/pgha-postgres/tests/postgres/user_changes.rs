//! pgha keeps working whatever operators change for their applications or for all roles.

use nix::sys::signal::Signal;
use pgha_core::{ForkId, Secret, TimelineId};
use pgha_postgres::Session;
use pgha_postgres::session::{SIDECAR_ROLE, SlotSpec};
use tokio_postgres::Client;

use crate::common::{self, LIMIT, Node, PASSWORD, REPLICATION, caught_up, execute, value};

/// Every session-level setting, with an extreme value.
const UNUSUAL: &str = "\
SELECT name, vartype, CASE
 WHEN name = 'DateStyle' THEN 'SQL, DMY' WHEN name = 'TimeZone' THEN 'Asia/Kolkata'
 WHEN name = 'search_path' THEN 'nowhere' WHEN name = 'client_encoding' THEN 'LATIN1'
 WHEN name LIKE '%_preload_libraries' THEN 'missing'
 WHEN vartype = 'bool' THEN CASE boot_val WHEN 'on' THEN 'off' ELSE 'on' END
 WHEN vartype = 'enum' THEN (SELECT max(v) FROM unnest(enumvals) v WHERE v <> boot_val)
 WHEN vartype IN ('integer', 'int64', 'real') THEN CASE boot_val WHEN min_val THEN max_val ELSE min_val END
 END AS value
FROM pg_settings
WHERE context IN ('user', 'superuser') OR name LIKE '%_preload_libraries' AND context <> 'postmaster'";

/// Sets the unusual values of one type, or of all types, for every role. Returns how many
/// PostgreSQL accepted.
async fn set_for_all_roles(client: &Client, vartype: Option<&str>) -> usize {
    let rows = client.query(UNUSUAL, &[]).await.unwrap();
    let mut taken = 0;
    for row in rows {
        let (name, of): (&str, &str) = (row.get(0), row.get(1));
        let value: Option<&str> = row.get(2);
        if let Some(value) = value.filter(|_| vartype.is_none_or(|only| only == of)) {
            let value = value.replace('\'', "''");
            let alter = format!("ALTER ROLE ALL SET {name} = '{value}'");
            taken += usize::from(client.batch_execute(&alter).await.is_ok());
        }
    }
    taken
}

/// Runs the routine operations of a primary's sidecar.
async fn run_primary_tasks(node: &Node) {
    let mut session = node.session().await;
    assert!(!session.probe(LIMIT).await.unwrap().in_recovery);
    session.identify(LIMIT).await.unwrap();
    session.checkpoint(LIMIT).await.unwrap();
    let slot = SlotSpec {
        name: "pgha_t1_n9".into(),
        keep_from: None,
    };
    session.ensure_slots(&[slot], LIMIT).await.unwrap();
    ensure_roles(&session).await;
}

async fn ensure_roles(session: &Session) {
    let password = Secret::new(PASSWORD.to_owned());
    session.ensure_own_role(LIMIT).await.unwrap();
    let made = session.ensure_replication_role(REPLICATION, &password, LIMIT);
    made.await.unwrap();
}

/// Clones and promotes a standby, then rewinds the former primary to it.
async fn fail_over(former: &mut Node, on_former: Session) {
    let (mut next, mut session) = Node::standby("next", former).await;
    caught_up(&on_former, &next, &mut session).await;
    next.stop_receiver(&session).await;
    next.promote(&session, 1, 2).await;
    let fork = ForkId::from("x");
    let noted = session.create_fork_row(TimelineId(2), &fork, LIMIT).await;
    noted.unwrap();
    session.checkpoint(LIMIT).await.unwrap();
    drop(on_former);
    former.stop(Signal::SIGINT).await;
    former.rewind(&next).await.unwrap();
}

/// A hot standby rejects every query in a serializable session.
#[test]
fn role_defaults_do_not_affect_pgha_sessions() {
    common::run(async {
        let (mut a, on_a) = Node::primary("a").await;
        ensure_roles(&on_a).await;
        let client = a.client().await;
        let (b, mut on_b) = Node::standby("b", &a).await;
        for vartype in ["bool", "enum", "integer", "real", "string"] {
            let taken = set_for_all_roles(&client, Some(vartype)).await;
            assert!(taken > 0, "{vartype}");
            caught_up(&on_a, &b, &mut on_b).await;
            run_primary_tasks(&a).await;
            let mut session = b.session().await;
            assert!(session.probe(LIMIT).await.unwrap().in_recovery);
            session.identify(LIMIT).await.unwrap();
            session.fork_rows(LIMIT).await.unwrap();
            execute(&client, "ALTER ROLE ALL RESET ALL").await;
        }

        let all = set_for_all_roles(&client, None).await;
        assert!(all > 100, "{all}");
        ensure_roles(&on_a).await;
        fail_over(&mut a, on_a).await;
    });
}

/// Operators drop, rename and close the `postgres` database, and CREATE DATABASE needs `template1`
/// to be unused.
#[test]
fn works_without_the_postgres_database() {
    common::run(async {
        let (mut a, on_a) = Node::primary("a").await;
        ensure_roles(&on_a).await;
        execute(&a.client().await, "CREATE DATABASE app").await;
        let client = a.client_in("app").await;
        execute(&client, "DROP DATABASE postgres WITH (FORCE)").await;
        let on_a = a.session().await;
        ensure_roles(&on_a).await;
        execute(&client, "CREATE DATABASE other").await;

        // As with an outdated extension, new sessions in the remaining database get an error.
        let map = "SELECT format('%s/base/%s/pg_filenode.map', current_setting('data_directory'), oid) \
                   FROM pg_database WHERE datname = 'app'";
        let map: String = value(&client, map).await;
        std::fs::rename(&map, format!("{map}.away")).unwrap();
        let mut in_template = a.session().await;
        assert!(!in_template.probe(LIMIT).await.unwrap().in_recovery);
        let error = in_template.database_error().unwrap();
        assert!(
            error.contains("\"app\"") && error.contains("pg_filenode.map"),
            "{error}"
        );
        drop(in_template);
        std::fs::rename(format!("{map}.away"), &map).unwrap();

        fail_over(&mut a, on_a).await;
    });
}

/// Simulates policies that expire passwords or disable unused superusers.
#[test]
fn role_change_is_detected_and_session_still_opens() {
    common::run(async {
        let (node, session) = Node::primary("a").await;
        ensure_roles(&session).await;
        let names = [SIDECAR_ROLE, REPLICATION];
        let made = session.roles_fingerprint(&names, LIMIT).await.unwrap();
        let client = node.client().await;
        for change in [
            format!("ALTER ROLE {REPLICATION} VALID UNTIL '2020-01-01'"),
            format!("ALTER ROLE {REPLICATION} CONNECTION LIMIT 0"),
            format!("ALTER ROLE {REPLICATION} SET statement_timeout = '1ms'"),
            format!("CREATE ROLE app; GRANT {SIDECAR_ROLE} TO app"),
            format!("ALTER ROLE {SIDECAR_ROLE} NOLOGIN"),
            format!("ALTER ROLE {SIDECAR_ROLE} NOSUPERUSER"),
            "REVOKE CONNECT ON DATABASE postgres FROM PUBLIC, pgha_replication".to_owned(),
        ] {
            execute(&client, &change).await;
            let found = session.roles_fingerprint(&names, LIMIT).await;
            assert_ne!(found.unwrap_or_default(), made, "{change}");
            let session = node.session().await;
            ensure_roles(&session).await;
        }
        let is_member = format!("SELECT pg_has_role('app', '{SIDECAR_ROLE}', 'MEMBER')");
        let is_member: bool = value(&client, &is_member).await;
        assert!(!is_member, "a superuser by membership");
        execute(&client, "ALTER ROLE postgres NOLOGIN").await;
        assert!(!node.session().await.probe(LIMIT).await.unwrap().in_recovery);
    });
}

/// The prober checks its privileges only after such a probe.
#[test]
fn probe_reveals_lost_privileges() {
    common::run(async {
        let (node, _) = Node::primary("a").await;
        let client = node.client().await;
        // Without its own role, as in adopted data, the sidecar logs in as the superuser.
        execute(&client, &format!("DROP ROLE {SIDECAR_ROLE}")).await;
        let session = node.session().await;
        for change in ["ALTER ROLE {} NOSUPERUSER", "DROP ROLE {}"] {
            ensure_roles(&session).await;
            let mut own = node.session().await;
            assert!(!own.probe(LIMIT).await.unwrap().has_hidden_processes);
            execute(&client, &change.replace("{}", SIDECAR_ROLE)).await;
            let probe = own.probe(LIMIT).await;
            assert!(
                probe.ok().is_none_or(|probe| probe.has_hidden_processes),
                "{change}"
            );
            assert!(own.has_lost_privileges(LIMIT).await, "{change}");
        }
    });
}

/// Each library release may change a collation.
#[test]
fn stale_collation_version_is_reported() {
    common::run(async {
        let (node, session) = Node::primary("a").await;
        ensure_roles(&session).await;
        let client = node.client().await;
        let icu = "SELECT collname FROM pg_collation WHERE collname = 'en-x-icu'";
        if client.query(icu, &[]).await.unwrap().is_empty() {
            // Built without ICU, the only library that has versions in every container.
            return;
        }
        execute(&client, "CREATE DATABASE \"my shop\"").await;
        let client = node.client_in("my shop").await;
        let fill = "CREATE TABLE t (a text COLLATE \"en-x-icu\" PRIMARY KEY);
             UPDATE pg_collation SET collversion = '1' WHERE collname = 'en-x-icu'";
        execute(&client, fill).await;
        let found = session.stale_collation_versions(true, None, LIMIT).await;
        let found = found.unwrap();
        assert_eq!(found.keys().collect::<Vec<_>>(), ["my shop"]);
        for statement in &found["my shop"] {
            execute(&client, statement).await;
        }
        let found = session.stale_collation_versions(true, None, LIMIT).await;
        assert!(found.unwrap().is_empty());
    });
}

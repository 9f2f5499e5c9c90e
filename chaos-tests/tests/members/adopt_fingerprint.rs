//! Seen from outside, an adopted server differs from the old one only as the dry run has listed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use pgha_harness::account::Certificate;
use pgha_harness::cluster::FORMATION_TIMEOUT;
use pgha_harness::plain::{self, PlainPostgres};
use pgha_harness::{Cluster, ClusterOptions, wait};

use crate::adopt::adopt_plan;
use crate::helpers::{TIMEOUT, assert_prints, path_string};

/// Names a directory with further configurations to adopt, each a subdirectory with `postgresql.conf`
/// and `pg_hba.conf`.
const MORE_CONFIGURATIONS: &str = "PGHA_TEST_CONFIGURATIONS";
/// Lets the test in, whatever rules follow.
const RULES: &str = "local all postgres scram-sha-256\nhost all postgres 127.0.0.1/32 md5\n";

/// Properties by the names that the dry run gives them.
type Fingerprint = BTreeMap<String, String>;

/// What the old server's clients know of it.
struct Outside {
    port: u16,
    directory: PathBuf,
    certificate: Certificate,
}

impl Outside {
    fn psql(&self, cluster: &Cluster, host: &str, sql: &str) -> anyhow::Result<String> {
        let (port, root) = (self.port, self.certificate.certificate.display());
        let target = format!(
            "host={host} port={port} user=postgres password={} sslmode=verify-ca sslrootcert={root}",
            plain::PASSWORD
        );
        plain::run_binary(&cluster.account, "psql", &["-XAtc", sql, &target])
    }

    fn fingerprint(&self, cluster: &Cluster) -> anyhow::Result<Fingerprint> {
        // Another member has its own data directory, and PostgreSQL derives the internal values.
        let sql = "SELECT name, setting FROM pg_settings \
                   WHERE context <> 'internal' AND name <> 'data_directory' \
                   UNION SELECT 'added roles', string_agg(rolname, ',' ORDER BY rolname) FROM pg_roles \
                   UNION SELECT 'added schema', count(*)::text FROM pg_namespace \
                   UNION SELECT 'client address', inet_client_addr()::text";
        let rows = self.psql(cluster, "127.0.0.1", sql)?;
        let rows = rows.lines().filter_map(|row| row.split_once('|'));
        let mut found: Fingerprint = rows.map(|(a, b)| (a.to_owned(), b.to_owned())).collect();
        let sockets = path_string(&self.directory);
        let socket = fs::metadata(format!("{sockets}/.s.PGSQL.{}", self.port))?;
        let pid = fs::read_to_string(self.directory.join("server.pid"))?;
        let without_password = ["-Xwc", "", "-Upostgres", "-h", &sockets, "-p"];
        let port = self.port.to_string();
        let without_password = [&without_password[..], &[&port]].concat();
        let is_open = plain::run_binary(&cluster.account, "psql", &without_password).is_ok();
        let runs = Path::new("/proc").join(pid.trim()).exists();
        let user = self.psql(cluster, &sockets, "SELECT current_user")?;
        let local = format!("{user} {:o} {is_open} {runs}", socket.mode());
        found.insert("local clients".to_owned(), local);
        Ok(found)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_difference_is_listed() -> anyhow::Result<()> {
    let Some(directory) = std::env::var_os(MORE_CONFIGURATIONS) else {
        return adopt("work_mem = 7MB\nfull_page_writes = off\n", "").await;
    };
    for entry in fs::read_dir(directory)? {
        let directory = entry?.path();
        let read = |name| fs::read_to_string(directory.join(name));
        let adopted = adopt(&read("postgresql.conf")?, &read("pg_hba.conf")?).await;
        adopted.with_context(|| directory.display().to_string())?;
    }
    Ok(())
}

/// n2 has the old server, and n1 the empty cluster of a package.
async fn adopt(settings: &str, rules: &str) -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(2).with_secret())?;
    let [empty, data] = [0, 1].map(|index| cluster.members[index].postgres_directory());
    drop(PlainPostgres::init(&cluster.account, &empty, 1)?);
    let directory = cluster.scratch.path().join("local");
    cluster.account.create_dir(&directory, 0o755)?;
    let outside = Outside {
        port: cluster.members[1].addresses.read_write.port(),
        certificate: Certificate::generate(&directory, &cluster.account)?,
        directory,
    };
    let mut old = PlainPostgres::init(&cluster.account, &data, outside.port)?;
    let included = outside.directory.join("site.conf");
    cluster.account.write_file(&included, b"", 0o644)?;
    let settings = format!("{settings}\ninclude '{}'\n", included.display());
    fs::write(data.join("postgresql.conf"), settings)?;
    fs::write(data.join("pg_hba.conf"), format!("{RULES}{rules}"))?;
    old.set("unix_socket_directories", &path_string(&outside.directory));
    old.set("unix_socket_permissions", "0770");
    let pid_file = outside.directory.join("server.pid");
    old.set("external_pid_file", &path_string(&pid_file));
    old.start(Some(&outside.certificate)).await?;
    old.target().run("CREATE TABLE kept ()").await?;
    let before = outside.fingerprint(&cluster)?;
    let plan = adopt_plan(&cluster, "n2")?;
    let listed = plan["differences"].as_array().into_iter().flatten();
    let listed: BTreeSet<_> = listed.filter_map(|it| it["name"].as_str()).collect();
    old.stop()?;

    cluster.restart_stopped()?;
    cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    ensure!(empty.with_file_name("postgres.before-pgha-1").exists());
    let ctl = cluster.ctl();
    for (primary, text) in [("n2", "already the primary"), ("n1", "n1")] {
        assert_prints(&ctl, &["switchover", "--to", primary, "--yes"], &[text]).await?;
        cluster.wait_healthy(TIMEOUT).await?;
        wait::until("the same server", TIMEOUT, || async {
            let mut after = outside.fingerprint(&cluster)?;
            after.retain(|name, now| before.get(name) != Some(now) && !listed.contains(&**name));
            ensure!(after.is_empty(), "not listed: {after:?}");
            Ok(())
        })
        .await?;
    }
    assert_prints(&ctl, &["member", "add", "n1"], &["already a member"]).await?;

    fs::write(included, "work_mem = 123MB")?;
    fs::remove_file(&outside.certificate.key)?;
    let words = [
        "work_mem are not in effect",
        "lacks the server's certificate",
    ];
    wait::until("both findings", TIMEOUT, || async {
        let printed = ctl.run(&["doctor"]).await?.stdout;
        ensure!(words.iter().all(|it| printed.contains(it)), "{printed}");
        Ok(())
    })
    .await?;
    cluster.finish();
    Ok(())
}

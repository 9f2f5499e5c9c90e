//! Adoption of existing data directories: what a server keeps, and what prevents adoption.

use std::path::Path;
use std::process::Stdio;

use pgha_harness::cluster::FORMATION_TIMEOUT;
use pgha_harness::plain::{self, PlainPostgres};
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, wait};
use serde_json::Value;

use crate::helpers::{TIMEOUT, run_as, set, until_prints, until_value};

/// Returns the target with the password from before the adoption.
pub(crate) fn with_old_password(target: Target) -> Target {
    Target {
        password: plain::PASSWORD.to_owned(),
        ..target
    }
}

async fn wait_for_rows(cluster: &Cluster, name: &str, rows: i64) -> anyhow::Result<()> {
    let server = with_old_password(cluster.direct(name)?);
    until_value(&server, "SELECT count(*) FROM kept", &rows).await
}

/// Starts a plain server with 1000 rows in a member's data directory.
async fn old_server(cluster: &mut Cluster, name: &str) -> anyhow::Result<PlainPostgres> {
    let directory = cluster.member(name)?.postgres_directory();
    let mut server = PlainPostgres::init(&cluster.account, &directory, cluster.ports.take()?)?;
    server.start(None).await?;
    server.target().run(ROWS).await?;
    Ok(server)
}

const ROWS: &str = "CREATE TABLE kept AS SELECT generate_series(1, 1000) AS n";

/// The first member by name has no data, and must not run `initdb`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_server_becomes_the_first_primary() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(3))?;
    old_server(&mut cluster, "n2").await?.stop()?;
    cluster.restart_stopped()?;
    let status = cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    assert_eq!(status.primary.as_deref(), Some("n2"), "{status:?}");
    assert_eq!(status.sync.mode, "sync", "it has gained automatic failover");
    for name in cluster.names() {
        wait_for_rows(&cluster, &name, 1000).await?;
    }
    let ctl = cluster.ctl();
    ctl.run_ok(&["switchover", "--to", "n1", "--yes"]).await?;
    let insert = "INSERT INTO kept VALUES (0)";
    with_old_password(cluster.read_write("n3")?)
        .run(insert)
        .await?;
    wait_for_rows(&cluster, "n2", 1001).await?;
    cluster.finish();
    Ok(())
}

fn touch(cluster: &Cluster, directory: &Path) -> anyhow::Result<()> {
    cluster
        .account
        .write_file(&directory.join("canary"), b"", 0o600)
}

/// n2 was the primary and n3 its standby. n1 has a copy that diverged on the same timeline, which
/// PostgreSQL itself would allow to stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_is_kept_and_a_diverged_copy_is_moved_aside() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(3))?;
    let mut primary = old_server(&mut cluster, "n2").await?;
    let standby = cluster.member("n3")?.postgres_directory();
    let mut standby_server = primary.base_backup(&standby, cluster.ports.take()?, true)?;
    standby_server.start(None).await?;
    let diverged = cluster.member("n1")?.postgres_directory();
    let mut diverged_server = primary.base_backup(&diverged, cluster.ports.take()?, false)?;
    diverged_server.start(None).await?;
    diverged_server
        .target()
        .run("INSERT INTO kept VALUES (-1)")
        .await?;
    diverged_server.stop()?;
    let more = "INSERT INTO kept SELECT generate_series(1001, 50000)";
    primary.target().run(more).await?;
    primary.stop()?;
    standby_server.stop()?;
    for directory in [&primary.directory, &diverged, &standby] {
        touch(&cluster, directory)?;
    }

    cluster.restart_stopped()?;
    let status = cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    assert_eq!(status.primary.as_deref(), Some("n2"), "{status:?}");
    for name in cluster.names() {
        wait_for_rows(&cluster, &name, 50_000).await?;
    }
    assert!(standby.join("canary").exists(), "the standby was copied");
    let aside = diverged.with_file_name("postgres.before-pgha-1");
    assert!(aside.join("canary").exists(), "the twin's data is kept");
    let log = cluster.member("n1")?.log_text();
    assert!(log.contains(&format!("{}", aside.display())), "{log}");
    cluster.finish();
    Ok(())
}

/// The others must not mistake it for a member without data and create a new database.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_data_stops_formation() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(2))?;
    let directory = cluster.member("n2")?.postgres_directory();
    let port = cluster.ports.take()?;
    drop(PlainPostgres::init(&cluster.account, &directory, port)?);
    let control = directory.join("global/pg_control");
    let content = std::fs::read(&control)?;
    std::fs::write(&control, &content[..100])?;
    cluster.member_mut("n1")?.start()?;

    let refused = run_as(&cluster, cluster.member("n2")?).await?;
    let shown = format!("postgres.data_dir = {}", directory.display());
    refused.assert_fatal_error(1, &[&shown, "is corrupt", "restore it or move it aside"])?;
    let at = cluster.member("n1")?.addresses.raft;
    cluster
        .wait_for_formation_reason(at, "peer_missing", &["n2"])
        .await?;
    assert!(!cluster.member("n1")?.postgres_directory().exists());

    std::fs::write(&control, &content)?;
    cluster.member_mut("n2")?.start()?;
    let status = cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    assert_eq!(status.primary.as_deref(), Some("n2"), "{status:?}");
    cluster.finish();
    Ok(())
}

/// The server was killed, and another host has an old copy of its data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crashed_server_is_adopted_and_a_later_member_clones_it() -> anyhow::Result<()> {
    let options = ClusterOptions::new(1);
    let mut cluster = Cluster::prepare(options.clone())?;
    let later = cluster.add_member(&options)?;
    let port = cluster.ports.take()?;
    let directory = cluster.member("n1")?.postgres_directory();
    let mut plain = PlainPostgres::init(&cluster.account, &directory, port)?;
    plain.start(None).await?;
    let old = cluster.member(&later)?.postgres_directory();
    drop(plain.base_backup(&old, port, true)?);
    touch(&cluster, &old)?;
    plain.target().run(ROWS).await?;
    plain.kill();

    cluster.member_mut("n1")?.start()?;
    wait_for_rows(&cluster, "n1", 1000).await?;
    let ctl = cluster.ctl_of("n1")?;
    ctl.run_ok(&["member", "add", &later]).await?;
    cluster.member_mut(&later)?.start()?;
    wait_for_rows(&cluster, &later, 1000).await?;
    let aside = old.with_file_name("postgres.before-pgha-1");
    assert!(aside.join("canary").exists(), "the old copy is kept");
    cluster.finish();
    Ok(())
}

const RULES: &str = "local all all trust\n\
                     host all postgres 127.0.0.1/32 scram-sha-256\n\
                     host all app 127.0.0.0/8 scram-sha-256\n\
                     host all guest 10.0.0.0/8 scram-sha-256\n\
                     host replication all 127.0.0.1/32 scram-sha-256\n";
const SETTINGS: &str =
    "\nlog_min_duration_statement = 1234 # slow\nhot_standby_feedback = on\nmax_connections = 57\n";

/// What `pgha adopt` would do with the data that a member finds.
pub(crate) fn adopt_plan(cluster: &Cluster, name: &str) -> anyhow::Result<Value> {
    let mut command = cluster.account.command(&cluster.binaries.pgha, None);
    command.args(["adopt", "--dry-run", "--output", "json"]);
    let flags = &cluster.member(name)?.flags;
    let output = command.args(flags).current_dir("/").output()?;
    anyhow::ensure!(output.status.success(), "{output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Logs in through a member's port and returns `current_user`.
pub(crate) fn login(cluster: &Cluster, name: &str, user: &str) -> anyhow::Result<String> {
    let port = cluster.member(name)?.addresses.read_write.port();
    let url = format!("postgresql://{user}:{user}@127.0.0.1:{port}/postgres");
    let arguments = ["-XAtc", "SELECT current_user", &url];
    let output = plain::run_binary(&cluster.account, "psql", &arguments)?;
    Ok(output.trim().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_rules_roles_and_slots_are_kept_on_every_member() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(2))?;
    let directory = cluster.member("n2")?.postgres_directory();
    let port = cluster.ports.take()?;
    let mut plain = PlainPostgres::init(&cluster.account, &directory, port)?;
    let conf = directory.join("postgresql.conf");
    let text = std::fs::read_to_string(&conf)? + SETTINGS;
    std::fs::write(&conf, text)?;
    std::fs::write(directory.join("pg_hba.conf"), RULES)?;
    plain.start(None).await?;
    for statement in [
        "CREATE ROLE app LOGIN PASSWORD 'app'",
        "CREATE ROLE guest LOGIN PASSWORD 'guest'",
        "ALTER SYSTEM SET work_mem = '7MB'",
        "SELECT pg_create_physical_replication_slot('backup', true)",
    ] {
        plain.target().run(statement).await?;
    }

    // A dry run while the server is running.
    let plan = adopt_plan(&cluster, "n2")?;
    let stop = plan["first"][0]["command"].as_str().unwrap_or_default();
    assert!(stop.contains("pg_ctl") && stop.contains("stop"), "{plan:#}");
    assert_eq!(plan["port"], port, "{plan:#}");
    assert_eq!(plan["slots"][0], "backup", "{plan:#}");
    let feedback = &plan["cluster_parameters"]["hot_standby_feedback"];
    assert_eq!(feedback, "on", "{plan:#}");
    assert_eq!(plan["parameters"][0]["name"], "fsync", "{plan:#}");
    assert!(conf.exists() && !directory.join("pgha.hba").exists());

    plain.stop()?;
    cluster.restart_stopped()?;
    cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'backup'";
    let slots: i64 = with_old_password(cluster.direct("n2")?)
        .value(slots)
        .await?;
    assert_eq!(slots, 1);
    let switch = ["switchover", "--to", "n1", "--yes"];
    cluster.ctl().run_ok(&switch).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    for name in cluster.names() {
        for (setting, wanted) in [
            ("log_min_duration_statement", "1234ms"),
            ("hot_standby_feedback", "on"),
            ("max_connections", "57"),
            ("work_mem", "7MB"),
            ("fsync", "on"),
        ] {
            let show = format!("SELECT current_setting('{setting}')");
            let found: String = with_old_password(cluster.direct(&name)?)
                .value(&show)
                .await?;
            assert_eq!(found, wanted, "{setting} on {name}");
        }
        assert_eq!(login(&cluster, &name, "app")?, "app");
        let refused = login(&cluster, &name, "guest").map(drop);
        let why = refused.expect_err("guest is elsewhere").to_string();
        assert!(why.contains("pg_hba.conf"), "{why}");
    }

    // Only a leading `reject` overrides the adopted rules, and the others are reported.
    let rules = [
        "postgres.hba.00-tls=hostnossl all app all reject",
        "postgres.hba.10-guest=host all guest all scram-sha-256",
        "postgres.hba.20-rest=host all all all reject",
    ];
    set(&cluster, &rules).await?;
    for name in cluster.names() {
        wait::until("the new rules", TIMEOUT, || async {
            login(&cluster, &name, "guest")?;
            let why = login(&cluster, &name, "app").err().map(|it| it.to_string());
            anyhow::ensure!(why.is_some_and(|why| why.contains("pg_hba.conf rejects")));
            Ok(())
        })
        .await?;
        with_old_password(cluster.read_write(&name)?)
            .run("SELECT 1")
            .await?;
    }
    until_prints(
        &cluster.ctl(),
        &["status"],
        &["allows: `host all all all reject`"],
    )
    .await?;
    cluster.finish();
    Ok(())
}

/// Two managers would start and stop one PostgreSQL against each other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_with_another_manager_is_refused() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(1))?;
    let directory = cluster.member("n1")?.postgres_directory();
    let port = cluster.ports.take()?;
    drop(PlainPostgres::init(&cluster.account, &directory, port)?);
    // Patroni is a script as well.
    let program = cluster.scratch.path().join("patroni");
    let config = cluster.scratch.path().join("patroni.yml");
    cluster.account.write_file(&program, b"read line", 0o644)?;
    let text = format!("postgresql:\n  data_dir: {}\n", directory.display());
    cluster
        .account
        .write_file(&config, text.as_bytes(), 0o644)?;
    let mut command = cluster.account.command("sh", None);
    command.arg(&program).arg(&config).stdin(Stdio::piped());
    let mut manager = command.spawn()?;
    let refused = run_as(&cluster, cluster.member("n1")?).await?;
    let shown = format!("postgres.data_dir = {}", directory.display());
    refused.assert_fatal_error(1, &[&shown, "another tool: patroni is running", "`kill "])?;
    // It exits when its stdin is closed.
    drop(manager.stdin.take());
    manager.wait()?;
    cluster.member_mut("n1")?.start()?;
    cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    cluster.finish();
    Ok(())
}

/// A newer PostgreSQL is installed as well, and is no reason to refuse the data.
#[test]
fn the_binaries_match_the_data_version() -> anyhow::Result<()> {
    let cluster = Cluster::prepare(ClusterOptions::new(1))?;
    let directory = cluster.member("n1")?.postgres_directory();
    drop(PlainPostgres::init(&cluster.account, &directory, 1)?);
    let newer = cluster.scratch.path().join("newer");
    cluster.account.create_dir(&newer, 0o755)?;
    let binaries = [
        "postgres",
        "initdb",
        "pg_basebackup",
        "pg_controldata",
        "pg_ctl",
        "pg_rewind",
        "pg_waldump",
    ];
    for program in binaries {
        let script = b"#!/bin/sh\necho 'postgres (PostgreSQL) 18.99'\n";
        cluster
            .account
            .write_file(&newer.join(program), script, 0o755)?;
    }
    let mut command = cluster.account.command(&cluster.binaries.pgha, None);
    command.env("PATH", format!("{}:/usr/bin:/bin", newer.display()));
    command.args(["adopt", "--dry-run", "--pg-data-dir"]);
    let output = command.arg(&directory).current_dir("/").output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let version = format!("PostgreSQL {},", plain::major()?);
    assert!(stdout.contains(&version), "{output:?}");
    assert!(stdout.contains("LD_PRELOAD"));
    cluster.finish();
    Ok(())
}

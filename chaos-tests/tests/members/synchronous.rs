//! Synchronous replication to replicas, and to `pgha receive` on another host while it keeps up.
//! Losing the primary loses no acknowledged row, and losing a replica blocks writes as the mode
//! specifies.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use pgha_harness::account::Account;
use pgha_harness::member::{Component, Member};
use pgha_harness::process::{self, signal};
use pgha_harness::scratch::Scratch;
use pgha_harness::{Cluster, ClusterOptions, wait};
use tokio::time::timeout;

use crate::helpers::{
    TIMEOUT, assert_settings_refused, kill_primary, others, path_string, primary_first,
    read_write_ports, set, start_load, stop_and_check_load, until_logged, until_prints,
    until_value,
};

/// A commit that waits for a replica does not end in this time.
const BLOCKED_PERIOD: Duration = Duration::from_secs(2);
/// On an idle machine, a frozen standby blocks commits for less than 1.5 s.
const UNBLOCK_TIMEOUT: Duration = Duration::from_secs(6);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_primary_costs_no_acknowledged_row() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let too_many = ["sync.mode=strict", "sync.count=3"];
    assert_settings_refused(
        &cluster,
        &too_many,
        &["sync.count = 3", "more standbys than the 2"],
    )
    .await?;
    cluster.wait_standbys(2).await?;
    let load = start_load(cluster.read_write_except(&[])?, 0).await?;
    for _ in 0..2 {
        load.wait_for_rows(100, TIMEOUT).await?;
        let primary = cluster.primary().await?;
        kill_primary(&mut cluster, &primary).await?;
        load.wait_for_rows(50, TIMEOUT).await?;
        cluster.restart_stopped()?;
        cluster.wait_healthy(TIMEOUT).await?;
        cluster.wait_standbys(2).await?;
    }
    // The old primary may have had more WAL, but no standby had confirmed it.
    let history = cluster.ctl().run_ok(&["history"]).await?.stdout;
    let claims = [
        "none for synchronous commits",
        "unconfirmed",
        "without commits",
    ];
    assert!(claims.iter().any(|it| history.contains(it)), "{history}");
    stop_and_check_load(&cluster, load, true).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_replica_commits_wait_or_go_on() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(ClusterOptions::new(3).with_tls()).await?;
    let primary = cluster.primary().await?;
    let session = cluster.direct(&primary)?.connect(TIMEOUT).await?;
    session.run("CREATE TABLE waits (i int)").await?;
    let each = |act: fn(&Member, Component) -> anyhow::Result<()>| {
        let mut replicas = others(&cluster, &primary).into_iter();
        replicas.try_for_each(|name| act(cluster.member(&name)?, Component::Postgres))
    };

    cluster.set_synchronous(&["sync.mode=strict"], 2).await?;
    each(Member::freeze)?;
    {
        let mut commit = Box::pin(session.run("INSERT INTO waits VALUES (1)"));
        let early = timeout(BLOCKED_PERIOD, &mut commit).await;
        ensure!(early.is_err(), "a commit ended that no replica has");
        each(Member::thaw)?;
        let ended = timeout(TIMEOUT, commit).await;
        ended.context("the commit is still waiting")??;
    }

    // On a plain server, a timeout ends the wait with a success.
    let mut port = cluster.read_write(&primary)?;
    port.tls = Some(cluster.tls()?);
    let encrypted = port.connect(TIMEOUT).await?;
    encrypted.run("SET statement_timeout = '500ms'").await?;
    each(Member::freeze)?;
    let mut commit =
        Box::pin(encrypted.run("DO $$ BEGIN INSERT INTO waits VALUES (3); COMMIT; END $$"));
    let early = timeout(BLOCKED_PERIOD, &mut commit).await;
    let rows: i64 = session.value("SELECT count(*) FROM waits").await?;
    each(Member::thaw)?;
    ensure!(early.is_err() && rows == 1, "{early:?}, {rows} rows");
    // The timeout may still cancel the rest of the block.
    let _ended = timeout(TIMEOUT, commit)
        .await
        .context("the commit is still waiting")?;

    cluster.set_synchronous(&["sync.mode=sync"], 2).await?;
    each(Member::freeze)?;
    let began = Instant::now();
    let goes_on = timeout(TIMEOUT, session.run("INSERT INTO waits VALUES (2)")).await;
    let took = began.elapsed();
    each(Member::thaw)?;
    goes_on.context("it waits for replicas that are away")??;
    ensure!(
        took < UNBLOCK_TIMEOUT,
        "the replicas were let go of after {took:?}"
    );
    cluster.wait_standbys(2).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_lost_new_primary_nor_a_stuck_receiver_blocks_the_failover() -> anyhow::Result<()>
{
    let account = Account::detect()?;
    let files = Scratch::new(&account)?;
    let [hold, script, config] = ["hold", "script", "pgha.yml"].map(|it| files.path().join(it));
    let text = format!("#!/bin/sh\nif rm '{}'; then sleep 60; fi\n", hold.display());
    account.write_file(&script, text.as_bytes(), 0o700)?;
    let text = format!("scripts: {{pre_promote: '{}'}}\n", script.display());
    account.write_file(&config, text.as_bytes(), 0o600)?;
    let options = ClusterOptions::new(3).flag("--config", &path_string(&config));
    let mut cluster = Cluster::start_with(options).await?;
    cluster.wait_standbys(2).await?;
    let load = start_load(cluster.read_write_except(&[])?, 30).await?;

    let [primary, one, other] = primary_first(&cluster).await?;
    let mut receivers = cluster.member(&one)?.backends("walreceiver");
    receivers.extend(cluster.member(&other)?.backends("walreceiver"));
    ensure!(receivers.len() == 2, "{receivers:?}");
    process::signal_all(&receivers, Signal::SIGSTOP);
    let primary = kill_primary(&mut cluster, &primary).await?;
    until_logged(cluster.member(&primary)?, "Kill").await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    cluster.wait_standbys(2).await?;

    // The target is lost after its election, before any standby can follow it.
    let [_, target] = primary_first(&cluster).await?;
    let (ctl, command) = (cluster.ctl(), ["switchover", "--yes", "--to", &target]);
    account.write_file(&hold, b"", 0o600)?;
    let lose_target = async {
        wait::until_true("the promotion", TIMEOUT, || !hold.exists()).await?;
        kill_primary(&mut cluster, &target).await
    };
    tokio::try_join!(ctl.run(&command), lose_target)?;
    load.wait_for_rows(30, TIMEOUT).await?;
    cluster.restart_stopped()?;
    stop_and_check_load(&cluster, load, true).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_that_wait_for_no_replica_are_reported() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.set_synchronous(&["sync.mode=strict"], 2).await?;
    let (primary, ctl) = (cluster.primary().await?, cluster.ctl());
    let server = cluster.direct(&primary)?;
    let alter = async |value: &str| {
        let sql = format!("ALTER SYSTEM SET synchronous_commit = {value}");
        server.run(&sql).await?;
        server.run("SELECT pg_reload_conf()").await
    };
    let cause = format!("{primary} runs with synchronous_commit = local");
    alter("local").await?;
    until_prints(&ctl, &["status"], &[&cause, "a failover may lose data"]).await?;
    alter("on").await?;
    until_prints(&ctl, &["status"], &["each commit waits"]).await?;
    until_prints(&ctl, &["doctor"], &["ALTER SYSTEM set synchronous_commit"]).await?;

    // The default of the database in which pgha works does not hide the server's value.
    server
        .run("ALTER DATABASE postgres SET synchronous_commit = on")
        .await?;
    let own = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
               WHERE usename = 'pgha_sidecar'";
    server.run(own).await?;
    alter("local").await?;
    until_prints(&ctl, &["status"], &[&cause]).await?;
    let doctor = ctl.run(&["doctor"]).await?.stdout;
    ensure!(doctor.contains(&cause), "{doctor}");
    ensure!(!doctor.contains("settings set postgres"), "{doctor}");

    // The Raft leader journals the value as soon as it has the primary's report.
    for name in others(&cluster, &primary) {
        until_prints(&cluster.ctl_of(&name)?, &["status"], &[&cause]).await?;
    }
    set(&cluster, &["postgres.parameters.work_mem=5MB"]).await?;
    kill_primary(&mut cluster, &primary).await?;
    let loss = format!("Data loss: unknown until {primary} returns");
    until_prints(&ctl, &["explain"], &[&loss]).await?;
    cluster.finish();
    Ok(())
}

/// The read-only port routes according to `read.mode`, and a function waits until a replica has a
/// commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_find_what_was_written() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(ClusterOptions::new(3).asynchronous()).await?;
    let primary = cluster.primary().await?;
    let writes = cluster.read_write(&primary)?.connect(TIMEOUT).await?;
    let port = cluster.read_only(&primary)?;
    let is_replica = "SELECT pg_is_in_recovery()";
    assert_settings_refused(
        &cluster,
        &["read.mode=sync"],
        &["read.mode = sync", "sync.mode = async"],
    )
    .await?;
    until_value(&port, is_replica, &true).await?;
    set(&cluster, &["read.mode=primary"]).await?;
    until_value(&port, is_replica, &false).await?;
    let all_have_it = ["sync.mode=sync", "sync.count=2", "read.mode=sync"];
    cluster.set_synchronous(&all_have_it, 2).await?;

    let manual = include_str!("../../../docs/read-replicas.md");
    let mut blocks = manual.split("```sql\n");
    let function = blocks.find(|text| text.starts_with("CREATE FUNCTION"));
    let function = function.and_then(|text| text.split("```").next());
    writes.run(function.context("the manual has it")?).await?;
    writes.run("CREATE TABLE notes (i int)").await?;
    // The primary serves reads while the replicas reconnect for synchronous mode, which would prove
    // nothing.
    let reader = wait::until("a session at a replica", TIMEOUT, || async {
        let session = port.connect(TIMEOUT).await?;
        ensure!(
            session.value::<bool>(is_replica).await?,
            "the primary serves"
        );
        Ok(session)
    })
    .await?;
    for note in 0..50 {
        let insert = format!("INSERT INTO notes VALUES ({note})");
        writes.run(&insert).await?;
        let position: String = writes.value("SELECT pg_current_wal_lsn()::text").await?;
        let waits = format!("SELECT wait_for_commit('{position}')");
        let arrives = reader.value::<bool>(&waits).await?;
        ensure!(arrives, "{position} does not arrive");
        let found: i64 = reader.value("SELECT count(*) FROM notes").await?;
        ensure!(found == note + 1, "{found} of {note}");
    }
    let never = "SELECT wait_for_commit('FFFF/0', '0.3s')";
    ensure!(!reader.value::<bool>(never).await?);
    cluster.finish();
    Ok(())
}

/// A copy that no failover can use must not confirm commits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receiver_with_the_name_of_a_member_is_disconnected() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    let [primary, standby] = primary_first(&cluster).await?;
    let port = cluster.read_write(&primary)?;
    let role = "CREATE ROLE backup LOGIN REPLICATION PASSWORD 'backup'";
    port.run(role).await?;
    cluster.set_synchronous(&["sync.mode=sync"], 2).await?;
    let receives = |name: &str| {
        let address = port.address;
        let (host, port) = (address.ip(), address.port());
        let wal = cluster.scratch.path().join(format!("wal-{name}"));
        std::fs::create_dir(&wal)?;
        let source =
            format!("host={host} port={port} user=backup password=backup application_name={name}");
        let mut receiver = tokio::process::Command::new("pg_receivewal");
        receiver
            .args(["--no-loop", "--synchronous", "--directory"])
            .arg(wal);
        receiver.args(["--dbname", &source]).kill_on_drop(true);
        receiver.spawn().context("pg_receivewal")
    };
    let mut backup = receives("nightly")?;
    let mut stranger = receives(&standby)?;
    let ended = timeout(TIMEOUT, stranger.wait()).await;
    ensure!(!ended.context("it goes on")??.success());
    ensure!(backup.try_wait()?.is_none(), "other names are left alone");
    cluster.wait_standbys(2).await?;

    // Nor does one that a superuser puts in their place.
    port.run("ALTER SYSTEM SET synchronous_standby_names = 'nightly'")
        .await?;
    port.run("SELECT pg_reload_conf()").await?;
    let events = ["events", "--output", "json"];
    until_prints(&cluster.ctl(), &events, &["standby_names_reset"]).await?;
    let is_named = "SELECT current_setting('synchronous_standby_names') ~ 'nightly'";
    until_value(&port, is_named, &false).await?;
    cluster.wait_standbys(2).await?;
    cluster.finish();
    Ok(())
}

/// A `pgha receive` process that runs until it is dropped.
pub(crate) struct Receiver {
    child: std::process::Child,
    directory: PathBuf,
}

impl Receiver {
    /// Fails unless the received WAL contains this text.
    pub(crate) fn assert_received(&self, text: &str) -> anyhow::Result<()> {
        let found = std::process::Command::new("grep")
            .args(["-rlq", text])
            .arg(&self.directory)
            .status()?;
        ensure!(found.success(), "it was not received: {text}");
        Ok(())
    }

    fn pid(&self) -> anyhow::Result<i32> {
        Ok(i32::try_from(self.child.id())?)
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let _ = self.pid().map(|pid| signal(pid, Signal::SIGTERM));
        let _ = self.child.wait();
    }
}

pub(crate) fn start_receiver(cluster: &Cluster, directory: &Path) -> anyhow::Result<Receiver> {
    let ports = read_write_ports(cluster);
    let password = format!("PGPASSWORD={}", cluster.read_write("n1")?.password);
    let mut command = cluster.account.command("env", None);
    command
        .arg(password)
        .arg(&cluster.binaries.pgha)
        .args(["receive", "--user", "postgres", "--from", &ports]);
    command.arg("--directory").arg(directory).current_dir("/");
    command.stdout(Stdio::null()).stderr(Stdio::null());
    Ok(Receiver {
        child: command.spawn()?,
        directory: directory.to_owned(),
    })
}

async fn wait_for_receiver_sync(cluster: &Cluster, waited: bool) -> anyhow::Result<()> {
    let poll = || async {
        let status: serde_json::Value = cluster.ctl().json(&["status"]).await?;
        let receiver = &status["sync"]["receiver"];
        ensure!((receiver == "receive") == waited, "{}", status["sync"]);
        Ok(())
    };
    wait::until("the receiver in the set, or out of it", TIMEOUT, poll).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledged_row_is_on_another_host() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let slot = "slots.receive=synchronous";
    let synchronous = ["sync.mode=sync", slot];
    cluster.set_synchronous(&synchronous, 2).await?;
    let wal = cluster.scratch.path().join("wal");
    let receiver = start_receiver(&cluster, &wal)?;
    wait_for_receiver_sync(&cluster, true).await?;

    let primary = cluster.primary().await?;
    let port = cluster.read_write(&primary)?;
    port.run("CREATE TABLE kept (t text)").await?;
    for row in 0..20 {
        let text = format!("row {row} of the first primary");
        let insert = format!("INSERT INTO kept VALUES ('{text}')");
        port.run(&insert).await?;
        receiver.assert_received(&text)?;
    }

    // The new primary does not wait for the receiver until it knows of it.
    let next = kill_primary(&mut cluster, &primary).await?;
    wait_for_receiver_sync(&cluster, true).await?;
    let port = cluster.read_write(&next)?;
    port.run("INSERT INTO kept VALUES ('the second primary')")
        .await?;
    receiver.assert_received("the second primary")?;

    let all = process::with_descendants(&[receiver.pid()?]);
    process::signal_all(&all, Signal::SIGSTOP);
    let began = Instant::now();
    let held = port.run("INSERT INTO kept VALUES ('without it')").await;
    process::signal_all(&all, Signal::SIGCONT);
    held.context("the receiver stands still")?;
    let took = began.elapsed();
    ensure!(took < UNBLOCK_TIMEOUT, "{took:?}");
    wait_for_receiver_sync(&cluster, true).await?;
    drop(receiver);
    wait_for_receiver_sync(&cluster, false).await?;
    port.run("INSERT INTO kept VALUES ('without it')").await?;
    let doctor = cluster.ctl().run(&["doctor"]).await?;
    let away = "on slot receive is disconnected";
    ensure!(doctor.stdout.contains(away), "{doctor:?}");
    cluster.finish();
    Ok(())
}

/// Only the parameter for all members is refused together with `sync.mode`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_commits_are_reported_as_unprotected() -> anyhow::Result<()> {
    const KEY: &str = "postgres.role.primary.synchronous_commit";
    let options = ClusterOptions::new(2).initial("sync.mode", "sync");
    let cluster = Cluster::start_with(options.initial(KEY, "local")).await?;
    let (ctl, primary) = (cluster.ctl(), cluster.direct(&cluster.primary().await?)?);
    let listed = "SELECT count(*) FROM pg_stat_replication WHERE sync_state <> 'async'";
    until_value(&primary, listed, &1_i64).await?;
    until_prints(&ctl, &["status"], &["no synchronous standby, so"]).await?;
    let doctor = ctl.run(&["doctor"]).await?.stdout;
    ensure!(
        doctor.contains("remove synchronous_commit = local"),
        "{doctor}"
    );
    ctl.run_ok(&["settings", "set", "--yes", "--unset", KEY])
        .await?;
    until_prints(&ctl, &["status"], &["synchronous replication is active"]).await?;
    cluster.finish();
    Ok(())
}

//! Synchronous replication to replicas, and to `pgha receive` on another host while it keeps up.
//! Losing the primary loses no acknowledged row, and losing a replica blocks writes as the mode
//! specifies.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use pgha_harness::member::{Component, Member};
use pgha_harness::process::{self, signal};
use pgha_harness::{Cluster, ClusterOptions, wait};
use tokio::time::timeout;

use crate::helpers::{
    WITHIN, judge_load, lose, others, primary_first, read_write_ports, refuses, set, start_load,
    told, until_told, until_value,
};

/// A commit that waits for a replica does not end in this time.
const BLOCKED: Duration = Duration::from_secs(2);
/// On an idle machine, a frozen standby blocks commits for less than 1.5 s.
const LET_GO: Duration = Duration::from_secs(6);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_primary_costs_no_acknowledged_row() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let too_many = ["sync.mode=strict", "sync.count=3"];
    refuses(&cluster, &too_many, &["sync.count = 3", "there would be 2"]).await?;
    cluster.set_synchronous(&["sync.mode=sync"], 2).await?;
    let load = start_load(cluster.read_write_except(&[])?, 0).await?;
    for _ in 0..2 {
        load.wait_for_rows(100, WITHIN).await?;
        let primary = cluster.primary().await?;
        lose(&mut cluster, &primary).await?;
        load.wait_for_rows(50, WITHIN).await?;
        cluster.restart_stopped()?;
        cluster.wait_healthy(WITHIN).await?;
        cluster.wait_standbys(2).await?;
    }
    judge_load(&cluster, load, true).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_replica_commits_wait_or_go_on() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    let primary = cluster.primary().await?;
    let session = cluster.direct(&primary)?.connect(WITHIN).await?;
    session.run("CREATE TABLE waits (i int)").await?;
    let each = |act: fn(&Member, Component) -> anyhow::Result<()>| {
        let mut replicas = others(&cluster, &primary).into_iter();
        replicas.try_for_each(|name| act(cluster.member(&name)?, Component::Postgres))
    };

    cluster.set_synchronous(&["sync.mode=strict"], 2).await?;
    each(Member::freeze)?;
    {
        let mut commit = Box::pin(session.run("INSERT INTO waits VALUES (1)"));
        let early = timeout(BLOCKED, &mut commit).await;
        ensure!(early.is_err(), "a commit ended that no replica has");
        each(Member::thaw)?;
        let ended = timeout(WITHIN, commit).await;
        ended.context("it waits for ever")??;
    }

    // A timeout ends the wait, and PostgreSQL calls that a success.
    let by_port = cluster.read_write(&primary)?.connect(WITHIN).await?;
    by_port.run("SET statement_timeout = '1s'").await?;
    each(Member::freeze)?;
    let gives_up = "DO $$ BEGIN INSERT INTO waits VALUES (3); COMMIT; END $$";
    let doubt = timeout(WITHIN, by_port.run(gives_up)).await;
    each(Member::thaw)?;
    let doubt = doubt.context("it waits for ever")?;
    let doubt = format!("{:#}", doubt.expect_err("no replica has it"));
    let cancelled = "the wait for the replicas was cancelled";
    ensure!(doubt.contains(cancelled), "{doubt}");
    wait::until("the journal to tell it", WITHIN, || async {
        let sync = cluster.status().await?.sync;
        let history: serde_json::Value = cluster.ctl().json(&["history"]).await?;
        let last = history.as_array().and_then(|all| all.last());
        let told = last.and_then(|last| last["unconfirmed"].as_u64());
        ensure!(told == Some(1), "{told:?}, {sync:?}");
        Ok(())
    })
    .await?;

    cluster.set_synchronous(&["sync.mode=sync"], 2).await?;
    each(Member::freeze)?;
    let began = Instant::now();
    let goes_on = timeout(WITHIN, session.run("INSERT INTO waits VALUES (2)")).await;
    let took = began.elapsed();
    each(Member::thaw)?;
    goes_on.context("it waits for replicas that are away")??;
    ensure!(took < LET_GO, "the replicas were let go of after {took:?}");
    cluster.wait_standbys(2).await?;
    cluster.finish();
    Ok(())
}

/// The read-only port routes according to `read.mode`, and a function waits until a replica has a
/// commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_find_what_was_written() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    let primary = cluster.primary().await?;
    let writes = cluster.read_write(&primary)?.connect(WITHIN).await?;
    let port = cluster.read_only(&primary)?;
    let is_replica = "SELECT pg_is_in_recovery()";
    refuses(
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

    let manual = include_str!("../../../docs/replication.md");
    let mut blocks = manual.split("```sql\n");
    let function = blocks.find(|text| text.starts_with("CREATE FUNCTION"));
    let function = function.and_then(|text| text.split("```").next());
    writes.run(function.context("the manual has it")?).await?;
    writes.run("CREATE TABLE notes (i int)").await?;
    // The primary serves reads while the replicas reconnect for synchronous mode, which would prove
    // nothing.
    let reader = wait::until("a session at a replica", WITHIN, || async {
        let session = port.connect(WITHIN).await?;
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
async fn a_receiver_with_the_name_of_a_member_is_ended() -> anyhow::Result<()> {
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
    let ended = timeout(WITHIN, stranger.wait()).await;
    ensure!(!ended.context("it goes on")??.success());
    ensure!(backup.try_wait()?.is_none(), "other names are left alone");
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
    pub(crate) fn has(&self, text: &str) -> anyhow::Result<()> {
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

pub(crate) fn receive(cluster: &Cluster, directory: &Path) -> anyhow::Result<Receiver> {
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

async fn is_waited_for(cluster: &Cluster, waited: bool) -> anyhow::Result<()> {
    let look = || async {
        let status: serde_json::Value = cluster.ctl().json(&["status"]).await?;
        let receiver = &status["sync"]["receiver"];
        ensure!((receiver == "receive") == waited, "{}", status["sync"]);
        Ok(())
    };
    wait::until("the receiver in the set, or out of it", WITHIN, look).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledged_row_is_on_another_host() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let slot = "slots.receive=synchronous";
    let synchronous = ["sync.mode=sync", slot];
    cluster.set_synchronous(&synchronous, 2).await?;
    let wal = cluster.scratch.path().join("wal");
    let receiver = receive(&cluster, &wal)?;
    is_waited_for(&cluster, true).await?;

    let primary = cluster.primary().await?;
    let port = cluster.read_write(&primary)?;
    port.run("CREATE TABLE kept (t text)").await?;
    for row in 0..20 {
        let text = format!("row {row} of the first primary");
        let insert = format!("INSERT INTO kept VALUES ('{text}')");
        port.run(&insert).await?;
        receiver.has(&text)?;
    }

    // The new primary does not wait for the receiver until it knows of it.
    let next = lose(&mut cluster, &primary).await?;
    is_waited_for(&cluster, true).await?;
    let port = cluster.read_write(&next)?;
    port.run("INSERT INTO kept VALUES ('the second primary')")
        .await?;
    receiver.has("the second primary")?;

    let all = process::with_descendants(&[receiver.pid()?]);
    process::signal_all(&all, Signal::SIGSTOP);
    let began = Instant::now();
    let held = port.run("INSERT INTO kept VALUES ('without it')").await;
    process::signal_all(&all, Signal::SIGCONT);
    held.context("the receiver stands still")?;
    let took = began.elapsed();
    ensure!(took < LET_GO, "{took:?}");
    is_waited_for(&cluster, true).await?;
    drop(receiver);
    is_waited_for(&cluster, false).await?;
    port.run("INSERT INTO kept VALUES ('without it')").await?;
    let doctor = cluster.ctl().run(&["doctor"]).await?;
    let away = "the slot receive is away";
    ensure!(doctor.stdout.contains(away), "{doctor:?}");
    cluster.finish();
    Ok(())
}

/// Governor's own configuration files have this setting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_promised_of_commits_that_do_not_wait() -> anyhow::Result<()> {
    const KEY: &str = "postgres.parameters.synchronous_commit";
    let options = ClusterOptions::new(2).initial("sync.mode", "sync");
    let cluster = Cluster::start_with(options.initial(KEY, "local")).await?;
    let (ctl, primary) = (cluster.ctl(), cluster.direct(&cluster.primary().await?)?);
    let listed = "SELECT count(*) FROM pg_stat_replication WHERE sync_state <> 'async'";
    until_value(&primary, listed, &1_i64).await?;
    told(&ctl, &["status"], &["commits wait for no replica"]).await?;
    let doctor = ctl.run(&["doctor"]).await?.stdout;
    ensure!(
        doctor.contains("take synchronous_commit = local out"),
        "{doctor}"
    );
    ctl.run_ok(&["settings", "set", "--yes", "--unset", KEY])
        .await?;
    until_told(&ctl, &["status"], &["a failover loses none"]).await?;
    cluster.finish();
    Ok(())
}

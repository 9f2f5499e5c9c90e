//! Clients of the pooler: no statement fails in a planned switchover, and a failover disconnects
//! them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::stat::Mode;
use pgha_harness::member::Component;
use pgha_harness::options::Ports;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, http, wait};
use tokio::net::unix::pipe;

use crate::helpers::{TIMEOUT, kill_primary, set, skip_if_missing, third, until_logged};

/// PgBouncer's path on Debian.
const PGBOUNCER: &str = "/usr/sbin/pgbouncer";
const CLIENTS: usize = 20;
const SWITCHOVERS: usize = 2;
/// A short transaction, as the pooler may give each one another session.
const TRANSACTION: &str = "BEGIN; INSERT INTO notes VALUES (1); SELECT pg_sleep(0.002); COMMIT";

/// Returns a cluster, its read-write poolers and its read-only poolers.
async fn start_with_poolers(
    ports: &mut Ports,
) -> anyhow::Result<(Cluster, Vec<Target>, Vec<Target>)> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(3).with_tls())?;
    let (mut targets, mut readers) = (Vec::new(), Vec::new());
    for index in 0..3 {
        let address: SocketAddr = format!("127.0.0.1:{}", ports.take()?).parse()?;
        let member = &mut cluster.members[index];
        let reads: SocketAddr = format!("127.0.0.1:{}", ports.take()?).parse()?;
        member.set_flag("--pooler-listen", &address.to_string());
        member.set_flag("--pooler-mode", "transaction");
        member.set_flag("--pooler-ro", &reads.to_string());
        member.start()?;
        let port = Target {
            tls: Some(cluster.tls()?),
            ..cluster.read_write(&format!("n{}", index + 1))?
        };
        readers.push(Target {
            address: reads,
            ..port.clone()
        });
        targets.push(Target { address, ..port });
    }
    cluster.wait_healthy(TIMEOUT).await?;
    for target in &targets {
        wait::until("the pooler", TIMEOUT, || target.run("SELECT 1")).await?;
    }
    Ok((cluster, targets, readers))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_statement_fails_in_a_switchover() -> anyhow::Result<()> {
    if skip_if_missing("no_statement_fails_in_a_switchover", PGBOUNCER) {
        return Ok(());
    }
    let mut ports = Ports::reserve()?;
    let (mut cluster, targets, readers) = start_with_poolers(&mut ports).await?;
    targets[0].run("CREATE TABLE notes (i int)").await?;
    // PgBouncer rejects a configuration that uses its own name, and would then know none of the
    // users below.
    targets[0].run("CREATE DATABASE pgbouncer").await?;
    let stop = Arc::new(AtomicBool::new(false));
    let done = Arc::new(AtomicU64::new(0));
    let mut clients = Vec::new();
    for client in 0..CLIENTS {
        let session = targets[client % targets.len()].connect(TIMEOUT).await?;
        let (stop, done) = (Arc::clone(&stop), Arc::clone(&done));
        clients.push(tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                session.client().batch_execute(TRANSACTION).await?;
                done.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<_, tokio_postgres::Error>(())
        }));
    }
    for round in 0..SWITCHOVERS {
        // The poolers read their files again for each new user.
        let role = format!("CREATE ROLE \"user {round}\" LOGIN PASSWORD 'secret'");
        targets[0].run(&role).await?;
        cluster.ctl().run_ok(&["switchover", "--yes"]).await?;
        let before = done.load(Ordering::Relaxed);
        wait::until("clients that go on", TIMEOUT, || async {
            ensure!(done.load(Ordering::Relaxed) > before + 100);
            Ok(())
        })
        .await?;
        cluster.wait_healthy(TIMEOUT).await?;
    }
    let restart = ["restart", "--rolling", "--yes"];
    cluster.ctl().run_ok(&restart).await?;
    stop.store(true, Ordering::Relaxed);
    for client in clients {
        client.await?.context("a statement failed")?;
    }
    let rows: i64 = targets[1].value("SELECT count(*) FROM notes").await?;
    let done = i64::try_from(done.load(Ordering::Relaxed))?;
    ensure!(rows == done, "{rows} rows of {done}");

    // Rules hold for pooled clients: PgBouncer's own connection is encrypted, whatever that of its
    // client is.
    let plain = Target {
        tls: None,
        ..targets[0].clone()
    };
    plain.run("SELECT 1").await?;
    let rule = "postgres.hba.tls=hostnossl all postgres samehost reject";
    set(&cluster, &[rule]).await?;
    wait::until("a refusal without TLS", TIMEOUT, || async {
        ensure!(plain.run("SELECT 1").await.is_err(), "let in");
        Ok(())
    })
    .await?;
    targets[0].run("SELECT 1").await?;
    set(&cluster, &["--unset=postgres.hba.tls"]).await?;

    let is_replica: bool = readers[0].value("SELECT pg_is_in_recovery()").await?;
    ensure!(is_replica, "the other pooler leads to replicas");
    let is_active_writer =
        |pool: &&serde_json::Value| pool["read_only"] == false && pool["sessions"] != 0;
    wait::until("three poolers that are told of", TIMEOUT, || async {
        // Whenever a pooler reads its files again it may close idle sessions.
        for target in &targets {
            target.run("SELECT 1").await?;
        }
        let pools: Vec<serde_json::Value> = cluster.ctl().json(&["pool"]).await?;
        ensure!(
            pools.iter().filter(is_active_writer).count() == 3,
            "{pools:?}"
        );
        Ok(())
    })
    .await?;

    // A transaction that does not finish is disconnected, so that it stops blocking the others.
    let long_transaction = targets[2].connect(TIMEOUT).await?;
    long_transaction.run("BEGIN").await?;
    cluster.ctl().run_ok(&["switchover", "--yes"]).await?;
    let ended = long_transaction.run("COMMIT").await;
    ensure!(ended.is_err(), "it outlived its primary");
    targets[2].run("SELECT 1").await?;
    cluster.wait_healthy(TIMEOUT).await?;

    let primary = cluster.primary().await?;
    let survivor = cluster.names().into_iter().position(|name| name != primary);
    let index = survivor.context("three members")?;
    let survivor = &targets[index];
    let mut idle = Vec::new();
    for pooler in [survivor, &readers[index]] {
        let session = pooler.connect(TIMEOUT).await?;
        session.run("SELECT 1").await?;
        idle.push(session);
    }
    kill_primary(&mut cluster, &primary).await?;
    wait::until("clients after a failover", TIMEOUT, || {
        survivor.run("INSERT INTO notes VALUES (2)")
    })
    .await?;
    wait::until("readers after a failover", TIMEOUT, || {
        readers[index].run("SELECT 1")
    })
    .await?;
    for session in idle {
        ensure!(
            session.run("SELECT 1").await.is_err(),
            "a session continued over a failover"
        );
    }
    cluster.finish();
    Ok(())
}

/// The pooler's task stands for any feature that blocks its thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_features_do_not_delay_a_failover() -> anyhow::Result<()> {
    if skip_if_missing("stalled_features_do_not_delay_a_failover", PGBOUNCER) {
        return Ok(());
    }
    let mut ports = Ports::reserve()?;
    let (mut cluster, ..) = start_with_poolers(&mut ports).await?;
    // Reading a FIFO blocks while it is open for writing, like a file on a hung disk.
    let (mut files, mut writers) = (Vec::new(), Vec::new());
    for member in &cluster.members {
        let file = member.directory.join("run/pool-read-write/pgbouncer.ini");
        let fifo = file.with_extension("fifo");
        nix::unistd::mkfifo(&fifo, Mode::from_bits_truncate(0o644))?;
        std::fs::rename(fifo, &file)?;
        files.push(file);
    }
    for file in &files {
        let open = || async { Ok(pipe::OpenOptions::new().open_sender(file)?) };
        writers.push(wait::until("the sidecar to read the file", TIMEOUT, open).await?);
    }
    let metrics = http::get(cluster.members[0].addresses.http, "/metrics");
    let metrics = tokio::time::timeout(Duration::from_millis(300), metrics).await;
    ensure!(metrics.is_err(), "the features are not stalled");

    let old = cluster.primary().await?;
    let new = kill_primary(&mut cluster, &old).await?;
    let port = cluster.read_write(&third(&cluster, &old, &new)?)?;
    port.run("CREATE TABLE notes (i int)").await?;
    let check = http::get(cluster.member(&new)?.addresses.http, "/primary").await?;
    ensure!(check.status == 200, "{check:?}");
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_runs_under_a_long_path_and_is_stopped_by_the_next_sidecar() -> anyhow::Result<()> {
    if skip_if_missing(
        "it_runs_under_a_long_path_and_is_stopped_by_the_next_sidecar",
        PGBOUNCER,
    ) {
        return Ok(());
    }
    let mut cluster = Cluster::prepare(ClusterOptions::new(1))?;
    let address = SocketAddr::from(([127, 0, 0, 1], cluster.ports.take()?));
    let member = &mut cluster.members[0];
    // Short enough for PostgreSQL's socket, too long for PgBouncer's.
    let directory = format!("{:x<80}", member.directory.display().to_string());
    member.set_flag("--data-dir", &directory);
    member.directory = directory.into();
    let without_pooler = member.flags.clone();
    member.set_flag("--pooler-listen", &address.to_string());
    member.set_flag("--pooler-mode", "transaction");
    member.start()?;
    until_logged(member, "the pooler for the read-write port is running").await?;
    let pooler = Target {
        address,
        ..cluster.read_write("n1")?
    };
    wait::until("the pooler", TIMEOUT, || pooler.run("SELECT 1")).await?;

    // A reload replaces the server connections, which keep prepared statements.
    pooler.run("PREPARE kept AS SELECT 1").await?;
    pooler.run("EXECUTE kept").await?;
    cluster.ctl().run_ok(&["reload"]).await?;
    wait::until("a new server connection", TIMEOUT, || {
        pooler.run("PREPARE kept AS SELECT 2")
    })
    .await?;

    let member = &mut cluster.members[0];
    member.kill(Component::Sidecar)?;
    member.flags = without_pooler;
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    ensure!(
        pooler.stream(TIMEOUT).await.is_err(),
        "PgBouncer still listens"
    );
    cluster.finish();
    Ok(())
}

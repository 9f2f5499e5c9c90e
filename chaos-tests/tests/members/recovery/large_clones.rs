//! Measures what clones of a large database transfer, on the network interface of the replica.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pgha_core::text::human_bytes;
use pgha_harness::loop_disk::LoopDisk;
use pgha_harness::member::Component;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, wait};

use super::{boot, ctl, options, repository};
use crate::backup::enable_backups;
use crate::helpers::{TIMEOUT, until_value};

const REPLICA: &str = "n3";
const HOUR: Duration = Duration::from_secs(3600);
/// About 10 MiB, which compress to a fifth.
const ROWS: &str = "SELECT n, repeat(encode(sha512(n::text::bytea), 'hex') || md5(n::text), 6) FROM generate_series(1, 10400) n";
/// Each clone runs beside this many inserts of [`ROWS`], which are 5 times `max_slot_wal`.
const INSERTS: usize = 32;

fn received(cluster: &Cluster) -> Result<u64> {
    let counters = std::fs::read_to_string(format!(
        "/proc/{}/net/dev",
        cluster.member(REPLICA)?.sidecar_pid()?
    ))?;
    let (_, of_interface) = counters.split_once("eth0:").context("no interface")?;
    Ok(of_interface
        .split_whitespace()
        .next()
        .context("no counter")?
        .parse()?)
}

/// Waits for the operation that a command starts, however long it takes.
async fn run_long(cluster: &Cluster, line: &str) -> Result<()> {
    let mut command = cluster.ctl().command(&Vec::from_iter(
        ["--timeout", "3600"].into_iter().chain(line.split(' ')),
    ));
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    ensure!(output.status.success(), "{line}: {output:?}");
    Ok(())
}

async fn write(port: Target) -> Result<()> {
    for _ in 0..INSERTS {
        let sql = "TRUNCATE written; INSERT INTO written TABLE t0; CHECKPOINT";
        wait::until("a write", TIMEOUT, || port.run(sql)).await?;
        // Spreads the writes over the clone.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Clones the replica under writes, and returns the transfer. `interrupt_every` is in bytes.
async fn clone(cluster: &mut Cluster, interrupt_every: Option<u64>) -> Result<u64> {
    ctl(cluster, &format!("stop --yes {REPLICA}")).await?;
    cluster.member(REPLICA)?.remove_postgres_directory()?;
    run_long(cluster, "backup now --yes --kind incremental").await?;
    let (before, began) = (received(cluster)?, Instant::now());
    ctl(cluster, &format!("start {REPLICA} --no-wait")).await?;
    let writer = tokio::spawn(write(cluster.read_write("n1")?));
    for (step, bytes) in (1..=4).zip(interrupt_every.into_iter().cycle()) {
        wait::until_true("progress", HOUR, || {
            received(cluster).is_ok_and(|it| it > before + step * bytes)
        })
        .await?;
        let status = cluster.status().await?;
        let replica = status
            .member(REPLICA)
            .filter(|it| it.state == "cloning")
            .context("it is not cloning")?;
        println!("interrupting at: {:?}", replica.detail);
        if step == 3 {
            let member = cluster.member_mut(REPLICA)?;
            member.kill(Component::Sidecar)?;

            member.start()?;
        } else {
            wait::until("a switchover", TIMEOUT, || {
                run_long(cluster, "switchover --yes")
            })
            .await?;
        }
    }
    writer.await??;
    run_long(cluster, "wait").await?;
    let bytes = received(cluster)? - before;
    println!(
        "cloned with {} in {:.0?}",
        human_bytes(bytes),
        began.elapsed()
    );
    Ok(bytes)
}

async fn clone_in_place(cluster: &Cluster) -> Result<u64> {
    let (before, began) = (received(cluster)?, Instant::now());
    run_long(cluster, &format!("reinit {REPLICA} --in-place --yes")).await?;
    let bytes = received(cluster)? - before;
    println!(
        "in place with {} in {:.0?}",
        human_bytes(bytes),
        began.elapsed()
    );
    Ok(bytes)
}

async fn check_data(cluster: &Cluster, tables: u64) -> Result<()> {
    run_long(cluster, &format!("verify {REPLICA}")).await?;
    let (primary, replica) = (
        cluster.read_write("n1")?.connect(TIMEOUT).await?,
        cluster.direct(REPLICA)?,
    );
    for table in (0..tables)
        .map(|it| format!("t{it}"))
        .chain(["written".to_owned()])
    {
        let sum = format!("SELECT sum(n + hashtext(filler)::int8)::int8 FROM {table}");
        until_value(&replica, &sum, &primary.value::<i64>(&sum).await?).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs 50 GB of disk space and 15 minutes"]
async fn interruptions_and_unchanged_files_cost_little() -> Result<()> {
    let tables: u64 = std::env::var("PGHA_CLONE_TABLES").map_or(Ok(1024), |it| it.parse())?;
    let options = options(3)
        .in_namespaces()
        .with_secret()
        .flag("--backup-clone-min", "100MiB")
        .initial("max_slot_wal", "64MiB")
        .initial("verify.max_rate", "1GiB");
    let mut cluster = Cluster::prepare(options)?;
    let repository = repository(&cluster);
    cluster.account.create_dir(repository.as_ref(), 0o700)?;
    // The data fills 70% of what the file system offers.
    let _disk = LoopDisk::mount_sized(
        &cluster.member(REPLICA)?.directory,
        &cluster.account,
        (tables * 15 + 1024) << 20,
    )?;
    for member in &mut cluster.members {
        enable_backups(member, &format!("n1:{repository}"));
    }
    boot(&mut cluster).await?;
    ctl(&cluster, &format!("stop --yes {REPLICA}")).await?;
    let (port, rows) = (
        cluster.read_write("n1")?,
        cluster.scratch.path().join("rows").display().to_string(),
    );
    port.run(&format!(
        "CREATE TABLE written (n int, filler text); COPY ({ROWS}) TO '{rows}' (FORMAT binary)"
    ))
    .await?;
    for table in 0..tables {
        port.run(&format!("CREATE TABLE t{table} (LIKE written) WITH (autovacuum_enabled = off); COPY t{table} FROM '{rows}' (FORMAT binary, FREEZE)")).await?;
    }
    println!(
        "data: {}",
        port.value::<String>("SELECT pg_size_pretty(pg_database_size('postgres'))")
            .await?
    );
    let undisturbed = clone(&mut cluster, None).await?;
    let interrupted = clone(&mut cluster, Some(undisturbed / 7)).await?;
    check_data(&cluster, tables).await?;

    // Replay does not reproduce command IDs, so every file would differ in a backup of n2.
    run_long(&cluster, "switchover --yes --to n1").await?;
    run_long(&cluster, "backup now --yes --kind incremental").await?;
    for table in (0..tables).step_by(100) {
        port.run(&format!("UPDATE t{table} SET n = 0 WHERE n = 1"))
            .await?;
    }
    cluster
        .ctl()
        .run(&["reinit", REPLICA, "--yes"])
        .await?
        .assert_refused(1, &["reinit --in-place"])?;
    let in_place = clone_in_place(&cluster).await?;
    run_long(&cluster, "switchover --yes --to n2").await?;
    run_long(&cluster, "backup now --yes --kind full").await?;
    println!("from the backup of a member that it was not cloned from:");
    clone_in_place(&cluster).await?;
    check_data(&cluster, tables).await?;
    assert!(interrupted * 10 <= undisturbed * 12 && in_place * 20 < undisturbed);
    cluster.finish();
    Ok(())
}

//! Members on disks of their own. What fills them costs no crash, no epoch and no read; a disk that hangs costs a failover.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use pgha_chaos::loop_disk::LoopDisk;
use pgha_chaos::member::Part;
use pgha_chaos::scratch::{self, SmallDisk};
use pgha_chaos::sql::Target;
use pgha_chaos::{Cluster, ClusterOptions, http, skip, wait};
use tokio_postgres::error::SqlState;

use crate::steps::{WITHIN, lacks, primary_first, shown, until_told, until_value};

const MEBIBYTES: u32 = 400;
const BACK_WITHIN: Duration = Duration::from_secs(10);
/// About 8 MiB.
const GROW: &str = "INSERT INTO big SELECT n, repeat('x', 1000) FROM generate_series(1, 7000) AS n";

/// Members that each have all of their files on a disk of their own, with the tables `big` and `kept`. `None` where this
/// host cannot mount one.
async fn on_small_disks(test: &str, options: ClusterOptions) -> anyhow::Result<Option<Cluster>> {
    if let Some(reason) = scratch::obstacle() {
        skip::say(test, reason);
        return Ok(None);
    }
    // So much writing keeps the processors busy, and must not cause a failover.
    let mut cluster = Cluster::prepare(options.initial("lease_ms", 4_000))?;
    for name in cluster.names() {
        let mount = cluster.scratch.path().join(format!("{name}-disk"));
        cluster.account.directory(&mount, 0o700)?;
        let small = SmallDisk::over(&mount, MEBIBYTES)?;
        cluster.disks.push((name.clone(), small));
        cluster.account.own(&mount)?;
        let member = cluster.member_mut(&name)?;
        member.directory = mount.join(&name);
        member.set_flag("--data-dir", &shown(&member.directory.clone()));
        member.set_flag("--disk-reserve", "auto");
    }
    Ok(Some(cluster))
}

async fn begin(cluster: &mut Cluster) -> anyhow::Result<Target> {
    cluster.restart_fallen()?;
    cluster.wait_healthy(WITHIN).await?;
    let port = cluster.read_write(&cluster.primary().await?)?;
    let tables = "CREATE TABLE big (n int, text text); CREATE INDEX ON big (n); CREATE TABLE kept AS SELECT 42 AS n";
    port.run(tables).await?;
    Ok(port)
}

fn disk<'a>(cluster: &'a Cluster, name: &str) -> anyhow::Result<&'a SmallDisk> {
    let found = cluster.disks.iter().find(|(known, _)| known == name);
    found.map(|(_, disk)| disk).context("no such disk")
}

/// Whether PostgreSQL refuses this for lack of room. Any other error is one.
async fn is_refused(port: &Target, sql: &str) -> anyhow::Result<bool> {
    let Err(error) = port.run(sql).await else {
        return Ok(false);
    };
    let cause = error.downcast_ref::<tokio_postgres::Error>();
    let code = cause.and_then(tokio_postgres::Error::code);
    ensure!(code == Some(&SqlState::DISK_FULL), "{error:#}");
    Ok(true)
}

/// Counts the rows of `big` with seven processes. A full disk slows them down beyond the usual limit of a statement.
async fn count_in_parallel(port: &Target) -> anyhow::Result<i64> {
    let session = port.connect(WITHIN).await?;
    let workers = "SET max_parallel_workers_per_gather = 6; SET min_parallel_table_scan_size = 0; SET enable_indexonlyscan = off";
    session.run(workers).await?;
    let count = session.client().query_one("SELECT count(*) FROM big", &[]);
    let counted = tokio::time::timeout(WITHIN, count).await;
    Ok(counted.context("a read waits on the full disk")??.get(0))
}

/// Writes so many files of WAL, and no rows.
async fn write_wal(port: &Target, files: u32) -> anyhow::Result<()> {
    for _ in 0..files {
        port.run("UPDATE kept SET n = n; SELECT pg_switch_wal()")
            .await?;
        // This sets the pace, 160 MiB a second at most, and waits for no event.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn reads(cluster: &Cluster, names: &[&String]) -> anyhow::Result<()> {
    for name in names {
        for port in [cluster.read_write(name)?, cluster.read_only(name)?] {
            ensure!(port.value::<i32>("SELECT n FROM kept").await? == 42);
        }
    }
    Ok(())
}

async fn is_undisturbed(cluster: &Cluster) -> anyhow::Result<()> {
    let history = cluster.history().await?;
    ensure!(history.len() == 1, "{history:?}");
    for member in &cluster.members {
        let log = member.postgres_log_text();
        ensure!(!log.contains("PANIC"), "{log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_is_not_down() -> anyhow::Result<()> {
    // As with 512 MB of `shared_buffers` or more: this much WAL goes by each time that a checkpoint waits.
    let options = ClusterOptions::new(3).initial("postgres.parameters.wal_buffers", "16MB");
    let Some(mut cluster) = on_small_disks("full_is_not_down", options).await? else {
        return Ok(());
    };
    let port = begin(&mut cluster).await?;
    let [primary, full, roomy] = primary_first(&cluster).await?;

    let spills = "SET work_mem = '64kB'; SELECT count(*) FROM (SELECT repeat('x', 1000) || n FROM generate_series(1, 1000000) AS n ORDER BY 1) AS sorted";
    ensure!(
        is_refused(&port, spills).await?,
        "a gigabyte of temporary files"
    );

    // Tables fill all members at once.
    let mut rows = 0_i64;
    while !is_refused(&port, GROW).await? {
        rows += 7000;
        reads(&cluster, &[&full]).await?;
    }
    ensure!(rows > 100_000, "only {rows} rows");
    // The first read of a page puts it into the WAL: twice what the reserve has room for.
    ensure!(count_in_parallel(&port).await? == rows);
    // So does its first change after a checkpoint.
    let pages = rows / 7 / 10;
    for from in (0..8).map(|part| part * pages) {
        let part = format!("ctid >= '({from},0)' AND ctid < '({},0)'", from + pages);
        port.run(&format!("DELETE FROM big WHERE {part}")).await?;
    }
    port.run("VACUUM kept").await?;
    port.run("TRUNCATE big").await?;
    wait::until("writes", BACK_WITHIN, || port.run(GROW)).await?;
    for name in [&full, &roomy] {
        until_value(
            &cluster.direct(name)?,
            "SELECT count(*)::text FROM big",
            "7000",
        )
        .await?;
    }

    // Another program takes the last byte, there and on a replica.
    disk(&cluster, &primary)?.fill()?;
    disk(&cluster, &full)?.fill()?;
    ensure!(is_refused(&port, GROW).await?, "no room, and it grew");
    port.run("CHECKPOINT; DELETE FROM big").await?;
    reads(&cluster, &[&primary, &full]).await?;
    until_told(
        &cluster.ctl(),
        &["status"],
        &[&format!("{primary}-disk"), "is full", "other files"],
    )
    .await?;
    let at = cluster.member(&primary)?.addresses.http;
    wait::until("the metric", WITHIN, || async {
        let metrics = http::get(at, "/metrics").await?.body;
        ensure!(metrics.contains("pgha_disk_spare_bytes{holds=\"data,WAL,Raft store\"} 0\n"));
        Ok(())
    })
    .await?;
    cluster.member_mut(&full)?.stop(WITHIN).await?;
    disk(&cluster, &full)?.fill()?;
    cluster.member_mut(&full)?.start()?;
    cluster.wait_healthy(WITHIN).await?;
    disk(&cluster, &primary)?.free()?;
    wait::until("writes", BACK_WITHIN, || port.run(GROW)).await?;
    is_undisturbed(&cluster).await?;

    // By its name the full replica would go first.
    until_value(
        &cluster.direct(&roomy)?,
        "SELECT count(*)::text FROM big",
        "7000",
    )
    .await?;
    cluster.member_mut(&primary)?.kill(Part::Node)?;
    cluster.wait_primary_other_than(&primary, WITHIN).await?;
    ensure!(cluster.primary().await? == roomy);
    cluster.read_write(&roomy)?.run(GROW).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_not_read_does_not_fill_a_disk() -> anyhow::Result<()> {
    let test = "what_is_not_read_does_not_fill_a_disk";
    let Some(mut cluster) = on_small_disks(test, ClusterOptions::new(3)).await? else {
        return Ok(());
    };
    let port = begin(&mut cluster).await?;
    let [primary, away, _] = primary_first(&cluster).await?;
    port.run("SELECT pg_create_physical_replication_slot('forgotten', true)")
        .await?;
    cluster.member_mut(&away)?.kill(Part::Node)?;
    write_wal(&port, 5).await?;
    until_told(
        &cluster.ctl(),
        &["status"],
        &[&format!("_{away} keeps"), "copies the data anew"],
    )
    .await?;
    write_wal(&port, 4).await?;
    until_told(
        &cluster.ctl(),
        &["status"],
        &["forgotten keeps", "begin anew"],
    )
    .await?;
    write_wal(&port, 30).await?;
    let lost = "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'forgotten'";
    until_value(&port, lost, "lost").await?;
    wait::until("writes", BACK_WITHIN, || port.run(GROW)).await?;

    // A log of 10 MB, where a fiftieth of the disk is the limit. PostgreSQL may write on after the sidecar has emptied it.
    let log = cluster.member(&primary)?.directory.join("run/postgres.log");
    let shout =
        "DO $$ BEGIN FOR n IN 1..100 LOOP RAISE LOG '%', repeat('x', 100000); END LOOP; END $$";
    port.run(shout).await?;
    wait::until_true("a shorter log", WITHIN, || {
        log.metadata()
            .is_ok_and(|log| log.len() <= (u64::from(MEBIBYTES) << 20) / 50)
    })
    .await?;

    cluster.member_mut(&away)?.start()?;
    until_value(
        &cluster.direct(&away)?,
        "SELECT count(*)::text FROM big",
        "7000",
    )
    .await?;
    is_undisturbed(&cluster).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_that_is_away_does_not_fill_a_disk() -> anyhow::Result<()> {
    let test = "an_archive_that_is_away_does_not_fill_a_disk";
    if lacks(test, "/usr/bin/pgbackrest") {
        return Ok(());
    }
    let Some(mut cluster) = on_small_disks(test, ClusterOptions::new(1)).await? else {
        return Ok(());
    };
    let repository = cluster.scratch.path().join("repository");
    cluster.account.directory(&repository, 0o700)?;
    crate::backup::backs_up(&mut cluster.members[0], &shown(&repository));
    let port = begin(&mut cluster).await?;
    until_told(&cluster.ctl(), &["doctor"], &["WAL and backups arrive"]).await?;
    fs::set_permissions(
        &repository,
        std::os::unix::fs::PermissionsExt::from_mode(0o000),
    )?;
    write_wal(&port, 7).await?;
    until_told(&cluster.ctl(), &["status"], &["the archive keeps"]).await?;
    write_wal(&port, 30).await?;
    wait::until("writes", BACK_WITHIN, || port.run(GROW)).await?;
    until_told(&cluster.ctl(), &["status"], &["was given up"]).await?;
    is_undisturbed(&cluster)
        .await
        .context("without an archive")?;
    cluster.finish();
    Ok(())
}

/// pgha must not give this WAL up, so it takes the reserve too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_return_when_an_archive_command_is_mended() -> anyhow::Result<()> {
    let test = "writes_return_when_an_archive_command_is_mended";
    let Some(mut cluster) = on_small_disks(test, ClusterOptions::new(1)).await? else {
        return Ok(());
    };
    let mended = cluster.scratch.path().join("mended");
    let command = format!("archive_command=test -e {}", shown(&mended));
    let flags = [
        "--pg-parameters",
        "archive_mode=on",
        "--pg-parameters",
        &command,
    ];
    cluster.members[0].flags.extend(flags.map(str::to_owned));
    let port = begin(&mut cluster).await?;
    let writer = port.clone();
    let writer = tokio::spawn(async move { write_wal(&writer, 30).await });
    let words = ["waits for archive_command", "so is its reserve"];
    until_told(&cluster.ctl(), &["status"], &words).await?;
    ensure!(port.value::<i32>("SELECT n FROM kept").await? == 42);
    fs::write(mended, "")?;
    // PostgreSQL tries the command again after a minute, or when it is woken.
    cluster.ctl().done(&["reload"]).await?;
    writer.abort();
    wait::until("writes", WITHIN, || port.run(GROW)).await?;
    is_undisturbed(&cluster).await?;
    cluster.finish();
    Ok(())
}

/// The Raft store hangs with the data, and processes that wait for the disk cannot be killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_whose_disk_hangs_is_replaced_and_rejoins() -> anyhow::Result<()> {
    if let Some(reason) = LoopDisk::obstacle() {
        skip::say("a_primary_whose_disk_hangs_is_replaced_and_rejoins", reason);
        return Ok(());
    }
    let mut options = ClusterOptions::new(3).flag("--primary-hang-ms", "4000");
    options.loop_disks = true;
    let cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    let port = cluster.read_write(&primary)?;

    let hung = cluster.loop_disks[cluster.index(&primary)?].hang()?;
    cluster.wait_primary_other_than(&primary, WITHIN).await?;
    port.run("CREATE TABLE kept AS SELECT 42 AS n").await?;

    drop(hung);
    cluster.wait_healthy(WITHIN).await?;
    until_value(&cluster.direct(&primary)?, "SELECT n FROM kept", &42).await?;
    cluster.finish();
    Ok(())
}

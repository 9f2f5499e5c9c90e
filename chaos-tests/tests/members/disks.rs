//! Members on their own disks. A full disk causes no crash, no new epoch and no failed read.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use pgha_harness::member::Component;
use pgha_harness::scratch::{self, SmallDisk};
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, http, plain, process, skip, wait};
use tokio_postgres::error::SqlState;

use crate::helpers::{
    TIMEOUT, path_string, primary_first, skip_if_missing, until_logged, until_prints, until_value,
};

const MEBIBYTES: u32 = 400;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// About 8 MiB.
const GROW: &str = "INSERT INTO big SELECT n, repeat('x', 1000) FROM generate_series(1, 7000) AS n";

/// Members that each have all of their files on a disk of their own, with the tables `big` and
/// `kept`. `None` where this host cannot mount one.
async fn on_small_disks(test: &str, options: ClusterOptions) -> anyhow::Result<Option<Cluster>> {
    on_disks(test, options, |path| {
        SmallDisk::mount_tmpfs(path, MEBIBYTES)
    })
}

fn on_disks(
    test: &str,
    options: ClusterOptions,
    mount_disk: fn(&Path) -> anyhow::Result<SmallDisk>,
) -> anyhow::Result<Option<Cluster>> {
    if let Some(reason) = scratch::mount_unavailable_reason() {
        skip::report(test, reason);
        return Ok(None);
    }
    // So much writing keeps the processors busy, and must not cause a failover.
    let mut cluster = Cluster::prepare(options.initial("lease_ms", 4_000))?;
    for name in cluster.names() {
        let mount = cluster.scratch.path().join(format!("{name}-disk"));
        cluster.account.create_dir(&mount, 0o700)?;
        let small = match mount_disk(&mount) {
            Ok(small) => small,
            Err(error) => {
                skip::report(test, format!("{error:#}"));
                cluster.finish();
                return Ok(None);
            }
        };
        cluster.disks.push((name.clone(), small));
        cluster.account.chown(&mount)?;
        let member = cluster.member_mut(&name)?;
        member.directory = mount.join(&name);
        member.set_flag("--data-dir", &path_string(&member.directory.clone()));
        member.set_flag("--disk-reserve", "auto");
    }
    Ok(Some(cluster))
}

async fn start_with_tables(cluster: &mut Cluster) -> anyhow::Result<Target> {
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    let port = cluster.read_write(&cluster.primary().await?)?;
    // If autovacuum truncated `big`, a replica that restarts would need space to replay the earlier
    // changes again.
    let tables = "CREATE TABLE big (n int, text text) WITH (autovacuum_enabled = off); CREATE INDEX ON big (n); CREATE TABLE kept AS SELECT 42 AS n";
    port.run(tables).await?;
    Ok(port)
}

fn disk<'a>(cluster: &'a Cluster, name: &str) -> anyhow::Result<&'a SmallDisk> {
    let found = cluster.disks.iter().find(|(known, _)| known == name);
    found.map(|(_, disk)| disk).context("no such disk")
}

/// Returns true if the statement fails because the disk is full. Any other error is propagated.
async fn is_refused(port: &Target, sql: &str) -> anyhow::Result<bool> {
    let Err(error) = port.run(sql).await else {
        return Ok(false);
    };
    let cause = error.downcast_ref::<tokio_postgres::Error>();
    let code = cause.and_then(tokio_postgres::Error::code);
    ensure!(code == Some(&SqlState::DISK_FULL), "{error:#}");
    Ok(true)
}

/// Runs idempotent statements on a full disk, which slows them down beyond the usual limit. If pgha
/// cancels them or terminates the session, repeats them after a checkpoint.
async fn run_throttled(port: &Target, sql: &str) -> anyhow::Result<()> {
    let mut session = port.connect(TIMEOUT).await?;
    let interrupted = [
        Some(&SqlState::QUERY_CANCELED),
        Some(&SqlState::ADMIN_SHUTDOWN),
        // The session was terminated during its commit.
        Some(&SqlState::TRANSACTION_RESOLUTION_UNKNOWN),
    ];
    let attempts = async {
        loop {
            match session.client().batch_execute(sql).await {
                Err(error) if interrupted.contains(&error.code()) => {
                    session = port.connect(TIMEOUT).await?;
                    session.client().batch_execute("CHECKPOINT").await?;
                }
                done => return anyhow::Ok(done?),
            }
        }
    };
    let done = tokio::time::timeout(TIMEOUT, attempts).await;
    done.context("a statement waits on the full disk")?
        .context(sql.to_owned())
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

async fn assert_readable(cluster: &Cluster, names: &[&String]) -> anyhow::Result<()> {
    for name in names {
        for port in [cluster.read_write(name)?, cluster.read_only(name)?] {
            ensure!(port.value::<i32>("SELECT n FROM kept").await? == 42);
        }
    }
    Ok(())
}

async fn assert_no_failover_or_panic(cluster: &Cluster) -> anyhow::Result<()> {
    let history = cluster.history().await?;
    ensure!(history.len() == 1, "{history:?}");
    for member in &cluster.members {
        let log = member.postgres_log_text();
        ensure!(!log.contains("PANIC"), "{log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_causes_no_outage() -> anyhow::Result<()> {
    // As with 512 MB of `shared_buffers` or more: this much WAL goes by each time that a checkpoint
    // waits.
    let options = ClusterOptions::new(3).initial("postgres.parameters.wal_buffers", "16MB");
    let Some(mut cluster) = on_small_disks("a_full_disk_causes_no_outage", options).await? else {
        return Ok(());
    };
    let port = start_with_tables(&mut cluster).await?;
    let [primary, full, with_space] = primary_first(&cluster).await?;

    let spills = "SET work_mem = '64kB'; SELECT count(*) FROM (SELECT repeat('x', 1000) || n FROM generate_series(1, 1000000) AS n ORDER BY 1) AS sorted";
    ensure!(
        is_refused(&port, spills).await?,
        "a gigabyte of temporary files"
    );

    // Tables fill all members at once.
    let mut rows = 0_i64;
    while !is_refused(&port, GROW).await? {
        rows += 7000;
        assert_readable(&cluster, &[&full]).await?;
    }
    ensure!(rows > 100_000, "only {rows} rows");
    // The first read of a page writes it to the WAL, in total twice the size of the reserve.
    let count = "SELECT count(*) FROM big";
    let workers = "SET max_parallel_workers_per_gather = 6; SET min_parallel_table_scan_size = 0; SET enable_indexonlyscan = off";
    run_throttled(&port, &format!("{workers}; {count}")).await?;
    ensure!(port.value::<i64>(count).await? == rows);
    // So does its first change after a checkpoint.
    let pages = rows / 7 / 10;
    for from in (0..8).map(|part| part * pages) {
        let part = format!("ctid >= '({from},0)' AND ctid < '({},0)'", from + pages);
        run_throttled(&port, &format!("DELETE FROM big WHERE {part}")).await?;
    }
    port.run("VACUUM kept").await?;
    port.run("TRUNCATE big").await?;
    wait::until("writes", RECOVERY_TIMEOUT, || port.run(GROW)).await?;
    for name in [&full, &with_space] {
        until_value(
            &cluster.direct(name)?,
            "SELECT count(*)::text FROM big",
            "7000",
        )
        .await?;
    }

    // Another application fills the disks of the primary and one replica.
    disk(&cluster, &primary)?.fill()?;
    disk(&cluster, &full)?.fill()?;
    ensure!(is_refused(&port, GROW).await?, "no room, and it grew");
    run_throttled(&port, "CHECKPOINT; DELETE FROM big").await?;
    assert_readable(&cluster, &[&primary, &full]).await?;
    until_prints(
        &cluster.ctl(),
        &["status"],
        &[&format!("{primary}-disk"), "is full", "other files"],
    )
    .await?;
    let at = cluster.member(&primary)?.addresses.http;
    wait::until("the metric", TIMEOUT, || async {
        let metrics = http::get(at, "/metrics").await?.body;
        ensure!(metrics.contains("pgha_disk_spare_bytes{holds=\"data,WAL,Raft store\"} 0\n"));
        Ok(())
    })
    .await?;
    cluster.member_mut(&full)?.stop(TIMEOUT).await?;
    disk(&cluster, &full)?.fill()?;
    cluster.member_mut(&full)?.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    disk(&cluster, &primary)?.free()?;
    wait::until("writes", RECOVERY_TIMEOUT, || port.run(GROW)).await?;
    assert_no_failover_or_panic(&cluster).await?;

    // By its name the full replica would go first.
    until_value(
        &cluster.direct(&with_space)?,
        "SELECT count(*)::text FROM big",
        "7000",
    )
    .await?;
    cluster.member_mut(&primary)?.kill(Component::Node)?;
    cluster.wait_primary_other_than(&primary, TIMEOUT).await?;
    ensure!(cluster.primary().await? == with_space);
    cluster.read_write(&with_space)?.run(GROW).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inactive_slots_and_logs_do_not_fill_a_disk() -> anyhow::Result<()> {
    let test = "inactive_slots_and_logs_do_not_fill_a_disk";
    let Some(mut cluster) = on_small_disks(test, ClusterOptions::new(3)).await? else {
        return Ok(());
    };
    let port = start_with_tables(&mut cluster).await?;
    let [primary, away, _] = primary_first(&cluster).await?;
    port.run("SELECT pg_create_physical_replication_slot('forgotten', true)")
        .await?;
    cluster.member_mut(&away)?.kill(Component::Node)?;
    write_wal(&port, 5).await?;
    until_prints(
        &cluster.ctl(),
        &["status"],
        &[&format!("_{away} is retaining"), "must be re-cloned"],
    )
    .await?;
    write_wal(&port, 4).await?;
    until_prints(
        &cluster.ctl(),
        &["status"],
        &["forgotten is retaining", "from scratch"],
    )
    .await?;
    write_wal(&port, 30).await?;
    let lost = "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'forgotten'";
    until_value(&port, lost, "lost").await?;
    wait::until("writes", RECOVERY_TIMEOUT, || port.run(GROW)).await?;
    wait::until("a warning", TIMEOUT, || async {
        let text = cluster.ctl().run(&["doctor"]).await?.stdout;
        anyhow::ensure!(text.contains("cannot continue: forgotten"), "{text}");
        Ok(())
    })
    .await?;

    // Write 10 MB of log, while the limit is 2% of the disk. PostgreSQL may keep writing after the
    // sidecar has truncated it.
    let log = cluster.member(&primary)?.directory.join("run/postgres.log");
    let flood_log =
        "DO $$ BEGIN FOR n IN 1..100 LOOP RAISE LOG '%', repeat('x', 100000); END LOOP; END $$";
    port.run(flood_log).await?;
    wait::until_true("a shorter log", TIMEOUT, || {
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
    assert_no_failover_or_panic(&cluster).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unavailable_archive_does_not_fill_a_disk() -> anyhow::Result<()> {
    let test = "an_unavailable_archive_does_not_fill_a_disk";
    if skip_if_missing(test, "/usr/bin/pgbackrest") {
        return Ok(());
    }
    let Some(mut cluster) = on_small_disks(test, ClusterOptions::new(1)).await? else {
        return Ok(());
    };
    let repository = cluster.scratch.path().join("repository");
    cluster.account.create_dir(&repository, 0o700)?;
    crate::backup::enable_backups(&mut cluster.members[0], &path_string(&repository));
    let port = start_with_tables(&mut cluster).await?;
    until_prints(
        &cluster.ctl(),
        &["doctor"],
        &["WAL archiving and backups are working"],
    )
    .await?;
    fs::set_permissions(
        &repository,
        std::os::unix::fs::PermissionsExt::from_mode(0o000),
    )?;
    write_wal(&port, 7).await?;
    until_prints(&cluster.ctl(), &["status"], &["WAL archiving is retaining"]).await?;
    write_wal(&port, 30).await?;
    wait::until("writes", RECOVERY_TIMEOUT, || port.run(GROW)).await?;
    until_prints(
        &cluster.ctl(),
        &["status"],
        &["was discarded because it exceeded"],
    )
    .await?;
    assert_no_failover_or_panic(&cluster)
        .await
        .context("without an archive")?;
    cluster.finish();
    Ok(())
}

/// pgha must not drop WAL that waits for `archive_command`, so it uses up the reserve too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_return_when_an_archive_command_is_repaired() -> anyhow::Result<()> {
    let test = "writes_return_when_an_archive_command_is_repaired";
    let Some(mut cluster) = on_small_disks(test, ClusterOptions::new(1)).await? else {
        return Ok(());
    };
    let repaired = cluster.scratch.path().join("mended");
    let command = format!("archive_command=test -e {}", path_string(&repaired));
    let flags = [
        "--pg-parameters",
        "archive_mode=on",
        "--pg-parameters",
        &command,
    ];
    cluster.members[0].flags.extend(flags.map(str::to_owned));
    let port = start_with_tables(&mut cluster).await?;
    let writer = port.clone();
    let writer = tokio::spawn(async move { write_wal(&writer, 30).await });
    let words = ["waiting for archive_command", "its reserve is exhausted"];
    until_prints(&cluster.ctl(), &["status"], &words).await?;
    ensure!(port.value::<i32>("SELECT n FROM kept").await? == 42);
    wait::until_true("the wait in the server log", TIMEOUT, || {
        let log = cluster.members[0].postgres_log_text();
        log.contains("is waiting for free space to write to \"pg_wal\"")
    })
    .await?;
    fs::write(repaired, "")?;
    // PostgreSQL tries the command again after a minute, or when it is woken.
    cluster.ctl().run_ok(&["reload"]).await?;
    writer.abort();
    wait::until("writes", TIMEOUT, || port.run(GROW)).await?;
    assert_no_failover_or_panic(&cluster).await?;
    cluster.finish();
    Ok(())
}

/// Fills the disk with so many unlogged tables, which grow in turn. Returns their size in MiB.
async fn fill_with_tables(port: &Target, count: u32) -> anyhow::Result<i64> {
    let mut grow = Vec::new();
    for table in (0..count).map(|number| format!("filler{number}")) {
        let create = format!(
            "CREATE UNLOGGED TABLE {table} (t text) WITH (autovacuum_enabled = off); ALTER TABLE {table} ALTER t SET STORAGE plain"
        );
        port.run(&create).await?;
        grow.push(format!(
            "INSERT INTO {table} SELECT repeat('x', 7000) FROM generate_series(1, 500)"
        ));
    }
    while !is_refused(port, &grow.join(";")).await? {}
    let size =
        "SELECT sum(pg_relation_size(oid))::int8 >> 20 FROM pg_class WHERE relname LIKE 'filler%'";
    port.value(size).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn space_that_xfs_preallocates_counts_as_free() -> anyhow::Result<()> {
    let test = "space_that_xfs_preallocates_counts_as_free";
    let Some(mut cluster) = on_disks(test, ClusterOptions::new(1), |at| {
        SmallDisk::mount_xfs(at, 1024)
    })?
    else {
        return Ok(());
    };
    let port = start_with_tables(&mut cluster).await?;
    // The rest goes to XFS's log, the reserve, the catalog and WAL.
    let mebibytes = fill_with_tables(&port, 8).await?;
    ensure!((700..830).contains(&mebibytes), "{mebibytes} MiB");
    until_prints(&cluster.ctl(), &["status"], &["is full"]).await?;

    // Preallocation takes nearly all that this frees.
    port.run("TRUNCATE filler0, filler1, filler2").await?;
    let member = &cluster.members[0];
    let file: String = port.value("SELECT pg_relation_filepath('kept')").await?;
    let mut preallocate = Command::new("fallocate");
    preallocate.args(["--keep-size", "--length", "220MiB"]);
    process::run_ok(preallocate.arg(member.postgres_directory().join(file)))?;
    wait::until("the sidecar's count", TIMEOUT, || async {
        let metrics = http::get(member.addresses.http, "/metrics").await?.body;
        let line = metrics
            .lines()
            .find(|it| it.starts_with("pgha_disk_spare_bytes{"));
        let (_, spare) = line
            .and_then(|it| it.rsplit_once(' '))
            .context("no metric")?;
        ensure!(spare.parse::<f64>()? > 220e6, "{spare}");
        Ok(())
    })
    .await?;
    assert_no_failover_or_panic(&cluster).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vacuum_and_truncate_may_extend_files_on_a_full_disk() -> anyhow::Result<()> {
    let test = "vacuum_and_truncate_may_extend_files_on_a_full_disk";
    let Some(mut cluster) = on_small_disks(test, ClusterOptions::new(1)).await? else {
        return Ok(());
    };
    let port = start_with_tables(&mut cluster).await?;
    let tables = "CREATE TABLE parts (n int PRIMARY KEY, t text) PARTITION BY LIST (n);
        DO $$ BEGIN FOR n IN 1..150 LOOP EXECUTE format('CREATE TABLE part%s PARTITION OF parts FOR VALUES IN (%s)', n, n); END LOOP; END $$;
        CREATE TABLE full_text (d jsonb) WITH (autovacuum_enabled = off); CREATE INDEX ON full_text USING gin (d);
        INSERT INTO full_text SELECT jsonb_build_object('k', md5(n::text)) FROM generate_series(1, 20000) AS n";
    port.run(tables).await?;
    // This gives the catalog a file number like those of user tables.
    port.run("VACUUM FULL pg_class").await?;
    disk(&cluster, &cluster.primary().await?)?.fill()?;
    // The sidecar first has to release a part of the reserve.
    wait::until("VACUUM", TIMEOUT, || {
        port.run("/* not full */ Vacuum full_text")
    })
    .await?;
    port.run("TRUNCATE parts").await?;
    ensure!(is_refused(&port, "VACUUM (FULL) full_text").await?);
    ensure!(is_refused(&port, &format!("-- VACUUM\n{GROW}")).await?);
    assert_no_failover_or_panic(&cluster).await?;
    cluster.finish();
    Ok(())
}

/// The checkpointer is stopped, so that the writer outruns it on any machine.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_that_outruns_checkpoints_is_cancelled() -> anyhow::Result<()> {
    let test = "a_writer_that_outruns_checkpoints_is_cancelled";
    let Some(mut cluster) = on_small_disks(test, ClusterOptions::new(1)).await? else {
        return Ok(());
    };
    let port = start_with_tables(&mut cluster).await?;
    fill_with_tables(&port, 1).await?;
    let session = port.connect(TIMEOUT).await?;
    until_prints(&cluster.ctl(), &["status"], &["is full"]).await?;
    let idle = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'CheckpointerMain'";
    let pid: i32 = wait::until("an idle checkpointer", TIMEOUT, || session.value(idle)).await?;
    process::signal(pid, Signal::SIGSTOP);
    let gigabyte = "SELECT count(pg_logical_emit_message(true, 'test', repeat('x', 100000))) FROM generate_series(1, 10000)";
    let written = tokio::time::timeout(TIMEOUT, session.client().batch_execute(gigabyte)).await;
    process::signal(pid, Signal::SIGCONT);
    let error = written.context("a statement waits on the full disk")?.err();
    let code = error.as_ref().and_then(tokio_postgres::Error::code);
    ensure!(code == Some(&SqlState::QUERY_CANCELED), "{error:?}");
    until_logged(&cluster.members[0], "cancelled statements").await?;
    session.run("TRUNCATE filler0").await?;
    wait::until("writes", RECOVERY_TIMEOUT, || port.run(GROW)).await?;
    assert_no_failover_or_panic(&cluster).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_free_space_the_reserve_is_visible_and_harmless() -> anyhow::Result<()> {
    let test = "with_free_space_the_reserve_is_visible_and_harmless";
    let Some(mut cluster) = on_disks(test, ClusterOptions::new(1), |at| {
        SmallDisk::mount_tmpfs(at, 8192)
    })?
    else {
        return Ok(());
    };
    let port = start_with_tables(&mut cluster).await?;
    let member = &cluster.members[0];
    let verified = format!("LD_PRELOAD (verified on {})", member.name);
    until_prints(&cluster.ctl(), &["doctor"], &[&verified]).await?;
    ensure!(
        !member.directory.join("run/reserve").exists(),
        "the reserve takes memory"
    );

    // A WAL sender survives an error, so it does not wait for a full backup target.
    if port
        .value("SELECT current_setting('server_version_num')::int >= 150000")
        .await?
    {
        let target = cluster.scratch.path().join("target");
        cluster.account.create_dir(&target, 0o700)?;
        let _small = SmallDisk::mount_tmpfs(&target, 4)?;
        cluster.account.chown(&target)?;
        let (host, number) = (port.address.ip(), port.address.port());
        let mut backup = tokio::process::Command::new(plain::binaries()?.join("pg_basebackup"));
        backup.args([
            "-Xnone",
            "-cfast",
            &format!("--target=server:{}", path_string(&target)),
        ]);
        backup.arg(format!("--dbname=host={host} port={number} user=postgres"));
        backup.env("PGPASSWORD", &port.password).kill_on_drop(true);
        let output = tokio::time::timeout(TIMEOUT, backup.output()).await;
        let errors = String::from_utf8(output.context("the backup hangs")??.stderr)?;
        ensure!(errors.contains("could not write file"), "{errors}");
    }
    cluster.finish();
    Ok(())
}

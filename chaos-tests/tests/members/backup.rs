//! Backups and PITR: gapless WAL archiving across a failover, and restore after the loss of all
//! members.

use std::time::Duration;

use anyhow::{Context, ensure};
use pgha_harness::member::Member;
use pgha_harness::scratch::SmallDisk;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, http, plain, wait};

use crate::access::{SECRET_FLAG, new_secret};
use crate::helpers::{
    TIMEOUT, assert_prints, kill_primary, path_string, primary_first, set, skip_if_missing, third,
    until_logged, until_prints, until_state, until_value,
};
use crate::synchronous::start_receiver;

pub(crate) const PGBACKREST: &str = "/usr/bin/pgbackrest";

/// Gives the member a repository and disables all backups but the first: one scheduled at 1:00
/// would interfere with a test.
pub(crate) fn enable_backups(member: &mut Member, repository: &str) {
    member.set_flag("--backup-repository", repository);
    member.set_flag("--backup-full", "none");
    member.set_flag("--backup-incremental", "none");
    let is_given = member
        .flags
        .iter()
        .any(|it| it.starts_with("archive-async"));
    if std::env::var_os("PGHA_TEST_ARCHIVE_ASYNC").is_some() && !is_given {
        member
            .flags
            .extend(["--backup-option", "archive-async=y"].map(String::from));
    }
}

/// Starts a cluster with a secret, a shared repository and a first backup. The prefix is empty, or
/// `NAME:` of the member that hosts the repository.
pub(crate) async fn cluster_with_backup(host_prefix: &str) -> anyhow::Result<Cluster> {
    // Backups and restores keep the processors busy, and must not cause a failover.
    let mut cluster = Cluster::prepare(ClusterOptions::new(3).initial("lease_ms", 4_000))?;
    let secret = new_secret(cluster.scratch.path(), "secret", &cluster.account)?;
    let repository = cluster.scratch.path().join("repository");
    cluster.account.create_dir(&repository, 0o700)?;
    let repository = format!("{host_prefix}{}", path_string(&repository));
    for member in &mut cluster.members {
        member.set_flag(SECRET_FLAG, &path_string(&secret));
        enable_backups(member, &repository);
        member.set_flag("--backup-clone-min", "0");
        member.start()?;
    }
    cluster.wait_healthy(TIMEOUT).await?;
    wait::until("the first backup", TIMEOUT, || async {
        let listed: serde_json::Value = cluster.ctl().json(&["backup", "list"]).await?;
        ensure!(listed["restorable_from"].is_string(), "{listed}");
        Ok(())
    })
    .await?;
    // The repository lists the backup before its job has finished.
    let primary = cluster.member(&cluster.primary().await?)?;
    until_logged(primary, "completed full backup").await?;
    Ok(cluster)
}

/// Runs `pgha restore` with the flags of the only member of `new`.
pub(crate) fn restore(new: &Cluster, to: &[&str]) -> anyhow::Result<std::process::Output> {
    let mut command = new.account.command(&new.binaries.pgha, None);
    command
        .args(["restore", "--to"])
        .args(to)
        .args(&new.members[0].flags);
    Ok(command.current_dir("/").output()?)
}

async fn write(port: &Target, text: &str) -> anyhow::Result<()> {
    let session = port.connect(TIMEOUT).await?;
    session
        .run(&format!("INSERT INTO kept VALUES ('{text}')"))
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_without_a_repository_lists_backups() -> anyhow::Result<()> {
    if skip_if_missing("a_witness_without_a_repository_lists_backups", PGBACKREST) {
        return Ok(());
    }
    let mut cluster = Cluster::prepare(ClusterOptions::new(2).initial("lease_ms", 4_000))?;
    let secret = new_secret(cluster.scratch.path(), "secret", &cluster.account)?;
    let repository = cluster.scratch.path().join("repository");
    cluster.account.create_dir(&repository, 0o700)?;
    enable_backups(&mut cluster.members[0], &path_string(&repository));
    // pgBackRest compares the path with the server's.
    let (link, member) = (cluster.scratch.path().join("link"), &mut cluster.members[0]);
    std::os::unix::fs::symlink(".", &link)?;
    member.set_flag("--pg-data-dir", &path_string(&link.join("n1/postgres/")));
    cluster.members[1].flags.push("--witness".to_owned());
    for member in &mut cluster.members {
        member.set_flag(SECRET_FLAG, &path_string(&secret));
        member.start()?;
    }
    let witness = cluster.ctl_of("n2")?;
    wait::until("the first backup", TIMEOUT, || async {
        let listed: serde_json::Value = witness.json(&["backup", "list"]).await?;
        ensure!(listed["restorable_from"].is_string(), "{listed}");
        Ok(())
    })
    .await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long variant: make proof"]
async fn a_lower_retention_makes_room_in_a_full_repository() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(1).initial("lease_ms", 4_000))?;
    let repository = cluster.scratch.path().join("repository");
    cluster.account.create_dir(&repository, 0o700)?;
    let disk = SmallDisk::mount_tmpfs(&repository, 400)?;
    cluster.account.chown(&repository)?;
    enable_backups(&mut cluster.members[0], &path_string(&repository));
    let file = cluster.scratch.path().join("pgha.yml");
    std::fs::write(&file, "backup.keep: 4")?;
    cluster.members[0].set_flag("--config", &path_string(&file));
    cluster.members[0].start()?;
    until_logged(&cluster.members[0], "completed full backup").await?;
    let (ctl, full) = (cluster.ctl(), ["backup", "now", "--kind", "full", "--yes"]);
    for _ in 0..2 {
        ctl.run_ok(&full).await?;
    }
    std::fs::write(&file, "backup.keep: 1")?;
    ctl.run_ok(&["reload", "--yes"]).await?;

    // Enough for the WAL of the backup, but not for its files.
    let seen = nix::sys::statvfs::statvfs(&repository)?;
    let used = (seen.blocks() - seen.blocks_free()) * seen.fragment_size();
    disk.grow(u32::try_from(used >> 20)? + 3)?;
    let failed = ctl.run(&full).await?;
    ensure!(failed.stderr.contains("lower backup.keep"), "{failed:?}");
    ctl.run_ok(&full).await?;
    cluster.disks.push(("n1".to_owned(), disk));
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_is_restored_after_losing_all_members() -> anyhow::Result<()> {
    if skip_if_missing("data_is_restored_after_losing_all_members", PGBACKREST) {
        return Ok(());
    }
    let mut cluster = cluster_with_backup("").await?;
    let ctl = cluster.ctl();
    set(&cluster, &["slots.receive=physical"]).await?;
    let wal = cluster.scratch.path().join("wal");
    let receiver = start_receiver(&cluster, &wal)?;
    let made = ctl.run_ok(&["backup", "now", "--yes"]).await?;
    let primary = cluster.primary().await?;
    ensure!(
        !made.stdout.contains(&format!("{primary} completed")),
        "a replica is fit: {made:?}"
    );
    ctl.run_ok(&["backup", "prove"]).await?;
    let answer = http::get(cluster.member(&primary)?.addresses.http, "/metrics").await?;
    let two = "\npgha_backup_count 2\n";
    ensure!(answer.body.contains(two), "{}", answer.body);

    // What the lost primary had not archived comes from the new one.
    let port = cluster.read_write(&primary)?;
    port.run("CREATE TABLE kept (t text)").await?;
    write(&port, "before the failover").await?;
    let next = kill_primary(&mut cluster, &primary).await?;
    let port = cluster.read_write(&next)?;
    write(&port, "after the failover").await?;
    let target: String = port.value("SELECT now()::text").await?;
    write(&port, "too late").await?;
    let ctl = cluster.ctl_of(&next)?;
    // There is no other replica to clone from.
    let last = third(&cluster, &primary, &next)?;
    ctl.run_ok(&["reinit", &last, "--yes"]).await?;
    let log = cluster.member(&last)?.log_text();
    ensure!(log.contains("cloned from the backup repository"), "{log}");
    let check = || async { ctl.run_ok(&["backup", "check"]).await };
    wait::until("the archive", TIMEOUT, check).await?;
    // This row never reaches the repository.
    write(&port, "the last one").await?;
    let received = || async { receiver.assert_received("the last one") };
    wait::until("the stream", TIMEOUT, received).await?;
    let repository = path_string(&cluster.scratch.path().join("repository"));
    let options = ClusterOptions::new(1).flag("--backup-repository", &repository);
    for member in &mut cluster.members {
        member.destroy();
    }

    // The streamed WAL has what was never archived. This restore comes first, because whatever a
    // restored cluster archives becomes the latest.
    let mut last = Cluster::prepare(options.clone())?;
    let unreadable = wal.join("000000010000000F00000000");
    last.account.write_file(&unreadable, b"", 0o000)?;
    let refused = restore(&last, &["latest", "--wal", &path_string(&wal)])?;
    let is_named = String::from_utf8_lossy(&refused.stderr).contains(&path_string(&unreadable));
    ensure!(!refused.status.success() && is_named, "{refused:?}");
    std::fs::remove_file(unreadable)?;
    let restored = restore(&last, &["latest", "--wal", &path_string(&wal)])?;
    ensure!(restored.status.success(), "{restored:?}");
    last.members[0].start()?;
    assert_eq!(last.wait_healthy(TIMEOUT).await?.sync.mode, "sync");
    let rows = "SELECT count(*) FROM kept";
    assert_eq!(last.read_write("n1")?.value::<i64>(rows).await?, 4);
    last.finish();

    let mut new = Cluster::prepare(options.asynchronous())?;
    let restored = restore(&new, &[&target])?;
    ensure!(restored.status.success(), "{restored:?}");
    let again = restore(&new, &[&target])?;
    let output = String::from_utf8_lossy(&again.stderr).into_owned();
    ensure!(
        !again.status.success() && output.contains("a restore never overwrites data"),
        "{output}"
    );
    new.members[0].start()?;
    assert_eq!(new.wait_healthy(TIMEOUT).await?.sync.mode, "async");
    let session = new.read_write("n1")?.connect(TIMEOUT).await?;
    let rows = session.rows("SELECT t FROM kept ORDER BY t").await?;
    let rows: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(rows, ["after the failover", "before the failover"]);
    // The replay used different values.
    for (name, usual) in [("autovacuum", "on"), ("max_worker_processes", "8")] {
        let value: String = session.value(&format!("SHOW {name}")).await?;
        assert_eq!(value, usual, "{name}");
    }
    new.finish();
    drop(receiver);
    cluster.finish();
    Ok(())
}

/// Counts a table's rows in the restored instance that a replica runs beside its own.
fn restored_row_count(cluster: &Cluster, output: &str, table: &str) -> anyhow::Result<String> {
    let (_, place) = output.split_once("psql -h ").context("no place")?;
    let (directory, _) = place.split_once(' ').context("no place")?;
    let mut psql = cluster
        .account
        .command(plain::binaries()?.join("psql"), None);
    psql.args(["-h", directory, "-p", "1", "-U", "postgres", "-XqAtc"]);
    psql.arg(format!(
        "SET statement_timeout = '5s'; SELECT count(*) FROM {table}"
    ));
    let answer = psql.current_dir("/").output()?;
    ensure!(answer.status.success(), "{answer:?}");
    Ok(String::from_utf8(answer.stdout)?.trim().to_owned())
}

/// A replica restores to a recovery target, and an operator inspects the result and decides.
/// Returns the new primary.
async fn check_pitr(cluster: &Cluster) -> anyhow::Result<String> {
    let ctl = cluster.ctl();
    // The first member that starts with the restored data has no other to wait for.
    set(cluster, &["sync.mode=strict"]).await?;
    // A standby with the backup's lower limit would pause recovery at this change.
    set(cluster, &["postgres.parameters.max_connections=150"]).await?;
    ctl.run_ok(&["restart", "--pending", "--yes"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    let port = cluster.read_write("n1")?;
    let point = "SELECT pg_create_restore_point('before_release')";
    port.run(point).await?;
    port.run("CREATE TABLE kept AS SELECT generate_series(1, 100) AS i")
        .await?;
    port.run("CREATE TABLE dropped AS SELECT 1").await?;
    let open = port.connect(TIMEOUT).await?;
    open.run("BEGIN; LOCK TABLE kept").await?;
    // A backup's end time is only known to the second.
    port.run("SELECT pg_sleep(1)").await?;
    let target: String = port.value("SELECT now()::text").await?;
    port.run(point).await?;
    port.run("DROP TABLE dropped").await?;
    open.run("COMMIT").await?;
    // This puts the WAL before the target into a segment of the next timeline, and makes the latest
    // backup unusable for the target.
    ctl.run_ok(&["switchover", "--yes"]).await?;
    port.run("DELETE FROM kept").await?;
    ctl.run_ok(&["backup", "now", "--yes"]).await?;

    let output = ctl.run_ok(&["restore", "--to", &target]).await?.stdout;
    for (table, rows) in [("kept", "100"), ("dropped", "1")] {
        assert_eq!(
            restored_row_count(cluster, &output, table)?,
            rows,
            "{table}"
        );
    }
    ctl.run_ok(&["restore", "cancel"]).await?;
    let accept = ["restore", "accept", "--yes"];
    ctl.run(&accept)
        .await?
        .assert_refused(1, &["no restore is pending"])?;
    let count = "SELECT count(*) FROM kept";
    let rows: i64 = port.value(count).await?;
    assert_eq!(rows, 0, "the data stays as it is");

    // The last restore point of that name is used, and it is older than the last backup.
    ctl.run_ok(&["restore", "--to", "before_release"]).await?;
    ctl.run_ok(&accept).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    let primary = cluster.primary().await?;
    for name in cluster.names() {
        let rows: i64 = cluster.direct(&name)?.value(count).await?;
        assert_eq!(rows, 100, "{name}");
    }
    ctl.run_ok(&["backup", "prove"]).await?;
    Ok(primary)
}

/// A broken repository must not block a switchover.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pitr_works_and_a_lost_repository_is_survived() -> anyhow::Result<()> {
    if skip_if_missing("pitr_works_and_a_lost_repository_is_survived", PGBACKREST) {
        return Ok(());
    }
    let cluster = cluster_with_backup("").await?;
    let ctl = cluster.ctl();
    let primary = check_pitr(&cluster).await?;
    std::fs::remove_dir_all(cluster.scratch.path().join("repository"))?;
    let port = cluster.read_write(&primary)?;
    port.run("CREATE TABLE more AS SELECT 1; SELECT pg_switch_wal()")
        .await?;
    let hint = "mount it, or run `pgha-ctl backup now` to reinitialize it";
    until_prints(&ctl, &["backup", "list"], &[hint]).await?;
    let before = std::time::Instant::now();
    ctl.run_ok(&["switchover", "--yes"]).await?;
    let took = before.elapsed();
    ensure!(took < Duration::from_secs(10), "{took:?}");
    ctl.run_ok(&["backup", "now", "--yes"]).await?;
    ctl.run_ok(&["backup", "check"]).await?;
    cluster.finish();
    Ok(())
}

/// The other members reach the host's disk through the sidecars, and the host reads the primary's
/// data the same way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_hosts_the_shared_repository() -> anyhow::Result<()> {
    if skip_if_missing("a_member_hosts_the_shared_repository", PGBACKREST) {
        return Ok(());
    }
    let cluster = cluster_with_backup("n3:").await?;
    let ctl = cluster.ctl();
    for to in ["n3", "n2"] {
        if cluster.primary().await? != to {
            // The end of a backup skips the rest of a WAL file, which the replica may still have to
            // get.
            wait::until("a switchover", TIMEOUT, || async {
                ctl.run_ok(&["switchover", "--to", to, "--yes"]).await
            })
            .await?;
        }
        assert_prints(&ctl, &["backup", "now", "--yes"], &["n3 completed"]).await?;
        ctl.run_ok(&["backup", "check"]).await?;
    }
    ctl.run_ok(&["backup", "prove"]).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_backup_waits_and_replicas_archive_after_a_switchover() -> anyhow::Result<()> {
    if skip_if_missing(
        "a_second_backup_waits_and_replicas_archive_after_a_switchover",
        PGBACKREST,
    ) {
        return Ok(());
    }
    let cluster = cluster_with_backup("").await?;
    let ctl = cluster.ctl();
    let now = ["backup", "now", "--yes"];
    tokio::try_join!(
        ctl.run_ok(&now),
        ctl.run_ok(&now),
        until_prints(&ctl, &["backup", "list"], &["in progress on"]),
    )?;

    wait::until("a switchover", TIMEOUT, || {
        ctl.run_ok(&["switchover", "--yes"])
    })
    .await?;
    let is_archived = "SELECT coalesce(bool_or(name ~ '^00000002.{16}.done') AND NOT bool_or(name ~ 'ready'), false) \
                       FROM pg_ls_archive_statusdir()";
    for name in cluster.names() {
        until_value(&cluster.direct(&name)?, is_archived, &true).await?;
        let log = cluster.member(&name)?.postgres_log_text();
        ensure!(
            !log.contains(".history until the primary has archived it"),
            "{log}"
        );
    }
    // The backup has to wait for the new primary's first checkpoint.
    ctl.run_ok(&["switchover", "--yes"]).await?;
    ctl.run_ok(&now).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long variant: make proof"]
async fn a_replica_with_a_logical_slot_catches_up_from_the_repository() -> anyhow::Result<()> {
    if skip_if_missing(
        "a_replica_with_a_logical_slot_catches_up_from_the_repository",
        PGBACKREST,
    ) {
        return Ok(());
    }
    let cluster = cluster_with_backup("").await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    set(
        &cluster,
        &[
            "postgres.parameters.wal_level=logical",
            "use_slots=false",
            "postgres.parameters.wal_keep_size=0",
        ],
    )
    .await?;
    ctl.run_ok(&["restart", "--pending", "--yes"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    set(&cluster, &["slots.feed=logical:postgres:test_decoding"]).await?;
    let replica = third(&cluster, &cluster.primary().await?, "n1")?;
    let consume = async || {
        port.run("SELECT txid_current(); CHECKPOINT").await?;
        port.run("SELECT pg_logical_slot_get_changes('feed', NULL, NULL)")
            .await
    };
    let has_copy = || async {
        consume().await?;
        let copies =
            "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'feed' AND NOT temporary";
        ensure!(cluster.direct(&replica)?.value::<i64>(copies).await? == 1);
        Ok(())
    };
    wait::until("the copy of the slot", TIMEOUT, has_copy).await?;
    ctl.run_ok(&["stop", &replica, "--yes"]).await?;
    let needed: String = port
        .value("SELECT pg_walfile_name(pg_current_wal_lsn() + 1)")
        .await?;
    let left = format!("SELECT count(*) FROM pg_ls_waldir() WHERE name = '{needed}'");
    wait::until("the removal of the replica's WAL", TIMEOUT, || async {
        ctl.run_ok(&["backup", "check"]).await?;
        consume().await?;
        ensure!(port.value::<i64>(&left).await? == 0);
        Ok(())
    })
    .await?;

    ctl.run_ok(&["start", &replica]).await?;
    until_logged(
        cluster.member(&replica)?,
        "replayed the missing WAL from the backup repository",
    )
    .await?;
    wait::until("a new copy of the slot", TIMEOUT, has_copy).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_state_file_does_not_stall_the_sidecar() -> anyhow::Result<()> {
    if skip_if_missing(
        "a_stalled_state_file_does_not_stall_the_sidecar",
        PGBACKREST,
    ) {
        return Ok(());
    }
    let cluster = cluster_with_backup("").await?;
    let primary = cluster.primary().await?;
    // Reading a FIFO blocks while it is open for writing, like a file on a stalled disk.
    let path = cluster.member(&primary)?.directory.join("pgbackrest/gap");
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::from_bits_truncate(0o644))?;
    let _writer = wait::until("the scheduler to open the file", TIMEOUT, || async {
        Ok(tokio::net::unix::pipe::OpenOptions::new().open_sender(&path)?)
    })
    .await?;
    let ctl = cluster.ctl_of(&primary)?;
    ctl.run_ok(&["switchover", "--yes"]).await?;
    std::fs::remove_file(&path)?;
    cluster.finish();
    Ok(())
}

/// With archiving, the second promotion renames the only segment of the first one's timeline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long variant: make proof"]
async fn a_replica_follows_after_two_promotions_in_one_segment() -> anyhow::Result<()> {
    if skip_if_missing("two promotions", PGBACKREST) {
        return Ok(());
    }
    let mut cluster = cluster_with_backup("").await?;
    let ctl = cluster.ctl();
    // The second failover comes before the only replica is a synchronous standby again.
    set(&cluster, &["sync.mode=async"]).await?;
    let [mut primary, _, absent] = primary_first(&cluster).await?;
    let port = cluster.read_write(&absent)?;
    ctl.run_ok(&["stop", &absent, "--yes"]).await?;
    port.run("CREATE TABLE missed AS SELECT 1").await?;
    until_value(
        &cluster.direct(&third(&cluster, &primary, &absent)?)?,
        "TABLE missed",
        &1_i32,
    )
    .await?;
    for _ in 0..2 {
        let next = kill_primary(&mut cluster, &primary).await?;
        cluster.restart_stopped()?;
        port.run("INSERT INTO missed VALUES (1)").await?;
        until_state(&cluster, &primary, "streaming").await?;
        primary = next;
    }
    let renamed = "SELECT count(*) FROM pg_ls_waldir() WHERE name LIKE '00000002%.partial'";
    assert_eq!(port.value::<i64>(renamed).await?, 1);
    ctl.run_ok(&["start", &absent]).await?;
    until_value(
        &cluster.direct(&absent)?,
        "SELECT count(*) FROM missed",
        &3_i64,
    )
    .await?;
    cluster.finish();
    Ok(())
}

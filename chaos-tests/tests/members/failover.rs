//! Failover for faults that outlast PostgreSQL's own timeouts, and for losses that leave something
//! behind (the client mix covers the others). Without an operator, each must end with one primary,
//! all other members streaming, and no unreported loss of an acknowledged row.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, ensure};
use pgha_harness::member::Component;
use pgha_harness::nemesis::Kind;
use pgha_harness::trial::{self, NoExtraClients, assert_survives};
use pgha_harness::{Cluster, ClusterOptions, checker, netns, wait};

use crate::helpers::{
    TIMEOUT, cut_replication, finish_converged, kill_primary, others, primary_first, set,
    start_load, stop_and_check_load, until_converged, until_logged, until_rows, until_value,
};

/// As long as the targets in docs/performance.md and PostgreSQL's own timeouts require.
const FAULT_DURATION: Duration = Duration::from_secs(20);

async fn survive_all(cluster: &mut Cluster, faults: &[Kind]) -> anyhow::Result<()> {
    for (writer, fault) in (1..).zip(faults) {
        assert_survives(cluster, *fault, FAULT_DURATION, writer, &mut NoExtraClients).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_processes() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let faults = [Kind::SidecarFrozen, Kind::NodeFrozen];
    survive_all(&mut cluster, &faults).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_network() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_cut_network") {
        return Ok(());
    }
    let mut cluster = Cluster::start_with(ClusterOptions::new(3).in_namespaces()).await?;
    survive_all(&mut cluster, &[Kind::HostCut]).await?;
    cluster.finish();
    Ok(())
}

/// Both are prepared beside the promotion, which must cost no member its WAL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_leaves_slots_for_all_and_hands_out_its_history_file() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(5).await?;
    for timeline in [2, 3] {
        let old = cluster.primary().await?;
        let new = kill_primary(&mut cluster, &old).await?;
        let postgres = cluster.direct(&new)?;
        let file = format!("pg_wal/{timeline:08}.history");
        let history =
            std::fs::read_to_string(cluster.member(&new)?.postgres_directory().join(&file))?;
        let fork = history
            .lines()
            .last()
            .and_then(|line| line.split('\t').nth(1));
        let reserved = format!(
            "SELECT restart_lsn < '{}' FROM pg_replication_slots WHERE slot_name = 'pgha_t{timeline}_{old}'",
            fork.context("no fork point")?
        );
        until_value(&postgres, &reserved, &true).await?;
        let streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
        until_value(&postgres, streaming, &3_i64).await?;
        for name in others(&cluster, &new).iter().filter(|name| **name != old) {
            let directory = cluster.member(name)?.postgres_directory();
            assert_eq!(std::fs::read_to_string(directory.join(&file))?, history);
            let log = std::fs::read_to_string(directory.with_file_name("run/postgres.log"))?;
            let fetched = format!("fetching timeline history file for timeline {timeline}");
            ensure!(!log.contains(&fetched), "{name}: {log}");
        }
        cluster.restart_stopped()?;
        cluster.wait_healthy(TIMEOUT).await?;
    }
    finish_converged(cluster).await
}

/// The standby would wait for the rest of the record, and the new primary for the standby (P22).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wal_that_ends_within_a_record_blocks_no_commit() -> anyhow::Result<()> {
    // The WAL writer flushes only whole pages, and this record ends on the next segment's first.
    const WRITE: &str = "SELECT pg_switch_wal(); \
        SELECT pg_logical_emit_message(true, '', repeat('x', 2048 * (8192 - 24) + 1000))";
    const IS_CUT: &str = "SELECT (pg_last_wal_receive_lsn() - '0/0') % 16777216 = 0 \
        AND pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > 16000000";
    let mut cluster = Cluster::start(3).await?;
    set(&cluster, &["sync.mode=strict"]).await?;
    until_converged(&cluster).await?;
    let [old, one, other] = primary_first(&cluster).await?;
    let writer = cluster.direct(&old)?.connect(TIMEOUT).await?;
    writer.run("BEGIN").await?;
    // Any commit flushes the rest, so this may take several attempts.
    wait::until("WAL that ends within a record", TIMEOUT, async || {
        writer.run(WRITE).await?;
        for name in [&one, &other] {
            let standby = cluster.direct(name)?;
            wait::until("the record", Duration::from_secs(3), async || {
                ensure!(standby.value::<bool>(IS_CUT).await?);
                Ok(())
            })
            .await?;
        }
        Ok(())
    })
    .await?;
    let new = kill_primary(&mut cluster, &old).await?;
    let write = "CREATE TABLE t AS SELECT 1";
    cluster.read_write(&new)?.run(write).await?;
    cluster.member_mut(&old)?.start()?;
    until_rows(&cluster, "t", 1).await?;
    finish_converged(cluster).await
}

/// The remains belong to the member, so they are not protected like another cluster's data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_was_removed_in_part_is_replaced() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    let replica = others(&cluster, &cluster.primary().await?).remove(0);
    let postmaster = cluster
        .member(&replica)?
        .processes_of(Component::Postmaster)?
        .remove(0);
    let directory = cluster.member(&replica)?.postgres_directory();
    std::fs::remove_dir_all(directory.join("global"))?;
    std::fs::remove_file(directory.join("PG_VERSION"))?;
    wait::until_true("PostgreSQL to be ended", TIMEOUT, || {
        !postmaster.is_running()
    })
    .await?;
    finish_converged(cluster).await
}

/// Unreplicated WAL disappears with the directory. Only the sidecar, which had it open, can still
/// report it (P3).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wal_lost_with_a_removed_directory_is_reported() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("wal_lost_with_a_removed_directory_is_reported") {
        return Ok(());
    }
    let cluster =
        Cluster::start_with(ClusterOptions::new(3).asynchronous().in_namespaces()).await?;
    let [primary, one, other] = primary_first(&cluster).await?;
    let load = start_load(cluster.read_write_except(&[&primary])?, 60).await?;
    cut_replication(&cluster, &[(&primary, &one), (&primary, &other)])?;
    load.wait_for_rows(30, TIMEOUT).await?;
    cluster.member(&primary)?.remove_postgres_directory()?;
    load.wait_for_rows(30, TIMEOUT).await?;
    cluster.network.as_ref().context("no namespaces")?.heal()?;
    cluster.wait_healthy(TIMEOUT).await?;
    let record = load.stop().await?;
    until_converged(&cluster).await?;
    let survivor = cluster.direct(&cluster.primary().await?)?;
    let present = checker::read_rows(&survivor).await?;
    let verdict = checker::check(&record.attempts, &present)?;
    assert!(verdict.lost.len() >= 30, "{} rows", verdict.lost.len());
    trial::check_rows(&cluster, record, false).await?;
    let journal = cluster.history().await?;
    let is_reported = journal.iter().any(|entry| entry.lost_final == Some(true));
    assert!(is_reported, "{journal:#?}");
    cluster.finish();
    Ok(())
}

/// No running process knows the primary's last position, but the returning members have it on disk.
/// No operator is needed if their lag is within the limit (P3).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_recover_after_a_total_outage() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(ClusterOptions::new(3).asynchronous()).await?;
    let primary = cluster.primary().await?;
    let load = start_load(cluster.read_write_except(&[&primary])?, 60).await?;
    cluster.kill_at_once(cluster.names())?;
    for name in others(&cluster, &primary) {
        cluster.member_mut(&name)?.start()?;
    }
    load.wait_for_rows(30, TIMEOUT).await?;
    assert_ne!(cluster.primary().await?, primary);
    cluster.member_mut(&primary)?.start()?;
    stop_and_check_load(&cluster, load, false).await?;
    cluster.finish();
    Ok(())
}

/// pgha cannot write its configuration before a start, as on a full disk. The member that should
/// restart in place cannot even try, but holds its lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_cannot_be_started_again() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3).initial("on_primary_crash", "restart");
    let mut cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    let load = start_load(cluster.read_write_except(&[&primary])?, 60).await?;
    let data = cluster.member(&primary)?.postgres_directory();
    let settings = data.join("pgha.conf");
    std::fs::remove_file(&settings)?;
    std::fs::create_dir_all(settings.join("in the way"))?;
    cluster.member_mut(&primary)?.kill(Component::Postmaster)?;
    load.wait_for_rows(30, TIMEOUT).await?;
    assert_ne!(cluster.primary().await?, primary);
    match std::fs::remove_dir_all(&settings) {
        // The member was re-cloned meanwhile, and the obstruction was moved aside with the old
        // data.
        Err(error) if matches!(error.kind(), ErrorKind::NotADirectory | ErrorKind::NotFound) => {}
        outcome => outcome?,
    }
    stop_and_check_load(&cluster, load, false).await?;
    cluster.finish();
    Ok(())
}

/// Existing sessions continue, including the prober's, while new clients wait indefinitely.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_postmaster_is_replaced() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3).flag("--primary-hang-ms", "3000");
    let cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    let load = start_load(cluster.read_write_except(&[&primary])?, 60).await?;
    let frozen = cluster
        .member(&primary)?
        .processes_of(Component::Postmaster)?
        .remove(0);
    cluster.member(&primary)?.freeze(Component::Postmaster)?;
    // Any member may become primary; on the same host it is a new PostgreSQL process.
    wait::until_true("the frozen one to be ended", TIMEOUT, || {
        !frozen.is_running()
    })
    .await?;
    let port = cluster.read_write(&primary)?;
    wait::until("new clients are let in", TIMEOUT, || port.run("SELECT 1")).await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    stop_and_check_load(&cluster, load, false).await?;
    let log = cluster.member(&primary)?.log_text();
    assert!(log.contains("new clients cannot log in"), "{log}");
    cluster.finish();
    Ok(())
}

/// Open sessions go on, and each new one fails to read a catalog file. The orderly stop loses
/// nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_lets_no_client_log_in() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3).flag("--primary-hang-ms", "3000");
    let cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    let session = cluster.read_write(&primary)?.connect(TIMEOUT).await?;
    let directory = cluster.member(&primary)?.postgres_directory();
    std::fs::remove_file(directory.join("global/pg_filenode.map"))?;
    session.run("CREATE TABLE kept AS SELECT 42 AS n").await?;

    cluster.wait_primary_other_than(&primary, TIMEOUT).await?;
    until_value(&cluster.read_write(&primary)?, "SELECT n FROM kept", &42).await?;
    cluster.finish();
    Ok(())
}

/// Until its next restartpoint, only a new session can tell a standby's timeline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_cannot_read_its_timeline_is_not_passed_over() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let [behind, primary, standby] = primary_first(&cluster).await?;
    let switch = ["switchover", "--to", &primary, "--yes"];
    cluster.ctl().run_ok(&switch).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    cluster.wait_standbys(2).await?;

    let map = (cluster.member(&standby)?.postgres_directory()).join("global/pg_filenode.map");
    std::fs::rename(&map, map.with_extension("away"))?;
    cluster.member_mut(&behind)?.kill(Component::Node)?;
    let port = cluster.read_write(&primary)?;
    port.run("CREATE TABLE kept AS SELECT 42 AS n").await?;
    cluster.member_mut(&primary)?.kill(Component::Node)?;
    cluster.member_mut(&behind)?.start()?;
    until_logged(cluster.member(&standby)?, "could not read the timeline").await?;

    std::fs::rename(map.with_extension("away"), &map)?;
    cluster.wait_primary_other_than(&primary, TIMEOUT).await?;
    until_value(&cluster.read_write(&standby)?, "SELECT n FROM kept", &42).await?;
    cluster.finish();
    Ok(())
}

/// More than a frozen replica still gets from the buffers of its connection, and than may be lost.
const ROWS: &str =
    "INSERT INTO rows SELECT i, repeat('x', 1000) FROM generate_series(1, 40000) AS i";

/// The most advanced replica may not become primary, so the other one fetches the missing WAL
/// before its promotion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_candidate_fetches_wal_from_an_ineligible_replica() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(ClusterOptions::new(3).asynchronous()).await?;
    let [primary, next, ineligible] = primary_first(&cluster).await?;
    let spare = ["member", "set", &ineligible, "priority=0"];
    cluster.ctl().run_ok(&spare).await?;

    let session = cluster.direct(&primary)?.connect(TIMEOUT).await?;
    session.run("CREATE TABLE rows (i int, text text)").await?;
    cluster.member(&next)?.freeze(Component::Postgres)?;
    session.run(ROWS).await?;
    let end = "SELECT pg_current_wal_flush_lsn()::text";
    let end: String = session.value(end).await?;
    let has_all = format!("SELECT pg_last_wal_receive_lsn() >= '{end}'");
    until_value(&cluster.direct(&ineligible)?, &has_all, &true).await?;
    cluster.member_mut(&primary)?.kill(Component::Node)?;
    cluster.member(&next)?.thaw(Component::Postgres)?;

    let elected = cluster.wait_primary_other_than(&primary, TIMEOUT).await?;
    ensure!(elected == next, "{elected} may not lead");
    let session = cluster.read_write(&next)?.connect(TIMEOUT).await?;
    let rows: i64 = session.value("SELECT count(*) FROM rows").await?;
    ensure!(rows == 40_000, "{rows} rows are left");
    let history = cluster.history().await?;
    let lost = history.last().and_then(|entry| entry.lost_bytes);
    ensure!(lost.unwrap_or(0) == 0, "{lost:?} bytes lost");
    cluster.finish();
    Ok(())
}

//! Short outages end no session and lose no row. A primary that is cut off permanently, or whose
//! disk hangs, is replaced, and a suspended PostgreSQL never writes again once it has a successor.

use std::time::Duration;

use anyhow::{Context, ensure};
use pgha_harness::continuity::Continuity;
use pgha_harness::hiccup::{ActiveHiccup, Hiccup, Hosts};
use pgha_harness::load::{Load, LoadOptions};
use pgha_harness::member::Component;
use pgha_harness::process::Process;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, checker, netns, skip, wait};

use crate::helpers::{TIMEOUT, others, set, until_converged};

/// More than twice the default lease.
const OUTAGE: Duration = Duration::from_secs(4);

fn options() -> ClusterOptions {
    ClusterOptions::new(3).in_namespaces()
}

fn is_skipped(test: &str, hiccup: Hiccup) -> bool {
    let obstacle = netns::unavailable_reason().or_else(|| hiccup.unavailable_reason());
    obstacle.map(|reason| skip::report(test, reason)).is_some()
}

async fn rides_out_outages(cluster: Cluster) -> anyhow::Result<()> {
    let primary = cluster.index(&cluster.primary().await?)?;
    let continuity = Continuity::begin(&cluster, 0, Duration::from_millis(50)).await?;
    for hiccup in [Hiccup::Blip, Hiccup::Pause, Hiccup::Isolated(primary)] {
        if is_skipped(&hiccup.to_string(), hiccup) {
            continue;
        }
        if hiccup == Hiccup::Isolated(primary) {
            set(&cluster, &["failover_delay_ms=20000"]).await?;
        }
        hiccup.run(Hosts::of(&cluster)?, OUTAGE).await?;
        continuity.check(&cluster).await.context(hiccup)?;
    }
    continuity.end(&cluster).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outages_end_no_session() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("outages_end_no_session") {
        return Ok(());
    }
    rides_out_outages(Cluster::start_with(options().with_secret()).await?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long variant: make proof"]
async fn outages_end_no_session_in_strict_mode() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("outages_end_no_session_in_strict_mode") {
        return Ok(());
    }
    let cluster = Cluster::start_with(options()).await?;
    cluster.set_synchronous(&["sync.mode=strict"], 2).await?;
    rides_out_outages(cluster).await
}

/// Starts a writer that never gives up its session.
async fn writer(number: i32, target: Target) -> anyhow::Result<Load> {
    let options = LoadOptions {
        connect_timeout: TIMEOUT,
        statement_timeout: TIMEOUT,
        positions: false,
        ..LoadOptions::new(number, vec![target])
    };
    let load = Load::start(options).await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    Ok(load)
}

/// Waits until a member other than `former` accepts writes, without asking `former`.
async fn successor(cluster: &Cluster, former: &str) -> anyhow::Result<Target> {
    wait::until("a successor", TIMEOUT, || async {
        for name in others(cluster, former) {
            let direct = cluster.direct(&name)?;
            if !direct.value::<bool>("SELECT pg_is_in_recovery()").await? {
                return Ok(direct);
            }
        }
        anyhow::bail!("both replicas are in recovery")
    })
    .await
}

async fn isolate(cluster: &Cluster, name: &str) -> anyhow::Result<ActiveHiccup> {
    let isolated = Hiccup::Isolated(cluster.index(name)?);
    isolated.begin(Hosts::of(cluster)?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_is_cut_off_soon_stops_acknowledging() -> anyhow::Result<()> {
    /// The aim is 0.5 s. Two thirds of the lease would be 0.85 s or more.
    const ACKNOWLEDGES_FOR: Duration = Duration::from_millis(750);
    if netns::skip_if_unavailable("a_primary_that_is_cut_off_soon_stops_acknowledging") {
        return Ok(());
    }
    // Only fencing may stop the commits, not the wait for a standby.
    let cluster = Cluster::start_with(options().asynchronous()).await?;
    // A longer failover delay must not widen the loss.
    set(&cluster, &["failover_delay_ms=4000"]).await?;
    let primary = cluster.primary().await?;
    let load = writer(1, cluster.read_write(&primary)?).await?;
    let cut = isolate(&cluster, &primary).await?;
    let cut_at = load.now();
    let successor = successor(&cluster, &primary).await?;
    cut.end(Hosts::of(&cluster)?)?;
    wait::until_true("the old session to end", TIMEOUT, || load.failed() > 0).await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    let record = load.stop().await?;
    let verdict = checker::check(&record.attempts, &checker::read_rows(&successor).await?)?;
    // By the time of sending, which a busy machine can only move away from the limit.
    let limit = cut_at + ACKNOWLEDGES_FOR;
    let late = verdict.lost.iter().find(|row| row.sent > limit);
    ensure!(late.is_none(), "cut off at {cut_at:?}, and lost {late:?}");
    until_converged(&cluster).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_primary_writes_nothing_when_sidecar_or_guard_dies() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_suspended_primary_writes_nothing_when_sidecar_or_guard_dies") {
        return Ok(());
    }
    // Only fencing may stop the commits, not the wait for a standby.
    let mut cluster = Cluster::start_with(options().asynchronous()).await?;
    for (number, part) in [(1, Component::Sidecar), (2, Component::Guard)] {
        let primary = cluster.primary().await?;
        // Its next insert waits in the socket, and commits if the backend runs even briefly.
        let direct = writer(number, cluster.direct(&primary)?).await?;
        let cut = isolate(&cluster, &primary).await?;
        successor(&cluster, &primary).await?;
        let tree = cluster
            .member(&primary)?
            .processes_of(Component::Postgres)?;
        ensure!(
            tree.iter().all(Process::is_stopped),
            "not suspended: {tree:?}"
        );
        let suspended_by = direct.now();
        cluster.member_mut(&primary)?.kill(part)?;
        let is_gone = || !tree.iter().any(Process::is_running);
        wait::until_true("the suspended PostgreSQL to exit", TIMEOUT, is_gone).await?;
        wait::until_true("the direct session to end", TIMEOUT, || direct.failed() > 0).await?;
        let late = direct.rows().pop().filter(|row| row.ended > suspended_by);
        ensure!(
            late.is_none(),
            "acknowledged after the death of the {part:?}: {late:?}"
        );
        drop(direct);
        cut.end(Hosts::of(&cluster)?)?;
        cluster.restart_stopped()?;
        until_converged(&cluster).await?;
    }
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_whose_disk_hangs_is_replaced() -> anyhow::Result<()> {
    let test = "a_primary_whose_disk_hangs_is_replaced";
    if is_skipped(test, Hiccup::HungDisk(None)) {
        return Ok(());
    }
    let mut options = options();
    options.loop_disks = true;
    let cluster = Cluster::start_with(options).await?;
    cluster.set_synchronous(&["sync.mode=sync"], 2).await?;
    let primary = cluster.primary().await?;
    let load = writer(1, cluster.read_write(&others(&cluster, &primary)[0])?).await?;
    let hung = Hiccup::HungDisk(Some(cluster.index(&primary)?));
    let hung = hung.begin(Hosts::of(&cluster)?).await?;
    let successor = successor(&cluster, &primary).await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    hung.end(Hosts::of(&cluster)?)?;
    let record = load.stop().await?;
    checker::check(&record.attempts, &checker::read_rows(&successor).await?)?
        .assert_nothing_lost()?;
    until_converged(&cluster).await?;
    cluster.finish();
    Ok(())
}

//! Lease and fencing. The lease survives a slow Raft store, busy cores and the death of the Raft
//! leader. If it is lost, the guard terminates direct PostgreSQL sessions before another member
//! takes over, whichever of postmaster, sidecar and guard is killed or frozen.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use pgha_harness::fencing::LoadedPrimary;
use pgha_harness::member::Component;
use pgha_harness::nemesis::{Entry, FaultTarget, Intensity, Kind, Schedule};
use pgha_harness::{Cluster, ClusterOptions, netns, round, skip, trial, wait};

use crate::helpers::{TIMEOUT, start_load, status_of, stop_and_check_load, until_converged};

const STALL: Duration = Duration::from_secs(5);
const BUSY: Duration = Duration::from_secs(10);

/// A helper process that is killed when its test ends.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ended = self.0.kill();
        let _reaped = self.0.wait();
    }
}

/// Primary, epoch and timeline.
type Placement = (Option<String>, Option<u64>, Option<u32>);

async fn placement(cluster: &Cluster) -> anyhow::Result<Placement> {
    let status = cluster.status().await?;
    Ok((status.primary, status.epoch, status.timeline))
}

/// Fails if the primary, epoch or timeline has changed.
async fn assert_primary_unchanged(
    cluster: &Cluster,
    before: &Placement,
    by: &str,
) -> anyhow::Result<()> {
    let now = placement(cluster).await?;
    anyhow::ensure!(now == *before, "{by} moved {before:?} to {now:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lease_survives_slow_stores_busy_cores_and_leader_loss() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let primary = cluster.primary().await?;
    let before = placement(&cluster).await?;
    let load = start_load(vec![cluster.read_write(&primary)?], 60).await?;

    stall_stores(&cluster).await?;
    assert_primary_unchanged(&cluster, &before, "a stalled disk of the store").await?;
    // Twice as many spinning processes as cores.
    let mut spinners = Vec::new();
    for _ in 0..std::thread::available_parallelism()?.get() * 2 {
        let mut spin = Command::new("sh");
        spin.args(["-c", "while :; do :; done"]);
        spinners.push(KillOnDrop(spin.spawn()?));
    }
    tokio::time::sleep(BUSY).await;
    drop(spinners);
    cluster.wait_healthy(TIMEOUT).await?;
    assert_primary_unchanged(&cluster, &before, "busy cores").await?;
    kill_raft_leader(&mut cluster, &primary).await?;
    load.wait_for_rows(60, TIMEOUT).await?;
    assert_primary_unchanged(&cluster, &before, "the raft leader's death").await?;

    let record = load.stop().await?;
    let failed = &record.failed_connections;
    assert!(failed.is_empty(), "{failed:?}");
    let mut rows = record.attempts.iter();
    let first = rows.find(|row| row.before_commit.is_none());
    assert!(first.is_none(), "a write failed: {first:?}");
    until_converged(&cluster).await?;
    trial::check_rows(&cluster, record, true).await?;
    cluster.finish();
    Ok(())
}

/// What a hypervisor does to a machine: no process runs for a while, and the first to run again
/// must not take the others for dead. The pause is longer than a guard may be silent, and shorter
/// than the lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause_of_the_whole_node_is_survived() -> anyhow::Result<()> {
    const LEASE_MS: u32 = 6000;
    const PAUSE: Duration = Duration::from_millis(2300);
    const PAUSES: usize = 4;
    let options = ClusterOptions::new(3).initial("lease_ms", LEASE_MS);
    let cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    let before = placement(&cluster).await?;
    let started = "select pg_postmaster_start_time()::text";
    let since: String = cluster.direct(&primary)?.value(started).await?;
    let load = start_load(vec![cluster.read_write(&primary)?], 0).await?;
    for _ in 0..PAUSES {
        cluster.member(&primary)?.freeze(Component::Node)?;
        tokio::time::sleep(PAUSE).await;
        cluster.member(&primary)?.thaw(Component::Node)?;
        load.wait_for_rows(60, TIMEOUT).await?;
    }
    stop_and_check_load(&cluster, load, true).await?;
    assert_primary_unchanged(&cluster, &before, "a pause").await?;
    let still: String = cluster.direct(&primary)?.value(started).await?;
    assert_eq!(still, since, "PostgreSQL was started anew");
    cluster.finish();
    Ok(())
}

/// A container on a busy host, or a laptop that slept: no other member can be primary, so no
/// session has to end. The pause is longer than PostgreSQL may be silent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_pause_of_the_only_member_ends_no_session() -> anyhow::Result<()> {
    const PAUSE: Duration = Duration::from_secs(12);
    let cluster = Cluster::start(1).await?;
    let primary = cluster.primary().await?;
    let before = placement(&cluster).await?;
    let session = cluster.read_write(&primary)?.connect(TIMEOUT).await?;
    session.run("CREATE TABLE pause (at timestamptz)").await?;
    for _ in 0..2 {
        cluster.member(&primary)?.freeze(Component::Node)?;
        tokio::time::sleep(PAUSE).await;
        cluster.member(&primary)?.thaw(Component::Node)?;
        session.run("INSERT INTO pause VALUES (now())").await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        session.run("INSERT INTO pause VALUES (now())").await?;
    }
    cluster.wait_healthy(TIMEOUT).await?;
    assert_primary_unchanged(&cluster, &before, "a pause").await?;
    cluster.finish();
    Ok(())
}

/// Tests the checker: nothing else shows that it detects a lease that is trusted for too long. The
/// primary's clock is so slow that it keeps serving, cut off from the others, for four of their
/// leases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn split_brain_from_excessive_clock_drift_is_detected() -> anyhow::Result<()> {
    /// Long enough that its renewals, which are slowed by the same factor, arrive in time on a busy
    /// machine.
    const LEASE_MS: u32 = 6000;
    const CUT: Duration = Duration::from_secs(16);
    let test = "split_brain_from_excessive_clock_drift_is_detected";
    if let Some(reason) =
        netns::unavailable_reason().or_else(|| Kind::ClockRate.unavailable_reason())
    {
        skip::report(test, reason);
        return Ok(());
    }
    let entry = |kind, length, dose| Entry {
        at: Duration::from_millis(500),
        kind,
        place: FaultTarget::Primary,
        length,
        dose,
    };
    let schedule = Schedule {
        seed: 0,
        kind: Kind::ClockRate,
        entries: vec![
            entry(Kind::ClockRate, Duration::ZERO, Intensity::RatePpm(250_000)),
            entry(Kind::HostCut, CUT, Intensity::None),
        ],
    };
    let options = round::cluster_options()
        .asynchronous()
        .initial("lease_ms", LEASE_MS);
    let mut cluster = Cluster::start_with(options).await?;
    let outcome = round::run(&mut cluster, &schedule, 1).await?;
    let seen = |what: &String| what.contains("two PostgreSQL completed writes");
    assert!(outcome.wrong.iter().any(seen), "{outcome:?}");
    cluster.finish();
    Ok(())
}

/// Each flush of each sidecar takes five seconds while entries are to be written.
async fn stall_stores(cluster: &Cluster) -> anyhow::Result<()> {
    let mut tracers = Vec::new();
    for member in &cluster.members {
        let log = format!("{}.strace", member.name);
        let log = cluster.scratch.path().join(log);
        let delay = format!("inject=fsync,fdatasync:delay_enter={}", STALL.as_micros());
        let tracer = Command::new("strace")
            .args(["-f", "-p", &member.sidecar_pid()?.to_string(), "-o"])
            .arg(&log)
            .args(["-e", "trace=fsync,fdatasync", "-e", &delay])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("strace does not start: run scripts/install.sh")?;
        tracers.push((KillOnDrop(tracer), log));
    }
    let ctl = cluster.ctl();
    let entry = tokio::spawn(async move {
        ctl.run(&["settings", "set", "proxy.hold_ms=9999", "--yes"])
            .await
    });
    for (_, log) in &tracers {
        let what = format!("a stalled flush in {}", log.display());
        wait::until_true(&what, TIMEOUT, || {
            std::fs::read_to_string(log).is_ok_and(|text| text.contains("DELAYED"))
        })
        .await?;
    }
    drop(tracers);
    let answer = entry.await??;
    anyhow::ensure!([0, 1, 4].contains(&answer.code), "{answer:?}");
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

async fn kill_raft_leader(cluster: &mut Cluster, primary: &str) -> anyhow::Result<()> {
    let leader = cluster.wait_raft_leader_other_than(primary).await?;
    cluster.member_mut(&leader)?.kill(Component::Node)?;
    wait::until("another raft leader", TIMEOUT, || async {
        let now = status_of(cluster, primary).await?.raft.leader;
        let is_another = now.as_ref().is_some_and(|name| *name != leader);
        anyhow::ensure!(is_another, "{now:?}");
        Ok(())
    })
    .await?;
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

/// Long, to leave a margin between the guard's deadline (0.8 of it) and the expiry of the grants,
/// however busy the machine is.
const LONG_LEASE: Duration = Duration::from_secs(30);

async fn cluster(lease: Option<Duration>) -> anyhow::Result<Cluster> {
    // Replicas lag on a busy machine, which is not under test here.
    // Only fencing may stop the commits, not the wait for a standby.
    let mut options = ClusterOptions::new(3)
        .asynchronous()
        .flag("--pg-direct", "true")
        .initial("on_primary_crash", "failover")
        .initial("max_lag_on_failover", "1GiB");
    if let Some(lease) = lease {
        options = options.initial("lease_ms", lease.as_millis());
    }
    Cluster::start_with(options).await
}

async fn heal(mut cluster: Cluster) -> anyhow::Result<Cluster> {
    cluster.restart_stopped()?;
    until_converged(&cluster).await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postmaster_and_sidecar_are_killed() -> anyhow::Result<()> {
    let mut cluster = cluster(None).await?;
    for parts in [
        &[Component::Postmaster][..],
        &[Component::Sidecar],
        &[Component::Postmaster, Component::Sidecar],
    ] {
        let mut loaded = LoadedPrimary::begin(cluster).await?;
        eprintln!("{parts:?} killed");
        for part in parts {
            loaded.cluster.member_mut(&loaded.primary)?.kill(*part)?;
        }
        let served_until = SystemTime::UNIX_EPOCH;
        cluster = heal(
            loaded
                .assert_fenced_before_next_primary(served_until)
                .await?,
        )
        .await?;
    }
    cluster.finish();
    Ok(())
}

/// Guard and sidecar are frozen past the guard's deadline. Once thawed, the guard fences before
/// doing anything else, while the grants still keep other members from serving.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long variant: make proof"]
async fn the_guard_is_frozen_over_its_deadline() -> anyhow::Result<()> {
    let loaded = LoadedPrimary::begin(cluster(Some(LONG_LEASE)).await?).await?;
    let name = loaded.primary.clone();
    let member = loaded.cluster.member(&name)?;
    let began = Instant::now();
    member.freeze(Component::Sidecar)?;
    // The latest renewal was sent at most 10% of the lease earlier.
    sleep_until(began, LONG_LEASE.mul_f64(0.4)).await;
    member.freeze(Component::Guard)?;
    let frozen_at = SystemTime::now();
    sleep_until(began, LONG_LEASE.mul_f64(0.83)).await;
    member.thaw(Component::Guard)?;
    let cluster = loaded.assert_fenced_before_next_primary(frozen_at).await?;
    cluster.member(&name)?.thaw(Component::Sidecar)?;
    heal(cluster).await?.finish();
    Ok(())
}

async fn sleep_until(began: Instant, after: Duration) {
    tokio::time::sleep(after.saturating_sub(began.elapsed())).await;
}

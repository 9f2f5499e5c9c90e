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

use crate::helpers::{WITHIN, is_whole, judge_load, start_load, status_of};

const STALL: Duration = Duration::from_secs(5);
const BUSY: Duration = Duration::from_secs(10);

/// A helper process that is killed when its test ends.
struct Helper(Child);

impl Drop for Helper {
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
async fn nothing_moved(cluster: &Cluster, before: &Placement, by: &str) -> anyhow::Result<()> {
    let now = placement(cluster).await?;
    anyhow::ensure!(now == *before, "{by} moved {before:?} to {now:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_moves() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let primary = cluster.primary().await?;
    let before = placement(&cluster).await?;
    let load = start_load(vec![cluster.read_write(&primary)?], 60).await?;

    stalled_stores(&cluster).await?;
    nothing_moved(&cluster, &before, "a stalled disk of the store").await?;
    // Twice as many spinning processes as cores.
    let mut spinners = Vec::new();
    for _ in 0..std::thread::available_parallelism()?.get() * 2 {
        let mut spin = Command::new("sh");
        spin.args(["-c", "while :; do :; done"]);
        spinners.push(Helper(spin.spawn()?));
    }
    tokio::time::sleep(BUSY).await;
    drop(spinners);
    cluster.wait_healthy(WITHIN).await?;
    nothing_moved(&cluster, &before, "busy cores").await?;
    raft_leader_killed(&mut cluster, &primary).await?;
    load.wait_for_rows(60, WITHIN).await?;
    nothing_moved(&cluster, &before, "the raft leader's death").await?;

    let record = load.stop().await?;
    let failed = &record.failed_connections;
    assert!(failed.is_empty(), "{failed:?}");
    let mut rows = record.attempts.iter();
    let first = rows.find(|row| row.before_commit.is_none());
    assert!(first.is_none(), "a write failed: {first:?}");
    is_whole(&cluster).await?;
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
        load.wait_for_rows(60, WITHIN).await?;
    }
    judge_load(&cluster, load, true).await?;
    nothing_moved(&cluster, &before, "a pause").await?;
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
    let session = cluster.read_write(&primary)?.connect(WITHIN).await?;
    session.run("CREATE TABLE pause (at timestamptz)").await?;
    for _ in 0..2 {
        cluster.member(&primary)?.freeze(Component::Node)?;
        tokio::time::sleep(PAUSE).await;
        cluster.member(&primary)?.thaw(Component::Node)?;
        session.run("INSERT INTO pause VALUES (now())").await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        session.run("INSERT INTO pause VALUES (now())").await?;
    }
    cluster.wait_healthy(WITHIN).await?;
    nothing_moved(&cluster, &before, "a pause").await?;
    cluster.finish();
    Ok(())
}

/// Tests the checker: nothing else shows that it detects a lease that is trusted for too long. The
/// primary's clock is so slow that it keeps serving, cut off from the others, for four of their
/// leases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_with_a_clock_that_is_far_too_slow_is_seen_to_write_beside_the_next()
-> anyhow::Result<()> {
    /// Long enough that its renewals, which are slowed by the same factor, arrive in time on a busy
    /// machine.
    const LEASE_MS: u32 = 6000;
    const CUT: Duration = Duration::from_secs(16);
    let test = "a_primary_with_a_clock_that_is_far_too_slow_is_seen_to_write_beside_the_next";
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
    let options = round::cluster_options().initial("lease_ms", LEASE_MS);
    let mut cluster = Cluster::start_with(options).await?;
    let outcome = round::run(&mut cluster, &schedule, 1).await?;
    let seen = |what: &String| what.contains("two PostgreSQL completed writes");
    assert!(outcome.wrong.iter().any(seen), "{outcome:?}");
    cluster.finish();
    Ok(())
}

/// Each flush of each sidecar takes five seconds while entries are to be written.
async fn stalled_stores(cluster: &Cluster) -> anyhow::Result<()> {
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
        tracers.push((Helper(tracer), log));
    }
    let ctl = cluster.ctl();
    let entry = tokio::spawn(async move {
        ctl.run(&["settings", "set", "proxy.hold_ms=9999", "--yes"])
            .await
    });
    for (_, log) in &tracers {
        let what = format!("a stalled flush in {}", log.display());
        wait::until_true(&what, WITHIN, || {
            std::fs::read_to_string(log).is_ok_and(|text| text.contains("DELAYED"))
        })
        .await?;
    }
    drop(tracers);
    let answer = entry.await??;
    anyhow::ensure!([0, 1, 4].contains(&answer.code), "{answer:?}");
    cluster.wait_healthy(WITHIN).await.map(drop)
}

async fn raft_leader_killed(cluster: &mut Cluster, primary: &str) -> anyhow::Result<()> {
    let leader = wait::until("a raft leader beside the primary", WITHIN, || async {
        let leader = cluster.status().await?.raft.leader;
        let leader = leader.context("no raft leader")?;
        anyhow::ensure!(leader != primary, "the primary's own sidecar leads");
        Ok(leader)
    })
    .await?;
    cluster.member_mut(&leader)?.kill(Component::Node)?;
    wait::until("another raft leader", WITHIN, || async {
        let now = status_of(cluster, primary).await?.raft.leader;
        let is_another = now.as_ref().is_some_and(|name| *name != leader);
        anyhow::ensure!(is_another, "{now:?}");
        Ok(())
    })
    .await?;
    cluster.restart_stopped()?;
    cluster.wait_healthy(WITHIN).await.map(drop)
}

/// Long, to leave a margin between the guard's deadline (0.8 of it) and the expiry of the grants,
/// however busy the machine is.
const LONG_LEASE: Duration = Duration::from_secs(30);

async fn cluster(lease: Option<Duration>) -> anyhow::Result<Cluster> {
    // Replicas lag on a busy machine, which is not under test here.
    let mut options = ClusterOptions::new(3)
        .flag("--pg-direct", "true")
        .initial("on_primary_crash", "failover")
        .initial("max_lag_on_failover", "1GiB");
    if let Some(lease) = lease {
        options = options.initial("lease_ms", lease.as_millis());
    }
    Cluster::start_with(options).await
}

async fn heals(mut cluster: Cluster) -> anyhow::Result<Cluster> {
    cluster.restart_stopped()?;
    is_whole(&cluster).await?;
    Ok(cluster)
}

/// Two such loads at once would starve the processes under test.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postmaster_and_sidecar_are_killed() -> anyhow::Result<()> {
    let _turn = TURN.lock().await;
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
        cluster = heals(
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
async fn the_guard_is_frozen_over_its_deadline() -> anyhow::Result<()> {
    let _turn = TURN.lock().await;
    let loaded = LoadedPrimary::begin(cluster(Some(LONG_LEASE)).await?).await?;
    let name = loaded.primary.clone();
    let member = loaded.cluster.member(&name)?;
    let began = Instant::now();
    member.freeze(Component::Sidecar)?;
    // The latest renewal was sent at most 10% of the lease earlier.
    until(began, LONG_LEASE.mul_f64(0.4)).await;
    member.freeze(Component::Guard)?;
    let frozen_at = SystemTime::now();
    until(began, LONG_LEASE.mul_f64(0.83)).await;
    member.thaw(Component::Guard)?;
    let cluster = loaded.assert_fenced_before_next_primary(frozen_at).await?;
    cluster.member(&name)?.thaw(Component::Sidecar)?;
    heals(cluster).await?.finish();
    Ok(())
}

async fn until(began: Instant, after: Duration) {
    tokio::time::sleep(after.saturating_sub(began.elapsed())).await;
}

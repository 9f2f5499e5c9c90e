//! The subset of `make chaos` that fits into every test run: some faults that no other test covers,
//! several per cluster, under writers, a full-table reader and the sampler.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pgha_harness::nemesis::{self, Entry, FaultTarget, Intensity, Kind, Schedule};
use pgha_harness::round::Verdict;
use pgha_harness::series::{self, RoundRunner};
use pgha_harness::{Cluster, netns, skip, wait};

/// All schedules derive from this seed, so changing it changes the test.
const SEED: u64 = 1;
/// On a machine that is busy with other tests.
const TIMEOUT: Duration = Duration::from_secs(60);
/// For tests of fencing: a second primary that waits for standbys completes no write to detect.
const ASYNCHRONOUS: &[&str] = &["sync.mode=async"];

/// Runs one round of each kind, reusing the cluster while it is unmodified. The first round of a
/// kind that can hit any member hits the primary.
async fn run_kinds(test: &str, kinds: &[Kind], settings: &[&str]) -> anyhow::Result<()> {
    let drawn = |(at, kind): (usize, &Kind)| {
        let before = kinds[..at].iter().filter(|other| *other == kind);
        Schedule::generate(*kind, SEED, before.count() as u64)
    };
    let schedules: Vec<Schedule> = kinds.iter().enumerate().map(drawn).collect();
    run_schedules(test, &schedules, settings).await
}

/// Returns the schedules that can run here, and reports the others as skipped.
fn runnable<'a>(test: &str, schedules: &'a [Schedule]) -> Vec<&'a Schedule> {
    let mut skipped: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let obstacle = |kind: Kind| netns::unavailable_reason().or_else(|| kind.unavailable_reason());
    let mut supported = Vec::new();
    for schedule in schedules {
        match obstacle(schedule.kind) {
            Some(reason) => {
                let kinds = skipped.entry(reason).or_default();
                kinds.insert(schedule.kind.name());
            }
            None => supported.push(schedule),
        }
    }
    for (reason, kinds) in skipped {
        let kinds: Vec<String> = kinds.into_iter().collect();
        skip::report(&format!("{} ({test})", kinds.join(", ")), reason);
    }
    supported
}

/// Runs the schedules sequentially. An inconclusive round fails the test too.
async fn run_schedules(
    test: &str,
    schedules: &[Schedule],
    settings: &[&str],
) -> anyhow::Result<()> {
    let settings = settings.iter().map(|it| (*it).to_owned()).collect();
    let mut runner = RoundRunner::with_settings(settings);
    let supported = runnable(test, schedules);
    for schedule in supported {
        let kind = schedule.kind.name();
        eprintln!("{kind}, {schedule}");
        let outcome = runner.run_round(schedule).await;
        let summary = series::describe(&outcome);
        eprintln!("  {summary}");
        let passed = outcome.verdict() == Verdict::Pass;
        anyhow::ensure!(passed, "{kind}: {schedule}: {summary}");
    }
    runner.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "minutes: make proof"]
async fn partial_network_partitions() -> anyhow::Result<()> {
    let kinds = [Kind::PairCut, Kind::ReplicationCut, Kind::FlappingCut];
    run_kinds("partial_network_partitions", &kinds, &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_processes_and_clock_drift() -> anyhow::Result<()> {
    let kinds = [Kind::GuardFrozen, Kind::PostmasterFrozen, Kind::ClockRate];
    run_kinds("frozen_processes_and_clock_drift", &kinds, ASYNCHRONOUS).await
}

/// Its sidecar is frozen, so only the gate keeps it from being a second writer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manually_promoted_replica_acknowledges_no_write() -> anyhow::Result<()> {
    let entry = |at_ms, kind, length_ms| Entry {
        at: Duration::from_millis(at_ms),
        kind,
        place: FaultTarget::Replica(0),
        length: Duration::from_millis(length_ms),
        dose: Intensity::None,
    };
    let schedule = Schedule {
        seed: SEED,
        kind: Kind::PromotedByHand,
        entries: vec![
            entry(500, Kind::SidecarFrozen, 3_500),
            entry(1_000, Kind::PromotedByHand, 0),
        ],
    };
    let test = "a_manually_promoted_replica_acknowledges_no_write";
    run_schedules(test, &[schedule], ASYNCHRONOUS).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_and_jobs_that_fail() -> anyhow::Result<()> {
    let kinds = [
        Kind::StoreDamaged,
        Kind::RewindInterrupted,
        Kind::WalDiskFull,
    ];
    run_kinds("disks_and_jobs_that_fail", &kinds, &[]).await
}

/// A full disk without WAL on it fills no other member's disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wal_moves_back_to_the_small_disk_after_a_reclone() -> anyhow::Result<()> {
    let test = "wal_moves_back_to_the_small_disk_after_a_reclone";
    if let Some(reason) = Kind::WalDiskFull.unavailable_reason() {
        skip::report(test, reason);
        return Ok(());
    }
    let mut cluster = Cluster::start(3).await?;
    let mut schedule = Schedule::generate(Kind::WalDiskFull, SEED, 0);
    schedule.entries[0].place = FaultTarget::Replica(0);
    let roles = nemesis::prepare(&mut cluster, &schedule).await?;
    let victim = roles.resolve(FaultTarget::Replica(0)).remove(0);
    let wal = cluster.member(&victim)?.postgres_directory().join("pg_wal");
    let first = wal.read_link()?;
    // Remove the link first: a clone that starts during the removal would find it and keep the WAL
    // where it was.
    std::fs::remove_file(&wal)?;
    cluster.member(&victim)?.remove_postgres_directory()?;
    wait::until_true("data with its WAL within it", TIMEOUT, || {
        wal.is_dir() && !wal.is_symlink()
    })
    .await?;
    cluster.wait_healthy(TIMEOUT).await?;
    nemesis::prepare(&mut cluster, &schedule).await?;
    let second = wal.read_link()?;
    assert_eq!(first.parent(), second.parent());
    assert_ne!(first, second);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "minutes: make proof"]
async fn overlapping_faults() -> anyhow::Result<()> {
    let kinds = [Kind::Mixed];
    run_kinds("overlapping_faults", &kinds, &[]).await
}

//! Measures the write gaps of docs/performance.md: during each fault, a client inserts every 10 ms
//! through a surviving member's port.

use std::time::{Duration, Instant};

use anyhow::Context;

use crate::{Figure, Unit};
use pgha_harness::cluster::Cluster;
use pgha_harness::load::{Load, LoadOptions, Record};
use pgha_harness::member::Component;
use pgha_harness::nemesis::{Kind, Roles};
use pgha_harness::sql::Target;
use pgha_harness::trial;
use pgha_harness::{checker, wait};

const TIMEOUT: Duration = Duration::from_secs(90);
/// Rows before a fault, so that the cadence is known.
const ROWS_BEFORE: usize = 100;
/// Rows after a fault, enough to include a late second outage.
const ROWS_AFTER: usize = 200;
/// Longer than any acceptable failover.
const FAULT_DURATION: Duration = Duration::from_secs(6);
const INSERT_INTERVAL: Duration = Duration::from_millis(10);
/// The second client's statement timeout, in effect unlimited.
const SECOND_CLIENT_TIMEOUT: Duration = Duration::from_secs(60);

/// One fault, measured.
struct Round {
    gap: f64,
    refused: f64,
    /// The first acknowledgement of the new primary.
    opened: Instant,
    injected_at: Instant,
    healed: Instant,
    steps: Vec<(String, u64)>,
    old: Option<OldAcknowledgements>,
}

/// Whether and where a second client writes to the old primary.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SecondClientMode {
    None,
    /// From another host, with a session opened before the fault.
    Outside,
    /// On the cut-off host itself.
    Inside,
}

pub(super) async fn postmaster(c: &mut Cluster, rounds: usize) -> anyhow::Result<Vec<Figure>> {
    let all = repeat(c, Kind::PostmasterKilled, rounds, SecondClientMode::None).await?;
    Ok(vec![gaps("postmaster killed (kill -9)", &all, 0.5, 1.0)])
}

pub(super) async fn sidecar(c: &mut Cluster, rounds: usize) -> anyhow::Result<Vec<Figure>> {
    let all = repeat(c, Kind::SidecarKilled, rounds, SecondClientMode::None).await?;
    Ok(vec![gaps(
        "sidecar killed (raft leader elsewhere)",
        &all,
        0.8,
        1.5,
    )])
}

pub(super) async fn node(c: &mut Cluster, rounds: usize) -> anyhow::Result<Vec<Figure>> {
    let all = repeat(c, Kind::NodeKilled, rounds, SecondClientMode::None).await?;
    Ok(vec![gaps("whole node killed at once", &all, 2.0, 3.0)])
}

pub(super) async fn switchover(c: &mut Cluster, rounds: usize) -> anyhow::Result<Vec<Figure>> {
    let all = repeat(c, Kind::Switchover, rounds, SecondClientMode::None).await?;
    let refused = all.iter().map(|round| round.refused).collect();
    Ok(vec![
        gaps("planned switchover", &all, 0.4, 1.0),
        Figure::new("switchover: refused connections", Unit::Count, refused).below(None, Some(0.0)),
    ])
}

pub(super) async fn cut(c: &mut Cluster, rounds: usize) -> anyhow::Result<Vec<Figure>> {
    let all = repeat(c, Kind::HostCut, rounds, SecondClientMode::Inside).await?;
    let old = |of: fn(&OldAcknowledgements, &Round) -> f64| -> Vec<f64> {
        all.iter()
            .filter_map(|round| Some(of(round.old.as_ref()?, round)))
            .collect()
    };
    let late = old(|old, round| old.after(round.opened) as f64);
    let seconds = old(|old, round| old.seconds_after(round.injected_at));
    Ok(vec![
        gaps("primary cut off by the network", &all, 2.0, 3.0),
        Figure::new(
            "cut: accepted by the old after the new opened",
            Unit::Count,
            late,
        )
        .below(None, Some(0.0)),
        Figure::new(
            "cut-off primary still acknowledges for",
            Unit::Seconds,
            seconds,
        )
        .below(Some(1.1), None),
    ])
}

pub(super) async fn frozen(c: &mut Cluster, rounds: usize) -> anyhow::Result<Vec<Figure>> {
    let all = repeat(c, Kind::NodeFrozen, rounds, SecondClientMode::Outside).await?;
    let late = all
        .iter()
        .filter_map(|round| Some(round.old.as_ref()?.after(round.healed) as f64))
        .collect();
    Ok(vec![
        gaps("whole node frozen (SIGSTOP), later resumed", &all, 2.0, 3.0),
        Figure::new(
            "frozen: acknowledged by the old after the resume",
            Unit::Count,
            late,
        )
        .below(None, Some(0.0)),
    ])
}

/// Measures the longest write pause, less the client's own interval, when the Raft leader dies.
/// Clients should not notice it.
pub(super) async fn raft_leader(c: &mut Cluster, rounds: usize) -> anyhow::Result<Vec<Figure>> {
    let mut pauses = Vec::new();
    for round in 0..rounds {
        let primary = c.primary().await?;
        let leader = wait_for_other_leader(c, &primary).await?;
        let port = c.read_write(&primary)?;
        let gap = gap_after_host_loss(c, &leader, port, round).await?;
        pauses.push(gap.saturating_sub(INSERT_INTERVAL).as_secs_f64());
        anyhow::ensure!(c.primary().await? == primary, "the primary moved");
        c.restart_stopped()?;
        c.wait_healthy(TIMEOUT).await?;
    }
    Ok(vec![
        Figure::new("raft leader killed (not primary)", Unit::Seconds, pauses)
            .below(None, Some(0.1))
            .note("the longest pause between two acknowledgements, less the client's own 10 ms"),
    ])
}

/// The longest time without an acknowledged write, for a client of `port`, after the host of
/// `victim` was lost.
pub(super) async fn gap_after_host_loss(
    cluster: &mut Cluster,
    victim: &str,
    port: Target,
    round: usize,
) -> anyhow::Result<Duration> {
    let is_synchronous = wait_synchronous(cluster).await?;
    let load = begin(port.clone(), round).await?;
    let injected_at = load.now();
    cluster.member_mut(victim)?.kill(Component::Node)?;
    load.wait_for_rows(ROWS_AFTER, TIMEOUT).await?;
    let record = load.stop().await?;
    if is_synchronous {
        check_no_loss(&record, &port).await?;
    }
    Ok(record.longest_gap(injected_at).context("a gap")?.length())
}

/// Waits until both replicas are synchronous standbys, because a failover may otherwise have to
/// wait for the lost member. Returns false at once in `async` mode.
pub(super) async fn wait_synchronous(cluster: &Cluster) -> anyhow::Result<bool> {
    let is_synchronous = cluster.status().await?.sync.mode != "async";
    if is_synchronous {
        cluster.wait_standbys(2).await?;
    }
    Ok(is_synchronous)
}

pub(super) async fn check_no_loss(record: &Record, primary: &Target) -> anyhow::Result<()> {
    let present = checker::read_rows(primary).await?;
    let keys = record.acknowledged().map(|row| (row.writer, row.number));
    let lost = keys.filter(|key| !present.contains(key)).count();
    anyhow::ensure!(lost == 0, "{lost} acknowledged rows were lost");
    Ok(())
}

fn gaps(title: &str, rounds: &[Round], median: f64, worst: f64) -> Figure {
    let seconds = rounds.iter().map(|round| round.gap).collect();
    let steps: Vec<_> = rounds.iter().map(|round| round.steps.clone()).collect();
    Figure::new(title, Unit::Seconds, seconds)
        .below(Some(median), Some(worst))
        .with_steps(&steps)
}

async fn repeat(
    cluster: &mut Cluster,
    fault: Kind,
    rounds: usize,
    second: SecondClientMode,
) -> anyhow::Result<Vec<Round>> {
    let mut all = Vec::new();
    for number in 0..rounds {
        let round = run_round(cluster, fault, number, second).await;
        let round = round.with_context(|| format!("round {} of {fault:?}", number + 1))?;
        let steps: Vec<_> = round
            .steps
            .iter()
            .map(|(name, milliseconds)| format!("{name} {milliseconds}"))
            .collect();
        eprintln!(
            "  {fault:?} {}: {:.3} s ({})",
            number + 1,
            round.gap,
            steps.join(", ")
        );
        all.push(round);
    }
    Ok(all)
}

async fn run_round(
    cluster: &mut Cluster,
    fault: Kind,
    number: usize,
    second: SecondClientMode,
) -> anyhow::Result<Round> {
    wait_synchronous(cluster).await?;
    let roles = Roles::of(cluster).await?;
    let victim = roles.primary.clone();
    if fault == Kind::SidecarKilled {
        wait_for_other_leader(cluster, &victim).await?;
    }
    let known = cluster.history().await?.len();
    let survivors = cluster.read_write_except(&[&victim])?;
    let port = survivors
        .into_iter()
        .nth(number % 2)
        .context("two survivors")?;
    let load = begin(port.clone(), number).await?;
    let bystander = start_second_client(cluster, &victim, number, second).await?;
    let (in_load, injected_at) = (load.now(), Instant::now());
    let mut injection = trial::inject(cluster, fault, FAULT_DURATION, &roles).await?;
    load.wait_for_rows(ROWS_AFTER, TIMEOUT).await?;
    trial::heal(cluster, &mut injection).await?;
    let healed = Instant::now();
    cluster.wait_healthy(TIMEOUT).await?;
    let origin = load.origin();
    let record = load.stop().await?;
    check_no_loss(&record, &port).await?;
    let old = match bystander {
        Some(client) => Some(client.stop(&port).await?),
        None => None,
    };
    let gap = record
        .longest_gap(in_load)
        .context("no acknowledgements around the fault")?;
    Ok(Round {
        gap: gap.length().as_secs_f64(),
        refused: refused(&record),
        opened: origin + gap.to,
        injected_at,
        healed,
        steps: steps_since(cluster, known).await?,
        old,
    })
}

fn refused(record: &Record) -> f64 {
    record.refused_connections() as f64
}

async fn begin(port: Target, number: usize) -> anyhow::Result<Load> {
    let mut options = LoadOptions::new(i32::try_from(number)? * 2, vec![port]);
    options.positions = false;
    let target = options.targets[0].clone();
    target.run(pgha_harness::load::TABLE).await?;
    // Otherwise the keys of different rounds would collide.
    target.run("TRUNCATE pgha_load").await?;
    let load = Load::resume(options);
    load.wait_for_rows(ROWS_BEFORE, TIMEOUT).await?;
    Ok(load)
}

async fn start_second_client(
    cluster: &Cluster,
    victim: &str,
    number: usize,
    second: SecondClientMode,
) -> anyhow::Result<Option<SecondClient>> {
    let mut port = cluster.read_write(victim)?;
    match second {
        SecondClientMode::None => return Ok(None),
        SecondClientMode::Outside => {}
        SecondClientMode::Inside => port.namespace = cluster.member(victim)?.namespace.clone(),
    }
    SecondClient::begin(port, i32::try_from(number)? * 2 + 1)
        .await
        .map(Some)
}

/// Returns the steps of the first change of primary after the `known` journal entries.
async fn steps_since(cluster: &Cluster, known: usize) -> anyhow::Result<Vec<(String, u64)>> {
    let history = cluster.history().await?;
    Ok(history
        .get(known)
        .map(|entry| entry.steps())
        .unwrap_or_default())
}

/// Waits for a Raft leader other than `name`, and returns it.
async fn wait_for_other_leader(cluster: &Cluster, name: &str) -> anyhow::Result<String> {
    wait::until(
        &format!("a raft leader other than {name}"),
        TIMEOUT,
        || async {
            let leader = cluster
                .status()
                .await?
                .raft
                .leader
                .context("no raft leader")?;
            anyhow::ensure!(leader != name, "{name} leads");
            Ok(leader)
        },
    )
    .await
}

/// A client that connects to the old primary's own port before the fault.
struct SecondClient {
    load: Load,
}

/// When the old primary acknowledged, after the fault.
struct OldAcknowledgements {
    times: Vec<Instant>,
}

impl SecondClient {
    pub(super) async fn begin(port: Target, writer: i32) -> anyhow::Result<Self> {
        let mut options = LoadOptions::new(writer, vec![port]);
        options.statement_timeout = SECOND_CLIENT_TIMEOUT;
        options.positions = false;
        let load = Load::resume(options);
        load.wait_for_rows(20, SECOND_CLIENT_TIMEOUT).await?;
        Ok(Self { load })
    }

    /// Stops the client, and returns its acknowledgements on the initial timeline. Later ones are
    /// the new primary's.
    pub(super) async fn stop(self, primary: &Target) -> anyhow::Result<OldAcknowledgements> {
        let origin = self.load.origin();
        let record = self.load.stop().await?;
        check_no_loss(&record, primary).await?;
        let first = record.acknowledged().find_map(|row| row.timeline);
        let old = record.acknowledged().filter(|row| row.timeline == first);
        Ok(OldAcknowledgements {
            times: old.map(|row| origin + row.ended).collect(),
        })
    }
}

impl OldAcknowledgements {
    pub(super) fn after(&self, at: Instant) -> usize {
        self.times.iter().filter(|time| **time > at).count()
    }

    /// Seconds from `at` to the last acknowledgement; 0 if there is none.
    fn seconds_after(&self, at: Instant) -> f64 {
        let last = self.times.iter().max();
        last.map_or(0.0, |last| last.saturating_duration_since(at).as_secs_f64())
    }
}

//! One chaos round: writers, readers and the sampler run while a schedule injects faults. Then
//! everything is healed, the cluster must converge, and the clients' history is checked against the
//! data.

mod check;
mod consequences;
mod late_acks;
mod self_checks;
mod verdict;
mod workload;

use std::time::{Duration, Instant};

use anyhow::Context;
use pgha_core::Epoch;
use pgha_core::invariant::{self, Violation};
use workload::Workload;

use crate::cluster::Cluster;
use crate::continuity::Continuity;
use crate::member::NoSuchProcess;
use crate::nemesis::{self, Injection, Kind, NoEffect, Roles, Schedule};
use crate::options::ClusterOptions;
use crate::wait;

pub use consequences::Switchovers;
pub use verdict::{Outcome, Verdict};

/// Time limit for writes to work again after the last fault is healed, even on a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for all members to stream again once writes work, including rewind or clone.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(90);
/// Rows before the first fault, and after the last.
const ROWS: usize = 60;
/// The members' `max_lag_on_failover`: close to a few seconds of load, so that the limit matters.
const LAG_MAX: u64 = 256 << 10;
/// How long a victim may stay unresponsive after healing, while it restarts.
const RESTART_GRACE: Duration = Duration::from_secs(5);
/// Between two rows of a session that has to survive the round.
const CONTINUITY_INTERVAL: Duration = Duration::from_millis(100);

/// A cluster for rounds: three members in namespaces.
pub fn cluster_options() -> ClusterOptions {
    ClusterOptions::new(3)
        .in_namespaces()
        .initial("max_lag_on_failover", LAG_MAX)
}

/// Runs the schedule. An error means that the harness failed; the cluster's violations are in the
/// outcome. Each round on a cluster needs its own `number`, which distinguishes its rows.
pub async fn run(
    cluster: &mut Cluster,
    schedule: &Schedule,
    number: u32,
) -> anyhow::Result<Outcome> {
    let prepared = nemesis::prepare(cluster, schedule)
        .await
        .context("before the round")?;
    let keeps_all = wait_if_synchronous(cluster).await?;
    let journal = cluster.history().await?;
    let known = journal.iter().map(|entry| entry.epoch).max();
    let freezes = schedule.entries.iter().any(|entry| entry.kind.is_freeze());
    let before = self_checks::CrashBaseline::capture(cluster);
    let workload = Workload::start(cluster, number, freezes).await?;
    workload.wait_for_rows(ROWS, RECOVERY_TIMEOUT).await?;
    let continuity = match schedule.kind.is_ridden_out() {
        true => Some(Continuity::begin(cluster, number, CONTINUITY_INTERVAL).await?),
        false => None,
    };
    let began = Instant::now();
    let played = run_schedule(cluster, schedule, &prepared).await;
    let healed = Instant::now();
    let mut recovery = heal_and_converge(cluster, &workload).await;
    let history = workload.stop().await?;
    if let Some(continuity) = continuity
        && let Err(error) = continuity.end(cluster).await
    {
        recovery.wrong.push(format!("not ridden out: {error:#}"));
    }
    if recovery == Recovery::default()
        && let Err(error) = cluster.wait_converged(CONVERGE_TIMEOUT).await
    {
        recovery.wrong.push(format!("no convergence: {error:#}"));
    }
    if recovery == Recovery::default() {
        match self_checks::doctor_violations(cluster).await {
            Ok(broken) => recovery.wrong.extend(broken),
            Err(error) => recovery.missed.push(format!("{error:#}")),
        }
    }
    let mut outcome =
        check::check_round(cluster, &history, &played.injections, known, began).await?;
    outcome.wrong.splice(0..0, recovery.wrong);
    outcome.wrong.extend(before.crashes(cluster));
    if schedule.kind.must_keep_primary() {
        let begun = outcome.epochs.iter().copied().map(Epoch);
        outcome
            .wrong
            .extend(describe_violation(invariant::check_primary_stable(begun)));
    }
    let may_lose = !keeps_all && !schedule.kind.must_lose_nothing();
    if !may_lose && outcome.lost_reported > 0 {
        let rows = outcome.lost_reported;
        let what = format!("{rows} acknowledged rows were lost for a fault that may cost none");
        outcome.wrong.push(what);
    }
    outcome.missed.extend(recovery.missed);
    outcome.missed.extend(played.missed);
    if schedule.kind == Kind::Mixed {
        let unmixed = consequences::not_mixed_reason(&played.injections);
        outcome.missed.extend(unmixed.map(str::to_owned));
        // A target that an earlier fault has killed or cut off cannot be hit again.
        outcome.idle = played.idle;
    } else {
        outcome.missed.extend(played.idle);
    }
    outcome.converged_ms = ms(healed.elapsed());
    Ok(outcome)
}

/// Returns true if replication is synchronous, so that no acknowledged row may be lost. If so,
/// waits until commits wait for the replicas.
async fn wait_if_synchronous(cluster: &Cluster) -> anyhow::Result<bool> {
    if cluster.status().await?.sync.mode == "async" {
        return Ok(false);
    }
    wait::until("commits to wait for replicas", CONVERGE_TIMEOUT, || async {
        let sync = cluster.status().await?.sync;
        anyhow::ensure!(sync.standbys.len() == 2 && sync.keeps_commits, "{sync:?}");
        Ok(true)
    })
    .await
}

/// How the cluster recovered at the end of a round.
#[derive(Debug, Default, PartialEq, Eq)]
struct Recovery {
    /// What the cluster did not do.
    wrong: Vec<String>,
    /// What the harness could not do.
    missed: Vec<String>,
}

impl Recovery {
    fn wrong(what: String) -> Self {
        Self {
            wrong: vec![what],
            ..Self::default()
        }
    }

    fn missed(what: String) -> Self {
        Self {
            missed: vec![what],
            ..Self::default()
        }
    }
}

/// Heals everything, then waits for writes to work and for all members to be healthy.
async fn heal_and_converge(cluster: &mut Cluster, workload: &Workload) -> Recovery {
    if let Some(network) = &cluster.network
        && let Err(error) = network.heal()
    {
        return Recovery::missed(format!("the network cannot be healed: {error:#}"));
    }
    if let Err(error) = cluster.restart_stopped() {
        return Recovery::missed(format!("a member cannot be started: {error:#}"));
    }
    if let Err(error) = workload.wait_for_rows(ROWS, RECOVERY_TIMEOUT).await {
        return Recovery::wrong(format!("no service: {error:#}"));
    }
    let served = Instant::now();
    loop {
        // Restart a member that exited on its own, as a service manager would.
        let _next_time = cluster.restart_stopped();
        match cluster.wait_healthy(Duration::from_secs(2)).await {
            Ok(_) => return Recovery::default(),
            Err(error) => {
                let what = format!("not together: {error:#}");
                let waited =
                    invariant::check_wait_bounded(Some(&what), served.elapsed(), CONVERGE_TIMEOUT);
                if let Some(broken) = describe_violation(waited) {
                    return Recovery::wrong(broken);
                }
            }
        }
    }
}

/// Describes an invariant violation, if there is one.
fn describe_violation(result: Result<(), Violation>) -> Option<String> {
    result.err().map(|broken| broken.to_string())
}

fn ms(length: Duration) -> u64 {
    u64::try_from(length.as_millis()).unwrap_or(u64::MAX)
}

/// The injected faults, which determine what the checkers permit.
type Injections = Vec<Injection>;

/// The result of running a schedule.
#[derive(Default)]
pub(super) struct ScheduleRun {
    /// The injected faults.
    pub injections: Injections,
    /// Faults that found no target or had no effect, with the reason.
    pub idle: Vec<String>,
    /// Faults that could not be injected or healed properly, with the reason.
    pub missed: Vec<String>,
}

/// Injects and heals each fault on schedule. A member that was prepared for a fault remains its
/// target, even if its role has changed.
pub(super) async fn run_schedule(
    cluster: &mut Cluster,
    schedule: &Schedule,
    prepared: &Roles,
) -> ScheduleRun {
    let began = Instant::now();
    let mut roles = prepared.clone();
    let mut played = ScheduleRun::default();
    let alone = schedule.entries.len() == 1;
    for entry in &schedule.entries {
        played.heal_due(cluster, alone, began + entry.at).await;
        sleep_until(began + entry.at).await;
        let victims = played.recent_victims();
        if !roles.refresh(cluster, &victims).await {
            let kind = entry.kind.name();
            let what = format!("nobody knows who served when {kind} struck");
            played.missed.push(what);
        }
        let at = if entry.kind.needs_preparation() {
            prepared
        } else {
            &roles
        };
        match Injection::inject(cluster, *entry, at, &roles).await {
            Ok(injection) => {
                eprintln!(
                    "  {:.1} s: {} of {:?}",
                    began.elapsed().as_secs_f64(),
                    entry.kind.name(),
                    injection.victims
                );
                played.injections.push(injection);
            }
            Err(error) => played.record_error(&error),
        }
    }
    let last = Instant::now() + Duration::from_secs(3600);
    played.heal_due(cluster, alone, last).await;
    for index in 0..played.injections.len() {
        played.heal(cluster, alone, index).await;
    }
    played
}

impl ScheduleRun {
    /// Heals the faults that are due before `until`, earliest first. Self-healing ones are awaited
    /// last, so that they do not prolong the others.
    async fn heal_due(&mut self, cluster: &mut Cluster, alone: bool, until: Instant) {
        loop {
            let active = self.injections.iter().enumerate();
            let active = active.filter(|(_, injection)| {
                injection.healed_at.is_none() && !injection.is_self_healing()
            });
            let next = active.min_by_key(|(_, injection)| injection.due());
            let Some((index, due)) = next
                .map(|(index, injection)| (index, injection.due()))
                .filter(|(_, due)| *due < until)
            else {
                return;
            };
            sleep_until(due).await;
            self.heal(cluster, alone, index).await;
        }
    }

    async fn heal(&mut self, cluster: &mut Cluster, alone: bool, index: usize) {
        if let Err(error) = self.injections[index].heal(cluster, alone).await {
            self.record_error(&error);
        }
    }

    /// Records an error as an ineffective fault if there was nothing to hit, and otherwise as a
    /// harness failure.
    fn record_error(&mut self, error: &anyhow::Error) {
        let is_idle = error.is::<NoEffect>() || error.is::<NoSuchProcess>();
        let list = if is_idle {
            &mut self.idle
        } else {
            &mut self.missed
        };
        list.push(format!("{error:#}"));
    }

    /// Returns the members that may be unresponsive because of a recent fault.
    fn recent_victims(&self) -> Vec<String> {
        let lately = |injection: &&Injection| {
            injection
                .healed_at
                .is_none_or(|end| end.elapsed() < RESTART_GRACE)
        };
        let injections = self.injections.iter().filter(lately);
        injections
            .flat_map(|injection| injection.victims.clone())
            .collect()
    }
}

async fn sleep_until(at: Instant) {
    tokio::time::sleep_until(at.into()).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fault_that_found_nothing_is_idle() {
        let mut played = ScheduleRun::default();
        let nothing: anyhow::Result<()> = Err(NoSuchProcess::example().into());
        let nothing = nothing.context("guard-killed of n1").context("a round");
        played.record_error(&nothing.unwrap_err());
        assert_eq!((played.idle.len(), played.missed.len()), (1, 0));
        played.record_error(&anyhow::anyhow!("nft: permission denied"));
        assert_eq!((played.idle.len(), played.missed.len()), (1, 1));
    }
}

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
use workload::Crew;

use crate::cluster::Cluster;
use crate::continuity::Continuity;
use crate::member::NothingThere;
use crate::nemesis::{self, Blow, Kind, Lay, NoEffect, Schedule};
use crate::options::ClusterOptions;
use crate::wait;

pub use consequences::Switchovers;
pub use verdict::{Outcome, Verdict};

/// Time limit for writes to work again after the last fault is healed, even on a busy machine.
const SERVICE_WITHIN: Duration = Duration::from_secs(60);
/// Time limit for all members to stream again once writes work, including rewind or clone.
const CONVERGED_WITHIN: Duration = Duration::from_secs(90);
/// Rows before the first fault, and after the last.
const ROWS: usize = 60;
/// The members' `max_lag_on_failover`: close to a few seconds of load, so that the limit matters.
const LAG_MAX: u64 = 256 << 10;
/// How long a victim may stay unresponsive after healing, while it restarts.
const SILENT_AFTER: Duration = Duration::from_secs(5);
/// Between two rows of a session that has to survive the round.
const CONTINUITY_EVERY: Duration = Duration::from_millis(100);

/// A cluster for rounds: three members in namespaces.
pub fn cluster() -> ClusterOptions {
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
    let keeps_all = commits_wait(cluster).await?;
    let journal = cluster.history().await?;
    let known = journal.iter().map(|entry| entry.epoch).max();
    let freezes = schedule.entries.iter().any(|entry| entry.kind.freezes());
    let before = self_checks::Before::look(cluster);
    let crew = Crew::begin(cluster, number, freezes).await?;
    crew.advance(ROWS, SERVICE_WITHIN).await?;
    let continuity = match schedule.kind.is_ridden_out() {
        true => Some(Continuity::begin(cluster, number, CONTINUITY_EVERY).await?),
        false => None,
    };
    let began = Instant::now();
    let played = play(cluster, schedule, &prepared).await;
    let healed = Instant::now();
    let mut ending = come_together(cluster, &crew).await;
    let told = crew.end().await?;
    if let Some(continuity) = continuity
        && let Err(error) = continuity.end(cluster).await
    {
        ending.wrong.push(format!("not ridden out: {error:#}"));
    }
    if ending == Ending::default()
        && let Err(error) = cluster
            .ends_in_one_primary_and_all_streaming(CONVERGED_WITHIN)
            .await
    {
        ending.wrong.push(format!("no convergence: {error:#}"));
    }
    if ending == Ending::default() {
        match self_checks::broken(cluster).await {
            Ok(broken) => ending.wrong.extend(broken),
            Err(error) => ending.missed.push(format!("{error:#}")),
        }
    }
    let mut outcome = check::judge(cluster, &told, &played.blows, known, began).await?;
    outcome.wrong.splice(0..0, ending.wrong);
    outcome.wrong.extend(before.crashes(cluster));
    if schedule.kind.changes_no_primary() {
        let begun = outcome.epochs.iter().copied().map(Epoch);
        outcome
            .wrong
            .extend(in_words(invariant::check_primary_stable(begun)));
    }
    let may_lose = !keeps_all && !schedule.kind.loses_nothing();
    if !may_lose && outcome.lost_reported > 0 {
        let rows = outcome.lost_reported;
        let what = format!("{rows} acknowledged rows were lost for a fault that may cost none");
        outcome.wrong.push(what);
    }
    outcome.missed.extend(ending.missed);
    outcome.missed.extend(played.missed);
    if schedule.kind == Kind::Mixed {
        let unmixed = consequences::unmixed(&played.blows);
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
async fn commits_wait(cluster: &Cluster) -> anyhow::Result<bool> {
    if cluster.status().await?.sync.mode == "async" {
        return Ok(false);
    }
    wait::until("commits to wait for replicas", CONVERGED_WITHIN, || async {
        let sync = cluster.status().await?.sync;
        anyhow::ensure!(sync.standbys.len() == 2 && sync.keeps_commits, "{sync:?}");
        Ok(true)
    })
    .await
}

/// How the cluster recovered at the end of a round.
#[derive(Debug, Default, PartialEq, Eq)]
struct Ending {
    /// What the cluster did not do.
    wrong: Vec<String>,
    /// What the harness could not do.
    missed: Vec<String>,
}

impl Ending {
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
async fn come_together(cluster: &mut Cluster, crew: &Crew) -> Ending {
    if let Some(network) = &cluster.network
        && let Err(error) = network.heal()
    {
        return Ending::missed(format!("the network cannot be healed: {error:#}"));
    }
    if let Err(error) = cluster.restart_fallen() {
        return Ending::missed(format!("a member cannot be started: {error:#}"));
    }
    if let Err(error) = crew.advance(ROWS, SERVICE_WITHIN).await {
        return Ending::wrong(format!("no service: {error:#}"));
    }
    let served = Instant::now();
    loop {
        // Restart a member that exited on its own, as a service manager would.
        let _next_time = cluster.restart_fallen();
        match cluster.wait_healthy(Duration::from_secs(2)).await {
            Ok(_) => return Ending::default(),
            Err(error) => {
                let what = format!("not together: {error:#}");
                let waited =
                    invariant::check_wait_bounded(Some(&what), served.elapsed(), CONVERGED_WITHIN);
                if let Some(broken) = in_words(waited) {
                    return Ending::wrong(broken);
                }
            }
        }
    }
}

/// Describes an invariant violation, if there is one.
fn in_words(judged: Result<(), Violation>) -> Option<String> {
    judged.err().map(|broken| broken.to_string())
}

fn ms(length: Duration) -> u64 {
    u64::try_from(length.as_millis()).unwrap_or(u64::MAX)
}

/// The injected faults, which determine what the checkers permit.
type Blows = Vec<Blow>;

/// The result of running a schedule.
#[derive(Default)]
pub(super) struct Played {
    /// The injected faults.
    pub blows: Blows,
    /// Faults that found no target or had no effect, with the reason.
    pub idle: Vec<String>,
    /// Faults that could not be injected or healed properly, with the reason.
    pub missed: Vec<String>,
}

/// Injects and heals each fault on schedule. A member that was prepared for a fault remains its
/// target, even if its role has changed.
pub(super) async fn play(cluster: &mut Cluster, schedule: &Schedule, prepared: &Lay) -> Played {
    let began = Instant::now();
    let mut lay = prepared.clone();
    let mut played = Played::default();
    let alone = schedule.entries.len() == 1;
    for entry in &schedule.entries {
        played.end_due(cluster, alone, began + entry.at).await;
        sleep_until(began + entry.at).await;
        let struck = played.struck_lately();
        if !lay.refresh(cluster, &struck).await {
            let kind = entry.kind.name();
            let what = format!("nobody knows who served when {kind} struck");
            played.missed.push(what);
        }
        let at = if entry.kind.is_prepared() {
            prepared
        } else {
            &lay
        };
        match Blow::strike(cluster, *entry, at, &lay).await {
            Ok(blow) => {
                eprintln!(
                    "  {:.1} s: {} of {:?}",
                    began.elapsed().as_secs_f64(),
                    entry.kind.name(),
                    blow.victims
                );
                played.blows.push(blow);
            }
            Err(error) => played.sort(&error),
        }
    }
    let last = Instant::now() + Duration::from_secs(3600);
    played.end_due(cluster, alone, last).await;
    for index in 0..played.blows.len() {
        played.end(cluster, alone, index).await;
    }
    played
}

impl Played {
    /// Heals the faults that are due before `until`, earliest first. Self-healing ones are awaited
    /// last, so that they do not prolong the others.
    async fn end_due(&mut self, cluster: &mut Cluster, alone: bool, until: Instant) {
        loop {
            let lasting = self.blows.iter().enumerate();
            let lasting = lasting.filter(|(_, blow)| blow.ended.is_none() && !blow.ends_itself());
            let next = lasting.min_by_key(|(_, blow)| blow.due());
            let Some((index, due)) = next
                .map(|(index, blow)| (index, blow.due()))
                .filter(|(_, due)| *due < until)
            else {
                return;
            };
            sleep_until(due).await;
            self.end(cluster, alone, index).await;
        }
    }

    async fn end(&mut self, cluster: &mut Cluster, alone: bool, index: usize) {
        if let Err(error) = self.blows[index].end(cluster, alone).await {
            self.sort(&error);
        }
    }

    /// Records an error as an ineffective fault if there was nothing to hit, and otherwise as a
    /// harness failure.
    fn sort(&mut self, error: &anyhow::Error) {
        let is_idle = error.is::<NoEffect>() || error.is::<NothingThere>();
        let list = if is_idle {
            &mut self.idle
        } else {
            &mut self.missed
        };
        list.push(format!("{error:#}"));
    }

    /// Returns the members that may be unresponsive because of a recent fault.
    fn struck_lately(&self) -> Vec<String> {
        let lately = |blow: &&Blow| blow.ended.is_none_or(|end| end.elapsed() < SILENT_AFTER);
        let blows = self.blows.iter().filter(lately);
        blows.flat_map(|blow| blow.victims.clone()).collect()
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
        let mut played = Played::default();
        let nothing: anyhow::Result<()> = Err(NothingThere::example().into());
        let nothing = nothing.context("guard-killed of n1").context("a round");
        played.sort(&nothing.unwrap_err());
        assert_eq!((played.idle.len(), played.missed.len()), (1, 0));
        played.sort(&anyhow::anyhow!("nft: permission denied"));
        assert_eq!((played.idle.len(), played.missed.len()), (1, 1));
    }
}

//! One round: load, readers and looks run while a schedule strikes; then everything is healed, the
//! cluster has to come together again, and what everybody was told is held against what is there.

mod consequences;
mod crew;
mod judge;
mod late;
mod own_word;
mod verdict;

use std::time::{Duration, Instant};

use anyhow::Context;
use crew::Crew;
use pgha_core::Epoch;
use pgha_core::invariant::{self, Violation};

use crate::cluster::Cluster;
use crate::continuity::Continuity;
use crate::member::NothingThere;
use crate::nemesis::{self, Blow, Kind, Lay, NoEffect, Schedule};
use crate::options::ClusterOptions;
use crate::wait;

pub use consequences::Switchovers;
pub use verdict::{Outcome, Verdict};

/// Writes work again within this after the last fault ended, whatever the machine is busy with.
const SERVICE_WITHIN: Duration = Duration::from_secs(60);
/// Every member streams again within this after that: rewind or clone included.
const CONVERGED_WITHIN: Duration = Duration::from_secs(90);
/// Rows before the first fault, and after the last.
const ROWS: usize = 60;
/// `max_lag_on_failover` of the members: so near to what a few seconds of the load write that it decides.
const LAG_MAX: u64 = 256 << 10;
/// Who was struck may be silent for so long after the end of it: it is started again.
const SILENT_AFTER: Duration = Duration::from_secs(5);
/// Between two rows of a session that has to survive the round.
const CONTINUITY_EVERY: Duration = Duration::from_millis(100);

/// A cluster for rounds: three members in namespaces.
pub fn cluster() -> ClusterOptions {
    ClusterOptions::new(3)
        .in_namespaces()
        .initial("max_lag_on_failover", LAG_MAX)
}

/// Plays the schedule. An error is one of the harness; what the cluster did wrong is in the outcome.
/// Rounds on one cluster have to be numbered differently: `number` tells their rows apart.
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
    let before = own_word::Before::look(cluster);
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
        match own_word::broken(cluster).await {
            Ok(broken) => ending.wrong.extend(broken),
            Err(error) => ending.missed.push(format!("{error:#}")),
        }
    }
    let mut outcome = judge::judge(cluster, &told, &played.blows, known, began).await?;
    outcome.wrong.splice(0..0, ending.wrong);
    outcome.wrong.extend(before.crashes(cluster));
    if schedule.kind.changes_no_primary() {
        let begun = outcome.epochs.iter().copied().map(Epoch);
        outcome.wrong.extend(in_words(invariant::role_kept(begun)));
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
        // What an earlier fault has felled or cut off cannot be struck again.
        outcome.idle = played.idle;
    } else {
        outcome.missed.extend(played.idle);
    }
    outcome.converged_ms = ms(healed.elapsed());
    Ok(outcome)
}

/// Whether the cluster is to lose no acknowledged row. Waits until a replica has each commit, if so.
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

/// How a round ended for the members.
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

/// Service first, then all members.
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
        // One that exits by itself is started again, as a service manager would.
        let _next_time = cluster.restart_fallen();
        match cluster.wait_healthy(Duration::from_secs(2)).await {
            Ok(_) => return Ending::default(),
            Err(error) => {
                let what = format!("not together: {error:#}");
                let waited =
                    invariant::no_endless_wait(Some(&what), served.elapsed(), CONVERGED_WITHIN);
                if let Some(broken) = in_words(waited) {
                    return Ending::wrong(broken);
                }
            }
        }
    }
}

/// A broken promise in words.
fn in_words(judged: Result<(), Violation>) -> Option<String> {
    judged.err().map(|broken| broken.to_string())
}

fn ms(length: Duration) -> u64 {
    u64::try_from(length.as_millis()).unwrap_or(u64::MAX)
}

/// What happened to whom, for the judgement of what it permits.
type Blows = Vec<Blow>;

/// What came of a schedule.
#[derive(Default)]
pub(super) struct Played {
    /// What struck.
    pub blows: Blows,
    /// What found nothing to strike, or did nothing while it lasted, with the reason.
    pub idle: Vec<String>,
    /// What did not end as it should, with the reason.
    pub missed: Vec<String>,
}

/// Strikes and ends everything in its time; a member that was made ready for a fault keeps it, whatever
/// its role is by then.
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
    /// Ends, in order, what has to end before `until`. What ends by itself is waited for last: nothing else
    /// may last longer for it.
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

    /// Only what says that there was nothing to hit is a fault's own; all else is one of the harness.
    fn sort(&mut self, error: &anyhow::Error) {
        let is_idle = error.is::<NoEffect>() || error.is::<NothingThere>();
        let list = if is_idle {
            &mut self.idle
        } else {
            &mut self.missed
        };
        list.push(format!("{error:#}"));
    }

    /// Whose silence is explained by what has happened to them.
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

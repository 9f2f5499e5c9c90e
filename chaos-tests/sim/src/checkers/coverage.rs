//! Coverage: the outcomes that a batch of runs must reach, since an uneventful run proves nothing.

use std::collections::{BTreeMap, BTreeSet};

use pgha_core::StartKind;
use pgha_core::continuity::Retained;
use pgha_core::decide::{Action, JobKind, StopMode};
use pgha_core::journal::Cause;
use pgha_core::lease::RenewalRefusal;
use pgha_core::operation::{Change, Maintenance};
use pgha_core::state::Refusal;

use crate::checkers::failure::Failure;
use crate::faults::fault::{Fault, PermanentFault};
use crate::kinds::Kind;

/// Coverage is enforced only for at least this many runs.
pub const RUNS_MIN: u64 = 2000;
/// At least one in this many runs must have [`CHANGES_MIN`] or more changes of primary.
const EVENTFUL_ONE_IN: u64 = 5;
/// The number of changes of primary that makes a run eventful. Only an opening on a different
/// member counts.
pub const CHANGES_MIN: u64 = 3;

/// A crash must occur after each number of a decision's actions, up to this one.
const ACTIONS_MAX: usize = 4;

/// The name under which a run with [`CHANGES_MIN`] changes is counted.
pub const EVENTFUL: &str = "run with three changes of primary";
/// A run whose lasting faults rule out commits.
pub const NO_SAFE_PRIMARY: &str = "no safe primary was possible";

/// Outcomes that the model cannot reach, with the reason; each has its own tests next to the code.
/// Every table lists them, and reaching one fails the check.
const NEVER: [(&str, &str); 14] = [
    ("operation Drill", "it is a report, and decides nothing"),
    ("operation RestoreIdentity", "callers prove nothing here"),
    ("operation RevokeIdentity", "callers prove nothing here"),
    ("operation RotateSecret", "callers prove nothing here"),
    ("refusal Exists", "formation is not modelled"),
    (
        "refusal NoSuchEpoch",
        "one state machine keeps the journal and asks it",
    ),
    (
        "refusal Recovery",
        "it is written into the store that it was read from",
    ),
    ("refusal Revoked", "callers prove nothing here"),
    (
        "refusal Setting",
        "only the logs of old releases have unresolved settings",
    ),
    ("renewal refused Unbelievable", "nobody lies"),
    ("revoke Formation", "the first epoch ends none"),
    ("revoke QuorumRecovered", "that is an entry of its own"),
    ("revoke ClusterPromoted", "that is an order"),
    ("revoke VersionChanged", "that is an order"),
];

/// An operator had to accept a loss before the cluster became healthy.
pub(crate) const LOSS_ACCEPTED: &str = "operator accepts loss";
/// An operator had to accept a loss although no data or store was destroyed and the lag limit was
/// generous: no quorum remembers the primary's WAL position.
pub(crate) const LOSS_ACCEPTED_UNJUSTIFIED: &str =
    "operator accepts loss where nothing was destroyed";
/// An operator manually promoted the member with the last remaining data.
pub(crate) const UNRECOVERABLE: &str = "only data left that was promoted by hand";

/// Outcomes that must be rare, with the maximum runs per thousand (one extra run is allowed).
/// Otherwise a cluster that always waits for an operator would pass as recovering.
const RARE_OUTCOMES: [(&str, u64); 4] = [
    (LOSS_ACCEPTED, 30),
    (LOSS_ACCEPTED_UNJUSTIFIED, 5),
    (UNRECOVERABLE, 0),
    // An operator skips timelines while a promotion is being proposed.
    ("refusal Timeline", 1),
];

/// Required outcomes in addition to the variants of pgha's enums.
const REQUIRED_OUTCOMES: [&str; 103] = [
    "command in parts",
    "WAL receiver does not stop",
    "commits discarded",
    "outcome of restore_accept: done",
    "outcome of restore_accept: failed",
    "PostgreSQL resumed",
    "PostgreSQL suspended",
    "answer held at the gate",
    "lease time changed under a holder",
    "opening overtaken by a Revoke",
    "acknowledged write",
    "backends outlive their postmaster",
    "call that nobody answers yet",
    "change with positions",
    "changes consumed",
    "clone",
    "clone from the repository",
    "clone in place",
    "votes spread over sites",
    "commit waits for a disk",
    "commit waits for a standby",
    "copies of slots compared",
    "downtime measured",
    "drain of a primary confirmed",
    "drain of a primary timed out",
    "drain of a replica confirmed",
    "drain of a replica timed out",
    "fork given up",
    "guard kills at its deadline",
    "guard taken for dead",
    "late commit",
    "lease ceiling lowered",
    "lease of ten seconds or more held",
    "loss judged",
    "loss measured",
    "loss of destroyed data judged",
    "loss of watched data judged",
    "lost write",
    "membership joint",
    "membership settled",
    "membership stored",
    "message cut off",
    "message late",
    "message lost",
    "message twice",
    "no twin for the place of the data",
    "not attached: removed",
    "opened",
    "opening with loss",
    "order to follow called off",
    "orderly end",
    "outcome of reinit: done",
    "outcome of reinit: failed",
    "outcome of restart: done",
    "outcome of restart: refused",
    "outcome of rolling_restart: done",
    "outcome of rolling_restart: failed",
    "outcome of switchover: done",
    "switchover with a slot",
    "program one version back",
    "program too old for the level",
    "promotion by hand",
    "promotion done",
    "promotion failed",
    "promotion that the synchronous rule allows",
    "promotion that the synchronous rule refuses",
    "proposal without quorum",
    "quorum recovered",
    "raft leader elected",
    "raft leader elected beside a spared primary",
    "receiver attached",
    "removed member asks for a place",
    "removed member hears of its removal",
    "removed member leaves its store",
    "release by guard",
    "release beside a sidecar that stands still",
    "release sent",
    "removed data noticed",
    "rewind",
    "ruled out member asks for a place",
    "sidecar waits for what is left over",
    "settings resolved",
    "slot of an absent member moved",
    "settled before all was replayed",
    "store ruled out at a start",
    "store ruled out while it was used",
    "stalled raft leader replaced",
    "standby adopted",
    "store wiped",
    "synchronous data judged",
    "twin copied anew",
    "twin deleted",
    "twin differs",
    "twin given up",
    "twin is equal",
    "twin put in the place of the data",
    "two leases by wild clocks",
    "unflushed WAL lost with the power",
    "version changed",
    "version changed back",
    "version changed in place",
    "wiped member taken back",
    EVENTFUL,
];

/// The results of many seeds.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The digest of each seed, if those were asked for.
    pub digests: BTreeMap<u64, u64>,
    /// The number of runs.
    pub runs: u64,
    /// How often each outcome occurred.
    pub counts: BTreeMap<String, u64>,
    /// The number of runs in which each outcome occurred.
    pub runs_with: BTreeMap<String, u64>,
    /// The failed runs, by seed.
    pub failures: BTreeMap<u64, (Failure, f64)>,
}

/// The outcome names for all variants of an enum.
fn kinds<T: Kind>(what: &str) -> impl Iterator<Item = String> {
    T::KINDS.iter().map(move |kind| format!("{what} {kind}"))
}

fn required_outcomes() -> impl Iterator<Item = String> {
    // These two are counted by the kinds of job and of stop.
    let actions = kinds::<Action>("action")
        .filter(|what| !["action Begin", "action Stop"].contains(&what.as_str()));
    let named = actions
        .chain(kinds::<JobKind>("action Begin"))
        .chain(kinds::<StopMode>("action Stop"))
        .chain(kinds::<JobKind>("job failed"))
        .chain(kinds::<StartKind>("primary by"))
        .chain(kinds::<Refusal>("refusal"))
        .chain(kinds::<RenewalRefusal>("renewal refused"))
        .chain(kinds::<Cause>("revoke"))
        .chain(kinds::<Change>("operation"))
        .chain(kinds::<Maintenance>("maintenance"))
        .chain(kinds::<Retained>("change retains"))
        .filter(|what| NEVER.iter().all(|(never, _)| never != what))
        .filter(|what| RARE_OUTCOMES.iter().all(|(rare, _)| rare != what));
    let faults = Fault::ALL.map(|fault| format!("fault {fault:?}"));
    let permanent_faults = PermanentFault::ALL.map(|trouble| format!("stays broken {trouble:?}"));
    let deaths = ["node", "sidecar"].into_iter().flat_map(|who| {
        (0..=ACTIONS_MAX).map(move |done| format!("death of a {who} after {done} actions"))
    });
    let covered = REQUIRED_OUTCOMES.iter().map(|what| (*what).to_owned());
    covered
        .chain(named)
        .chain(faults)
        .chain(permanent_faults)
        .chain(deaths)
}

/// Lists required outcomes that no run reached, and outcomes that too many runs reached.
pub fn gaps(summary: &Summary) -> Vec<String> {
    let mut missing: Vec<String> = required_outcomes()
        .filter(|what| !summary.counts.contains_key(what))
        .map(|what| format!("{what}: in no run"))
        .collect();
    let never = NEVER.iter().map(|(what, _)| *what);
    let covered = never.filter(|what| summary.counts.contains_key(*what));
    missing.extend(covered.map(|what| format!("{what} was met: it is not to be in NEVER")));
    missing.extend(
        RARE_OUTCOMES
            .iter()
            .filter_map(|(what, most)| check_frequency(summary, what, *most)),
    );
    let eventful = summary.counts.get(EVENTFUL).copied().unwrap_or(0);
    let enough = summary.runs / EVENTFUL_ONE_IN;
    if eventful < enough {
        missing.push(format!(
            "{enough} runs with {CHANGES_MIN} changes of primary, only {eventful}"
        ));
    }
    missing
}

fn check_frequency(summary: &Summary, what: &str, per_mille: u64) -> Option<String> {
    let runs = summary.runs_with.get(what).copied().unwrap_or(0);
    let most = summary.runs * per_mille / 1000 + 1;
    (runs > most).then(|| format!("{what}: in {runs} runs, and in {most} at the most"))
}

/// Formats how often each outcome occurred, and in how many runs. Includes those that never did.
pub fn table(summary: &Summary) -> String {
    let covered = summary.counts.keys().cloned();
    let all: BTreeSet<String> = required_outcomes().chain(covered).collect();
    let mut text = format!("{:<52} {:>12} {:>9}\n", "what", "times", "in runs");
    for what in all {
        let times = summary.counts.get(&what).copied().unwrap_or(0);
        let runs = summary.runs_with.get(&what).copied().unwrap_or(0);
        text.push_str(&format!("{what:<52} {times:>12} {runs:>9}\n"));
    }
    for (what, why) in NEVER {
        text.push_str(&format!("{what:<52}        never: {why}\n"));
    }
    if summary.runs < RUNS_MIN {
        text.push_str(&format!(
            "fewer than {RUNS_MIN} runs: nobody judges what they did not meet, nor how often they met it\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_operator_intervention_fails_coverage() {
        let complains = |runs_with: u64| {
            let summary = Summary {
                runs: 1000,
                runs_with: [(LOSS_ACCEPTED.to_owned(), runs_with)].into(),
                ..Summary::default()
            };
            let reported = gaps(&summary);
            reported.iter().any(|what| what.starts_with(LOSS_ACCEPTED))
        };
        assert!(!complains(31));
        assert!(complains(32));
    }
}

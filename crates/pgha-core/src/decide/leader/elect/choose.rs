//! Chooses the primary from the candidates that have answered so far.

use super::candidate::Candidate;
use super::election::Election;
use super::lag::ExcessLag;
use super::rank::{QUICK_REDO_BYTES, restart_failed};
use crate::journal::Cause;
use crate::settings::OnPrimaryCrash;
use crate::{MemberName, Reason};

/// The most WAL that a preferred member may fetch while clients wait.
const FETCH_BYTES_MAX: u64 = 16 << 20;

pub(super) enum Choice<'a> {
    /// The WAL of further members cannot change this choice.
    Final(&'a Candidate<'a>),
    /// The best of those that have answered.
    Best(&'a Candidate<'a>),
    /// None of them may be promoted.
    Stuck(Reason, String),
}

impl<'a> Choice<'a> {
    pub(super) const fn candidate(&self) -> Option<&'a Candidate<'a>> {
        match self {
            Self::Final(candidate) | Self::Best(candidate) => Some(candidate),
            Self::Stuck(..) => None,
        }
    }
}

pub(super) fn choose<'a>(election: &Election<'_>, candidates: &'a [Candidate<'a>]) -> Choice<'a> {
    let revoked = election.revoked;
    let former = candidates
        .iter()
        .find(|c| c.is_eligible() && c.wal_position.former_primary);
    let choice = match (&revoked.cause, revoked.requested_target(), former) {
        (_, None, Some(former)) if former.wal_position.stopped_cleanly => {
            Some(Choice::Final(former))
        }
        // If no replica has all WAL and slots, the primary that stopped is re-elected.
        (Cause::Switchover, ..) => {
            after_switchover(election, candidates).or_else(|| former.map(Choice::Best))
        }
        // If the target cannot take over, the old epoch has ended all the same.
        (_, Some(target), _) => {
            let named = candidates.iter().find(|c| c.report.name == *target);
            named
                .filter(|named| is_acceptable_target(election, named))
                .map(Choice::Final)
        }
        (_, None, Some(former)) if is_former_preferred(election, former) => {
            Some(restart_or_promotion(election, former, candidates))
        }
        (_, None, _) => None,
    };
    choice.unwrap_or_else(|| {
        let Some(best) = best(candidates) else {
            return no_candidate(candidates);
        };
        match (best.excess_lag, former) {
            (None, _) => Choice::Best(best),
            // The former primary has all WAL, whatever its other drawbacks.
            (Some(_), Some(former)) => Choice::Best(former),
            (Some(lag), None) => too_far_behind(election, &best.report.name, lag),
        }
    })
}

/// The highest-ranked eligible candidate.
pub(super) fn best<'a>(
    candidates: impl IntoIterator<Item = &'a Candidate<'a>>,
) -> Option<&'a Candidate<'a>> {
    let eligible = candidates.into_iter().filter(|c| c.is_eligible());
    eligible.max_by_key(|c| c.rank)
}

fn after_switchover<'a>(
    election: &Election<'_>,
    candidates: &'a [Candidate<'a>],
) -> Option<Choice<'a>> {
    let (operations, revoked) = (&election.input.state.operations, election.revoked);
    let slots = revoked
        .previous
        .as_ref()
        .and_then(|previous| operations.required_slots(previous.epoch));
    let mut ready = candidates.iter().filter(|c| {
        c.is_complete && slots.is_none_or(|slots| c.report.missing_slot(slots).is_none())
    });
    match revoked.requested_target() {
        Some(target) => ready
            .find(|c| c.is_eligible() && c.report.name == *target)
            .map(Choice::Final),
        None => best(ready).map(Choice::Best),
    }
}

/// Chooses between the fenced primary and a replica that has all WAL. A promotion takes a fraction
/// of a second, while a restart first flushes the whole data directory. A replica that lacks
/// anything would lose it, and a restart loses nothing.
fn restart_or_promotion<'a>(
    election: &Election<'_>,
    former: &'a Candidate<'a>,
    candidates: &'a [Candidate<'a>],
) -> Choice<'a> {
    if former.wal_position.running
        || !former.wal_position.end_is_exact
        || election.input.state.settings.on_primary_crash != OnPrimaryCrash::Auto
    {
        return Choice::Final(former);
    }
    let is_as_good =
        |c: &&Candidate<'_>| c.is_complete && c.report.readiness <= former.report.readiness;
    best(candidates.iter().filter(is_as_good)).map_or(Choice::Best(former), Choice::Final)
}

/// Whether the target of a manual failover may be promoted. Diverged data may be all that is left,
/// so an operator who accepts the loss may choose it. Data that cannot prove its timeline may not
/// be chosen.
fn is_acceptable_target(election: &Election<'_>, target: &Candidate<'_>) -> bool {
    match election.accepts_loss_for(&target.report.name) {
        true => {
            target.is_eligible() || (target.diverged && target.report.promotion_blocker().is_none())
        }
        false => target.is_eligible() && target.excess_lag.is_none(),
    }
}

fn is_former_preferred(election: &Election<'_>, former: &Candidate<'_>) -> bool {
    if former.wal_position.running {
        return true;
    }
    if former.report.shutting_down || restart_failed(election) {
        return false;
    }
    match election.input.state.settings.on_primary_crash {
        OnPrimaryCrash::Restart => true,
        OnPrimaryCrash::Failover => false,
        OnPrimaryCrash::Auto => former
            .wal_position
            .redo_bytes
            .is_some_and(|bytes| bytes <= QUICK_REDO_BYTES),
    }
}

/// The member that would outrank `chosen` given the same WAL, and that can fetch the rest quickly.
pub(super) fn preferred<'a>(
    election: &Election<'_>,
    candidates: &'a [Candidate<'a>],
    chosen: &Candidate<'_>,
) -> Option<&'a Candidate<'a>> {
    if chosen.wal_position.former_primary || election.revoked.requested_target().is_some() {
        return None;
    }
    let most = &chosen.wal_position.position;
    let may = |c: &&Candidate<'_>| {
        let own = &c.wal_position.position;
        let lacks = own.end.bytes_behind(most.end);
        let is_close = own.timeline == most.timeline && (1..=FETCH_BYTES_MAX).contains(&lacks);
        c.rank.preference > chosen.rank.preference
            && c.is_eligible()
            && !c.wal_position.former_primary
            && is_close
    };
    let better = candidates.iter().filter(may);
    better.max_by_key(|c| (c.rank.preference, c.rank))
}

fn too_far_behind<'a>(election: &Election<'_>, name: &MemberName, lag: ExcessLag) -> Choice<'a> {
    let reason = match lag {
        ExcessLag::SyncGuarantee(_) => Reason::StandbysMissing,
        ExcessLag::TooFar { .. } | ExcessLag::BehindCutover { .. } | ExcessLag::Unknown => {
            Reason::LagTooHigh
        }
    };
    let what = match lag {
        ExcessLag::SyncGuarantee(why) => {
            format!("{name} may be missing commits that synchronous standbys confirmed: {why}")
        }
        ExcessLag::TooFar {
            lag_bytes,
            limit_bytes,
        } => format!(
            "the best candidate {name} is {lag_bytes} bytes behind, which exceeds max_lag_on_failover ({limit_bytes})"
        ),
        ExcessLag::BehindCutover { lag_bytes } => format!(
            "the best candidate {name} is missing {lag_bytes} bytes written before the major version cutover"
        ),
        ExcessLag::Unknown => {
            let former = election
                .revoked
                .previous
                .as_ref()
                .map_or("?", |p| p.node.as_str());
            format!(
                "cannot determine how far {name} is behind, because no reachable quorum knows the \
                 last WAL position of {former}: start {former} or the unreachable voters"
            )
        }
    };
    let hint = format!("to promote it anyway, run {}", failover_command(name));
    Choice::Stuck(reason, format!("{what}; {hint}"))
}

fn no_candidate<'a>(candidates: &'a [Candidate<'a>]) -> Choice<'a> {
    let refusals: Vec<String> = candidates
        .iter()
        .filter_map(|c| Some(format!("{}: {}", c.report.name, c.refused.as_ref()?)))
        .collect();
    let text = if refusals.is_empty() {
        "no data member has reported its WAL position".to_owned()
    } else {
        let hint = lossy_failover_hint(candidates.iter());
        refusals
            .into_iter()
            .chain(hint)
            .collect::<Vec<_>>()
            .join("; ")
    };
    Choice::Stuck(Reason::NoCandidate, text)
}

/// The `pgha-ctl` command for a forced failover, ready to paste.
fn failover_command(name: &MemberName) -> String {
    format!("`pgha-ctl failover --to {name} --allow-data-loss`")
}

/// The command that promotes the member with the most data among these. `None` where it would be
/// refused for each of them.
pub(super) fn lossy_failover_hint<'a>(
    candidates: impl Iterator<Item = &'a Candidate<'a>>,
) -> Option<String> {
    let able = candidates.filter(|c| c.is_eligible() || c.diverged);
    let best = able.max_by_key(|c| (c.is_eligible(), c.wal_position.position.end))?;
    let command = failover_command(&best.report.name);
    Some(format!("to fail over and accept data loss, run {command}"))
}

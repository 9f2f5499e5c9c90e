//! Chooses the primary from the candidates.

use std::cmp::Reverse;

use super::Wait;
use super::candidate::{Candidate, Preference};
use super::lag::{ExcessLag, excess_lag, is_complete};
use crate::decide::Input;
use crate::decide::leader::reports::Reports;
use crate::journal::Cause;
use crate::settings::OnPrimaryCrash;
use crate::state::Revoked;
use crate::{Lsn, MemberName, Reason, StartKind};

/// Crash recovery of no more WAL than this is surely faster than a promotion.
const QUICK_REDO_BYTES: u64 = 64 << 20;

/// The most WAL that a preferred member may fetch while clients wait.
const FETCH_BYTES_MAX: u64 = 16 << 20;

pub(super) enum Choice<'a, 'b> {
    Elect(&'b Candidate<'a>),
    Wait,
    Stuck(Reason, String),
}

pub(super) fn choose<'a, 'b>(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &'b [Candidate<'a>],
    Wait { waiting, returning }: Wait,
) -> Choice<'a, 'b> {
    let fit = || candidates.iter().filter(|c| c.refused.is_none());
    if let Some(former) = fit().find(|c| c.wal_position.stopped_cleanly)
        && revoked.requested_target().is_none()
    {
        return Choice::Elect(former);
    }
    match (&revoked.cause, revoked.requested_target()) {
        (Cause::Switchover, target) => {
            let complete = |c: &&Candidate<'_>| is_complete(input, reports, revoked, c);
            let wanted = |c: &&Candidate<'_>| target.is_none_or(|t| *t == c.report.name);
            let previous = revoked.previous.as_ref();
            let slots = previous.and_then(|it| input.state.operations.required_slots(it.epoch));
            let has_slots =
                |c: &&Candidate<'_>| slots.is_none_or(|it| c.report.missing_slot(it).is_none());
            let next = fit().filter(complete).filter(wanted).filter(has_slots);
            if let Some(next) = next.max_by_key(|c| rank(input, revoked, c))
                && (target.is_some() || !waiting)
            {
                return Choice::Elect(next);
            }
            // No replica has all WAL and slots, so the primary that stopped is re-elected.
            if let Some(former) = fit().find(|c| c.wal_position.former_primary)
                && !waiting
            {
                return Choice::Elect(former);
            }
        }
        (_, Some(target)) => {
            let named = candidates.iter().find(|c| c.report.name == *target);
            if let Some(named) = named
                && is_eligible_target(revoked, named)
                && is_within_allowed_loss(input, reports, revoked, named)
            {
                return Choice::Elect(named);
            }
            // The target cannot take over. The old epoch has ended all the same, so another member
            // has to become primary.
        }
        (_, None) => {
            if let Some(former) = fit().find(|c| is_former_preferred(input, revoked, c)) {
                let others = fit().filter(|c| is_complete(input, reports, revoked, c));
                let others = others.filter(|c| c.report.readiness <= former.report.readiness);
                let other = others.max_by_key(|c| rank(input, revoked, c));
                match choose_restart_or_promotion(input, former, other, waiting) {
                    Some(chosen) => return Choice::Elect(chosen),
                    None => return Choice::Wait,
                }
            }
        }
    }
    if waiting {
        return Choice::Wait;
    }
    let Some(best) = best(input, revoked, candidates) else {
        return no_candidate(candidates);
    };
    let lacks_something =
        !best.wal_position.former_primary && !is_complete(input, reports, revoked, best);
    if returning && lacks_something {
        return Choice::Wait;
    }
    let Some(behind) = excess_lag(input, reports, revoked, best) else {
        return Choice::Elect(best);
    };
    // The former primary has all WAL, whatever its other drawbacks.
    if let Some(former) = fit().find(|c| c.wal_position.former_primary) {
        return Choice::Elect(former);
    }
    let name = &best.report.name;
    let reason = match behind {
        ExcessLag::SyncGuarantee(_) => Reason::StandbysMissing,
        ExcessLag::TooFar { .. } | ExcessLag::BehindCutover { .. } | ExcessLag::Unknown => {
            Reason::LagTooHigh
        }
    };
    let what = match behind {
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
            let former = revoked.previous.as_ref().map_or("?", |p| p.node.as_str());
            format!(
                "cannot determine how far {name} is behind, because no reachable quorum knows the \
                 last WAL position of {former}: start {former} or the unreachable voters"
            )
        }
    };
    let hint = format!("to promote it anyway, run {}", failover_command(name));
    Choice::Stuck(reason, format!("{what}; {hint}"))
}

/// The highest-ranked eligible candidate.
pub(super) fn best<'a, 'b>(
    input: &Input<'_>,
    revoked: &Revoked,
    candidates: &'b [Candidate<'a>],
) -> Option<&'b Candidate<'a>> {
    let fit = candidates.iter().filter(|c| c.refused.is_none());
    fit.max_by_key(|c| rank(input, revoked, c))
}

/// The member that would outrank `chosen` given the same WAL, and that can fetch the rest quickly.
pub(super) fn preferred<'a, 'b>(
    input: &Input<'_>,
    revoked: &Revoked,
    candidates: &'b [Candidate<'a>],
    chosen: &Candidate<'_>,
) -> Option<&'b Candidate<'a>> {
    if chosen.wal_position.former_primary || revoked.requested_target().is_some() {
        return None;
    }
    let most = &chosen.wal_position.position;
    let may = |c: &&Candidate<'_>| {
        let own = &c.wal_position.position;
        let lacks = own.end.bytes_behind(most.end);
        let is_close = own.timeline == most.timeline && (1..=FETCH_BYTES_MAX).contains(&lacks);
        c.preference() > chosen.preference()
            && c.refused.is_none()
            && !c.wal_position.former_primary
            && is_close
    };
    let better = candidates.iter().filter(may);
    better.max_by_key(|c| (c.preference(), rank(input, revoked, c)))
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
    let able = candidates.filter(|c| c.refused.is_none() || c.diverged);
    let best = able.max_by_key(|c| (c.refused.is_none(), c.wal_position.position.end))?;
    let command = failover_command(&best.report.name);
    Some(format!("to fail over and accept data loss, run {command}"))
}

/// Chooses between the fenced primary and a replica that has all WAL. A promotion takes a fraction
/// of a second, while a restart first flushes the whole data directory. A replica that lacks
/// anything would lose it, and a restart loses nothing.
fn choose_restart_or_promotion<'a, 'b>(
    input: &Input<'_>,
    former: &'b Candidate<'a>,
    complete: Option<&'b Candidate<'a>>,
    waiting: bool,
) -> Option<&'b Candidate<'a>> {
    let decided = former.wal_position.running
        || !former.wal_position.end_is_exact
        || input.state.settings.on_primary_crash != OnPrimaryCrash::Auto;
    match complete {
        _ if decided => Some(former),
        Some(complete) => Some(complete),
        None => (!waiting).then_some(former),
    }
}

/// Whether the target of a manual failover may be promoted. Diverged data may be all that is left,
/// so an operator who accepts the loss may choose it. Data that cannot prove its timeline may not
/// be chosen.
fn is_eligible_target(revoked: &Revoked, candidate: &Candidate<'_>) -> bool {
    let accepted = revoked.cause.accepts_loss_for() == Some(&candidate.report.name);
    let can_write = candidate.report.promotion_blocker().is_none();
    candidate.refused.is_none() || (accepted && candidate.diverged && can_write)
}

/// Whether the target of a manual failover loses no more than was allowed.
fn is_within_allowed_loss(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    named: &Candidate<'_>,
) -> bool {
    let allowed = revoked.cause.accepts_loss_for() == Some(&named.report.name);
    allowed || excess_lag(input, reports, revoked, named).is_none()
}

fn no_candidate<'a, 'b>(candidates: &'b [Candidate<'a>]) -> Choice<'a, 'b> {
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

fn is_former_preferred(input: &Input<'_>, revoked: &Revoked, candidate: &Candidate<'_>) -> bool {
    if !candidate.wal_position.former_primary {
        return false;
    }
    if candidate.wal_position.running {
        return true;
    }
    if candidate.report.shutting_down || restart_failed(input, revoked) {
        return false;
    }
    match input.state.settings.on_primary_crash {
        OnPrimaryCrash::Restart => true,
        OnPrimaryCrash::Failover => false,
        OnPrimaryCrash::Auto => candidate
            .wal_position
            .redo_bytes
            .is_some_and(|bytes| bytes <= QUICK_REDO_BYTES),
    }
}

/// Whether a replica should replace a crashed primary that has more WAL. Synchronous standbys have
/// every confirmed commit, so a long crash recovery would only save commits that were not confirmed.
fn is_replica_preferred(input: &Input<'_>, revoked: &Revoked, former: &Candidate<'_>) -> bool {
    let state = input.state;
    match state.settings.on_primary_crash {
        OnPrimaryCrash::Restart => false,
        OnPrimaryCrash::Failover => state.data_members().count() > 1,
        OnPrimaryCrash::Auto => {
            let epoch = revoked.previous.as_ref().map(|it| it.epoch);
            let entry = state.journal.iter().rfind(|it| Some(it.epoch) == epoch);
            // Other clusters may rely on the restart for sessions that opt out of synchronous commit.
            state.settings.sync_by_default
                && state.guaranteed_sets().is_some()
                && entry.is_some_and(|it| it.local_commits.is_none() && it.unconfirmed == 0)
                && former.wal_position.redo_bytes > Some(QUICK_REDO_BYTES)
        }
    }
}

/// Whether the last restart did not come to serve. Then other members go first, if there are any.
fn restart_failed(input: &Input<'_>, revoked: &Revoked) -> bool {
    let previous = revoked.previous.as_ref();
    previous.is_some_and(|previous| previous.kind == StartKind::Restart && !previous.opened)
        && input.state.data_members().count() > 1
}

/// Ranks by timeline, then end of WAL, then [`Preference`] and priority, then name. A timeline
/// that is not known to have opened may still have served, and its writes are newer however far an
/// older timeline extends. Where [`is_replica_preferred`], or if the fenced primary has just
/// failed to start, a replica within the lag limit outranks it. A former primary that runs as a
/// replica again ranks after others with as much data.
fn rank(
    input: &Input<'_>,
    revoked: &Revoked,
    candidate: &Candidate<'_>,
) -> (
    bool,
    crate::TimelineId,
    Lsn,
    bool,
    Preference,
    u32,
    Reverse<MemberName>,
) {
    let position = &candidate.wal_position.position;
    let name = candidate.report.name.clone();
    let priority = input
        .state
        .members
        .get(&name)
        .map_or(0, |member| member.priority);
    let replica_preferred = is_replica_preferred(input, revoked, candidate);
    let stays = candidate.wal_position.former_primary
        && (replica_preferred || restart_failed(input, revoked));
    // The former primary may be running as a replica again before the others have reported.
    let was_primary = revoked.previous.as_ref().is_some_and(|p| p.node == name);
    let comes_back = (replica_preferred || revoked.cause == Cause::Switchover) && was_primary;
    (
        !stays,
        position.timeline,
        position.end,
        !comes_back,
        candidate.preference(),
        priority,
        Reverse(name),
    )
}

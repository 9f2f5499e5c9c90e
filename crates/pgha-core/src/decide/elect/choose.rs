//! Chooses the primary from the candidates.

use std::cmp::Reverse;

use super::candidate::{Candidate, Preference};
use super::lag::{Behind, behind, is_complete};
use super::{Input, Reports, Wait};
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
    if let Some(former) = fit().find(|c| c.standing.stopped_cleanly)
        && revoked.ordered().is_none()
    {
        return Choice::Elect(former);
    }
    match (&revoked.cause, revoked.ordered()) {
        (Cause::Switchover, target) => {
            let complete = |c: &&Candidate<'_>| is_complete(input, reports, revoked, c);
            let wanted = |c: &&Candidate<'_>| target.is_none_or(|t| *t == c.report.name);
            let next = fit().filter(complete).filter(wanted);
            if let Some(next) = next.max_by_key(|c| rank(input, revoked, c))
                && (target.is_some() || !waiting)
            {
                return Choice::Elect(next);
            }
            // No replica has all WAL, so the primary that stopped for the switchover is re-elected.
            if let Some(former) = fit().find(|c| c.standing.former_primary)
                && !waiting
            {
                return Choice::Elect(former);
            }
        }
        (_, Some(target)) => {
            let named = candidates.iter().find(|c| c.report.name == *target);
            if let Some(named) = named
                && may_be_named(revoked, named)
                && within_order(input, reports, revoked, named)
            {
                return Choice::Elect(named);
            }
            // The target cannot take over. The old epoch has ended all the same, so another member
            // has to become primary.
        }
        (_, None) => {
            if let Some(former) = fit().find(|c| former_is_preferred(input, revoked, c)) {
                let others = fit().filter(|c| is_complete(input, reports, revoked, c));
                let others = others.filter(|c| c.report.readiness <= former.report.readiness);
                let other = others.max_by_key(|c| rank(input, revoked, c));
                match auto(input, former, other, waiting) {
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
        return nobody(candidates);
    };
    let lacks_something =
        !best.standing.former_primary && !is_complete(input, reports, revoked, best);
    if returning && lacks_something {
        return Choice::Wait;
    }
    let Some(behind) = behind(input, reports, revoked, best) else {
        return Choice::Elect(best);
    };
    // The former primary has all WAL, whatever its other drawbacks.
    if let Some(former) = fit().find(|c| c.standing.former_primary) {
        return Choice::Elect(former);
    }
    let name = &best.report.name;
    let reason = match behind {
        Behind::Promised(_) => Reason::StandbysMissing,
        Behind::TooFar { .. } | Behind::Unsealed { .. } | Behind::Unknown => Reason::LagTooHigh,
    };
    let what = match behind {
        Behind::Promised(why) => {
            format!("{name} may lack commits that standbys had confirmed: {why}")
        }
        Behind::TooFar {
            lag_bytes,
            limit_bytes,
        } => format!(
            "the best candidate {name} is {lag_bytes} bytes behind, max_lag_on_failover is {limit_bytes}"
        ),
        Behind::Unsealed { lag_bytes } => format!(
            "the best candidate {name} lacks {lag_bytes} bytes that were written before the change of version"
        ),
        Behind::Unknown => {
            let former = revoked.previous.as_ref().map_or("?", |p| p.node.as_str());
            format!(
                "no quorum here remembers how far {former} came, so what {name} lacks is not known: \
                 start {former}, or the voters that are away"
            )
        }
    };
    let way_out = format!("{} overrides", order_for(name));
    Choice::Stuck(reason, format!("{what}; {way_out}"))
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
    if chosen.standing.former_primary || revoked.ordered().is_some() {
        return None;
    }
    let most = &chosen.standing.position;
    let may = |c: &&Candidate<'_>| {
        let own = &c.standing.position;
        let lacks = own.end.bytes_behind(most.end);
        let is_close = own.timeline == most.timeline && (1..=FETCH_BYTES_MAX).contains(&lacks);
        c.preference() > chosen.preference()
            && c.refused.is_none()
            && !c.standing.former_primary
            && is_close
    };
    let better = candidates.iter().filter(may);
    better.max_by_key(|c| (c.preference(), rank(input, revoked, c)))
}

/// The `pgha-ctl` command for a forced failover, ready to paste.
fn order_for(name: &MemberName) -> String {
    format!("`pgha-ctl failover --to {name} --allow-data-loss`")
}

/// The command that promotes the member with the most data among these. `None` where it would be
/// refused for each of them.
pub(super) fn with_less_data<'a>(
    candidates: impl Iterator<Item = &'a Candidate<'a>>,
) -> Option<String> {
    let able = candidates.filter(|c| c.refused.is_none() || c.diverged);
    let best = able.max_by_key(|c| (c.refused.is_none(), c.standing.position.end))?;
    let order = order_for(&best.report.name);
    Some(format!("{order} goes on with less data"))
}

/// Chooses between the fenced primary and a replica that has all WAL. A promotion takes a fraction
/// of a second, while a restart first flushes the whole data directory. A replica that lacks
/// anything would lose it, and a restart loses nothing.
fn auto<'a, 'b>(
    input: &Input<'_>,
    former: &'b Candidate<'a>,
    complete: Option<&'b Candidate<'a>>,
    waiting: bool,
) -> Option<&'b Candidate<'a>> {
    let decided = former.standing.running
        || !former.standing.end_is_exact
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
fn may_be_named(revoked: &Revoked, candidate: &Candidate<'_>) -> bool {
    let accepted = revoked.cause.accepts_loss_for() == Some(&candidate.report.name);
    let can_write = candidate.report.unable_to_lead().is_none();
    candidate.refused.is_none() || (accepted && candidate.diverged && can_write)
}

/// Whether the target of a manual failover loses no more than was allowed.
fn within_order(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    named: &Candidate<'_>,
) -> bool {
    let allowed = revoked.cause.accepts_loss_for() == Some(&named.report.name);
    allowed || behind(input, reports, revoked, named).is_none()
}

fn nobody<'a, 'b>(candidates: &'b [Candidate<'a>]) -> Choice<'a, 'b> {
    let refusals: Vec<String> = candidates
        .iter()
        .filter_map(|c| Some(format!("{}: {}", c.report.name, c.refused.as_ref()?)))
        .collect();
    let text = if refusals.is_empty() {
        "no data member has reported".to_owned()
    } else {
        let way_out = with_less_data(candidates.iter());
        refusals
            .into_iter()
            .chain(way_out)
            .collect::<Vec<_>>()
            .join("; ")
    };
    Choice::Stuck(Reason::NoCandidate, text)
}

fn former_is_preferred(input: &Input<'_>, revoked: &Revoked, candidate: &Candidate<'_>) -> bool {
    if !candidate.standing.former_primary {
        return false;
    }
    if candidate.standing.running {
        return true;
    }
    if candidate.report.shutting_down || restart_failed(input, revoked) {
        return false;
    }
    match input.state.settings.on_primary_crash {
        OnPrimaryCrash::Restart => true,
        OnPrimaryCrash::Failover => false,
        OnPrimaryCrash::Auto => candidate
            .standing
            .redo_bytes
            .is_some_and(|bytes| bytes <= QUICK_REDO_BYTES),
    }
}

/// Whether the last restart did not come to serve. Then other members go first, if there are any.
fn restart_failed(input: &Input<'_>, revoked: &Revoked) -> bool {
    let previous = revoked.previous.as_ref();
    previous.is_some_and(|previous| previous.kind == StartKind::Restart && !previous.opened)
        && input.state.data_members().count() > 1
}

/// Ranks by timeline, then end of WAL, then readiness, site and priority, then name. A timeline
/// that is not known to have opened may still have served, and its writes are newer however far an
/// older timeline extends. With `on_primary_crash = failover`, or if the fenced primary has just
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
    let position = &candidate.standing.position;
    let name = candidate.report.name.clone();
    let priority = input
        .state
        .members
        .get(&name)
        .map_or(0, |member| member.priority);
    let replica_preferred = input.state.settings.on_primary_crash == OnPrimaryCrash::Failover
        && input.state.data_members().count() > 1;
    let stays =
        candidate.standing.former_primary && (replica_preferred || restart_failed(input, revoked));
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

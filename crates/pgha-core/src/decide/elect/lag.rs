//! How much of the old primary's WAL a candidate lacks.

use super::candidate::{Candidate, current};
use super::{Input, Reports};
use crate::lineage::Position;
use crate::report::{MemberReport, Standing};
use crate::state::{Fitness, PrimaryRecord, Revoked};
use crate::sync::{PromotionRefused, SyncReport, may_promote};
use crate::{Lsn, TimelineId};

/// Why a candidate lacks more than an automatic failover may lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behind {
    /// It lacks this many bytes.
    TooFar { lag_bytes: u64, limit_bytes: u64 },
    /// It lacks this many bytes of the shadow that became the cluster's data.
    Unsealed { lag_bytes: u64 },
    /// The old primary may have served, and no quorum of voters remembers how far its WAL went.
    Unknown,
    /// The candidate may lack a commit that synchronous standbys confirmed.
    Promised(PromotionRefused),
}

/// How far the old primary's WAL goes.
#[derive(Clone, Copy)]
pub(super) struct KnownEnd {
    pub(super) lsn: Lsn,
    /// A quorum knows what the holder reported, or the end of the WAL was read. Otherwise the WAL
    /// may go further.
    pub(super) is_told: bool,
}

/// Whether a replica has all WAL that the old primary is known to have written.
pub(super) fn is_complete(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidate: &Candidate<'_>,
) -> bool {
    let known = known_end(reports, revoked);
    !candidate.standing.former_primary
        && known.is_told
        && breaks_promise(input, reports, revoked, candidate).is_none()
        && has(input, revoked, &candidate.standing.position) >= known.lsn
}

/// Why a candidate may not be promoted automatically, measured against what a quorum of voters
/// knows (P3). If the voters have forgotten that position, the loss is unknown rather than zero.
/// Otherwise, after a power loss on all nodes, a replica that lags by days would count as complete.
pub(super) fn behind(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidate: &Candidate<'_>,
) -> Option<Behind> {
    if candidate.standing.former_primary {
        return None;
    }
    if let Some(end) = input.state.sealed_end {
        // A major upgrade loses nothing (P14).
        let lag_bytes = candidate.standing.position.end.bytes_behind(end);
        if lag_bytes > 0 {
            return Some(Behind::Unsealed { lag_bytes });
        }
        // Without a previous primary, no client has written since.
        revoked.previous.as_ref()?;
    }
    if input.state.promised().is_some() {
        // What no standby confirmed was not acknowledged either, however much that is.
        return breaks_promise(input, reports, revoked, candidate).map(Behind::Promised);
    }
    let known = known_end(reports, revoked);
    if !known.is_told {
        return Some(Behind::Unknown);
    }
    let limit_bytes = input.state.settings.max_lag_on_failover;
    let lag_bytes = has(input, revoked, &candidate.standing.position).bytes_behind(known.lsn);
    (lag_bytes > limit_bytes).then_some(Behind::TooFar {
        lag_bytes,
        limit_bytes,
    })
}

/// Why the candidate may lack a commit that synchronous standbys confirmed (P2).
fn breaks_promise(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidate: &Candidate<'_>,
) -> Option<PromotionRefused> {
    let in_force = input.state.promised()?;
    let on_line: Vec<_> = current(input, reports, revoked)
        .filter(|(report, standing)| is_on_line(input, report, standing))
        .collect();
    let newest = on_line
        .iter()
        .map(|(_, standing)| standing.position.timeline);
    let newest = newest.max().unwrap_or(TimelineId(1));
    let of = |(report, standing): &(&MemberReport, &Standing)| SyncReport {
        member: report.name.clone(),
        // WAL beyond the fork point of a newer timeline is not part of that timeline.
        end: input.state.lineage.shared(&standing.position, newest),
        former_primary: has_all(revoked, report, standing),
    };
    let reports: Vec<_> = on_line.iter().map(of).collect();
    may_promote(in_force, &reports, &candidate.report.name).err()
}

fn is_on_line(input: &Input<'_>, report: &MemberReport, standing: &Standing) -> bool {
    report.system_identifier == input.state.system_identifier
        && (standing.former_primary
            || input.state.fitness(&report.name, &standing.position) == Fitness::OnLine)
}

/// Whether the member was the primary, has stopped, and still has all that it wrote. A running one
/// may write more.
fn has_all(revoked: &Revoked, report: &MemberReport, standing: &Standing) -> bool {
    let previous = revoked.previous.as_ref();
    let previous = previous.filter(|previous| previous.node == report.name);
    let stopped = !(standing.former_primary && standing.running);
    previous.is_some_and(|previous| stopped && is_read(previous, standing))
}

/// The LSN up to which the data matches the old primary's. If an operator chose another history, or
/// a promotion was abandoned, the two may have diverged long before the end of either.
pub(super) fn has(input: &Input<'_>, revoked: &Revoked, position: &Position) -> Lsn {
    match &revoked.previous {
        Some(previous) => input.state.lineage.shared(position, previous.timeline),
        None => position.end,
    }
}

/// The end of the old primary's WAL, as far as the reachable members know it.
pub(super) fn known_end(reports: &Reports<'_>, revoked: &Revoked) -> KnownEnd {
    let Some(previous) = &revoked.previous else {
        return KnownEnd {
            lsn: reports.input.state.sealed_end.unwrap_or(Lsn::ZERO),
            is_told: true,
        };
    };
    let renewed = reports.flush_lsn(previous.epoch);
    let shutdown = reports
        .released(previous.epoch)
        .and_then(|note| note.shutdown_lsn);
    let read = reports
        .all_fresh()
        .filter(|report| report.name == previous.node)
        .filter_map(|report| report.standing.as_ref())
        .find(|standing| is_read(previous, standing))
        .map(|standing| standing.position.end);
    let exact = shutdown.max(read).max(revoked.told);
    let told = renewed.max(exact);
    // A primary that never opened wrote nothing of its own, and its predecessor's WAL can still be
    // recovered, so the loss is measured against that too. Otherwise each failed promotion would
    // reset the limit.
    let began = if previous.opened {
        previous.lsn
    } else {
        previous.lsn.max(previous.known_end)
    };
    KnownEnd {
        lsn: told.unwrap_or(began).max(began),
        // A minority of voters may have only stale information about the old primary. A primary
        // that never opened wrote nothing for clients, but the log alone does not prove that,
        // because the opening may not have reached it.
        is_told: exact.is_some() || reports.quorum_remembers(previous.epoch),
    }
}

/// Whether the old primary's own WAL was read to its end, either in place or as a standby under a
/// new sidecar that does not know that it was primary. Data that never reached the promotion's
/// timeline is complete: the member was named, and stopped before it began. If it is known to have
/// opened, such data is an old copy.
fn is_read(previous: &PrimaryRecord, standing: &Standing) -> bool {
    if standing.former_primary {
        return standing.end_is_exact;
    }
    let reached = standing.position.timeline;
    reached == previous.timeline || (reached < previous.timeline && !previous.opened)
}

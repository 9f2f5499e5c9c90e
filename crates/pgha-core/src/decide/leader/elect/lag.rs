//! How much of the old primary's WAL a candidate lacks.

use super::election::{Answer, Election};
use crate::lineage::Position;
use crate::report::{MemberReport, WalPosition};
use crate::state::{Fitness, PrimaryRecord, Revoked};
use crate::sync::{PromotionRefused, SyncReport, may_promote};
use crate::{Lsn, TimelineId};

/// Why a candidate lacks more than an automatic failover may lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExcessLag {
    /// It lacks this many bytes.
    TooFar { lag_bytes: u64, limit_bytes: u64 },
    /// It lacks this many bytes of the shadow that became the cluster's data.
    BehindCutover { lag_bytes: u64 },
    /// The old primary may have served, and no quorum of voters remembers how far its WAL went.
    Unknown,
    /// The candidate may lack a commit that synchronous standbys confirmed.
    SyncGuarantee(PromotionRefused),
}

/// How far the old primary's WAL goes.
#[derive(Clone, Copy)]
pub(super) struct KnownEnd {
    pub(super) lsn: Lsn,
    /// A quorum knows what the holder reported, or the end of the WAL was read. Otherwise the WAL
    /// may go further.
    pub(super) is_certain: bool,
}

/// Whether a replica has all WAL that the old primary is known to have written.
pub(super) fn is_complete(election: &Election<'_>, candidate: Answer<'_>) -> bool {
    let known = known_end(election);
    !candidate.wal_position.former_primary
        && known.is_certain
        && sync_violation(election, candidate).is_none()
        && shared_lsn(election, &candidate.wal_position.position) >= known.lsn
}

/// Why a candidate may not be promoted automatically, measured against what a quorum of voters
/// knows (P3). If the voters have forgotten that position, the loss is unknown rather than zero.
/// Otherwise, after a power loss on all nodes, a replica that lags by days would count as complete.
pub(super) fn excess_lag(election: &Election<'_>, candidate: Answer<'_>) -> Option<ExcessLag> {
    let Election { input, revoked, .. } = *election;
    if candidate.wal_position.former_primary {
        return None;
    }
    if let Some(end) = input.state.cutover_end {
        // A major upgrade loses nothing (P14).
        let lag_bytes = candidate.wal_position.position.end.bytes_behind(end);
        if lag_bytes > 0 {
            return Some(ExcessLag::BehindCutover { lag_bytes });
        }
        // Without a previous primary, no client has written since.
        revoked.previous.as_ref()?;
    }
    if input.state.guaranteed_sets().is_some() {
        // What no standby confirmed was not acknowledged either, however much that is.
        return sync_violation(election, candidate).map(ExcessLag::SyncGuarantee);
    }
    let known = known_end(election);
    if !known.is_certain {
        return Some(ExcessLag::Unknown);
    }
    let limit_bytes = input.state.settings.max_lag_on_failover;
    let lag_bytes = shared_lsn(election, &candidate.wal_position.position).bytes_behind(known.lsn);
    (lag_bytes > limit_bytes).then_some(ExcessLag::TooFar {
        lag_bytes,
        limit_bytes,
    })
}

/// Why the candidate may lack a commit that synchronous standbys confirmed (P2).
fn sync_violation(election: &Election<'_>, candidate: Answer<'_>) -> Option<PromotionRefused> {
    let Election {
        reports, revoked, ..
    } = *election;
    let refusal = refusal_by(election, candidate, |_| true)?;
    // A member that is further ahead may be out of reach. The rule holds for any subset of the
    // answers, because the others might have been lost.
    let own = &candidate.wal_position.position;
    refusal_by(election, candidate, |it| {
        (it.timeline, it.end) <= (own.timeline, own.end)
    })?;
    // A primary whose Raft store hangs cannot answer, but its release has the end of its WAL.
    let previous = revoked
        .previous
        .as_ref()
        .filter(|it| it.opened && revoked.cause.is_blocked_commits());
    let end = previous.and_then(|it| reports.released(it.epoch)?.shutdown_lsn);
    end.is_none_or(|end| shared_lsn(election, own) < end)
        .then_some(refusal)
}

/// Applies the rule of P2 to the answers whose position `counts`.
fn refusal_by(
    election: &Election<'_>,
    candidate: Answer<'_>,
    counts: impl Fn(&Position) -> bool,
) -> Option<PromotionRefused> {
    let Election { input, revoked, .. } = *election;
    let in_force = input.state.guaranteed_sets()?;
    let lineage = &input.state.lineage;
    let answers: Vec<_> = election
        .answers
        .iter()
        .map(|answer| (answer.report, answer.wal_position))
        .filter(|(_, answer)| counts(&answer.position))
        .filter(|(report, _)| report.system_identifier == input.state.system_identifier)
        .map(|(report, position)| match position.former_primary {
            true => (report, position, Fitness::OnHistory),
            false => (
                report,
                position,
                input.state.fitness(&report.name, &position.position),
            ),
        })
        .collect();
    let on_history = answers.iter().filter(|(.., it)| *it == Fitness::OnHistory);
    let newest = on_history.map(|(_, it, _)| it.position.timeline).max();
    let newest = newest.unwrap_or(TimelineId(1));
    let fork = revoked
        .previous
        .as_ref()
        .and_then(|it| lineage.forks.get(&it.timeline));
    let own_end = lineage.shared_lsn(&candidate.wal_position.position, newest);
    let of = |(report, answer, fitness): &(&MemberReport, &WalPosition, Fitness)| {
        // WAL beyond the fork point of a newer timeline is not part of that timeline.
        let end = lineage.shared_lsn(&answer.position, newest);
        let (end, former_primary) = match fitness {
            // A suspended primary is no standby. Only their reports show how much of its further WAL
            // was confirmed.
            Fitness::OnHistory if answer.former_primary && answer.running && end > own_end => {
                return None;
            }
            Fitness::OnHistory => (end, is_complete_former_primary(revoked, report, answer)),
            // It cannot be promoted, but it has confirmed no commit that the candidate lacks.
            Fitness::Diverged { at } if *at <= own_end && report.name != candidate.report.name => {
                (*at, false)
            }
            Fitness::Diverged { .. } | Fitness::Unfit { .. } => return None,
        };
        Some(SyncReport {
            member: report.name.clone(),
            end,
            has_promotion_point: fork
                .is_some_and(|it| shared_lsn(election, &answer.position) >= it.fork_lsn),
            former_primary,
        })
    };
    let reports: Vec<_> = answers.iter().filter_map(of).collect();

    may_promote(in_force, &reports, &candidate.report.name).err()
}

/// Whether the member was the primary, has stopped, and still has all that it wrote. A running one
/// may write more.
fn is_complete_former_primary(
    revoked: &Revoked,
    report: &MemberReport,
    position: &WalPosition,
) -> bool {
    let previous = revoked.previous.as_ref();
    let previous = previous.filter(|previous| previous.node == report.name);
    let stopped = !(position.former_primary && position.running);
    previous.is_some_and(|previous| stopped && is_end_of_wal_known(previous, position))
}

/// The LSN up to which the data matches the old primary's. If an operator chose another history, or
/// a promotion was abandoned, the two may have diverged long before the end of either.
pub(super) fn shared_lsn(election: &Election<'_>, position: &Position) -> Lsn {
    match &election.revoked.previous {
        Some(previous) => election
            .input
            .state
            .lineage
            .shared_lsn(position, previous.timeline),
        None => position.end,
    }
}

/// The end of the old primary's WAL, as far as the reachable members know it.
pub(super) fn known_end(election: &Election<'_>) -> KnownEnd {
    let Election {
        input,
        reports,
        revoked,
        ..
    } = *election;
    let Some(previous) = &revoked.previous else {
        return KnownEnd {
            lsn: input.state.cutover_end.unwrap_or(Lsn::ZERO),
            is_certain: true,
        };
    };
    let renewed = reports.flush_lsn(previous.epoch);
    let shutdown = reports
        .released(previous.epoch)
        .and_then(|note| note.shutdown_lsn);
    let read = reports
        .all_fresh()
        .filter(|report| report.name == previous.node && !report.has_restored_data())
        .filter_map(|report| report.wal_position.as_ref())
        .find(|position| is_end_of_wal_known(previous, position))
        .map(|position| position.position.end);
    let exact = shutdown.max(read).max(revoked.reported_flush);
    let reported = renewed.max(exact);
    let began = previous.inherited_end();
    KnownEnd {
        lsn: reported.unwrap_or(began).max(began),
        // A minority of voters may have only stale information about the old primary. A primary
        // that never opened wrote nothing for clients, but the log alone does not prove that,
        // because the opening may not have reached it.
        is_certain: exact.is_some() || reports.quorum_remembers(previous.epoch),
    }
}

/// Whether the old primary's own WAL was read to its end, either in place or as a standby under a
/// new sidecar that does not know that it was primary. Data that never reached the promotion's
/// timeline is complete: the member was named, and stopped before it began. If it is known to have
/// opened, such data is an old copy.
fn is_end_of_wal_known(previous: &PrimaryRecord, position: &WalPosition) -> bool {
    if position.former_primary {
        return position.end_is_exact;
    }
    let reached = position.position.timeline;
    reached == previous.timeline || (reached < previous.timeline && !previous.opened)
}

//! This member's WAL position for an election, and the WAL that it discards to rejoin the cluster's
//! timeline history.

use super::clean_stop;
use super::fencing::may_resume;
use super::shadows::is_outdated;
use crate::decide::{Data, Input, JobKind, Tree};
use crate::health::DiskState;
use crate::journal::LostRange;
use crate::lineage::Position;
use crate::report::WalPosition;
use crate::state::{PrimaryRecord, Revoked};
use crate::{Epoch, Lsn, Phase, StartKind};

/// The first loss known here that the journal does not have yet.
pub(in crate::decide) fn loss_to_report(input: &Input<'_>) -> Option<(Epoch, LostRange)> {
    let known = || Some(round_up_to_page(input, input.local.wal.lost?));
    unjournaled_loss(input).or_else(|| known().filter(|lost| !is_journaled(input, lost)))
}

/// The first unjournaled loss that only this member knows of, from data that it is about to
/// discard.
pub(super) fn unjournaled_loss(input: &Input<'_>) -> Option<(Epoch, LostRange)> {
    let all = [pending_loss(input), lost_with_data(input)];
    let is_swapping = (input.local.job.as_ref()).is_some_and(|job| job.kind == JobKind::Exchange);
    let mut all = all
        .into_iter()
        .flatten()
        // LSNs of the pre-upgrade data do not belong to the cluster's history.
        .filter(|_| !is_outdated(input) && !is_swapping && !input.local.has_restored_data())
        .map(|lost| round_up_to_page(input, lost));
    all.find(|lost| !is_journaled(input, lost))
}

fn is_journaled(input: &Input<'_>, (epoch, range): &(Epoch, LostRange)) -> bool {
    input.state.has_journaled(*epoch, range, &input.me.name)
}

/// The WAL that this member has beyond the history that it is about to rejoin.
fn pending_loss(input: &Input<'_>) -> Option<(Epoch, LostRange)> {
    let record = input.state.primary().filter(|record| record.opened)?;
    input
        .state
        .lineage
        .discarded_wal(input.settled_position()?, record.timeline)
}

/// The WAL that this member wrote as primary beyond the cluster's history, if only its WAL files
/// were still readable. No other member can report it (P3).
fn lost_with_data(input: &Input<'_>) -> Option<(Epoch, LostRange)> {
    let record = input.state.primary().filter(|record| record.opened)?;
    let (timeline, end) = input.local.wal.lost_wal_end?;
    let position = input.state.lineage.position_at(timeline, end);
    input
        .state
        .lineage
        .discarded_wal(&position, record.timeline)
}

/// Extends the range to the end of its last page, which the primary may have reported as flushed.
/// PostgreSQL flushes a full page even if the last record on it continues on the next page. If the
/// primary crashes before it has written the rest of that record, its WAL ends before the record,
/// short of the position that it reported.
fn round_up_to_page(input: &Input<'_>, (epoch, range): (Epoch, LostRange)) -> (Epoch, LostRange) {
    let page = input.local.wal.page_bytes;
    let to = match range.to.0.checked_next_multiple_of(page) {
        Some(end) => Lsn(end),
        None => range.to,
    };
    (epoch, LostRange { to, ..range })
}

/// This member's answer to the current Revoke, once it can give one: the new epoch is on disk, and
/// no WAL can be received any more. Before that its end of WAL could grow after the report.
pub fn wal_position(input: &Input<'_>) -> Option<WalPosition> {
    let Phase::Revoked(revoked) = &input.state.phase else {
        return None;
    };
    let local = input.local;
    let member = input.state.members.get(&input.me.name)?;
    let unable = local.planned.shutting_down
        || local.data_replacement_job().is_some()
        || member.tags.stopped;
    // WAL that is read from the cache of a hung disk may never reach that disk.
    let unable = unable || local.health.disk() == DiskState::Hung;
    // PostgreSQL is not started on a disk that stalls.
    let unable = unable || (local.tree == Tree::Empty && local.health.io_stalls());
    if local.epochs.adopted < input.state.epoch || unable || is_outdated(input) {
        return None;
    }
    let Data::Cluster(cluster) = &local.data else {
        return None;
    };
    let answer = |position: Position, former_primary, running| WalPosition {
        end_is_exact: cluster.shutdown_lsn.or(cluster.end_lsn).is_some(),
        stopped_cleanly: (revoked.previous.as_ref())
            .is_some_and(|it| clean_stop::is_data_of(input, it)),
        epoch: input.state.epoch,
        index: revoked.index,
        position,
        former_primary,
        running,
        redo_bytes: local
            .grant
            .flush_lsn
            .map(|flush| cluster.redo_lsn.bytes_behind(flush)),
    };
    match &local.tree {
        Tree::Unknown => None,
        // As primary, a member whose PostgreSQL hangs would not get its lease, and the next
        // election would choose it again.
        Tree::Standby { .. } if local.run.hung => None,
        // It is being stopped, and reports what is left after that.
        Tree::Primary { epoch, .. } if !may_resume(input, *epoch) => None,
        Tree::Standby { .. } if local.run.upstream.is_some() => None,
        Tree::Standby { .. } => {
            let position = input.settled_position()?.clone();
            // The timeline of a running standby may move on as it replays what it has.
            Some(answer(position, false, true))
        }
        Tree::Empty => served_record(input, revoked).map(|previous| {
            let end = cluster
                .shutdown_lsn
                .or(cluster.end_lsn)
                .or(local.grant.flush_lsn)
                .unwrap_or(Lsn::ZERO);
            answer(
                input.state.lineage.position_at(previous.timeline, end),
                true,
                false,
            )
        }),
        Tree::Primary { .. } => {
            let previous = revoked.previous.as_ref()?;
            let end = local
                .run
                .probe
                .as_ref()
                .map_or(Lsn::ZERO, |probe| probe.received);
            Some(answer(
                input.state.lineage.position_at(previous.timeline, end),
                true,
                true,
            ))
        }
    }
}

/// The record of the revoked epoch, if the local data served it on a timeline of the cluster's
/// history. A promotion that never opened does not count: its data may still be on the parent
/// timeline, and starting it as primary would fork the history under the same timeline id.
pub(super) fn served_record<'a>(
    input: &Input<'_>,
    revoked: &'a Revoked,
) -> Option<&'a PrimaryRecord> {
    revoked.previous.as_ref().filter(|previous| {
        let has_served = input.is_mine(previous)
            && input.local.epochs.served == Some(previous.epoch)
            && input.local.epochs.planned_stop != Some(previous.epoch)
            && (previous.opened || previous.kind != StartKind::Promotion);
        (has_served && !must_be_promoted(input, previous))
            || clean_stop::is_data_of(input, previous)
    })
}

/// Whether the former primary answers as a standby, so that it gets a new timeline.
fn must_be_promoted(input: &Input<'_>, previous: &PrimaryRecord) -> bool {
    let member = input.state.members.get(&previous.node);
    input.state.is_timeline_taken(previous.timeline)
        && member.is_some_and(|it| it.no_failover_reason().is_none())
}

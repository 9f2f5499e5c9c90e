//! Predicates about the local data and the primary, on which replica decisions depend.

use crate::decide::member::wal_position;
use crate::decide::timers::STARTUP_TIMEOUT;
use crate::decide::{Input, JobKind, Tree, Upstream, slot_name};
use crate::lineage::{Position, Verdict};
use crate::report::{MemberReport, SlotReport};
use crate::state::PrimaryRecord;
use crate::{Lsn, MemberName, Reason, TimelineId};

/// Rewound data is re-cloned after this many consecutive inspections fail because it is not
/// consistent. The WAL that it needs may be gone everywhere.
const INCONSISTENT_MAX: u32 = 3;

pub(super) fn check_lineage(
    input: &Input<'_>,
    record: &PrimaryRecord,
    position: &Position,
) -> Verdict {
    input
        .state
        .lineage
        .check_follower(position, record.timeline)
}

/// Whether the journal has the loss that replacing this data causes. Otherwise a crash on the way
/// could leave no member that knows of the loss (P3).
pub(super) fn is_loss_journaled(input: &Input<'_>) -> bool {
    wal_position::unjournaled_loss(input).is_none()
}

/// Whether this member knows what WAL it has beyond the cluster's history, or cannot find out in
/// time. An operator may request a re-clone before a returning former primary has read its data,
/// and its loss would then never be reported (P3).
pub(in crate::decide::member) fn is_end_inspected(input: &Input<'_>) -> bool {
    let local = input.local;
    let is_late = local.has_had_time_to_answer(input.now);
    // A later primary may lack WAL that this member received before it stopped (P18).
    let is_outdated = local.last_run.lineage_checked
        && local.tree == Tree::Empty
        && input
            .state
            .primary()
            .is_some_and(|it| it.epoch > local.stream.followed);
    ((local.last_run.lineage_checked || is_late) && !is_outdated)
        || local.wal.lost_wal_end.is_some()
        || input.settled_position().is_some()
        || local.has_failed_inspection()
}

pub(super) fn lacks_required_wal(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    let settled = input.local.wal.settled.as_ref();
    record.opened && settled.is_some_and(|position| is_wal_removed(input, record, position))
}

/// Whether the primary has removed the WAL after `position`: the slot is lost, or it begins later
/// and the receivers were rejected or had enough time. With `no_fallback`, this applies to the
/// configured upstream replica instead.
fn is_wal_removed(input: &Input<'_>, record: &PrimaryRecord, position: &Position) -> bool {
    let only = configured_upstream(input, record).filter(|_| has_no_fallback(input));
    let at = only.unwrap_or(&record.node);
    let left = input.local.stream.left_upstream.as_ref();
    let rejected = input.local.stream.receivers.are_rejected();
    // With `use_slots` off the slot does not show how much WAL there is: only a receiver can find
    // out.
    let is_late = input.now >= input.since.phase + STARTUP_TIMEOUT;
    let tried = (is_late && input.state.settings.use_slots)
        || (rejected && left.is_none_or(|(node, _)| node == at));
    own_slot(input, record, at)
        .is_some_and(|slot| slot.lost || (tried && keeps_too_little(slot, position.end)))
}

pub(super) fn keeps_too_little(slot: &SlotReport, end: Lsn) -> bool {
    slot.restart_lsn.is_some_and(|kept| kept > end)
}

/// Whether the upstream has removed the WAL that the configured receiver needs. Works before the
/// data is inspected.
pub(super) fn is_receiver_rejected(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    let received = input.local.run.probe.as_ref().map(|probe| probe.received);
    let at = input
        .local
        .run
        .upstream
        .as_ref()
        .map(|upstream| &upstream.node);
    let slot = own_slot(input, record, at.unwrap_or(&record.node));
    let Some((slot, received)) = slot.zip(received) else {
        return false;
    };
    slot.lost || (input.local.stream.receivers.are_rejected() && keeps_too_little(slot, received))
}

/// What the member `at` reports of the slot that it has for this one.
fn own_slot<'a>(
    input: &'a Input<'_>,
    record: &PrimaryRecord,
    at: &MemberName,
) -> Option<&'a SlotReport> {
    let own = slot_name(record.timeline, &input.me.name);
    let report = match *at == record.node {
        true => primary_report(input, record)?,
        false => &input.peers.get(at)?.report,
    };
    report.slots.iter().find(|slot| slot.name == own)
}

/// Returns true if the standby needs a restart to follow the primary. PostgreSQL targets a timeline
/// as soon as it has its history file, and moves on only to descendants. If that timeline was
/// abandoned before its WAL arrived, the standby asks for it until it is started with the history
/// file of the present one.
pub(super) fn is_stuck_on_dead_timeline(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    let (local, lineage) = (input.local, &input.state.lineage);
    let Some(probe) = &local.run.probe else {
        return false;
    };
    let arrived_in_this_run = local.last_run.history_at_start < record.timeline
        && record.timeline <= local.stream.history_seen;
    let is_stuck = local.run.detached_since.is_some() && probe.replayed >= probe.received;
    let is_dead = |timeline: &TimelineId| {
        let path = lineage.path_to(record.timeline).unwrap_or_default();
        path.iter().all(|(on_path, _)| on_path != timeline)
    };
    let between =
        |timeline: &&TimelineId| probe.timeline < **timeline && **timeline < record.timeline;
    arrived_in_this_run
        && (is_stuck || local.run.stopping.is_some())
        && !input.state.paused
        && lineage.forks.keys().filter(between).any(is_dead)
}

pub(in crate::decide::member) fn never_gets_consistent(input: &Input<'_>) -> bool {
    input.local.wal.rewound.is_some()
        && input.local.faults.job.as_ref().is_some_and(|failure| {
            failure.kind == JobKind::DetachAndReadEnd && failure.count >= INCONSISTENT_MAX
        })
}

/// The primary's report, while it is reachable and serving. If the primary may be gone, the local
/// data is left untouched, because it may be the last copy.
pub(super) fn primary_report<'a>(
    input: &'a Input<'_>,
    record: &PrimaryRecord,
) -> Option<&'a MemberReport> {
    input.fresh(&record.node).filter(|report| {
        // A primary that waits for standbys cannot serve until they connect.
        report.reason == Some(Reason::AwaitsStandbys) || report.gate_open == Some(record.epoch)
    })
}

pub(super) fn primary_upstream(input: &Input<'_>, record: &PrimaryRecord) -> Option<Upstream> {
    Some(Upstream {
        node: record.node.clone(),
        epoch: record.epoch,
        slot: slot_name(record.timeline, &input.me.name),
        address: input
            .state
            .members
            .get(&record.node)?
            .addresses
            .postgres
            .clone(),
    })
}

/// The replica named by this member's `replicate_from` tag.
pub(super) fn configured_upstream<'a>(
    input: &Input<'a>,
    record: &PrimaryRecord,
) -> Option<&'a MemberName> {
    let own = input.state.members.get(&input.me.name)?;
    let named = own.tags.replicate_from.as_ref();
    named.filter(|name| **name != record.node)
}

/// Whether this member may stream only from its configured upstream.
pub(super) fn has_no_fallback(input: &Input<'_>) -> bool {
    let own = input.state.members.get(&input.me.name);
    own.is_some_and(|own| own.tags.no_fallback)
}

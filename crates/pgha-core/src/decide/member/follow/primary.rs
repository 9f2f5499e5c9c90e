//! What a follower can get from the primary and its replicas: their WAL, and a clone.

use crate::decide::member::clones::is_clone_source;
use crate::decide::timers::STARTUP_TIMEOUT;
use crate::decide::{Input, ReceivedReport, Upstream, slot_name};
use crate::lineage::Position;
use crate::report::{MemberReport, SlotReport};
use crate::state::PrimaryRecord;
use crate::{Lsn, MemberName};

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
        true => input.primary_report()?,
        false => &input.peers.get(at)?.report,
    };
    report.slots.iter().find(|slot| slot.name == own)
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

/// Chooses a streaming replica to clone from, to spare the primary. Otherwise chooses the primary.
/// Any source in this member's site comes before those in other sites.
pub(super) fn clone_source(input: &Input<'_>, record: &PrimaryRecord) -> MemberName {
    let member = input.state.members.get(&input.me.name);
    let wanted = member.and_then(|member| member.tags.clone_from.as_ref());
    let end = input.primary_report().and_then(|primary| primary.received);
    let good = |report: &MemberReport| {
        let is_clean = match input.local.host.integrity.corruption {
            Some(corruption) => report.integrity.is_clean_after(corruption),
            None => report.integrity.corruption.is_none(),
        };
        is_clean && is_clone_source(input, report, end) && report.timeline == Some(record.timeline)
    };
    let may_give = |peer: &&ReceivedReport| peer.refused_at.is_none() && good(&peer.report);
    let named = wanted.and_then(|name| input.peers.get(name));
    let source = named.filter(may_give);
    let is_near = |name| input.state.site_of(name) == input.state.site_of(&input.me.name);
    let any = || {
        let replica = input
            .peers
            .values()
            .filter(may_give)
            .min_by_key(|it| !is_near(&it.report.name))?;
        // A repair waits for a replica that is known to be intact.
        let is_primary_nearer = is_near(&record.node)
            && !is_near(&replica.report.name)
            && input.local.host.integrity.corruption.is_none();
        (wanted != Some(&record.node) && !is_primary_nearer).then_some(replica)
    };
    source
        .or_else(any)
        .map_or_else(|| record.node.clone(), |peer| peer.report.name.clone())
}

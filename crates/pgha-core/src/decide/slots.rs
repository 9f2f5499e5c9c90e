//! Which slots a member keeps for those that replicate from it, or may do so. A slot keeps WAL, and with
//! `hot_standby_feedback` dead rows too, for as long as it exists.

use std::time::Duration;

use super::{Action, Decision, Input, Probe, slot_name};
use crate::report::{MemberReport, MemberState, SlotReport};
use crate::state::PrimaryRecord;
use crate::{Lsn, Member, MemberName};

/// A member that has not answered for this long is away: no slot is made for it until it answers again.
const AWAY_AFTER: Duration = Duration::from_secs(10);

/// So much more WAL than its member needs may a slot keep that the member does not read: to move it costs a query.
const BEHIND_MAX: u64 = 16 << 20;

/// The slots of the primary: one for each other member.
pub(super) fn on_primary(
    input: &Input<'_>,
    record: &PrimaryRecord,
    probe: &Probe,
    decision: &mut Decision,
) {
    keep(input, record, probe, |_| true, decision);
}

/// The slots of a replica: for the members that an operator told to stream from it. Those of an earlier primary are
/// dropped: no replica may read them again, and they keep WAL for as long as they exist.
pub(super) fn on_replica(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    let follows = |member: &Member| member.tags.replicate_from.as_ref() == Some(&input.me.name);
    if let Some(probe) = &input.local.probe {
        keep(input, record, probe, follows, decision);
    }
}

/// Makes the slots that are missing, and drops those that no member can use or that are kept for no longer.
fn keep(
    input: &Input<'_>,
    record: &PrimaryRecord,
    probe: &Probe,
    follows: impl Fn(&Member) -> bool,
    decision: &mut Decision,
) {
    let find = |name: &String| probe.slots.iter().find(|slot| slot.name == *name);
    let lost = |name: &String| find(name).is_some_and(|slot| slot.lost);
    let mut wanted: Vec<String> = input
        .state
        .data_members()
        .filter(|(name, member)| **name != input.me.name && follows(member))
        .filter(|(name, _)| **name != record.node)
        .map(|(name, _)| (name, slot_name(record.timeline, name)))
        .filter(|(name, slot)| is_kept(input, name, find(slot).is_some()))
        .filter(|(name, slot)| !find(slot).is_some_and(|slot| overfills(input, probe, name, slot)))
        .map(|(_, slot)| slot)
        .collect();
    // `db10.x` comes after `db1.x`, but the slot of `db10.x` before that of `db1.x`.
    wanted.sort_unstable();
    let mut present: Vec<&String> = probe.slots.iter().map(|slot| &slot.name).collect();
    present.sort_unstable();
    if wanted.iter().any(lost) {
        // No replica can use a lost slot again: it has to be dropped before it can be made anew.
        wanted.retain(|name| !lost(name));
        decision.act(Action::KeepSlots(wanted));
    } else if present.iter().copied().ne(wanted.iter()) {
        decision.act(Action::KeepSlots(wanted));
    } else {
        advance(input, record, probe, decision);
    }
}

/// Moves the slots that are to keep no WAL: those of members that stream from another member, and with `use_slots` off
/// those of members that are away. These slots stay all the same. An earlier primary has none of their names, so no
/// replica can follow it by mistake.
fn advance(input: &Input<'_>, record: &PrimaryRecord, probe: &Probe, decision: &mut Decision) {
    let elsewhere = input
        .peers
        .values()
        .map(|heard| &heard.report)
        .filter(|report| {
            let upstream = report.upstream.as_ref();
            report.timeline == Some(record.timeline)
                && upstream.is_some_and(|at| *at != input.me.name)
        });
    let behind = elsewhere.filter_map(|report| {
        let name = slot_name(record.timeline, &report.name);
        let slot = probe.slots.iter().find(|slot| slot.name == name)?;
        let received = report.received?;
        (slot.restart_lsn?.bytes_behind(received) > BEHIND_MAX).then_some((name, received))
    });
    let behind = behind.chain(unread(input, probe));
    let behind: Vec<_> = behind.collect();
    if !behind.is_empty() {
        decision.act(Action::AdvanceSlots(behind));
    }
}

/// With `use_slots` off: the slots that keep WAL for members which do not stream.
fn unread<'a>(
    input: &'a Input<'_>,
    probe: &'a Probe,
) -> impl Iterator<Item = (String, Lsn)> + use<'a> {
    let streams = |slot: &SlotReport| {
        input.peers.keys().any(|name| {
            let report = input.living(name);
            let streams = report.is_some_and(|report| report.state == MemberState::Streaming);
            streams && slot.name == slot_name(probe.timeline, name)
        })
    };
    let end = probe.received;
    let slots = probe.slots.iter();
    let behind = move |slot: &&SlotReport| {
        let kept = slot.restart_lsn.map(|lsn| lsn.bytes_behind(end));
        kept > Some(BEHIND_MAX) && !streams(slot)
    };
    let slots = slots.filter(move |_| !input.state.settings.use_slots);
    slots
        .filter(behind)
        .map(move |slot| (slot.name.clone(), end))
}

/// Whether `member` is to have a slot. One that is away keeps the slot that it has for `slot_ttl`. It gets no new one:
/// the WAL before it is gone, so the member copies the data anyway, and the slot would fill the disk for nothing.
fn is_kept(input: &Input<'_>, member: &MemberName, exists: bool) -> bool {
    let heard = input.peers.get(member).map(|heard| heard.at);
    // A primary that has just begun does not know how long the others were away before.
    let away = input
        .now
        .since(heard.unwrap_or_default().max(input.since.phase));
    let ttl = input.state.settings.slot_ttl_ms;
    if exists {
        ttl == 0 || away < Duration::from_millis(ttl)
    } else {
        away < AWAY_AFTER
    }
}

/// Whether the slot keeps more WAL than the disk has room for, while its member does not read it.
fn overfills(input: &Input<'_>, probe: &Probe, member: &MemberName, slot: &SlotReport) -> bool {
    let kept = slot.restart_lsn.map(|lsn| lsn.bytes_behind(probe.received));
    let is_stopped = |report: &MemberReport| report.state == MemberState::Stopped;
    let is_absent = input.living(member).is_none_or(is_stopped);
    let most = input.local.absent_wal_max;
    is_absent && most.is_some_and(|most| kept > Some(most))
}

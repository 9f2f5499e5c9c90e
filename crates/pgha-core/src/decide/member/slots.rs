//! Which slots a member keeps for those that replicate from it, or may do so. A slot keeps WAL, and
//! with `hot_standby_feedback` dead rows too, for as long as it exists.

use std::time::Duration;

use crate::decide::timers::ABSENCE_TIMEOUT;
use crate::decide::{Action, Decision, Input, Probe, slot_name};
use crate::report::{MemberReport, MemberState, SlotReport};
use crate::state::PrimaryRecord;
use crate::{Lsn, Member, MemberName};

/// A replica relies on the `xmin` of its slot for less than this after it has lost contact.
const XMIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How many bytes an unused slot may lag behind its member. Advancing it costs a query.
const SLOT_LAG_MAX: u64 = 16 << 20;

/// Keeps one slot on the primary for each other member.
pub(super) fn reconcile_primary(
    input: &Input<'_>,
    record: &PrimaryRecord,
    probe: &Probe,
    decision: &mut Decision,
) {
    reconcile_slots(input, record, probe, |_| true, decision);
}

/// Keeps slots on a replica for the members that cascade from it. Slots from its time as primary
/// are dropped: no replica may use them again, and they retain WAL.
pub(super) fn reconcile_replica(
    input: &Input<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) {
    let follows = |member: &Member| member.tags.replicate_from.as_ref() == Some(&input.me.name);
    if let Some(probe) = &input.local.run.probe {
        reconcile_slots(input, record, probe, follows, decision);
    }
}

/// Creates missing slots, and drops those that are unusable or have expired.
fn reconcile_slots(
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
        .filter(|(name, slot)| should_keep(input, name, find(slot).is_some()))
        .filter(|(name, slot)| !holds_stale_xmin(input, probe, name, slot))
        .filter(|(name, slot)| {
            !find(slot).is_some_and(|slot| exceeds_wal_limit(input, probe, name, slot))
        })
        .map(|(_, slot)| slot)
        .collect();
    // `db10.x` comes after `db1.x`, but the slot of `db10.x` before that of `db1.x`.
    wanted.sort_unstable();
    let mut present: Vec<&String> = probe.slots.iter().map(|slot| &slot.name).collect();
    present.sort_unstable();
    if wanted.iter().any(lost) {
        // A lost slot is unusable, and must be dropped before it can be recreated.
        wanted.retain(|name| !lost(name));
        decision.act(Action::KeepSlots(wanted));
    } else if present.iter().copied().ne(wanted.iter()) {
        decision.act(Action::KeepSlots(wanted));
    } else {
        advance(input, record, probe, decision);
    }
}

/// Advances the slots that should retain no WAL: those of members that stream from elsewhere and,
/// with `use_slots` off, those of absent members. The slots are still kept, because an earlier
/// primary lacks their names, which stops replicas from following it by mistake.
fn advance(input: &Input<'_>, record: &PrimaryRecord, probe: &Probe, decision: &mut Decision) {
    let elsewhere = input
        .peers
        .values()
        .map(|peer| &peer.report)
        .filter(|report| {
            let upstream = report.upstream.as_ref();
            report.timeline == Some(record.timeline)
                && upstream.is_some_and(|at| *at != input.me.name)
        });
    let behind = elsewhere.filter_map(|report| {
        let name = slot_name(record.timeline, &report.name);
        let slot = probe.slots.iter().find(|slot| slot.name == name)?;
        let received = report.received?;
        (slot.restart_lsn?.bytes_behind(received) > SLOT_LAG_MAX).then_some((name, received))
    });
    let behind = behind.chain(idle_slots(input, probe));
    let behind: Vec<_> = behind.collect();
    if !behind.is_empty() {
        decision.act(Action::AdvanceSlots(behind));
    }
}

/// Whether a slot that is only advanced holds back vacuum. Advancing leaves `xmin` as it is, so the
/// slot has to be created again. That releases its WAL, so its member must not be far behind.
fn holds_stale_xmin(input: &Input<'_>, probe: &Probe, member: &MemberName, slot: &String) -> bool {
    let streams_elsewhere = |report: &MemberReport| {
        report
            .upstream
            .as_ref()
            .is_some_and(|it| *it != input.me.name)
            && report.timeline == Some(probe.timeline)
            && report
                .received
                .is_some_and(|it| it.bytes_behind(probe.received) <= SLOT_LAG_MAX)
    };
    let last_seen = input
        .peers
        .get(member)
        .map_or(input.since.phase, |it| it.at);
    let is_given_up = !input.state.settings.use_slots && input.now >= last_seen + XMIN_TIMEOUT;
    probe.idle_xmin_slots.contains(slot)
        && (is_given_up || input.live_report(member).is_some_and(streams_elsewhere))
}

/// With `use_slots` off: the slots that keep WAL for members which do not stream.
fn idle_slots<'a>(
    input: &'a Input<'_>,
    probe: &'a Probe,
) -> impl Iterator<Item = (String, Lsn)> + use<'a> {
    let streams = |slot: &SlotReport| {
        input.peers.keys().any(|name| {
            let report = input.live_report(name);
            let streams = report.is_some_and(|report| report.state == MemberState::Streaming);
            streams && slot.name == slot_name(probe.timeline, name)
        })
    };
    let end = probe.received;
    let slots = probe.slots.iter();
    let behind = move |slot: &&SlotReport| {
        let kept = slot.restart_lsn.map(|lsn| lsn.bytes_behind(end));
        kept > Some(SLOT_LAG_MAX) && !streams(slot)
    };
    let slots = slots.filter(move |_| !input.state.settings.use_slots);
    slots
        .filter(behind)
        .map(move |slot| (slot.name.clone(), end))
}

/// Whether `member` should have a slot. An absent member keeps its slot for `slot_ttl` but gets no
/// new one: the earlier WAL is gone, so it must re-clone anyway, and the slot would only fill the
/// disk.
fn should_keep(input: &Input<'_>, member: &MemberName, exists: bool) -> bool {
    let peer = input.peers.get(member).map(|peer| peer.at);
    // A new primary does not know how long the others had been absent.
    let away = input
        .now
        .since(peer.unwrap_or_default().max(input.since.phase));
    let ttl = input.state.settings.slot_ttl_ms;
    if exists {
        ttl == 0 || away < Duration::from_millis(ttl)
    } else {
        away < ABSENCE_TIMEOUT
    }
}

/// Whether the slot of an absent or stopped member retains more WAL than the disk can spare.
fn exceeds_wal_limit(
    input: &Input<'_>,
    probe: &Probe,
    member: &MemberName,
    slot: &SlotReport,
) -> bool {
    let kept = slot.restart_lsn.map(|lsn| lsn.bytes_behind(probe.received));
    let is_stopped = |report: &MemberReport| report.state == MemberState::Stopped;
    let is_absent = input.live_report(member).is_none_or(is_stopped);
    let limit = input.local.host.absent_wal_max;
    is_absent && limit.is_some_and(|limit| kept > Some(limit))
}

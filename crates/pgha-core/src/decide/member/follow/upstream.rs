//! Cascading replication: chooses between the primary and the replica that an operator named as
//! upstream.

use std::time::Duration;

use super::primary::{configured_upstream, has_no_fallback, keeps_too_little, primary_upstream};
use crate::decide::{Input, Upstream, slot_name};
use crate::report::MemberState;
use crate::settings::SyncMode;
use crate::state::PrimaryRecord;
use crate::{ClusterState, MemberName, Mono};

/// How long this member waits before it returns to an upstream replica that it left.
const RETURN_DELAY: Duration = Duration::from_secs(30);

/// The upstream to follow. `None` if the configured one is unavailable and fallback is disabled.
pub(super) fn upstream(input: &Input<'_>, record: &PrimaryRecord) -> Option<Upstream> {
    let primary = primary_upstream(input, record);
    let present = input.local.run.upstream.as_ref();
    if let Some(present) = present.filter(|present| present.epoch == record.epoch)
        && !input.raft.quorum
    {
        // Without a quorum the alternatives are unknown, so keep the upstream that was already
        // checked.
        return Some(present.clone());
    }
    let Some(name) = configured_upstream(input, record) else {
        return primary;
    };
    if can_stream_from(input, record, name) && !is_needed_as_standby(input, record) {
        let address = &input.state.members.get(name)?.addresses.postgres;
        return Some(Upstream {
            node: name.clone(),
            address: address.clone(),
            ..primary?
        });
    }
    primary.filter(|_| !has_no_fallback(input))
}

/// Whether `strict` commits block unless this member streams from the primary.
fn is_needed_as_standby(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    let (state, me) = (input.state, &input.me.name);
    let stall = input
        .live_report(&record.node)
        .and_then(|it| it.commit_stall());
    state.settings.sync_mode == SyncMode::Strict
        && !has_no_fallback(input)
        && state
            .members
            .get(me)
            .is_some_and(|it| it.can_be_sync_standby())
        && (stall.is_some() || state.sync_set().lists(me))
}

/// Whether this member can stream from the replica `name`. It must follow the current epoch's
/// primary, so that its data was checked against the cluster's history too (P7).
fn can_stream_from(input: &Input<'_>, record: &PrimaryRecord, name: &MemberName) -> bool {
    let Some(report) = input.live_report(name) else {
        return false;
    };
    let follows = report.state == MemberState::Streaming
        && report.timeline == Some(record.timeline)
        && report.adopted >= record.epoch;
    let own = slot_name(record.timeline, &input.me.name);
    let present = input.local.run.upstream.as_ref();
    let present = present.is_some_and(|upstream| upstream.node == *name);
    // While this member streams, its slot advances and may be ahead of the last local probe.
    let probe = input.local.run.probe.as_ref().filter(|_| !present);
    let received = probe.map(|probe| probe.received);
    let mut slots = report.slots.iter();
    let kept = slots.any(|slot| {
        let too_late = received.is_some_and(|received| keeps_too_little(slot, received));
        slot.name == own && !slot.lost && !too_late
    });
    let may_return = present || has_no_fallback(input) || may_return_to(input, name);
    follows && kept && may_return && !is_cycle(input.state, &input.me.name, name)
}

/// Whether this member may return to a replica that it has streamed from.
pub(super) fn may_return_to(input: &Input<'_>, name: &MemberName) -> bool {
    let left = input.local.stream.left_upstream.as_ref();
    let left = left.filter(|(node, _)| node == name);
    let due = |at: Mono| input.now >= at + RETURN_DELAY;
    left.is_none_or(|(_, at)| due(*at))
}

/// Whether `from` is configured to stream from `me`, directly or indirectly. No member of such a
/// cycle would receive WAL.
pub(super) fn is_cycle(state: &ClusterState, me: &MemberName, from: &MemberName) -> bool {
    let mut at = from;
    for _ in 0..state.members.len() {
        if at == me {
            return true;
        }
        let member = state.members.get(at);
        match member.and_then(|member| member.tags.replicate_from.as_ref()) {
            Some(next) => at = next,
            None => return false,
        }
    }
    true
}

//! Which member this one streams from: the primary, or the replica that an operator named.

use std::time::Duration;

use super::facts::{keeps_too_little, named, stays, wanted};
use crate::decide::local::Upstream;
use crate::decide::{Input, slot_name};
use crate::report::MemberState;
use crate::state::{ClusterState, PrimaryRecord};
use crate::{MemberName, Mono};

/// After this member stopped streaming from a replica, it does not return to that one sooner.
const RETURN_AFTER: Duration = Duration::from_secs(30);

/// The upstream. `None` where there is none now, and the operator wants no other.
pub(super) fn upstream(input: &Input<'_>, record: &PrimaryRecord) -> Option<Upstream> {
    let primary = wanted(input, record);
    let present = input.local.upstream.as_ref();
    if let Some(present) = present.filter(|present| present.epoch == record.epoch)
        && !input.raft.quorum
    {
        // Who else could serve is not known, and what was compared goes on.
        return Some(present.clone());
    }
    let Some(name) = named(input, record) else {
        return primary;
    };
    if serves(input, record, name) {
        let address = &input.state.members.get(name)?.addresses.postgres;
        return Some(Upstream {
            node: name.clone(),
            address: address.clone(),
            ..primary?
        });
    }
    primary.filter(|_| !stays(input))
}

/// Whether the replica `name` can be streamed from. It follows the primary of this very epoch, so its data was compared
/// with the cluster's line as this member's is (P7).
fn serves(input: &Input<'_>, record: &PrimaryRecord, name: &MemberName) -> bool {
    let Some(report) = input.living(name) else {
        return false;
    };
    let follows = report.state == MemberState::Streaming
        && report.timeline == Some(record.timeline)
        && report.adopted >= record.epoch;
    let own = slot_name(record.timeline, &input.me.name);
    let present = input.local.upstream.as_ref();
    let present = present.is_some_and(|upstream| upstream.node == *name);
    // While this member streams, its slot there moves along, and may be further than the last look at the end here.
    let probe = input.local.probe.as_ref().filter(|_| !present);
    let received = probe.map(|probe| probe.received);
    let mut slots = report.slots.iter();
    let kept = slots.any(|slot| {
        let too_late = received.is_some_and(|received| keeps_too_little(slot, received));
        slot.name == own && !slot.lost && !too_late
    });
    let may_return = present || stays(input) || is_due(input, name);
    follows && kept && may_return && !is_circle(input.state, &input.me.name, name)
}

/// Whether this member may return to a replica that it has streamed from.
pub(in crate::decide) fn is_due(input: &Input<'_>, name: &MemberName) -> bool {
    let left = input.local.left_upstream.as_ref();
    let left = left.filter(|(node, _)| node == name);
    let due = |at: Mono| input.now >= at + RETURN_AFTER;
    left.is_none_or(|(_, at)| due(*at))
}

/// Whether `from` is to stream from `me`, directly or through others: no member of a circle would get anything.
pub(in crate::decide) fn is_circle(
    state: &ClusterState,
    me: &MemberName,
    from: &MemberName,
) -> bool {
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

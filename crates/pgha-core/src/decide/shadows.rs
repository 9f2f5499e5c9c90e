//! A member's part in a major upgrade, and what it knows about the shadow instances.

use super::local::{JobKind, StopMode};
use super::{Data, Decision, Input, Tree, begin, stop};
use crate::major_upgrade::{TwinReport, TwinState, Upgrade};
use crate::report::{MemberState, Role};
use crate::settings::SyncMode;
use crate::{MemberName, Reason};

/// Whether the local data predates the cluster's cutover to another major version.
pub(super) fn is_outdated(input: &Input<'_>) -> bool {
    let state = input.state;
    let given_up = matches!(&input.local.data, Data::Cluster(data) if state.given_up.contains(&data.system_identifier));
    given_up && state.major.is_some()
}

/// Replaces outdated data with the shadow. Returns true until that is done. Without a shadow, the
/// data is cloned afterwards.
pub(super) fn exchanges(input: &Input<'_>, decision: &mut Decision) -> bool {
    let (local, state) = (input.local, input.state);
    if !is_outdated(input) || local.exchanged == state.system_identifier {
        return false;
    }
    decision.is(Role::None, MemberState::Stopping, Reason::VersionChanges);
    match local.tree {
        // While the Raft log is being replayed, the state may name data that the cluster has since
        // retired.
        _ if local.adopted > state.epoch => {}
        // No election waits for this data, and a checkpoint would keep the clients waiting.
        Tree::Standby { .. } | Tree::Primary { .. } => stop(input, StopMode::Immediate, decision),
        Tree::Empty => begin(input, JobKind::Exchange, decision),
        Tree::Unknown => {}
    }
    true
}

/// A live member's report of its shadow.
pub(super) fn twin_of<'a>(
    input: &Input<'a>,
    upgrade: &Upgrade,
    name: &MemberName,
) -> Option<&'a TwinReport> {
    let twin = match *name == input.me.name {
        true => input.local.twin.as_ref(),
        false => input.living(name)?.twin.as_ref(),
    };
    twin.filter(|twin| twin.index == upgrade.index)
}

/// The reports of the standby shadows that the cutover waits for. `None` if the new version would
/// have no replica although the old one has. A rollback is an emergency, and needs none.
pub(super) fn standbys<'a>(
    input: &Input<'a>,
    upgrade: &Upgrade,
) -> Option<Vec<Option<&'a TwinReport>>> {
    let others = || {
        let members = input.state.data_members();
        members.filter(|(name, _)| **name != upgrade.lead)
    };
    let lives = |name: &MemberName| *name == input.me.name || input.living(name).is_some();
    let twins = others().filter(|(name, member)| lives(name) && !member.tags.stopped);
    let twins = twins.map(|(name, _)| twin_of(input, upgrade, name));
    // In strict mode the former version could not commit without a replica.
    let is_urgent = upgrade.is_urgent() && input.state.settings.sync_mode != SyncMode::Strict;
    let counts = |twin: &Option<&TwinReport>| match input.state.primary() {
        Some(_) if !is_urgent => twin.is_none_or(|it| it.state != TwinState::Failed),
        _ => twin.is_some_and(|it| it.state.keeps_up()),
    };
    let twins: Vec<_> = twins.filter(counts).collect();
    let may_be_alone = upgrade.former.is_some() || others().next().is_none();
    (may_be_alone || !twins.is_empty()).then_some(twins)
}

/// Whether all [`standbys`] have the data of the subscriber's shadow, in a state that satisfies the
/// predicate.
pub(super) fn standbys_are(
    input: &Input<'_>,
    upgrade: &Upgrade,
    is_so: impl Fn(TwinState) -> bool,
) -> bool {
    let data = twin_of(input, upgrade, &upgrade.lead).and_then(|lead| lead.system_identifier);
    let fits = |twin: &TwinReport| twin.system_identifier == data && is_so(twin.state);
    standbys(input, upgrade).is_some_and(|twins| twins.iter().all(|twin| twin.is_some_and(fits)))
}

/// Whether the subscriber's shadow and its standbys are all in this state.
pub(super) fn all_are(input: &Input<'_>, upgrade: &Upgrade, state: TwinState) -> bool {
    let lead = twin_of(input, upgrade, &upgrade.lead);
    lead.is_some_and(|lead| lead.state == state) && standbys_are(input, upgrade, |it| it == state)
}

//! A member's part in a major upgrade, and what it knows about the shadow instances.

use super::control::{begin_job, stop};
use crate::decide::{Data, Decision, Input, JobKind, StopMode, Tree};
use crate::major_upgrade::{ShadowReport, ShadowState, Upgrade};
use crate::report::{MemberState, Role};
use crate::settings::SyncMode;
use crate::{MemberName, Reason};

/// Whether the local data predates the cluster's cutover to another major version.
pub(in crate::decide) fn is_outdated(input: &Input<'_>) -> bool {
    let state = input.state;
    let is_retired = matches!(&input.local.data, Data::Cluster(data) if state.given_up.contains(&data.system_identifier));
    is_retired && state.major.is_some()
}

/// Replaces outdated data with the shadow. Returns true until that is done. Without a shadow, the
/// data is cloned afterwards.
pub(super) fn swap_data_directories(input: &Input<'_>, decision: &mut Decision) -> bool {
    let (local, state) = (input.local, input.state);
    if !is_outdated(input) || local.upgrade.swapped_for == state.system_identifier {
        return false;
    }
    decision.set_state(Role::None, MemberState::Stopping, Reason::VersionChanges);
    match local.tree {
        // While the Raft log is being replayed, the state may name data that the cluster has since
        // retired.
        _ if local.epochs.adopted > state.epoch => {}
        // No election waits for this data, and a checkpoint would keep the clients waiting.
        Tree::Standby { .. } | Tree::Primary { .. } => stop(input, StopMode::Immediate, decision),
        Tree::Empty => begin_job(input, JobKind::Exchange, decision),
        Tree::Unknown => {}
    }
    true
}

/// A live member's report of its shadow.
pub(in crate::decide) fn shadow_of<'a>(
    input: &Input<'a>,
    upgrade: &Upgrade,
    name: &MemberName,
) -> Option<&'a ShadowReport> {
    let shadow = match *name == input.me.name {
        true => input.local.upgrade.shadow.as_ref(),
        false => input.live_report(name)?.shadow.as_ref(),
    };
    shadow.filter(|shadow| shadow.index == upgrade.index)
}

/// The reports of the standby shadows that the cutover waits for. `None` if the new version would
/// have no replica although the old one has. A rollback is an emergency, and needs none.
pub(in crate::decide) fn standbys<'a>(
    input: &Input<'a>,
    upgrade: &Upgrade,
) -> Option<Vec<Option<&'a ShadowReport>>> {
    let others = || {
        let members = input.state.data_members();
        members.filter(|(name, _)| **name != upgrade.subscriber)
    };
    let lives = |name: &MemberName| *name == input.me.name || input.live_report(name).is_some();
    let shadows = others().filter(|(name, member)| lives(name) && !member.tags.stopped);
    let shadows = shadows.map(|(name, _)| shadow_of(input, upgrade, name));
    // In strict mode the former version could not commit without a replica.
    let is_urgent = upgrade.is_urgent() && input.state.settings.sync_mode != SyncMode::Strict;
    let counts = |shadow: &Option<&ShadowReport>| match input.state.primary() {
        Some(_) if !is_urgent => shadow.is_none_or(|it| it.state != ShadowState::Failed),
        _ => shadow.is_some_and(|it| it.state.is_caught_up()),
    };
    let shadows: Vec<_> = shadows.filter(counts).collect();
    let may_be_alone = upgrade.former.is_some() || others().next().is_none();
    (may_be_alone || !shadows.is_empty()).then_some(shadows)
}

/// Whether all [`standbys`] have the data of the subscriber's shadow, in a state that satisfies the
/// predicate.
pub(in crate::decide) fn all_standbys_match(
    input: &Input<'_>,
    upgrade: &Upgrade,
    predicate: impl Fn(ShadowState) -> bool,
) -> bool {
    let data = shadow_of(input, upgrade, &upgrade.subscriber)
        .and_then(|subscriber| subscriber.system_identifier);
    let fits = |shadow: &ShadowReport| shadow.system_identifier == data && predicate(shadow.state);
    standbys(input, upgrade)
        .is_some_and(|shadows| shadows.iter().all(|shadow| shadow.is_some_and(fits)))
}

/// Whether the subscriber's shadow and its standbys are all in this state.
pub(in crate::decide) fn all_in_state(
    input: &Input<'_>,
    upgrade: &Upgrade,
    state: ShadowState,
) -> bool {
    let subscriber = shadow_of(input, upgrade, &upgrade.subscriber);
    subscriber.is_some_and(|subscriber| subscriber.state == state)
        && all_standbys_match(input, upgrade, |it| it == state)
}

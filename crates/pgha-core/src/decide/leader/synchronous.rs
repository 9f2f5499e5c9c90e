//! Reconciles the set of synchronous standbys with the settings and the standbys' state. It
//! proceeds in committed steps, each finished or replaced by the current Raft leader.

use super::reports::Reports;
use crate::command::{SyncStep, Synchronize};
use crate::decide::timers::CATCH_UP_TIMEOUT;
use crate::decide::{Decision, Input};
use crate::report::{MemberReport, MemberState, Standbys};
use crate::settings::{SyncMode, waits_for_replicas};
use crate::state::PrimaryRecord;
use crate::sync::{Method, SyncSet, next_step};
use crate::{ClusterState, Command, Level, Member, MemberName};

pub(super) fn reconcile(
    input: &Input<'_>,
    record: &PrimaryRecord,
    holder: Option<&MemberReport>,
    reports: &Reports<'_>,
    decision: &mut Decision,
) {
    let Some(standbys) = holder.and_then(|report| report.standbys.as_ref()) else {
        return;
    };
    // A member that was frozen reads old reports first.
    let index = input.state.synchronous.as_ref().map(|it| it.index);
    if standbys.as_of.is_some() && standbys.as_of < index {
        return;
    }
    if let Some(step) = plan_step(input, reports, record, standbys, decision) {
        let change = Synchronize {
            epoch: record.epoch,
            from: index,
            step,
            at: input.fresh.at.clone(),
        };
        decision.propose(Command::Synchronize(change));
    } else if let Some(command) = local_commits(input.state, record, standbys) {
        decision.propose(command);
    }
}

/// Journals a `synchronous_commit` that waits for no standby, because a lost primary can no longer
/// report it.
fn local_commits(
    state: &ClusterState,
    record: &PrimaryRecord,
    standbys: &Standbys,
) -> Option<Command> {
    let epoch = record.epoch;
    let entry = state.journal.iter().rfind(|entry| entry.epoch == epoch)?;
    let reported = standbys.synchronous_commit.as_ref()?;
    let value = (!waits_for_replicas(reported)).then(|| reported.clone());
    (entry.local_commits != value).then_some(Command::LocalCommits { epoch, value })
}

fn plan_step(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    standbys: &Standbys,
    decision: &mut Decision,
) -> Option<SyncStep> {
    let state = input.state;
    let synchronous = state.synchronous.as_ref();
    if state.settings.sync_mode == SyncMode::Async {
        return synchronous.map(|_| SyncStep::Off);
    }
    let is_promised = synchronous.is_some_and(|it| it.in_force.count() > 0);
    if standbys.is_overridden && is_promised && state.level >= Level::V0_7 {
        return Some(SyncStep::Overridden);
    }
    let newest = state.sync_set();
    if let Some(changing) = synchronous.filter(|s| s.in_force.is_changing()) {
        if standbys.done == Some(changing.index) {
            return Some(SyncStep::Done);
        }
        let there = |name: &&MemberName| standbys.caught_up.contains(*name);
        if newest.names().iter().filter(there).count() >= newest.count() {
            return None;
        }
        // A primary that has just begun has no standby yet.
        let is_expected = |(name, member): (&MemberName, &Member)| {
            *name != record.node
                && member.can_be_sync_standby()
                && !there(&name)
                && !state.has_failed_to_commit(name)
                && reports.fresh(name).is_some_and(|it| can_attach(it, record))
        };
        let until = input.since.opened + CATCH_UP_TIMEOUT + input.local.host.latency * 2;
        if input.now < until && state.data_members().any(is_expected) {
            decision.wake(input.now, until);
            return None;
        }
    }
    let wanted = desired_set(state, record, standbys, &newest);
    if synchronous.is_none() {
        // Commits wait for no standby yet, so no intermediate step is needed.
        return Some(SyncStep::To(wanted));
    }
    next_step(&newest, &wanted).map(SyncStep::To)
}

/// Whether nothing is known that keeps the member from following the primary.
fn can_attach(report: &MemberReport, record: &PrimaryRecord) -> bool {
    let is_cut_off = report.links.silent.contains(&record.node);
    !report.health.store_stalls && !report.disk_hangs() && !is_cut_off
}

/// Why a replica that reports itself as streaming is not yet, or may soon be reconnected: its own
/// report can be a second old, and a change of the synchronous set can restart every walsender.
pub fn unsettled_replication(
    state: &ClusterState,
    primary: &MemberReport,
    replica: &MemberReport,
) -> Option<&'static str> {
    let (record, standbys) = (state.primary()?, primary.standbys.as_ref()?);
    let member = state.members.get(&replica.name)?;
    if replica.state != MemberState::Streaming || member.tags.replicate_from.is_some() {
        return None;
    }
    if !standbys.connected.contains(&replica.name) {
        return Some("has not caught up with the primary yet");
    }
    let is_settled = match (&state.synchronous, state.settings.sync_mode) {
        (synchronous, SyncMode::Async) => synchronous.is_none(),
        (None, _) => false,
        (Some(synchronous), _) => {
            let (mut soon, newest) = (standbys.clone(), state.sync_set());
            soon.caught_up.insert(replica.name.clone());
            !synchronous.in_force.is_changing()
                && desired_set(state, record, &soon, &newest) == newest
        }
    };
    (!is_settled).then_some("is waiting for a change of the synchronous standbys")
}

/// The set that commits should wait for now.
fn desired_set(
    state: &ClusterState,
    record: &PrimaryRecord,
    standbys: &Standbys,
    newest: &SyncSet<MemberName>,
) -> SyncSet<MemberName> {
    let settings = &state.settings;
    let is_caught_up = |name: &MemberName| standbys.caught_up.contains(name);
    let eligible = state.eligible_standbys(&record.node, is_caught_up);
    let (caught_up, away): (Vec<_>, Vec<_>) = eligible.into_iter().cloned().partition(is_caught_up);
    let count = usize::try_from(settings.sync_count).unwrap_or(usize::MAX);
    let receiver = state.receiver();
    // Even while the receiver is disconnected, or it could not rejoin in one step.
    let method = match receiver {
        Some(_) => Method::Priority,
        None => settings.sync_method,
    };
    let set = |names: Vec<MemberName>| {
        let count = count.min(names.len());
        SyncSet::new(names, count, method).unwrap_or_else(|_| newest.clone())
    };
    let set = match settings.sync_mode {
        // Commits wait for absent standbys. All listed ones stay, so that any of them unblocks
        // commits as soon as it returns.
        SyncMode::Strict if caught_up.len() < count => {
            let mut names = caught_up;
            let (listed, others): (Vec<_>, Vec<_>) =
                away.into_iter().partition(|name| newest.lists(name));
            names.extend(listed);
            let missing = count.saturating_sub(names.len());
            names.extend(others.into_iter().take(missing));
            set(names)
        }
        // With no standby left the list stays, and commits wait for none of it.
        SyncMode::Sync | SyncMode::Async if caught_up.is_empty() => {
            SyncSet::new(newest.names().to_vec(), 0, newest.method())
                .unwrap_or_else(|_| newest.clone())
        }
        SyncMode::Strict | SyncMode::Sync | SyncMode::Async => set(caught_up),
    };
    match receiver.filter(is_caught_up) {
        Some(receiver) => set.clone().with_receiver(receiver).unwrap_or(set),
        None => set.without_receiver(),
    }
}

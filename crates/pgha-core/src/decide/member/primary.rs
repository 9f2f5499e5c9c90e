//! Decisions of the member that is named primary or bootstraps the cluster: acquire the lease,
//! start or promote, and serve.

use super::control::{begin_job, start_backoff_until, start_standby, stop};
use super::data::refuse_data;
use super::revoked::{detach_and_read_end, prepare_for_revoke};
use super::{clones, declared_slots, handover, slots, step_down, synchronous};
use crate::command::Adopted;
use crate::decide::{Action, Data, DataCluster, Decision, Input, JobKind, StopMode, Tree};
use crate::lease::Hold;
use crate::report::{MemberState, Role};
use crate::state::PrimaryRecord;
use crate::{MemberName, Reason, StartKind};

const DATA_GONE: &str = "its data directory is missing or unusable";

pub(super) fn reconcile(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    let local = input.local;
    if record.epoch <= local.epochs.resigned {
        // This process never serves that epoch again, and the Raft leader is about to end it.
        // Without a quorum there is no Raft leader, and the data here can serve reads meanwhile.
        if !input.raft.quorum {
            return prepare_for_revoke(input, decision);
        }
        return decision.set_state(Role::None, MemberState::Stopped, Reason::NoPrimary);
    }
    if local.lease.epoch != record.epoch {
        decision.act(Action::HoldLease(record.epoch));
    }
    if !local.lease.holds(record.epoch) {
        wait_for_lease(input, record, decision);
        return;
    }
    if refuse_data(input, decision) {
        let reason = decision.why.reason.map_or("", Reason::sentence);
        return resign(input, record, reason, decision);
    }
    // The election was proposed before the restore ended (P19).
    if local.has_restored_data()
        && input.state.operations.restore().is_none()
        && !matches!(local.tree, Tree::Primary { .. })
    {
        return resign(input, record, "its restore was abandoned", decision);
    }
    match &local.tree {
        Tree::Unknown => decision.set_state(Role::None, MemberState::Starting, Reason::Starting),
        Tree::Empty => start(input, record, decision),
        Tree::Standby { pinned, .. } => {
            reconcile_standby(input, record, pinned.is_some(), decision);
        }
        Tree::Primary { epoch, .. } if *epoch < record.epoch => {
            decision.act(Action::Assume(record.epoch));
            decision.set_state(Role::None, MemberState::Promoting, Reason::Promoting);
        }
        Tree::Primary { .. } => reconcile_running(input, record, decision),
    }
}

fn wait_for_lease(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    decision.set_state(Role::None, MemberState::Promoting, Reason::LeaseWait);
    let lease = &input.local.lease;
    if lease.epoch == record.epoch && matches!(lease.hold, Hold::Superseded | Hold::Over) {
        decision.set_state(Role::None, MemberState::Stopped, Reason::LeaseLost);
        decision.act(Action::DropLease);
    } else if record.kind == StartKind::Promotion {
        // What the promotion needs can be made ready before the lease is held.
        match (&input.local.tree, &input.local.data) {
            (Tree::Empty, Data::Cluster(cluster)) => {
                start_standby(input, pinned_timeline(input, cluster), decision);
            }
            (Tree::Unknown | Tree::Empty | Tree::Standby { .. } | Tree::Primary { .. }, _) => {}
        }
    }
}

fn start(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    decision.set_state(Role::None, MemberState::Starting, Reason::Starting);
    if input.local.epochs.served == Some(record.epoch) {
        // PostgreSQL ran in this epoch and exited, or failed to start. The epoch ends with a
        // release, or when its lease expires. Renewing the lease would leave the cluster without a
        // primary forever.
        return decision.act(Action::DropLease);
    }
    match record.kind {
        StartKind::Initial | StartKind::Restart => match input.local.data {
            Data::Cluster(_) => decision.act(Action::StartPrimary(record.epoch)),
            Data::Unknown => {}
            Data::Missing | Data::Unfinished | Data::Unusable(_) => {
                resign(input, record, DATA_GONE, decision);
            }
        },
        StartKind::Reinstatement => {
            resign(
                input,
                record,
                "PostgreSQL exited before it could resume as primary",
                decision,
            );
        }
        StartKind::Promotion if has_changed_since_election(input, record) => {
            let why = "it was promoted manually, so its data no longer matches what it reported";
            resign(input, record, why, decision);
        }
        StartKind::Promotion if start_backoff_until(input).is_some() => {
            let why = format!(
                "could not start PostgreSQL: {}",
                input.local.faults.start.detail
            );
            resign(input, record, &why, decision);
        }
        StartKind::Promotion => match &input.local.data {
            Data::Cluster(cluster) => {
                start_standby(input, pinned_timeline(input, cluster), decision);
            }
            // The data is being read, to find out whether the standby has to be pinned to its
            // timeline.
            Data::Unknown => {}
            Data::Missing | Data::Unfinished | Data::Unusable(_) => {
                resign(input, record, DATA_GONE, decision);
            }
        },
    }
}

/// Whether the data is no longer what the election chose. Less WAL is acceptable, because a
/// partially received record is gone after a restart.
fn has_changed_since_election(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    let settled = input.local.wal.settled.as_ref();
    settled.is_some_and(|now| now.timeline != record.parent || now.end > record.lsn)
}

/// The timeline to pin the standby to. Otherwise PostgreSQL would recover to the timeline of a
/// history file that begins beyond the end of this data.
fn pinned_timeline(input: &Input<'_>, cluster: &DataCluster) -> Option<crate::TimelineId> {
    let settled = input.local.wal.settled.as_ref();
    let own = settled.map_or(cluster.timeline, |position| position.timeline);
    cluster.history_ahead.then_some(own)
}

fn reconcile_standby(
    input: &Input<'_>,
    record: &PrimaryRecord,
    pinned: bool,
    decision: &mut Decision,
) {
    if record.kind != StartKind::Promotion {
        stop(input, StopMode::Fast, decision);
        return decision.set_state(Role::None, MemberState::Stopping, Reason::Starting);
    }
    if input.local.run.probe.is_none() {
        // What the data holds may be known from before, but a promotion needs a PostgreSQL that
        // answers.
        return decision.set_state(Role::None, MemberState::Promoting, Reason::Starting);
    }
    if input.local.wal.settled.is_none() || input.local.run.upstream.is_some() {
        detach_and_read_end(input, decision);
    } else if has_changed_since_election(input, record) {
        stop(input, StopMode::Fast, decision);
        return decision.set_state(Role::None, MemberState::Stopping, Reason::Diverged);
    } else if let Data::Cluster(cluster) = &input.local.data {
        if !pinned && pinned_timeline(input, cluster).is_some() {
            stop(input, StopMode::Fast, decision);
        } else {
            decision.act(Action::Assume(record.epoch));
        }
    }
    decision.set_state(Role::None, MemberState::Promoting, Reason::Promoting);
}

fn reconcile_running(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    let local = input.local;
    if step_down::if_impaired(input, record, decision) {
        return;
    }
    if let Some(failure) = &local.faults.job
        && failure.kind
            == (JobKind::Promote {
                epoch: record.epoch,
            })
    {
        decision.why.detail = Some(failure.detail.clone());
        stop(input, StopMode::Immediate, decision);
        return decision.set_state(Role::None, MemberState::Stopping, Reason::JobFailed);
    }
    if !record.opened
        && local.epochs.gate_open != Some(record.epoch)
        && local.host.integrity.forbids_writes()
    {
        return fence_collation_mismatch(input, record, decision);
    }
    let promoted = local
        .run
        .promoted
        .as_ref()
        .is_some_and(|(o, _)| o.epoch == record.epoch);
    if record.kind == StartKind::Promotion && !promoted {
        begin_job(
            input,
            JobKind::Promote {
                epoch: record.epoch,
            },
            decision,
        );
        return decision.set_state(Role::None, MemberState::Promoting, Reason::Promoting);
    }
    match &local.run.probe {
        Some(probe) if !probe.in_recovery => {
            if probe.timeline != record.timeline {
                stop(input, StopMode::Immediate, decision);
                return decision.set_state(Role::None, MemberState::Failed, Reason::Diverged);
            }
        }
        Some(_) | None if local.epochs.gate_open != Some(record.epoch) => {
            return decision.set_state(Role::None, MemberState::Starting, Reason::Starting);
        }
        // A primary that serves and answers slowly is not dead.
        Some(_) | None => {}
    }
    let handover = input
        .state
        .handover
        .as_ref()
        .filter(|h| h.epoch == record.epoch);
    match handover {
        Some(handover) if handover::hand_over(input, record, handover, decision) => {}
        // The deadline for a checkpoint before the demotion has passed.
        _ if input.state.source.is_some() => {
            decision.act(Action::DrainGate(record.epoch));
            stop(input, StopMode::Fast, decision);
            decision.set_state(Role::Primary, MemberState::Stopping, Reason::StandbyCluster);
        }
        None if shut_down_without_quorum(input, record, decision) => {}
        Some(_) | None => serve(input, record, decision),
    }
}

/// Keeps clients out after a collation mismatch that was found only after the election (P13). The
/// first primary has the only data, and stays up so that an operator can rebuild the indexes. Any
/// other ends its epoch, because another member's collation may match.
fn fence_collation_mismatch(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    decision.set_state(Role::None, MemberState::Fenced, Reason::SortsDifferently);
    // Until PostgreSQL answers, the finding dates from its previous run.
    let is_certain = input.local.run.probe.is_some();
    if (record.kind != StartKind::Initial && is_certain) || input.local.planned.shutting_down {
        stop(input, StopMode::Fast, decision);
    }
}

/// Stops PostgreSQL cleanly while the lease lasts, if this member was asked to stop and no quorum
/// renews the lease any more. There is no member to hand over to, and at the end of the lease
/// PostgreSQL would be stopped in the middle of its work. Writes that it acknowledges until then
/// are on this member alone.
fn shut_down_without_quorum(
    input: &Input<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> bool {
    let Hold::Held(deadlines) = input.local.lease.hold else {
        return false;
    };
    if !input.local.planned.shutting_down {
        return false;
    }
    if input.now < deadlines.hold && input.local.run.stopping.is_none() {
        decision.wake(input.now, deadlines.hold);
        return false;
    }
    decision.act(Action::DrainGate(record.epoch));
    stop(input, StopMode::Fast, decision);
    decision.set_state(Role::Primary, MemberState::Stopping, Reason::ShuttingDown);
    true
}

fn serve(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    let local = input.local;
    if local.run.stopping.is_some() {
        // A stop request cannot be withdrawn.
        decision.set_state(Role::Primary, MemberState::Stopping, None);
        return stop(input, StopMode::Fast, decision);
    }
    decision.set_state(Role::Primary, MemberState::Running, None);
    synchronous::configure(input, decision);
    if local.epochs.gate_open != Some(record.epoch) {
        if synchronous::can_open_gate(input, record) {
            decision.act(Action::OpenGate(record.epoch));
        } else {
            // Do not return: the standbys need the steps below to connect.
            decision.set_state(Role::None, MemberState::Promoting, Reason::AwaitsStandbys);
        }
    }
    let turn = clones::current_turn(input);
    if turn.as_ref() != local.epochs.clone_turn.as_ref().map(|(name, _)| name) {
        decision.act(Action::GiveTurn(turn));
    }
    let Some(probe) = &local.run.probe else {
        return;
    };
    slots::reconcile_primary(input, record, probe, decision);
    declared_slots::reconcile_primary(input, probe, decision);
    if probe
        .checkpointed
        .is_some_and(|timeline| timeline != record.timeline)
    {
        begin_job(input, JobKind::Checkpoint { handover: None }, decision);
    }
}

/// Gives up an epoch that this process cannot serve. Its tree is empty or a standby.
fn resign(input: &Input<'_>, record: &PrimaryRecord, why: &str, decision: &mut Decision) {
    decision.act(Action::DropLease);
    if matches!(input.local.tree, Tree::Empty) {
        decision.act(Action::Release {
            epoch: record.epoch,
            why: why.to_owned(),
        });
    }
}

pub(super) fn bootstrap(
    input: &Input<'_>,
    node: &MemberName,
    adopted: Option<&Adopted>,
    decision: &mut Decision,
) {
    if *node != input.me.name {
        decision.set_state(Role::None, MemberState::Starting, Reason::WaitingForPrimary);
        return;
    }
    decision.set_state(Role::None, MemberState::Starting, Reason::Initializing);
    match (&input.local.data, adopted) {
        (Data::Unusable(reason), _) => decision.set_state(Role::None, MemberState::Failed, *reason),
        (Data::Unknown, _) | (Data::Cluster(_), None) => {}
        (Data::Cluster(data), Some(wanted))
            if data.system_identifier == wanted.system_identifier =>
        {
            decision.set_state(Role::None, MemberState::Starting, Reason::LeaseWait);
        }
        // The data was removed after formation. No other member has it, and a new directory would
        // pass the cluster off as empty.
        (Data::Missing | Data::Unfinished | Data::Cluster(_), Some(wanted)) => {
            decision.why.detail = Some(format!(
                "the cluster's initial data (system identifier {}) is no longer in postgres.data_dir: put it back",
                wanted.system_identifier
            ));
            decision.set_state(Role::None, MemberState::Failed, Reason::NoCandidate);
        }
        (Data::Missing | Data::Unfinished, None) => begin_job(input, JobKind::Initialize, decision),
    }
}

//! Replica decisions while another member is primary: follow if possible, else `pg_rewind`, else
//! re-clone.

pub(super) mod facts;
mod replace;
mod running;
pub(super) mod upstream;

use std::time::Duration;

use super::control::{start_backoff_until, start_standby};
use super::data::refuse_data;
use super::divergence::wait_for_operator;
use super::maintenance::leave_stopped_while_paused;
use crate::Reason;
use crate::decide::{Action, Data, DataCluster, Decision, Input, JobKind, Tree};
use crate::lineage::Verdict;
use crate::operation::Maintenance;
use crate::report::{MemberState, Role};
use crate::state::PrimaryRecord;
use facts::{
    check_lineage, is_end_inspected, is_loss_journaled, lacks_required_wal, never_gets_consistent,
    primary_upstream,
};
use replace::{clone, rewind};

pub(super) fn follow(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    decision.set_state(Role::None, MemberState::Stopped, Reason::WaitingForPrimary);
    if input.local.lease.epoch.0 > 0 && input.local.lease.epoch < record.epoch {
        decision.act(Action::DropLease);
    }
    if is_promoting(input) {
        decision.act(Action::CancelJob);
    }
    if refuse_data(input, decision) || (record.opened && wait_for_operator(input, decision)) {
        return;
    }
    match &input.local.data {
        Data::Unknown | Data::Unusable(_) => {}
        Data::Missing => clone(input, record, Reason::DataMissing, decision),
        Data::Unfinished => clone(input, record, Reason::Cloning, decision),
        Data::Cluster(cluster) => reconcile_with_data(input, record, cluster, decision),
    }
}

/// Whether a promotion runs, for an epoch that has ended meanwhile.
fn is_promoting(input: &Input<'_>) -> bool {
    let job = input.local.job.as_ref();
    job.is_some_and(|job| matches!(job.kind, JobKind::Promote { .. }))
}

fn reconcile_with_data(
    input: &Input<'_>,
    record: &PrimaryRecord,
    cluster: &DataCluster,
    decision: &mut Decision,
) {
    if input
        .state
        .system_identifier
        .is_some_and(|id| id != cluster.system_identifier)
    {
        // This member made the data while the cluster formed, but the cluster began with another
        // member's.
        return clone(input, record, Reason::DataMissing, decision);
    }
    let reinit = input.local.requests.wants(Maintenance::Reinit);
    if reinit && is_end_inspected(input) && is_loss_journaled(input) {
        return clone(input, record, Reason::Cloning, decision);
    }
    match &input.local.tree {
        Tree::Unknown | Tree::Primary { .. } => {}
        Tree::Empty => reconcile_stopped(input, record, decision),
        Tree::Standby { .. } => running::reconcile(input, record, decision),
    }
}

/// Without a quorum, a stopped replica waits this long for one before it starts to serve reads.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Consecutive failed starts before the data is re-cloned.
const START_FAILURES_MAX: u32 = 3;

fn reconcile_stopped(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    if !input.raft.quorum && input.now < input.since.phase + QUORUM_TIMEOUT {
        return decision.wake(input.now, input.since.phase + QUORUM_TIMEOUT);
    }
    if leave_stopped_while_paused(input, decision) {
        return;
    }
    let failures = &input.local.faults.start;
    if failures.count > 0 && failures.unrelated_to_data {
        decision.set_state(Role::None, MemberState::Failed, Reason::StartFailed);
        decision.why.detail = Some(failures.detail.clone());
        return start_standby(input, None, decision);
    }
    if input.raft.quorum && input.local.faults.start.count >= START_FAILURES_MAX {
        if record.opened && !is_loss_journaled(input) {
            return decision.set_state(Role::None, MemberState::Stopped, Reason::StartFailed);
        }
        if is_untouched_clone(input) {
            decision.set_state(Role::None, MemberState::Failed, Reason::StartFailed);
            decision.why.detail = Some(input.local.faults.start.detail.clone());
            return start_standby(input, None, decision);
        }
        return clone(input, record, Reason::StartFailed, decision);
    }
    if input.raft.quorum && never_gets_consistent(input) {
        return clone(input, record, Reason::NotStreaming, decision);
    }
    if let Some(epoch) = input.local.wal.rewound {
        return start_rewound(input, record, epoch, decision);
    }
    let verdict = input
        .settled_position()
        .map(|p| check_lineage(input, record, p));
    match verdict {
        Some(Verdict::Diverged { .. } | Verdict::Impostor { .. }) if !is_loss_journaled(input) => {
            decision.set_state(Role::None, MemberState::Stopped, Reason::Diverged);
        }
        Some(Verdict::Diverged { .. }) if input.raft.quorum => rewind(input, record, decision),
        Some(Verdict::Impostor { why }) if input.raft.quorum => {
            clone(input, record, Reason::Diverged, decision);
            decision.why.detail.get_or_insert(why);
        }
        Some(Verdict::OnHistory) if input.raft.quorum && lacks_required_wal(input, record) => {
            clone(input, record, Reason::NotStreaming, decision);
        }
        Some(_) | None => {
            decision.set_state(Role::None, MemberState::Starting, Reason::Starting);
            start_standby(input, None, decision);
        }
    }
}

/// Whether the data is an unchanged clone. If PostgreSQL does not start on it, the data is not the
/// cause, and another clone would replace the directory that was moved aside for this one (P8).
fn is_untouched_clone(input: &Input<'_>) -> bool {
    let untouched = |data: &DataCluster| data.never_replayed && data.rewound.is_none();
    matches!(&input.local.data, Data::Cluster(data) if untouched(data))
}

/// Starts rewound data, which is consistent only once it has replayed the primary's WAL up to the
/// end of the rewind. Only that primary has this WAL, so if another member is primary by now, the
/// data is cloned.
fn start_rewound(
    input: &Input<'_>,
    record: &PrimaryRecord,
    epoch: crate::Epoch,
    decision: &mut Decision,
) {
    if !input.raft.quorum {
        // Without an upstream the standby would never become consistent, and serve no reads.
        return decision.set_state(Role::None, MemberState::Stopped, Reason::NoQuorum);
    }
    let upstream =
        primary_upstream(input, record).filter(|_| epoch == record.epoch && record.opened);
    let Some(upstream) = upstream else {
        return clone(input, record, Reason::Diverged, decision);
    };
    decision.set_state(Role::None, MemberState::Starting, Reason::Starting);
    match start_backoff_until(input) {
        Some(until) => decision.wake(input.now, until),
        None => decision.act(Action::StartAttached(upstream)),
    }
}

//! Keeps diverged data, instead of rewinding it, until an operator has decided (P18).

use super::control::{begin_job, start_standby};
use super::maintenance::{leave_stopped_while_paused, restart_if_requested};
use super::revoked::drop_slots;
use crate::decide::{Data, Decision, Input, JobKind, Tree};
use crate::discarded::describe;
use crate::lineage::WalRange;
use crate::report::{MemberState, Role};
use crate::settings::{OnDivergence, SyncMode};
use crate::{ClusterState, Reason};

/// Returns true while the data must not be replaced. PostgreSQL runs without an upstream, so that
/// the data can be inspected.
pub(super) fn wait_for_operator(input: &Input<'_>, decision: &mut Decision) -> bool {
    let (local, state) = (input.local, input.state);
    let waits = match state.settings.on_divergence {
        OnDivergence::Auto => state.source.is_some(),
        OnDivergence::Rewind => false,
        OnDivergence::Wait => true,
    };
    let is_unstarted = local.wal.unstarted.is_some()
        && local.wal.settled.is_none()
        && matches!(local.data, Data::Cluster(_));
    if !waits || input.settled_position().is_none() && !is_unstarted {
        return false;
    }
    let ranges = local.diverged_wal(state);
    let counted = local
        .wal
        .diverged_commits
        .as_ref()
        .filter(|(of, _)| *of == ranges);
    let commits = counted.and_then(|(_, commits)| *commits);
    if commits == Some(0) || ranges.last().is_none_or(|last| has_consent(input, last)) {
        return false;
    }
    decision.set_state(Role::Replica, MemberState::Fenced, Reason::Revoking);
    if counted.is_none() {
        begin_job(input, JobKind::CountCommits, decision);
        return true;
    }
    decision.why.reason = Some(Reason::DivergedWaiting);
    decision.why.detail = Some(format!("the primary lacks {}", describe(&ranges, commits)));
    match local.tree {
        Tree::Empty if !leave_stopped_while_paused(input, decision) => {
            start_standby(input, None, decision);
        }
        Tree::Standby { .. } if !restart_if_requested(input, decision) => {
            drop_slots(input, decision);
        }
        _ => {}
    }
    true
}

/// Whether a rewind may destroy diverged WAL with this many commits, although it could not be saved.
/// With synchronous replication, they were never acknowledged, or an operator has accepted their loss.
pub fn may_rewind_unsaved(state: &ClusterState, commits: Option<u64>) -> bool {
    let settings = &state.settings;
    commits == Some(0)
        || settings.on_divergence == OnDivergence::Rewind
        || settings.sync_mode != SyncMode::Async
}

fn has_consent(input: &Input<'_>, range: &WalRange) -> bool {
    let state = input.state;
    let demotion = state.source.as_ref().and_then(|it| it.consent.as_ref());
    let mut restores = state
        .journal
        .iter()
        .filter(|it| it.completed_restore().is_some());
    input.local.requests.has_manual_reinit()
        || (state.source.is_none() && restores.any(|it| it.timeline > Some(range.timeline)))
        || demotion.is_some_and(|it| it.covers(range, &state.lineage))
}

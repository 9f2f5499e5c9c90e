//! A member's part in `restore accept`. Restored data follows no upstream, which would replay the
//! changes that it is meant to undo. It is promoted, or else the former data is put back (P19).

use super::control::{begin_job, start_standby, stop};
use super::revoked::detach_and_read_end;
use crate::Reason;
use crate::decide::{Action, Data, Decision, Input, JobKind, StopMode, Tree};
use crate::report::{MemberState, Role};

/// Returns true if a restore decides what happens to the local data.
pub(super) fn reconcile(input: &Input<'_>, decision: &mut Decision) -> bool {
    let (local, state) = (input.local, input.state);
    let is_primary = state
        .primary()
        .is_some_and(|it| input.is_mine(it) && it.epoch > local.epochs.resigned);
    let own = state
        .operations
        .restore()
        .filter(|(it, _)| it.member == input.me.name);
    let swap = match (local.has_restored_data(), own) {
        _ if is_primary || matches!(local.tree, Tree::Primary { .. }) => return false,
        (false, None | Some((_, true))) => return false,
        // The markers of an unfinished rewind or clone would not move aside with the data.
        (false, _) if local.data == Data::Unfinished || local.wal.rewound.is_some() => {
            return false;
        }
        (false, Some((_, false))) => Some(JobKind::InstallRestore),
        (true, None) => Some(JobKind::RevertRestore),
        (true, Some(_)) => None,
    };
    decision.set_state(Role::None, MemberState::Starting, Reason::Restoring);
    if local
        .job
        .as_ref()
        .is_some_and(|job| matches!(job.kind, JobKind::Promote { .. }))
    {
        decision.act(Action::CancelJob);
    }
    match (&local.tree, swap) {
        _ if matches!(local.data, Data::Unknown) && local.tree == Tree::Empty => {}
        // Without a quorum, the state here may be outdated.
        (_, Some(_)) if !input.raft.quorum => decision.why.reason = Some(Reason::NoQuorum),
        (Tree::Standby { .. }, Some(_)) => stop(input, StopMode::Fast, decision),
        (Tree::Empty, Some(job)) => begin_job(input, job, decision),
        (Tree::Standby { .. }, None) => detach_and_read_end(input, decision),
        (Tree::Empty, None) => {
            // An interrupted promotion may have left the data on a later timeline.
            let reached = match &local.data {
                Data::Cluster(data) => Some(data.timeline),
                _ => None,
            };
            start_standby(input, own.map(|(it, _)| it.timeline).max(reached), decision);
        }
        (Tree::Unknown | Tree::Primary { .. }, _) => {}
    }
    true
}

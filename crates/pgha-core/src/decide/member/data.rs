//! Whether the data directory may be used at all, in any phase.

use super::control::stop;
use crate::Reason;
use crate::decide::timers::ELECTION_TIMEOUT;
use crate::decide::{Action, Data, DataCluster, Decision, Input, Job, JobKind, StopMode, Tree};
use crate::report::{MemberState, Role};

/// Returns true while a job replaces the data. No other decision about the data is allowed then, in
/// any phase (P4, P8).
pub(super) fn wait_for_data_replacement(input: &Input<'_>, decision: &mut Decision) -> bool {
    let Some(job) = input.local.data_replacement_job() else {
        return false;
    };
    let member = input.state.members.get(&input.me.name);
    // An operator who stops a member may work on its files next.
    let is_stopped =
        member.is_some_and(|it| it.tags.stopped) && matches!(job.kind, JobKind::Clone { .. });
    if (is_stopped || is_abandoned(input, job)) && !job.cancelled {
        decision.act(Action::CancelJob);
    }
    let (state, reason) = match &job.kind {
        JobKind::Rewind { .. } => (MemberState::Rewinding, Reason::Rewinding),
        JobKind::Clone { .. } => (MemberState::Cloning, Reason::Cloning),
        JobKind::InstallRestore | JobKind::RevertRestore => {
            (MemberState::Starting, Reason::Restoring)
        }
        JobKind::Exchange => (MemberState::Starting, Reason::VersionChanges),
        JobKind::Initialize
        | JobKind::DetachAndReadEnd
        | JobKind::CountCommits
        | JobKind::Promote { .. }
        | JobKind::Checkpoint { .. } => (MemberState::Starting, Reason::Initializing),
    };
    decision.set_state(Role::None, state, reason);
    decision.why.wants_clone = reason == Reason::Cloning && !job.from_repository;
    decision.why.detail = if job.cancelled {
        Some("cancelled: waiting for the job to stop before starting PostgreSQL".to_owned())
    } else {
        job.progress.clone()
    };
    true
}

/// A base backup or rewind ends with its epoch. A clone from the repository outlasts it, unless an
/// election is stuck and may need the old data.
fn is_abandoned(input: &Input<'_>, job: &Job) -> bool {
    match (input.state.primary(), &job.kind) {
        (primary, _) if job.from_repository => {
            primary.is_none() && input.now >= input.since.phase + ELECTION_TIMEOUT
        }
        (Some(record), JobKind::Clone { epoch, .. } | JobKind::Rewind { epoch, .. }) => {
            *epoch != record.epoch
        }
        _ => false,
    }
}

/// Refuses data of another cluster, in every phase, because even a start as a standby would write
/// to it. Returns true if the data is refused.
pub(super) fn refuse_data(input: &Input<'_>, decision: &mut Decision) -> bool {
    let reason = match &input.local.data {
        Data::Unusable(reason) => *reason,
        Data::Cluster(cluster) if is_foreign(input, cluster) => {
            let mine = input.state.system_identifier.unwrap_or_default();
            decision.why.detail = Some(format!(
                "its system identifier is {}, but the cluster's is {mine}",
                cluster.system_identifier
            ));
            Reason::DataForeign
        }
        Data::Unknown | Data::Missing | Data::Unfinished | Data::Cluster(_) => return false,
    };
    match input.local.tree {
        Tree::Standby { .. } => stop(input, StopMode::Fast, decision),
        Tree::Primary { .. } | Tree::Unknown | Tree::Empty => {}
    }
    decision.set_state(Role::None, MemberState::Failed, reason);
    true
}

/// Whether the data belongs to another cluster. Data that this member created during formation and
/// that never served does not, so a clone may replace it. Nor does the data that the cluster had
/// before it became a standby cluster.
fn is_foreign(input: &Input<'_>, cluster: &DataCluster) -> bool {
    let mine = input.state.system_identifier;
    let found = cluster.system_identifier;
    !cluster.never_served
        && mine.is_some_and(|mine| mine != found)
        && !input.state.given_up.contains(&found)
}

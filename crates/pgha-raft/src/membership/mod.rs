//! Membership of the Raft group. One task makes all changes: two at a time can interleave and leave
//! the group in a joint configuration.

mod voters;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::rt::WatchReceiver as _;
use pgha_core::RaftId;
use pgha_core::membership::VOTERS_MAX;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::clock;
use crate::core::{Core, ProposeError};
use crate::membership::voters::{execute, leave_joint_config};
use crate::types::Peer;

/// The result of a membership change.
type Outcome = Result<(), MembershipError>;

/// One change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// A new member that follows without a vote.
    AddLearner(RaftId, Peer),
    /// Promotes a learner to voter, once it has caught up.
    Promote(RaftId),
    /// `new`, which is unknown or a learner, replaces `old` once it has caught up. A member that
    /// lost its store rejoins this way.
    Replace {
        /// The member that leaves; its id is never used again.
        old: RaftId,
        /// The member that takes its place.
        new: RaftId,
        /// Name, store and address of the new member.
        peer: Peer,
    },
    /// Promotes a learner and demotes a voter in one change.
    Swap {
        /// The voter.
        out: RaftId,
        /// The learner, which must catch up first.
        into: RaftId,
    },
    /// Demotes a voter to learner.
    Demote(RaftId),
    /// Makes exactly these members the voters, once they have caught up. The others become learners.
    SetVoters(BTreeSet<RaftId>),
    /// A voter or a learner leaves.
    Remove(RaftId),
}

/// Why a change was refused, or why its outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This member is not the leader, has no quorum, or does not know the outcome.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// No such member.
    #[error("Raft id {0} is not a member")]
    NotMember(RaftId),
    /// Another store has this id already: ids are never used again.
    #[error("Raft id {0} already belongs to a different store")]
    IdTaken(RaftId),
    /// The leader cannot leave, because it is part of its own majority.
    #[error("Raft id {0} is the Raft leader: transfer leadership to another voter first")]
    IsLeader(RaftId),
    /// The group already has the maximum number of voters.
    #[error("the limit of {VOTERS_MAX} voters has been reached: remove one first")]
    TooManyVoters,
    /// Too few of the remaining voters are alive.
    #[error(
        "this change would lose the quorum: of the resulting voters {voters:?}, only {alive:?} are reachable"
    )]
    LosesQuorum {
        /// The voters after the change.
        voters: BTreeSet<RaftId>,
        /// Those of them that answered within the lease.
        alive: BTreeSet<RaftId>,
    },
    /// The new voter has not caught up. It remains a learner and continues to replicate.
    #[error("Raft id {id} did not catch up within {waited:?}; it remains a non-voting learner")]
    Behind {
        /// The new voter.
        id: RaftId,
        /// How long the leader waited for it.
        waited: Duration,
    },
    /// Another change is not committed yet.
    #[error("another membership change is still in progress: {0}")]
    InProgress(String),
}

const INBOX_MAX: usize = 8;
/// How often to check for a joint configuration that a dead leader left behind.
const JOINT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LEAVE_JOINT_TIMEOUT: Duration = Duration::from_secs(2);

struct ChangeRequest {
    change: MembershipChange,
    deadline: Duration,
    done: oneshot::Sender<Outcome>,
}

/// Sends changes to the task that makes them.
#[derive(Clone)]
pub(crate) struct ChangeQueue {
    requests: mpsc::Sender<ChangeRequest>,
}

impl ChangeQueue {
    pub(crate) fn start(core: Arc<Core>) -> (Self, tokio::task::JoinHandle<()>) {
        let (requests, inbox) = mpsc::channel(INBOX_MAX);
        (Self { requests }, tokio::spawn(run(core, inbox)))
    }

    pub(crate) async fn submit(&self, change: MembershipChange, deadline: Duration) -> Outcome {
        let (done, outcome) = oneshot::channel();
        let request = ChangeRequest {
            change,
            deadline,
            done,
        };
        let ended = || ProposeError::Fatal("the membership task exited".to_owned()).into();
        let placed = async {
            self.requests.send(request).await.ok()?;
            outcome.await.ok()
        };
        match timeout(deadline, placed).await {
            Ok(outcome) => outcome.unwrap_or_else(|| Err(ended())),
            Err(_) => Err(ProposeError::TimedOut(deadline).into()),
        }
    }
}

async fn run(core: Arc<Core>, mut inbox: mpsc::Receiver<ChangeRequest>) {
    let mut roles = core.raft.server_metrics();
    loop {
        let joint = roles
            .borrow_and_update()
            .membership_config
            .membership()
            .get_joint_config()
            .len()
            > 1;
        tokio::select! {
            request = inbox.recv() => {
                let Some(ChangeRequest { change, deadline, done }) = request else { return };
                let outcome = match timeout(deadline, execute(&core, &change, deadline)).await {
                    Ok(outcome) => outcome,
                    Err(_) => Err(ProposeError::TimedOut(deadline).into()),
                };
                // The caller may have given up.
                let _ = done.send(outcome);
            }
            () = sleep(JOINT_CHECK_INTERVAL), if joint => {
                let deadline = core.pace(clock::now()).commit_timeout(LEAVE_JOINT_TIMEOUT);
                let _ = timeout(deadline, leave_joint_config(&core)).await;
            }
            changed = roles.changed() => if changed.is_err() { return },
        }
    }
}

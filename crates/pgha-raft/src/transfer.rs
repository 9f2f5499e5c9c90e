//! Transfer of Raft leadership (Raft thesis, 3.10).

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::rt::WatchReceiver as _;
use pgha_core::{Mono, RaftId};
use pgha_proto::v1;
use tokio::time::timeout;
use tonic::Request;

use crate::clock::{self, LEASE};
use crate::core::{Core, ProposeError, check_leadership};
use crate::node::RaftNode;
use crate::types::{LogId, Peer, log_id_to_proto};

/// Timeout of one transfer attempt, in which the target catches up and holds its election. Commands
/// wait meanwhile, including the one that revokes a dead primary's lease.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(400);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Why a leadership transfer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This member is not the leader, or no quorum confirms that it is.
    #[error(transparent)]
    NotLeader(#[from] ProposeError),
    /// The target has no vote.
    #[error("Raft id {0} is not a voter and cannot become Raft leader")]
    NotVoter(RaftId),
    /// The target did not become leader in time. It may still do so.
    #[error("Raft id {to} did not become Raft leader within {waited:?}: {reason}")]
    TimedOut {
        /// The target.
        to: RaftId,
        /// How long this member waited.
        waited: Duration,
        /// The target's last answer.
        reason: String,
    },
}

impl RaftNode {
    /// Transfers Raft leadership to `to`.
    pub async fn transfer_leadership(
        &self,
        to: RaftId,
        deadline: Duration,
    ) -> Result<(), TransferError> {
        let core = &self.core;
        if to == core.transport.me.raft_id && core.is_leader() {
            return Ok(());
        }
        check_leadership(core)?;
        let server = core.server_metrics();
        let membership = server.membership_config.membership();
        let is_voter = membership.voter_ids().any(|id| id == to.0);
        let Some(peer) = membership.get_node(&to.0).filter(|_| is_voter) else {
            return Err(TransferError::NotVoter(to));
        };
        let end = clock::now() + extend_for_election(core, deadline);
        let (core, peer) = (core.clone(), peer.clone());
        let attempts = async move { try_until(&core, to, &peer, end).await };
        let outcome = self.on_own_runtime(attempts).await?;
        outcome.map_err(|reason| TransferError::TimedOut {
            to,
            waited: deadline,
            reason,
        })
    }
}

/// Extends a timeout for the target's catching up, its election and its first entry.
fn extend_for_election(core: &Core, base: Duration) -> Duration {
    let pace = core.pace(clock::now());
    pace.commit_timeout(pace.store_timeout(base))
}

/// Suspends heartbeats until it is dropped. Pings keep the other voters waiting meanwhile.
struct HeartbeatPause<'a>(&'a Core);

impl<'a> HeartbeatPause<'a> {
    fn begin(core: &'a Core) -> Self {
        core.transport.transferring.store(true, Ordering::SeqCst);
        core.raft.runtime_config().heartbeat(false);
        Self(core)
    }
}

impl Drop for HeartbeatPause<'_> {
    fn drop(&mut self) {
        self.0.raft.runtime_config().heartbeat(true);
        self.0.transport.transferring.store(false, Ordering::SeqCst);
    }
}

async fn try_until(core: &Core, to: RaftId, peer: &Peer, end: Mono) -> Result<(), String> {
    let mut reason = "no transfer request was sent".to_owned();
    loop {
        let remaining = end.since(clock::now());
        if remaining.is_zero() {
            return Err(reason);
        }
        let one_try = remaining.min(extend_for_election(core, ATTEMPT_TIMEOUT));
        if let Err(error) = try_once(core, to, peer, one_try).await {
            reason = error;
        }
        match core.server_metrics().current_leader {
            Some(leader) if leader == to.0 => return Ok(()),
            // Another member won the election, and only it could transfer leadership now.
            Some(leader) if leader != core.my_id() => {
                return Err(format!("Raft id {leader} became leader instead"));
            }
            _ => tokio::time::sleep(RETRY_DELAY.min(remaining)).await,
        }
    }
}

/// Makes one transfer attempt.
async fn try_once(core: &Core, to: RaftId, peer: &Peer, remaining: Duration) -> Result<(), String> {
    let end = clock::now() + remaining;
    // Let the target catch up before blocking commands, so that an unreachable target does not
    // delay them.
    wait_for_catch_up(core, to.0, remaining).await?;
    // Block new entries (thesis, 3.10). A target that lacks an entry loses the votes of the members
    // that have it, and this leader would step down before noticing.
    let exclusive = timeout(end.since(clock::now()), core.proposals.write()).await;
    let _exclusive = exclusive.map_err(|_| "an earlier command is still pending".to_owned())?;
    let last = wait_for_catch_up(core, to.0, end.since(clock::now())).await?;
    let remaining = end.since(clock::now());
    let (mut client, identity) = core
        .transport
        .client_for(to.0, peer)
        .map_err(|error| error.to_string())?;
    // Stop heartbeats: voters that run pgha 0.6 briefly refuse votes after each one.
    let _pause = HeartbeatPause::begin(core);
    let mut request = Request::new(v1::ElectRequest {
        identity: Some(identity),
        at_least: last.as_ref().map(log_id_to_proto),
    });
    request.set_timeout(remaining);
    let refusal = match timeout(remaining, client.elect(request)).await {
        Ok(Ok(reply)) => {
            let reply = reply.into_inner();
            (!reply.started).then_some(reply.reason)
        }
        Ok(Err(status)) => Some(status.message().to_owned()),
        Err(_) => Some(format!("no response within {remaining:?}")),
    };
    if let Some(reason) = refusal {
        return Err(reason);
    }
    let mut roles = core.raft.server_metrics();
    let decided = roles.wait_until(|server| {
        server.state != ServerState::Leader && server.current_leader.is_some()
    });
    // The new leader's vote or first append reveals the winner. If neither arrives, the next
    // attempt finds out.
    let first_append = core.pace(clock::now()).store_timeout(LEASE / 2);
    let _ = timeout(remaining.min(first_append), decided).await;
    Ok(())
}

/// Waits until the target has everything that is in this leader's log now. Later entries do not
/// count: under a steady flow of commands no target would ever have them all.
async fn wait_for_catch_up(
    core: &Core,
    to: u64,
    remaining: Duration,
) -> Result<Option<LogId>, String> {
    let last = core.store.log_bounds().1;
    let mut progress = core.raft.data_metrics();
    let waited = progress.wait_until(|metrics| {
        let replication = metrics.replication.as_ref();
        replication.is_some_and(|matching| matching.get(&to).copied().flatten() >= last)
    });
    match timeout(remaining, waited).await {
        Ok(Ok(_)) => Ok(last),
        Ok(Err(_)) => Err("Raft has stopped on this member".to_owned()),
        Err(_) => Err(format!(
            "it did not catch up with the Raft log within {remaining:?}"
        )),
    }
}

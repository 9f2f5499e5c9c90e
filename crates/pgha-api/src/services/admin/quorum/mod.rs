//! Quorum recovery: lets one member continue after the quorum is permanently lost. Shows the
//! member's state, checks whether it may continue, and runs the recovery. Each member answers for
//! itself.

mod obstacle;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::state::PrimaryRecord;
use pgha_core::{Fitness, Lsn, MemberName, Phase};
use pgha_node::context::{Context, Joined, wall_clock};
use pgha_node::operations::sanitize_requester;
use pgha_node::peers::{HELLO_TIMEOUT, ask_peers};
use pgha_proto::v1;
use pgha_raft::{RecoverError, RoleView, StateView};
use pgha_runtime::restart;
use tonic::Status;

use obstacle::obstacle;

pub(super) use self::view::view;

fn current_views(joined: &Joined) -> (Arc<StateView>, RoleView) {
    let view = joined.raft.state().borrow().clone();
    let role = joined.raft.role().borrow().clone();
    (view, role)
}

fn leader(role: &RoleView) -> Option<String> {
    let leader = role.leader.as_ref().filter(|_| role.quorum_fresh);
    leader.map(|leader| leader.name.0.clone())
}

type HelloReplies = BTreeMap<MemberName, Option<v1::HelloReply>>;

/// Sends a hello to the address of every other member.
async fn probe_peers(joined: &Joined, view: &StateView) -> HelloReplies {
    let others = view.state.members.iter();
    let others = others.filter(|(name, _)| *name != joined.peers.me());
    let others = others.map(|(name, member)| (name.clone(), member.addresses.raft.clone()));
    ask_peers(
        &others.collect(),
        &v1::HelloRequest::default(),
        HELLO_TIMEOUT,
    )
    .await
}

/// Whether this member's data is fit for a primary. `None` if no job has read the data. A replica
/// that follows a primary was checked before it began to.
fn fitness(joined: &Joined, view: &StateView) -> Option<Fitness> {
    let position = joined.published.borrow().position.clone()?;
    Some(view.state.fitness(joined.peers.me(), &position))
}

/// How far the last primary had flushed its WAL, as far as it reported that to this member.
fn last_reported_lsn(joined: &Joined, view: &StateView) -> Option<Lsn> {
    let record = last_primary(view)?;
    let timing = view.state.settings.lease();
    joined.grants.view(record.epoch, timing).flush_lsn
}

fn last_primary(view: &StateView) -> Option<&PrimaryRecord> {
    match &view.state.phase {
        Phase::Primary(record) => Some(record),
        Phase::Revoked(revoked) => revoked.previous.as_ref(),
        Phase::Empty | Phase::Bootstrap { .. } => None,
    }
}

/// Lets the reply be sent before this process is replaced.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// Limit for the whole recovery. The next process finds the old store or the new one, as after a
/// kill.
const RECOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks the request against the current state, recovers the quorum, and restarts the process.
pub(super) async fn recover(
    context: &Context,
    joined: &Joined,
    request: v1::RecoverQuorumRequest,
) -> Result<v1::RecoverQuorumReply, Status> {
    let (view, role) = current_views(joined);
    let (state, me) = (&view.state, &context.node.config.name);
    let refused = |text: String| Err(Status::failed_precondition(text));
    if request.cluster_id != state.cluster_id.0 {
        return refused(format!(
            "this is cluster {}, but the request is for cluster {}",
            state.cluster_id, request.cluster_id
        ));
    }
    if request.survivor != me.0 {
        return refused(format!(
            "this member is {me}, but the request is for {}: connect directly to the surviving member",
            request.survivor
        ));
    }
    if request.generation != state.generation.0 {
        return refused(format!(
            "the cluster is at generation {}, but you confirmed generation {}: review its current state and try again",
            state.generation, request.generation
        ));
    }
    let answers = probe_peers(joined, &view).await;
    if let Some(obstacle) = obstacle(context, joined, &view, &role, &answers) {
        return refused(obstacle);
    }
    tracing::warn!(
        cluster_id = %state.cluster_id,
        "recovering quorum with {me} alone: an operator confirmed that the other members are permanently lost"
    );
    let raft = Arc::clone(&joined.raft);
    // Persist the last primary's flush position, which the next process would not know.
    let last_reported = last_reported_lsn(joined, &view);
    let by = sanitize_requester(&request.by);
    // In a task of its own: the client may go away, and half a recovery is useless.
    let work = tokio::spawn(async move {
        // The recovery first shuts down Raft in this process. If a disk hangs, the process must not
        // stay without Raft, so it restarts after the timeout.
        let recovery = raft.recover(by, wall_clock(), last_reported);
        let outcome = tokio::time::timeout(RECOVER_TIMEOUT, recovery).await;
        let outcome = outcome.unwrap_or(Err(RecoverError::TimedOut(RECOVER_TIMEOUT)));
        if !outcome.as_ref().is_err_and(RecoverError::is_refusal) {
            tokio::spawn(async {
                tokio::time::sleep(RESTART_DELAY).await;
                restart::reexec();
            });
        }
        outcome
    });
    let outcome = work.await;
    let outcome = outcome.map_err(|error| Status::unknown(error.to_string()))?;
    match outcome {
        Ok(recovered) => {
            let (generation, epoch) = (recovered.generation, recovered.epoch);
            tracing::warn!(%generation, %epoch, "quorum recovery written to disk");
            Ok(v1::RecoverQuorumReply {
                generation: generation.0,
                epoch: epoch.0,
            })
        }
        Err(error) if error.is_refusal() => refused(error.to_string()),
        Err(error) => {
            tracing::error!(%error, "could not recover quorum");
            Err(Status::unknown(error.to_string()))
        }
    }
}

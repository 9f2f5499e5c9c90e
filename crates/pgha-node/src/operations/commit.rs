//! Writes the records of operations to the Raft log.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::operation::{Change, Operation, Outcome, OutcomeKind, Record, Update};
use pgha_core::{ClusterState, Command, Level, Refusal};
use pgha_proto::{OPERATION_HEADER, v1};
use tokio::time::{sleep, timeout};
use tonic::metadata::MetadataMap;
use tonic::{Code, Response, Status};

use super::{describe, requested};
use crate::context::{Joined, Node, PROPOSE_TIMEOUT, wall_clock};
use crate::rpc::{RefusalCode, Refused, has_reason, is_outcome_unknown, reason_of, with_leader};

/// These operations only wait for a change to take effect, so a conflicting one queues behind them.
const BRIEF_KINDS: [&str; 4] = ["stop", "start", "demote_cluster", "promote_cluster"];
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for the Raft leader to answer, beyond that for its proposal.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const LEVEL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Refuses a change while the cluster is below [`Level::OLDEST`], where it would be applied by the
/// rules of an old release. Waits briefly, because the Raft leader raises the level first.
pub async fn check_level(joined: &Joined) -> Result<(), Status> {
    let mut state = joined.raft.state();
    let raised = state.wait_for(|view| view.state.level >= Level::OLDEST);
    let _ = timeout(LEVEL_TIMEOUT, raised).await;
    let level = state.borrow().state.level;
    if level >= Level::OLDEST {
        return Ok(());
    }
    let text = format!(
        "the cluster is at feature level {level}, but changes need level {}: start a majority of \
         the voters with this version of pgha, and see `pgha-ctl status`",
        Level::OLDEST
    );
    Err(Refused::because(RefusalCode::VersionTooOld, text).into())
}

/// The record of an operation that consists of one change.
pub fn record_of(joined: &Joined, state: &ClusterState, by: &str, change: &Change) -> Record {
    let record = Record {
        members: describe::member(change).cloned().into_iter().collect(),
        ..requested(by).record(describe::kind(change), &describe::change(change))
    };
    joined
        .latest_reports()
        .view(state)
        .plan_change(record, change)
}

/// Commits an update on the Raft leader.
pub async fn propose(joined: &Joined, update: Update) -> Result<(), Status> {
    propose_command(joined, Command::Track(Box::new(update))).await
}

/// Commits a change without a record on the Raft leader.
pub async fn propose_change(joined: &Joined, change: Operation) -> Result<(), Status> {
    propose_command(joined, Command::Operation(change)).await
}

async fn propose_command(joined: &Joined, command: Command) -> Result<(), Status> {
    check_level(joined).await?;
    match joined.raft.propose(command, PROPOSE_TIMEOUT).await {
        Ok(Ok(()) | Err(Refusal::Unchanged)) => Ok(()),
        Ok(Err(Refusal::Conflict(text))) => {
            Err(Refused::because(RefusalCode::Conflict, text).into())
        }
        Ok(Err(refusal)) => Err(Status::failed_precondition(refusal.to_string())),
        Err(error) if error.is_outcome_unknown() => {
            Err(Status::deadline_exceeded(error.to_string()))
        }
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

/// Commits an update from any member.
pub async fn commit(node: &Node, update: &Update) -> Result<(), Status> {
    let attempt = || async {
        let Some(leader) = node.leader().await? else {
            propose(node.require_joined()?, update.clone()).await?;
            return Ok(Response::new(v1::Nothing {}));
        };
        // The Raft leader may run 0.6.0, which does not check.
        check_level(node.require_joined()?).await?;
        let request = v1::TrackRequest {
            identity: None,
            update: serde_json::to_string(update).unwrap_or_default(),
        };
        let answer = timeout(PROPOSE_TIMEOUT + ANSWER_TIMEOUT, leader.forward(request)).await;
        answer.map_err(|_| Status::deadline_exceeded("the Raft leader did not respond"))?
    };
    match with_leader(attempt).await {
        // An update is applied at most once, so the next leader can be asked.
        Err(first) if is_outcome_unknown(&first) => {
            with_leader(attempt).await.map(drop).map_err(|_| first)
        }
        result => result.map(drop),
    }
}

/// Commits a change that pgha makes itself, from any member.
pub async fn commit_own(node: &Node, change: Change) -> Result<(), Status> {
    let joined = node.require_joined()?;
    let view = joined.raft.state().borrow().clone();
    let record = record_of(joined, &view.state, "pgha", &change);
    commit(node, &Update::start(record, Some(change))).await
}

/// Waits for a brief operation that is in the way. Returns true if there was one.
pub async fn queue(joined: &Joined, record: &Record) -> bool {
    let is_behind = |state: &ClusterState| {
        state
            .operations
            .conflict(record)
            .is_some_and(|other| BRIEF_KINDS.contains(&other.kind.as_str()))
    };
    let mut state = joined.raft.state();
    let waits = is_behind(&state.borrow().state);
    let _ = timeout(
        QUEUE_TIMEOUT,
        state.wait_for(|view| !is_behind(&view.state)),
    )
    .await;
    waits
}

/// Refuses a conflict as far as this member knows of it. Only the commit decides for certain.
pub async fn check_conflict(joined: &Joined, record: &Record) -> Result<(), Refused> {
    /// The client may have learned of the end of its last operation from another member.
    const APPLY_TIMEOUT: Duration = Duration::from_millis(300);
    queue(joined, record).await;
    let mut state = joined.raft.state();
    let _ = timeout(
        APPLY_TIMEOUT,
        state.wait_for(|view| view.state.operations.conflict(record).is_none()),
    )
    .await;
    let view = state.borrow();
    view.state
        .operations
        .conflict(record)
        .map_or(Ok(()), |other| Err(other.as_obstacle().into()))
}

/// Starts an operation. If the result is unknown, the error names the operation to look for.
pub async fn start(node: &Node, record: &Record) -> Result<(), Status> {
    queue(node.require_joined()?, record).await;
    let started = commit(node, &Update::start(record.clone(), None)).await;
    started.map_err(|status| name_if_unknown(status, record))
}

/// Adds the operation's id to an error after which it may run nevertheless.
pub fn name_if_unknown(mut status: Status, record: &Record) -> Status {
    if is_outcome_unknown(&status) {
        add_id(status.metadata_mut(), record);
    }
    status
}

/// Records the outcome of work that this process did. Keeps trying in the background if that takes
/// long, because the operation would otherwise seem to run for as long as this process.
pub async fn end(node: &Arc<Node>, record: &Record, outcome: Outcome) {
    let outcome = Some(outcome.shortened());
    let update = Update {
        at: wall_clock(),
        ..Update::start(
            Record {
                outcome,
                ..record.clone()
            },
            None,
        )
    };
    let has_quorum = node
        .joined()
        .is_some_and(|it| it.raft.role().borrow().quorum_fresh);
    let node = Arc::clone(node);
    let committed = tokio::spawn(async move {
        loop {
            let error = commit(&node, &update).await.err();
            let message = error.as_ref().map(Status::message);
            let delay = (node.findings).attempted("record the outcome of an operation", message);
            if error.is_none() {
                return;
            }
            sleep(delay.max(RETRY_INTERVAL)).await;
        }
    });
    if has_quorum {
        let _ = timeout(PROPOSE_TIMEOUT, committed).await;
    }
}

/// Records a refusal where the cluster can, and returns it with the operation's id.
pub async fn refuse(node: &Node, record: &Record, mut status: Status) -> Status {
    // The request is repeated after `Unavailable`.
    let is_final = !is_outcome_unknown(&status) && status.code() != Code::Unavailable;
    let can_record = |joined: &Joined| joined.raft.role().borrow().quorum_fresh;
    if !is_final
        || has_reason(&status, RefusalCode::NoQuorum)
        || !node.joined().is_some_and(can_record)
    {
        return status;
    }
    let outcome = Some(as_refusal(&status).shortened());
    let update = Update::start(
        Record {
            outcome,
            steps: Vec::new(),
            ..record.clone()
        },
        None,
    );
    if let Ok(Ok(())) = timeout(ANSWER_TIMEOUT, commit(node, &update)).await {
        add_id(status.metadata_mut(), record);
    }
    status
}

/// The outcome for an error that changed nothing.
pub fn as_refusal(status: &Status) -> Outcome {
    Outcome {
        kind: OutcomeKind::Refused,
        reason: Some(reason_of(status).to_owned()),
        text: status.message().to_owned(),
    }
}

/// A reply that names its operation.
pub fn reply<T>(record: &Record, reply: T) -> Response<T> {
    let mut response = Response::new(reply);
    add_id(response.metadata_mut(), record);
    response
}

fn add_id(metadata: &mut MetadataMap, record: &Record) {
    if let Ok(id) = record.id.as_str().parse() {
        metadata.insert(OPERATION_HEADER, id);
    }
}

//! An operation whose work is done by this process, such as a backup. The Raft leader ends it if
//! the process disappears.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::ClusterState;
use pgha_core::operation::{Outcome, Record, Step};
use pgha_core::steps::task::{is_final, reported_outcome, stop_reason};
use pgha_proto::v1::outcome::Kind;
use tokio::time::timeout;
use tonic::{Response, Status};

use super::{commit, local_operations};
use crate::context::Node;
use crate::rpc::progress::{ProgressSender, send_accepted, send_outcome, send_result};
use crate::rpc::{RefusalCode, has_reason, is_outcome_unknown};

/// How long a finished task waits for a quorum to record its outcome.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// A running task. It must be ended with [`Task::finish`] or [`Task::run`].
#[must_use]
pub struct Task {
    node: Arc<Node>,
    record: Record,
    /// The start may be in the Raft log, so that the Raft leader can end the task too.
    is_watched: bool,
}

/// Whether the work of a task can be abandoned halfway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancelable {
    Yes,
    No,
}

impl Task {
    /// Records the start. A task without locks also runs without a quorum, and is recorded later.
    pub async fn start(
        node: &Arc<Node>,
        mut record: Record,
        cancelable: Cancelable,
    ) -> Result<Self, Status> {
        record.steps = vec![Step::Task {
            member: node.config.name.clone(),
            nonce: node.nonce,
            is_cancelable: cancelable == Cancelable::Yes,
        }];
        let started = commit::start(node, &record).await;
        let is_watched = started.as_ref().err().is_none_or(is_outcome_unknown);
        let task = Self {
            node: Arc::clone(node),
            record,
            is_watched,
        };
        let record = &task.record;
        match started {
            Err(status) if has_reason(&status, RefusalCode::Conflict) => {
                return Err(commit::refuse(node, record, status).await);
            }
            Err(status) if !record.locks.is_empty() => {
                // The start may have been committed nevertheless.
                commit::end(node, record, commit::as_refusal(&status)).await;
                return Err(status);
            }
            Err(_) => local_operations::record_start(node, record).await,
            Ok(()) => {}
        }
        tracing::info!(by = record.by, operation = %record.id, "operator command: {}", record.title);
        Ok(task)
    }

    /// The id that clients can follow.
    pub fn id(&self) -> String {
        self.record.id.to_string()
    }

    /// Why the work should stop.
    pub fn stop_reason(&self) -> Option<Outcome> {
        self.stop_reason_in(&self.node.joined()?.raft.state().borrow().state)
    }

    fn stop_reason_in(&self, state: &ClusterState) -> Option<Outcome> {
        stop_reason(state, &self.record.id, &self.node.config.name)
    }

    async fn wait_for_stop(&self) -> Option<Outcome> {
        if !matches!(
            self.record.step(),
            Some(Step::Task {
                is_cancelable: true,
                ..
            })
        ) {
            return None;
        }
        let mut state = self.node.joined()?.raft.state();
        let view = state
            .wait_for(|view| self.stop_reason_in(&view.state).is_some())
            .await
            .ok()?;
        self.stop_reason_in(&view.state)
    }

    /// Records the outcome, and returns what to tell the client. An error means that the cluster
    /// may record another.
    pub async fn finish(&self, outcome: &Outcome) -> Result<Outcome, Status> {
        let (id, name) = (&self.record.id, &self.node.config.name);
        let mut state = self.node.require_joined()?.raft.state();
        let outcome = reported_outcome(&state.borrow().state, name, outcome);
        commit::end(&self.node, &self.record, outcome.clone()).await;
        let recorded = state.wait_for(|it| !self.is_watched || is_final(&it.state, id, &outcome));
        if matches!(timeout(RECORD_TIMEOUT, recorded).await, Ok(Ok(_))) {
            return Ok(outcome);
        }
        let text = format!("{}, but the cluster has not recorded that", outcome.text);
        let status = Status::deadline_exceeded(text);
        Err(commit::name_if_unknown(status, &self.record))
    }

    /// A reply that names this operation.
    pub fn reply<T>(&self, reply: T) -> Response<T> {
        commit::reply(&self.record, reply)
    }

    /// Runs `work`, which is dropped if the task is canceled. Records the outcome, then sends it.
    pub async fn run(
        self,
        sender: &ProgressSender,
        work: impl Future<Output = impl Into<Outcome>>,
    ) -> Outcome {
        send_accepted(
            sender,
            Some(self.id()),
            format!("{} started", self.record.title),
        );
        let outcome = tokio::select! {
            result = work => result.into(),
            Some(outcome) = self.wait_for_stop() => outcome,
        };
        match self.finish(&outcome).await {
            Ok(reported) => send_result(sender, Some(self.id()), reported, None).await,
            Err(why) => send_outcome(sender, Kind::TimedOut, why.message().to_owned()).await,
        }
        outcome
    }
}

//! An operation whose work is done by this process, such as a backup. The Raft leader ends it if
//! the process disappears.

use std::sync::Arc;

use pgha_core::ClusterState;
use pgha_core::operation::{Outcome, Record, Step};
use pgha_core::steps::task::{reported_outcome, stop_reason};
use tonic::{Response, Status};

use super::{commit, local_operations};
use crate::context::Node;
use crate::rpc::progress::{ProgressSender, send_accepted, send_result};
use crate::rpc::{RefusalCode, has_reason};

/// A running task. It must be ended with [`Task::finish`] or [`Task::run`].
#[must_use]
pub struct Task {
    node: Arc<Node>,
    record: Record,
    is_recorded: bool,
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
        let is_recorded = commit::are_recorded(node.require_joined()?);
        let task = Self {
            node: Arc::clone(node),
            record,
            is_recorded,
        };
        let record = &task.record;
        let started = match is_recorded {
            true => Some(commit::start(node, record).await),
            false => None,
        };
        match started {
            Some(Err(status)) if has_reason(&status, RefusalCode::Conflict) => {
                return Err(commit::refuse(node, record, status).await);
            }
            Some(Err(status)) if !record.locks.is_empty() => {
                // The start may have been committed nevertheless.
                task.finish(commit::as_refusal(&status)).await;
                return Err(status);
            }
            None | Some(Err(_)) if record.locks.is_empty() => {
                local_operations::record_start(node, record).await;
            }
            _ => {}
        }
        tracing::info!(by = record.by, operation = %record.id, "operator command: {}", record.title);
        Ok(task)
    }

    /// The id that clients can follow.
    pub fn id(&self) -> Option<String> {
        self.is_recorded.then(|| self.record.id.to_string())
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

    /// Records the outcome.
    pub async fn finish(&self, outcome: Outcome) {
        if self.is_recorded {
            commit::end(&self.node, &self.record, outcome).await;
        }
    }

    /// A reply that names this operation.
    pub fn reply<T>(&self, reply: T) -> Response<T> {
        commit::reply(self.is_recorded.then_some(&self.record), reply)
    }

    /// Runs `work`, which is dropped if the task is canceled. Records the outcome, then sends it.
    pub async fn run(
        self,
        sender: &ProgressSender,
        work: impl Future<Output = impl Into<Outcome>>,
    ) -> Outcome {
        send_accepted(sender, self.id(), format!("{} started", self.record.title));
        let outcome = tokio::select! {
            result = work => result.into(),
            Some(outcome) = self.wait_for_stop() => outcome,
        };
        let name = &self.node.config.name;
        let reported = match self.node.joined() {
            Some(joined) => reported_outcome(&joined.raft.state().borrow().state, name, &outcome),
            None => outcome.clone(),
        };
        self.finish(reported.clone()).await;
        send_result(sender, self.id(), reported, None).await;
        outcome
    }
}

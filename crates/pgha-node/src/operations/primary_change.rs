//! Routes a switchover or manual failover to the Raft leader, even if the leadership moves
//! meanwhile.

use std::sync::Arc;
use std::time::Duration;

use pgha_proto::v1::outcome::Kind;
use pgha_proto::{OPERATION_HEADER, v1};
use tokio::sync::mpsc;
use tonic::{Code, Response, Status, Streaming};

use super::follow::follow;
use super::switchover::{fail_over, switch_over};
use super::{commit, requested, timeout_or_default_ms};
use crate::context::{Node, PeerConnection};
use crate::rpc::progress::{
    ProgressSender, ProgressStream, progress_response, send_final, send_result,
};
use crate::rpc::{RpcResult, is_outcome_unknown, unknown_if_unanswered};

/// The Raft leadership moves once after a change of primary. If it keeps moving, an operator has to
/// investigate first.
const LEADERS_MAX: usize = 3;
/// The Raft leader accepts an operation at once, and reports its progress later.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);
const PROGRESS_MAX: usize = 32;

/// A change of primary requested by an operator.
#[derive(Clone, Debug)]
pub enum PrimaryChange {
    Failover(v1::FailoverRequest),
    Switchover(v1::SwitchoverRequest),
}

impl PrimaryChange {
    async fn submit(self, leader: PeerConnection) -> Result<Streaming<v1::Progress>, Status> {
        let answer = async {
            match self {
                Self::Failover(request) => leader.forward(request).await,
                Self::Switchover(request) => leader.forward(request).await,
            }
        };
        let answer = tokio::time::timeout(ACCEPT_TIMEOUT, answer).await;
        let answer = answer.unwrap_or_else(|_| {
            let text = format!(
                "the Raft leader did not respond within {ACCEPT_TIMEOUT:?}, but the command may \
                 still take effect: check `pgha-ctl status`"
            );
            Err(Status::deadline_exceeded(text))
        });
        answer
            .map(Response::into_inner)
            .map_err(unknown_if_unanswered)
    }

    /// How long the client waits.
    fn limit(&self) -> Duration {
        Duration::from_millis(timeout_or_default_ms(match self {
            Self::Failover(request) => request.timeout_ms,
            Self::Switchover(request) => request.timeout_ms,
        }))
    }

    /// Starts the change on the Raft leader, and returns its progress.
    pub async fn request(self, node: &Arc<Node>) -> RpcResult<ProgressStream> {
        let forwarded = match node.leader().await? {
            Some(leader) => Some(self.clone().submit(leader).await?),
            None => None,
        };
        let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
        let node = Arc::clone(node);
        tokio::spawn(async move {
            let result = match forwarded {
                Some(stream) => self.relay(&node, stream, &sender).await,
                None => self.execute(&node, &sender).await,
            };
            if let Err(status) = result {
                self.send_error(&node, status, &sender).await;
            }
        });
        Ok(progress_response(receiver))
    }

    async fn execute(&self, node: &Node, sender: &ProgressSender) -> Result<(), Status> {
        let mut leaders = 1;
        loop {
            let result = match self.clone() {
                Self::Failover(request) => fail_over(node, request, self.limit(), sender).await,
                Self::Switchover(request) => switch_over(node, request, self.limit(), sender).await,
            };
            match result {
                // This member is no longer the Raft leader, and wrote nothing.
                Err(status) if status.code() == Code::Unavailable && leaders < LEADERS_MAX => {
                    leaders += 1;
                }
                result => return result,
            }
            if let Some(leader) = node.leader().await? {
                return self
                    .relay(node, self.clone().submit(leader).await?, sender)
                    .await;
            }
        }
    }

    /// Passes the Raft leader's messages on. Once the operation is recorded, this member follows it
    /// itself, and no longer depends on that leader.
    async fn relay(
        &self,
        node: &Node,
        mut stream: Streaming<v1::Progress>,
        sender: &ProgressSender,
    ) -> Result<(), Status> {
        loop {
            let message = tokio::select! {
                message = stream.message() => message,
                // The client has gone, and the Raft leader may never send another message.
                () = sender.closed() => return Ok(()),
            };
            let lost = |status: Status| {
                Status::unknown(format!(
                    "lost the connection to the Raft leader: {}",
                    status.message()
                ))
            };
            let Some(progress) = message.map_err(lost)? else {
                return Ok(());
            };
            let running = progress
                .operation
                .clone()
                .filter(|_| progress.outcome.is_none());
            let _ = sender.send(Ok(progress)).await;
            if let Some(id) = running {
                drop(stream);
                follow(node.require_joined()?, &id.into(), self.limit(), sender).await;
                return Ok(());
            }
        }
    }

    async fn send_error(&self, node: &Node, mut status: Status, sender: &ProgressSender) {
        let (kind, by, to, is_dry_run) = match self {
            Self::Failover(it) => ("failover", &it.by, Some(it.to.as_str()), it.dry_run),
            Self::Switchover(it) => ("switchover", &it.by, it.to.as_deref(), it.dry_run),
        };
        if !is_dry_run {
            let title = to.map_or_else(|| kind.to_owned(), |to| format!("{kind} to {to}"));
            status = commit::refuse(node, &requested(by).record(kind, &title), status).await;
        }
        let id = status.metadata().get(OPERATION_HEADER);
        let operation = id.and_then(|id| Some(id.to_str().ok()?.to_owned()));
        if !is_outcome_unknown(&status) {
            return send_result(sender, operation, commit::as_refusal(&status), None).await;
        }
        let outcome = v1::Outcome {
            kind: Kind::TimedOut.into(),
            text: status.message().to_owned(),
            ..v1::Outcome::default()
        };
        send_final(sender, operation, outcome).await;
    }
}

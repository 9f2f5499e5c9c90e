//! Routes a switchover or manual failover to the Raft leader, even if the leadership moves
//! meanwhile.

use std::sync::Arc;
use std::time::Duration;

use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use tokio::sync::mpsc;
use tonic::{Response, Status, Streaming};

use super::switchover::{ChangeError, fail_over, switch_over};
use crate::context::{Node, PeerConnection};
use crate::rpc::RpcResult;
use crate::rpc::progress::{
    ProgressSender, ProgressStream, progress_response, send_outcome, send_refusal,
};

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
        answer.map(Response::into_inner)
    }

    /// Starts the change on the Raft leader, and returns its progress.
    pub async fn request(self, node: &Arc<Node>) -> RpcResult<ProgressStream> {
        if let Some(leader) = node.leader().await? {
            let stream = self.submit(leader).await?;
            return Ok(Response::new(Box::pin(stream)));
        }
        let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
        let node = Arc::clone(node);
        tokio::spawn(async move { self.execute(&node, &sender).await });
        Ok(progress_response(receiver))
    }

    async fn execute(self, node: &Node, sender: &ProgressSender) {
        let mut moved = String::new();
        for _ in 0..LEADERS_MAX {
            let done = match self.clone() {
                Self::Failover(request) => fail_over(node, request, sender).await,
                Self::Switchover(request) => switch_over(node, request, sender).await,
            };
            match done {
                Ok(()) => return,
                Err(ChangeError::LeaderChanged(text)) => moved = text,
                Err(ChangeError::Refused(why)) => return send_refusal(sender, why).await,
                Err(ChangeError::Unknown(text)) => {
                    return send_outcome(sender, Kind::TimedOut, text, None).await;
                }
            }
            match node.leader().await {
                // The leadership moved back to this member.
                Ok(None) => {}
                Ok(Some(leader)) => return forward(self, leader, sender).await,
                Err(status) => moved = status.message().to_owned(),
            }
        }
        send_refusal(sender, moved.into()).await;
    }
}

async fn forward(change: PrimaryChange, leader: PeerConnection, sender: &ProgressSender) {
    let mut stream = match change.submit(leader).await {
        Ok(stream) => stream,
        Err(status) => {
            let _ = sender.send(Err(status)).await;
            return;
        }
    };
    loop {
        let message = tokio::select! {
            message = stream.message() => message,
            // The client has gone, and the Raft leader may never send another message.
            () = sender.closed() => return,
        };
        let message = match message {
            Ok(Some(progress)) => Ok(progress),
            Ok(None) => return,
            Err(status) => Err(status),
        };
        let last = message.is_err();
        if sender.send(message).await.is_err() || last {
            return;
        }
    }
}

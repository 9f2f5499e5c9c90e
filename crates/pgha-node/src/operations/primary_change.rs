//! Routes a switchover or manual failover to the Raft leader, even if the leadership moves
//! meanwhile.

use std::sync::Arc;
use std::time::Duration;

use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use tokio::sync::mpsc;
use tonic::{Response, Status, Streaming};

use super::switchover::{NotDone, fail_over, switch};
use crate::context::{Node, OtherMember};
use crate::rpc::Answer;
use crate::rpc::progress::{Progressing, Sender, events, outcome, refused};

/// The Raft leadership moves once after a change of primary. If it keeps moving, an operator has to
/// investigate first.
const LEADERS_MAX: usize = 3;
/// The Raft leader accepts an operation at once, and reports its progress later.
const ACCEPTED_MAX: Duration = Duration::from_secs(5);
const PROGRESS_MAX: usize = 32;

/// A change of primary requested by an operator.
#[derive(Clone, Debug)]
pub enum PrimaryChange {
    Failover(v1::FailoverRequest),
    Switchover(v1::SwitchoverRequest),
}

impl PrimaryChange {
    async fn submit(self, leader: OtherMember) -> Result<Streaming<v1::Progress>, Status> {
        let answer = async {
            match self {
                Self::Failover(request) => leader.forward(request).await,
                Self::Switchover(request) => leader.forward(request).await,
            }
        };
        let answer = tokio::time::timeout(ACCEPTED_MAX, answer).await;
        let answer = answer.unwrap_or_else(|_| {
            let text = format!(
                "the Raft leader has not answered within {ACCEPTED_MAX:?} and may carry the order out yet: see \
                 `pgha-ctl status`"
            );
            Err(Status::deadline_exceeded(text))
        });
        answer.map(Response::into_inner)
    }

    /// Starts the change on the Raft leader, and returns its progress.
    pub async fn request(self, node: &Arc<Node>) -> Answer<Progressing> {
        if let Some(leader) = node.leader().await? {
            let stream = self.submit(leader).await?;
            return Ok(Response::new(Box::pin(stream)));
        }
        let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
        let node = Arc::clone(node);
        tokio::spawn(async move { self.carry_out(&node, &sender).await });
        Ok(events(receiver))
    }

    async fn carry_out(self, node: &Node, sender: &Sender) {
        let mut moved = String::new();
        for _ in 0..LEADERS_MAX {
            let done = match self.clone() {
                Self::Failover(request) => fail_over(node, request, sender).await,
                Self::Switchover(request) => switch(node, request, sender).await,
            };
            match done {
                Ok(()) => return,
                Err(NotDone::Moved(text)) => moved = text,
                Err(NotDone::Refused(why)) => return refused(sender, why).await,
                Err(NotDone::Unknown(text)) => {
                    return outcome(sender, Kind::TimedOut, text, None).await;
                }
            }
            match node.leader().await {
                // The leadership moved back to this member.
                Ok(None) => {}
                Ok(Some(leader)) => return pass_on(self, leader, sender).await,
                Err(status) => moved = status.message().to_owned(),
            }
        }
        refused(sender, moved.into()).await;
    }
}

async fn pass_on(order: PrimaryChange, leader: OtherMember, sender: &Sender) {
    let mut stream = match order.submit(leader).await {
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

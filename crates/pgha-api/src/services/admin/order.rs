//! Brings an operator's order to the Raft leader, even if the leadership moves meanwhile.

use std::time::Duration;

use pgha_node::context::OtherMember;
use pgha_node::rpc::Answer;
use pgha_node::rpc::progress::{Progressing, Sender, events, outcome, refused};
use pgha_proto::v1;
use pgha_proto::v1::admin_client::AdminClient;
use pgha_proto::v1::outcome::Kind;
use tokio::sync::mpsc;
use tonic::{Response, Status, Streaming};

use super::AdminService;
use super::change::NotDone;

/// The Raft leadership moves once after a change of primary. If it goes on moving, an operator has to look
/// first.
const LEADERS_MAX: usize = 3;
/// The Raft leader answers an order at once, and reports its progress later.
const ACCEPTED_MAX: Duration = Duration::from_secs(5);
const PROGRESS_MAX: usize = 32;

/// A change of primary that an operator orders.
#[derive(Clone, Debug)]
pub(super) enum PrimaryChange {
    Failover(v1::FailoverRequest),
    Switchover(v1::SwitchoverRequest),
}

impl PrimaryChange {
    async fn submit(self, leader: OtherMember) -> Result<Streaming<v1::Progress>, Status> {
        let passed_on_by = Some(leader.identity);
        let mut client = AdminClient::new(leader.channel);
        let answer = async {
            match self {
                Self::Failover(request) => {
                    let request = v1::FailoverRequest {
                        passed_on_by,
                        ..request
                    };
                    client.failover(request).await
                }
                Self::Switchover(request) => {
                    let request = v1::SwitchoverRequest {
                        passed_on_by,
                        ..request
                    };
                    client.switchover(request).await
                }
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
}

impl AdminService {
    pub(super) async fn order(&self, order: PrimaryChange) -> Answer<Progressing> {
        if let Some(leader) = self.leader().await? {
            let stream = order.submit(leader).await?;
            return Ok(Response::new(Box::pin(stream)));
        }
        let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
        let service = self.clone();
        tokio::spawn(async move { service.carry_out(order, &sender).await });
        Ok(events(receiver))
    }

    async fn carry_out(&self, order: PrimaryChange, sender: &Sender) {
        let mut moved = String::new();
        for _ in 0..LEADERS_MAX {
            let done = match order.clone() {
                PrimaryChange::Failover(request) => self.fail_over(request, sender).await,
                PrimaryChange::Switchover(request) => self.switch(request, sender).await,
            };
            match done {
                Ok(()) => return,
                Err(NotDone::Moved(text)) => moved = text,
                Err(NotDone::Refused(why)) => return refused(sender, why).await,
                Err(NotDone::Unknown(text)) => {
                    return outcome(sender, Kind::TimedOut, text, None).await;
                }
            }
            match self.leader().await {
                // The leadership moved back to this member.
                Ok(None) => {}
                Ok(Some(leader)) => return pass_on(order, leader, sender).await,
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

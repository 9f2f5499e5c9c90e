//! Answers what operators ask about a change of PostgreSQL's major version, and leads other members to a PostgreSQL here.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::Stream;
use pgha_care::tunnel::RemoteStream;
use pgha_care::upgrade;
use pgha_core::MemberName;
use pgha_node::access;
use pgha_node::context::Context;
use pgha_proto::v1;
use pgha_proto::v1::upgrade_client::UpgradeClient;
use pgha_proto::v1::upgrade_server::Upgrade;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::Answer;
use super::admin::AdminService;

/// More than a person reads while a message is on its way.
const PROGRESS_MAX: usize = 256;

type Replies = Pin<Box<dyn Stream<Item = Result<v1::ExamineVersionReply, Status>> + Send>>;

/// Serves `Upgrade`.
#[derive(Clone)]
pub struct UpgradeService(pub Arc<Context>);

#[tonic::async_trait]
impl Upgrade for UpgradeService {
    type ExamineStream = Replies;
    type ReachStream = RemoteStream;

    async fn examine(&self, request: Request<v1::ExamineVersionRequest>) -> Answer<Replies> {
        let admin = AdminService(Arc::clone(&self.0));
        let (_, mut request) = admin.take(request, |request| &request.passed_on_by)?;
        let name = MemberName(request.member.clone());
        if name != self.0.config.name {
            let member = admin.joined()?.reach(&name).await?;
            request.passed_on_by = Some(member.identity);
            let replies = UpgradeClient::new(member.channel).examine(request).await?;
            return Ok(Response::new(Box::pin(replies.into_inner())));
        }
        let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
        let context = Arc::clone(&self.0);
        tokio::spawn(async move {
            let mut last = v1::ExamineVersionReply::default();
            if request.rehearse {
                // A caller that does not read must not hold the rehearsal up.
                let say = |text| {
                    drop(sender.try_send(Ok(v1::ExamineVersionReply {
                        text,
                        ..Default::default()
                    })));
                };
                match upgrade::rehearse(&context, request.major, &say, sender.closed()).await {
                    Ok(rehearsal) => last.rehearsal = Some(rehearsal),
                    Err(error) => {
                        return drop(
                            sender
                                .send(Err(Status::failed_precondition(format!(
                                    "{name}: {error:#}"
                                ))))
                                .await,
                        );
                    }
                }
            } else {
                last.check = Some(upgrade::check(&context, request.major).await);
            }
            let _gone = sender.send(Ok(last)).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn state(&self, _request: Request<v1::UpgradeStateRequest>) -> Answer<v1::UpgradeState> {
        let admin = AdminService(Arc::clone(&self.0));
        Ok(Response::new(upgrade::status(&self.0, admin.joined()?)))
    }

    async fn reach(&self, request: Request<Streaming<v1::RemoteBytes>>) -> Answer<RemoteStream> {
        let sender = access::Sender::of(&request);
        // The connection has the rights of pgha's own role.
        sender.must_have_the_secret()?;
        let mut requests = request.into_inner();
        let first = requests.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("no server was named"))?;
        let admin = AdminService(Arc::clone(&self.0));
        admin
            .joined()?
            .raft
            .check_sender(sender.names(), first.identity.as_ref())?;
        let server = self.0.server.as_ref();
        let server = server.ok_or_else(|| Status::failed_precondition("a witness has no data"))?;
        upgrade::reach(server, &first.arguments, requests).await
    }
}

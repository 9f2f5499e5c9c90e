//! Answers what operators ask about a change of PostgreSQL's major version, and leads other members to a PostgreSQL here.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pgha_care::upgrade::{self, RehearsalOptions, send_progress, send_result};
use pgha_core::MemberName;
use pgha_node::access;
use pgha_node::context::Context;
use pgha_node::rpc::tunnel::RemoteStream;
use pgha_node::rpc::{Answer, ReplyStream, with_leader};
use pgha_proto::v1;
use pgha_proto::v1::upgrade_server::Upgrade;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::operate::{OperateService, row_check};

/// More than a person reads while a message is on its way.
const PROGRESS_MAX: usize = 256;

type Replies = ReplyStream<v1::ExamineVersionReply>;

/// Serves `Upgrade`.
#[derive(Clone)]
pub struct UpgradeService(pub Arc<Context>);

/// Adds this member's rehearsal to the cluster's state.
async fn register_rehearsal(context: &Arc<Context>, to: u32) -> anyhow::Result<()> {
    let server = context
        .node
        .server
        .as_ref()
        .context("a witness has no data")?;
    let begin = v1::BeginUpgrade {
        from: server.installation().version.major,
        to,
        lead: Some(context.node.config.name.to_string()),
        in_place: false,
        rehearsal: true,
    };
    let step = Some(v1::upgrade_postgres::Step::Begin(begin));
    let request = v1::OrderRequest {
        by: "pgha".to_owned(),
        change: Some(v1::order_request::Change::UpgradePostgres(
            v1::UpgradePostgres { step, rows: None },
        )),
        ..Default::default()
    };
    let service = OperateService(Arc::clone(context));
    let reply = with_leader(|| service.order_by_leader(request.clone())).await;
    reply
        .map(drop)
        .map_err(|status| anyhow::anyhow!("{}", status.message()))
}

#[tonic::async_trait]
impl Upgrade for UpgradeService {
    type ExamineStream = Replies;
    type CompareStream = Replies;
    type ReachStream = RemoteStream;

    async fn examine(&self, request: Request<v1::ExamineVersionRequest>) -> Answer<Replies> {
        let (_, request) = self.0.node.accept(request)?;
        let name = MemberName(request.member.clone());
        if name != self.0.node.config.name {
            return self.0.node.require_joined()?.relay(&name, request).await;
        }
        let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
        let context = Arc::clone(&self.0);
        let options = RehearsalOptions {
            major: request.major,
            follow: Duration::from_millis(request.follow_ms),
            rows: row_check(request.rows)?,
        };
        tokio::spawn(async move {
            let mut last = v1::ExamineVersionReply::default();
            if request.rehearse {
                let (say, register) = (
                    |text| send_progress(&sender, text),
                    register_rehearsal(&context, options.major),
                );
                match upgrade::rehearse(&context, options, &say, register, sender.closed()).await {
                    Ok(rehearsal) => last.rehearsal = Some(rehearsal),
                    Err(error) => return send_result(&sender, Err(error.context(name))).await,
                }
            } else {
                last.check = Some(upgrade::check(&context, options.major).await);
            }
            send_result(&sender, Ok(last)).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn compare(&self, request: Request<v1::CompareVersionsRequest>) -> Answer<Replies> {
        let (_, request) = self.0.node.accept(request)?;
        let upgrade = self
            .0
            .node
            .require_joined()?
            .raft
            .state()
            .borrow()
            .state
            .upgrade
            .clone();
        let upgrade = upgrade.filter(|it| it.has_twins() && !it.in_place && !it.rehearsal);
        let lead = upgrade.map(|it| it.lead).ok_or_else(|| {
            Status::failed_precondition("no online upgrade is under way, so there is nothing to compare: see `pgha-ctl upgrade postgres`")
        })?;
        if lead != self.0.node.config.name && request.passed_on_by.is_none() {
            return self.0.node.require_joined()?.relay(&lead, request).await;
        }
        let ((sender, receiver), rows) = (mpsc::channel(PROGRESS_MAX), row_check(request.rows)?);
        let queue = self.0.comparisons.borrow().clone();
        match queue.map(|queue| queue.try_send((rows, sender))) {
            Some(Ok(())) => Ok(Response::new(Box::pin(ReceiverStream::new(receiver)))),
            Some(Err(mpsc::error::TrySendError::Full(_))) => Err(Status::failed_precondition(
                format!("another comparison is waiting on {lead}: try again when it has finished"),
            )),
            _ => Err(Status::failed_precondition(format!(
                "the other version does not follow on {lead} yet: see `pgha-ctl upgrade postgres`"
            ))),
        }
    }

    async fn state(&self, _request: Request<v1::UpgradeStateRequest>) -> Answer<v1::UpgradeState> {
        Ok(Response::new(upgrade::status(
            &self.0,
            self.0.node.require_joined()?,
        )))
    }

    async fn reach(&self, request: Request<Streaming<v1::RemoteBytes>>) -> Answer<RemoteStream> {
        let sender = access::Sender::of(&request);
        // The connection has the rights of pgha's own role.
        sender.must_have_the_secret()?;
        let mut requests = request.into_inner();
        let first = requests.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("no server was named"))?;
        self.0
            .node
            .require_joined()?
            .raft
            .check_sender(sender.names(), first.identity.as_ref())?;
        let server = self.0.node.server.as_ref();
        let server = server.ok_or_else(|| Status::failed_precondition("a witness has no data"))?;
        upgrade::reach(server, &first.arguments, requests).await
    }
}

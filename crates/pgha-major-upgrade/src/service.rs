//! The gRPC service for major upgrades, including other members' tunnels to a local PostgreSQL.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::BoxFuture;
use pgha_core::MemberName;
use pgha_core::major_upgrade::AcceptedDifferences;
use pgha_node::access;
use pgha_node::context::Node;
use pgha_node::rpc::tunnel::RemoteStream;
use pgha_node::rpc::{ReplyStream, RpcResult, with_leader};
use pgha_proto::v1;
use pgha_proto::v1::upgrade_server::Upgrade;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::check::check;
use crate::operation::row_check;
use crate::rehearse::{RehearsalOptions, rehearse};
use crate::replies::{COMPARISONS, send_progress, send_result};
use crate::status::status;
use crate::tunnel;

/// Buffered progress messages: more than an operator reads while one is in transit.
const PROGRESS_MAX: usize = 256;

type Replies = ReplyStream<v1::ExamineVersionReply>;

/// Serves `Upgrade`.
#[derive(Clone)]
pub struct UpgradeService {
    pub node: Arc<Node>,
    pub submit: Submit,
}

/// Has the Raft leader commit an operation, as `Operate/Order` does.
pub(crate) type Submit = fn(&Node, v1::OrderRequest) -> BoxFuture<'_, RpcResult<v1::OrderReply>>;

/// Adds this member's rehearsal to the cluster's state.
async fn register_rehearsal(
    node: &Node,
    submit: Submit,
    options: RehearsalOptions,
) -> anyhow::Result<()> {
    let server = node.server.as_ref().context("a witness has no data")?;
    let begin = v1::BeginUpgrade {
        from: server.installation().version.major,
        to: options.major,
        lead: Some(node.config.name.to_string()),
        in_place: false,
        rehearsal: true,
        deferred: false,
    };
    let step = Some(v1::upgrade_postgres::Step::Begin(begin));
    let request = v1::OrderRequest {
        by: "pgha".to_owned(),
        change: Some(v1::order_request::Change::UpgradePostgres(
            v1::UpgradePostgres {
                step,
                rows: None,
                accepted: options.accepted.names().to_vec(),
            },
        )),
        ..Default::default()
    };
    let reply = with_leader(|| submit(node, request.clone())).await;
    reply
        .map(drop)
        .map_err(|status| anyhow::anyhow!("{}", status.message()))
}

#[tonic::async_trait]
impl Upgrade for UpgradeService {
    type ExamineStream = Replies;
    type CompareStream = Replies;
    type ReachStream = RemoteStream;

    async fn examine(&self, request: Request<v1::ExamineVersionRequest>) -> RpcResult<Replies> {
        let (_, request) = self.node.accept(request)?;
        let name = MemberName(request.member.clone());
        if name != self.node.config.name {
            return self.node.require_joined()?.relay(&name, request).await;
        }
        let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
        let Self { node, submit } = self.clone();
        let options = RehearsalOptions {
            major: request.major,
            follow: Duration::from_millis(request.follow_ms),
            rows: row_check(request.rows)?,
            accepted: AcceptedDifferences::new(request.accepted)
                .map_err(Status::invalid_argument)?,
        };
        tokio::spawn(async move {
            let mut last = v1::ExamineVersionReply::default();
            let on_progress = |text| send_progress(&sender, text);
            if request.rehearse {
                let register = register_rehearsal(&node, submit, options.clone());
                match rehearse(&node, options, &on_progress, register, sender.closed()).await {
                    Ok(rehearsal) => last.rehearsal = Some(rehearsal),
                    Err(error) => return send_result(&sender, Err(error.context(name))).await,
                }
            } else {
                let accepted = request.compare_schema.then_some(&options.accepted);
                last.check = Some(check(&node, (options.major, accepted), &on_progress).await);
            }
            send_result(&sender, Ok(last)).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn compare(&self, request: Request<v1::CompareVersionsRequest>) -> RpcResult<Replies> {
        let (_, request) = self.node.accept(request)?;
        let upgrade = self
            .node
            .require_joined()?
            .raft
            .state()
            .borrow()
            .state
            .upgrade
            .clone();
        let upgrade = upgrade.filter(|it| it.has_shadows() && !it.in_place && !it.rehearsal);
        let subscriber = upgrade.map(|it| it.subscriber).ok_or_else(|| {
            Status::failed_precondition(
                "no online upgrade is in progress, so there is nothing to compare: see `pgha-ctl \
                 upgrade postgres`",
            )
        })?;
        if subscriber != self.node.config.name && request.passed_on_by.is_none() {
            return self
                .node
                .require_joined()?
                .relay(&subscriber, request)
                .await;
        }
        let ((sender, receiver), rows) = (mpsc::channel(PROGRESS_MAX), row_check(request.rows)?);
        let queue = COMPARISONS.borrow().clone();
        match queue.map(|queue| queue.try_send((rows, sender))) {
            Some(Ok(())) => Ok(Response::new(Box::pin(ReceiverStream::new(receiver)))),
            Some(Err(mpsc::error::TrySendError::Full(_))) => {
                Err(Status::failed_precondition(format!(
                    "another comparison is waiting on {subscriber}: try again when it has finished"
                )))
            }
            _ => Err(Status::failed_precondition(format!(
                "the shadow instance on {subscriber} is not replicating yet: see `pgha-ctl upgrade postgres`"
            ))),
        }
    }

    async fn state(
        &self,
        _request: Request<v1::UpgradeStateRequest>,
    ) -> RpcResult<v1::UpgradeState> {
        Ok(Response::new(status(
            &self.node,
            self.node.require_joined()?,
        )))
    }

    async fn reach(&self, request: Request<Streaming<v1::RemoteBytes>>) -> RpcResult<RemoteStream> {
        let sender = access::Sender::of(&request);
        // The connection has the rights of pgha's own role.
        sender.require_authenticated_member()?;
        let mut requests = request.into_inner();
        let first = requests.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("no server was specified"))?;
        self.node
            .require_joined()?
            .raft
            .check_sender(sender.names(), first.identity.as_ref())?;
        let server = self.node.server.as_ref();
        let server = server.ok_or_else(|| Status::failed_precondition("a witness has no data"))?;
        tunnel::serve(server, &first.arguments, requests).await
    }
}

//! The `Operate` gRPC service: all operations except changes of primary and of settings. Any member
//! answers. The Raft leader commits cluster-wide operations, and each member maintains its own
//! PostgreSQL.

mod cluster;
mod maintain;
mod preflight;
mod rotate;
mod standby_cluster;

use std::sync::Arc;

use pgha_core::decide::unsettled_replication;
use pgha_core::report::MemberReport;
use pgha_core::{ClusterState, Level, MemberName};
use pgha_node::access;
use pgha_node::context::{Context, Joined, Node, PROPOSE_TIMEOUT};
use pgha_node::operations::describe;
use pgha_node::rpc::progress::ProgressStream;
use pgha_node::rpc::{RefusalCode, Refused, RpcResult, with_leader};
use pgha_node::status::status;
use pgha_proto::v1;
use pgha_proto::v1::operate_server::Operate;
use pgha_raft::StateView;
use tonic::{Request, Response, Status};

use crate::Features;

pub use preflight::report_reclone_obstacle;

/// Serves `Operate`.
#[derive(Clone)]
pub struct OperateService {
    pub context: Arc<Context>,
    pub features: Arc<Features>,
}

impl OperateService {
    /// Sends the test notification from the current Raft leader, like all other notifications.
    async fn test_notify_on_leader(&self) -> RpcResult<v1::TestNotifyReply> {
        if let Some(leader) = self.context.node.leader().await? {
            return leader.forward(v1::TestNotifyRequest::default()).await;
        }
        let targets = self.features.notify_targets.borrow().clone();
        let sent = pgha_notify::test(&self.context.node, targets)
            .await
            .into_iter();
        let results = sent.map(|(target, result)| v1::Notified {
            target,
            error: result.err(),
        });
        Ok(Response::new(v1::TestNotifyReply {
            member: self.context.node.config.name.to_string(),
            results: results.collect(),
        }))
    }
}

/// Runs the operation on the current Raft leader.
pub(crate) async fn execute_on_leader(
    node: &Node,
    request: v1::OrderRequest,
) -> RpcResult<v1::OrderReply> {
    if let Some(leader) = node.leader().await? {
        return leader.forward(request).await;
    }
    let joined = node.require_joined()?;
    check_level(joined)?;
    let text = cluster::execute(joined, request).await?;
    Ok(Response::new(v1::OrderReply { text }))
}

/// Refuses operations until all members run a release that understands them.
fn check_level(joined: &Joined) -> Result<(), Status> {
    let level = joined.raft.state().borrow().state.level;
    if level >= Level::SECOND {
        return Ok(());
    }
    let text = format!(
        "this operation requires feature level {}, but the cluster is at {level}: upgrade pgha on \
         all members first; see `pgha-ctl upgrade --check`",
        Level::SECOND
    );
    Err(Refused::because(RefusalCode::VersionTooOld, text).into())
}

fn known_member(state: &ClusterState, name: String) -> Result<MemberName, Refused> {
    let name = MemberName(name);
    if state.members.contains_key(&name) {
        return Ok(name);
    }
    let names: Vec<&str> = state.members.keys().map(MemberName::as_str).collect();
    let text = format!(
        "{name} is not a member of cluster {} (members: {})",
        state.cluster,
        names.join(", ")
    );
    Err(Refused::because(RefusalCode::UnknownMember, text))
}

/// The events for the operations on one member's PostgreSQL.
fn local_operation_events(report: MemberReport) -> impl Iterator<Item = v1::Event> {
    let name = report.name;
    report
        .local_operations
        .into_iter()
        .map(move |operation| v1::Event {
            index: operation.index,
            at: operation.at,
            by: operation.by,
            text: operation.text,
            settings: None,
            kind: operation.kind,
            member: Some(name.to_string()),
        })
}

#[tonic::async_trait]
impl Operate for OperateService {
    type MaintainStream = ProgressStream;
    type RotateSecretStream = ProgressStream;

    async fn order(&self, request: Request<v1::OrderRequest>) -> RpcResult<v1::OrderReply> {
        let (sender, mut request) = self.context.node.accept(request)?;
        if let Some(change) = &request.change {
            sender.require_role(access::required_role(change))?;
        }
        request.by = sender.audit_name(&request.by);
        with_leader(|| execute_on_leader(&self.context.node, request.clone())).await
    }

    async fn maintain(&self, request: Request<v1::MaintainRequest>) -> RpcResult<ProgressStream> {
        let (sender, mut request) = self.context.node.accept(request)?;
        request.by = sender.audit_name(&request.by);
        let joined = self.context.node.require_joined()?;
        let name = MemberName(request.name.clone());
        if name == self.context.node.config.name {
            return maintain::run_local(&self.context, &self.features.health, joined, &request)
                .await;
        }
        let name = known_member(&joined.raft.state().borrow().state, name.0)?;
        joined.relay(&name, request).await
    }

    async fn rotate_secret(
        &self,
        request: Request<v1::RotateSecretRequest>,
    ) -> RpcResult<ProgressStream> {
        let (sender, mut request) = self.context.node.accept(request)?;
        check_level(self.context.node.require_joined()?)?;
        request.by = sender.audit_name(&request.by);
        rotate::rotate(self, request).await
    }

    async fn test_notify(
        &self,
        request: Request<v1::TestNotifyRequest>,
    ) -> RpcResult<v1::TestNotifyReply> {
        self.context.node.accept(request)?;
        with_leader(|| self.test_notify_on_leader()).await
    }

    async fn settled(&self, request: Request<v1::SettledRequest>) -> RpcResult<v1::SettledReply> {
        let (_, request) = self.context.node.accept(request)?;
        settled(self, request).await
    }

    async fn events(&self, _request: Request<v1::EventsRequest>) -> RpcResult<v1::EventsReply> {
        let joined = self.context.node.require_joined()?;
        let view = joined.raft.state().borrow().clone();
        let events = view.state.events.iter().map(|event| v1::Event {
            index: event.index,
            at: event.operation.at.clone(),
            by: event.operation.by.clone(),
            text: describe::change(&event.operation.change),
            settings: describe::settings(&event.operation.change),
            kind: describe::kind(&event.operation.change).to_owned(),
            member: describe::member(&event.operation.change).map(ToString::to_string),
        });
        // Include members that are unreachable now.
        let received = joined
            .peers
            .reports()
            .into_values()
            .map(|received| received.report);
        let reports = received.chain(joined.published.borrow().report.clone());
        let mut events: Vec<_> = events
            .chain(reports.flat_map(local_operation_events))
            .collect();
        // A local operation has the index of the preceding Raft entry.
        events.sort_by(|one, other| (one.index, &one.at).cmp(&(other.index, &other.at)));
        Ok(Response::new(v1::EventsReply { events }))
    }
}

/// Reports pending work as the Raft leader sees it. Without a leader, answers from the local view.
async fn settled(
    service: &OperateService,
    request: v1::SettledRequest,
) -> RpcResult<v1::SettledReply> {
    let node = &service.context.node;
    let awaits = match node.leader().await {
        Ok(Some(_)) if request.passed_on_by.is_some() => {
            return Err(Status::unavailable("the Raft leader has changed"));
        }
        Ok(Some(leader)) => return leader.forward(request).await,
        Ok(None) => {
            let joined = node.require_joined()?;
            let view = joined.raft.confirm_quorum(PROPOSE_TIMEOUT).await;
            let view = view.map_err(|error| Status::unavailable(error.to_string()))?;
            pending_work(joined, &view)
        }
        Err(_) => Vec::new(),
    };
    Ok(Response::new(v1::SettledReply {
        status: Some(status(&service.context)),
        awaits,
    }))
}

fn pending_work(joined: &Joined, view: &StateView) -> Vec<v1::Awaited> {
    let state = &view.state;
    let of_cluster = |text: String| v1::Awaited { member: None, text };
    let handover = state.handover.as_ref();
    let handover = handover.map(|_| of_cluster("a switchover is in progress".to_owned()));
    let voters = joined.raft.role().borrow().voters.clone();
    let leaving = state.removed.iter();
    let leaving = leaving.filter(|removed| voters.contains(&removed.raft_id));
    let leaving = leaving.map(|removed| of_cluster(format!("{} is still a voter", removed.name)));
    let last_operation_index = state.events.last().map_or(0, |event| event.index);
    let latest = joined.latest_reports();
    let reports = state.members.keys().filter_map(|name| latest.report(name));
    let primary = state.primary().and_then(|it| latest.report(&it.node));
    let members = reports.filter_map(|report| {
        let text = match report.applied_index < last_operation_index {
            true => "has not received the latest command yet",
            false if report.is_busy => "is still running a requested operation",
            false => unsettled_replication(state, primary?, report)?,
        };
        Some(v1::Awaited {
            member: Some(report.name.to_string()),
            text: text.to_owned(),
        })
    });
    handover.into_iter().chain(leaving).chain(members).collect()
}

//! The `Operate` gRPC service: all operations except changes of primary and of settings. Any member
//! answers. The Raft leader commits cluster-wide operations, and each member maintains its own
//! PostgreSQL.

mod broken_binaries;
mod cancel;
mod cluster;
mod events;
mod maintain;
mod preflight;
mod rolling_restart;
mod rotate;
mod standby_cluster;

use std::sync::Arc;

use pgha_core::decide::unsettled_replication;
use pgha_core::operation::Step;
use pgha_core::{ClusterState, MemberName};
use pgha_node::access::{self, Sender};
use pgha_node::context::{Context, Joined, Node, PROPOSE_TIMEOUT};
use pgha_node::operations::{commit, follow};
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
    /// Runs the request on the member that it names.
    async fn maintain_member(&self, request: v1::MaintainRequest) -> RpcResult<ProgressStream> {
        let joined = self.context.node.require_joined()?;
        let name = MemberName(request.name.clone());
        if name == self.context.node.config.name {
            if request.what() == v1::maintain_request::What::RestartSidecar {
                return maintain::restart_sidecar(&self.features, &request);
            }
            return maintain::run_local(&self.context, &self.features.health, joined, &request)
                .await;
        }
        let name = known_member(&joined.raft.state().borrow().state, name.0)?;
        joined.relay(&name, request).await
    }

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
    cluster::execute(node, request).await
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
        self.maintain_member(request).await
    }

    async fn rotate_secret(
        &self,
        request: Request<v1::RotateSecretRequest>,
    ) -> RpcResult<ProgressStream> {
        let (sender, mut request) = self.context.node.accept(request)?;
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

    async fn events(&self, request: Request<v1::EventsRequest>) -> RpcResult<v1::EventsReply> {
        let mut events = events::all(self.context.node.require_joined()?);
        if !Sender::of(&request).may_see_secrets() {
            let settings = events.iter_mut().filter_map(|it| it.settings.as_mut());
            settings.for_each(v1::ChangedSettings::redact);
        }
        Ok(Response::new(v1::EventsReply { events }))
    }

    async fn operations(
        &self,
        request: Request<v1::OperationsRequest>,
    ) -> RpcResult<v1::OperationsReply> {
        let wanted = request.into_inner().id;
        let operations = self.context.node.require_joined()?.with_view(|view| {
            let records = view.state.operations.records.iter();
            let records = records.filter(|it| wanted.as_ref().is_none_or(|id| *id == it.id.0));
            records
                .map(|record| follow::describe(view, record))
                .collect()
        });
        Ok(Response::new(v1::OperationsReply { operations }))
    }

    async fn rolling_restart(
        &self,
        request: Request<v1::RollingRestartRequest>,
    ) -> RpcResult<v1::OrderReply> {
        let by = Sender::of(&request).audit_name(&request.get_ref().by);
        rolling_restart::start(
            self,
            v1::RollingRestartRequest {
                by,
                ..request.into_inner()
            },
        )
        .await
    }

    async fn cancel(&self, request: Request<v1::CancelRequest>) -> RpcResult<v1::OrderReply> {
        let by = Sender::of(&request).audit_name(&request.get_ref().by);
        cancel::cancel(&self.context.node, &request.into_inner().id.into(), &by).await
    }

    async fn track(&self, request: Request<v1::TrackRequest>) -> RpcResult<v1::Nothing> {
        let (_, request) = self.context.node.accept(request)?;
        let update = serde_json::from_str(&request.update);
        let update = update.map_err(|error| Status::invalid_argument(error.to_string()))?;
        commit::propose(self.context.node.require_joined()?, update).await?;
        Ok(Response::new(v1::Nothing {}))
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
            false if report.is_busy => "is still applying a change",
            false if report.expects_restart() => {
                "has yet to restart for the copy of a logical slot"
            }
            false => unsettled_replication(state, primary?, report)?,
        };
        Some(v1::Awaited {
            member: Some(report.name.to_string()),
            text: text.to_owned(),
        })
    });
    // Backups, scrubs and major upgrades take hours, and the cluster is healthy meanwhile.
    let running = state.operations.running();
    let running = running
        .filter(|it| !it.locks.is_empty() && !matches!(it.step(), Some(Step::AwaitUpgrade(_))));
    let running = running.map(|record| {
        let name = format!("operation {} ({})", record.id, record.title);
        // `wait primary` does not wait for the replicas' part.
        let is_replica = |name: &&MemberName| state.primary().is_none_or(|it| it.node != **name);
        let changes_primary = matches!(record.step(), Some(Step::ChangePrimary(..)));
        match record
            .members
            .iter()
            .find(is_replica)
            .filter(|_| !changes_primary)
        {
            Some(member) => v1::Awaited {
                member: Some(member.to_string()),
                text: format!("is part of {name}"),
            },
            None => of_cluster(format!("{name} is still running")),
        }
    });
    handover
        .into_iter()
        .chain(leaving)
        .chain(running)
        .chain(members)
        .collect()
}

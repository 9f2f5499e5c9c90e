//! The `Admin` gRPC service for `pgha-ctl`. Any member answers; the Raft leader makes the changes.

pub(super) mod deferred;
mod quorum;
mod settings;
pub(super) mod source_rules;

use std::sync::Arc;
use std::time::Duration;

use pgha_core::{Epoch, MemberName, redact};
use pgha_health::doctor;
use pgha_node::access::Sender;
use pgha_node::context::Context;
use pgha_node::operations::primary_change::PrimaryChange;
use pgha_node::operations::{commit, explain};
use pgha_node::rpc::progress::ProgressStream;
use pgha_node::rpc::{RpcResult, with_leader};
use pgha_node::{access, status};
use pgha_proto::v1;
use pgha_proto::v1::admin_server::Admin;
use pgha_tls::Role;
use tonic::{Request, Response, Status};

use crate::Features;

/// How long a member that forwarded a change waits until it has applied the change locally.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves `Admin`.
#[derive(Clone)]
pub struct AdminService {
    pub context: Arc<Context>,
    pub features: Arc<Features>,
}

impl AdminService {
    /// Changes the settings on the Raft leader, forwarding the request if necessary.
    async fn change_settings(
        &self,
        request: v1::SetSettingsRequest,
    ) -> RpcResult<v1::SettingsReply> {
        let joined = self.context.node.require_joined()?;
        if let Some(leader) = self.context.node.leader().await? {
            let reply = leader.forward::<v1::SettingsReply>(request).await?;
            // The client's next change comes to this member again, and has to see the result of
            // this one.
            let mut state = joined.raft.state();
            let version = reply.get_ref().version;
            let applied = state.wait_for(|view| view.state.settings.version >= version);
            let _ = tokio::time::timeout(APPLY_TIMEOUT, applied).await;
            return Ok(reply);
        }
        commit::check_level(joined).await?;
        let state = settings::current(joined, request.expected_version).await?;
        let server = self.context.node.server.as_deref();
        let changed = settings::resolve(server, &state, &request).await?;
        if changed.require_secret && !state.settings.require_secret {
            access::require_secret::check(&self.context.node.access, &state).await?;
        }
        let restarts =
            settings::try_on_members(&self.features.health, &state.settings, &changed).await?;
        let (command, record) = settings::command(&state, &changed, &request.by)?;
        // The trial takes a while, in which another member may have become the Raft leader.
        let is_leader = joined.raft.role().borrow().is_leader;
        if !is_leader || !settings::propose(&joined.raft, command, !request.no_wait).await? {
            return Err(Status::unavailable(
                "settings not changed: the Raft leader changed during each attempt; try again shortly",
            ));
        }
        if !request.no_wait {
            settings::wait_for_pending_restarts(joined, &restarts).await;
        }
        Ok(commit::reply(&record, settings::settings(joined)))
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    type SwitchoverStream = ProgressStream;
    type FailoverStream = ProgressStream;

    async fn status(&self, _request: Request<v1::StatusRequest>) -> RpcResult<v1::StatusReply> {
        Ok(Response::new(status::status(&self.context)))
    }

    async fn member_status(
        &self,
        request: Request<v1::MemberStatusRequest>,
    ) -> RpcResult<v1::StatusReply> {
        let joined = self.context.node.require_joined()?;
        let name = MemberName(request.into_inner().member);
        joined.connect_to_member(&name).await?.status().await
    }

    async fn history(&self, _request: Request<v1::HistoryRequest>) -> RpcResult<v1::HistoryReply> {
        let joined = self.context.node.require_joined()?;
        let view = joined.raft.state().borrow().clone();
        Ok(Response::new(v1::HistoryReply {
            entries: explain::history(&view.state, &joined.latest_reports()),
        }))
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> RpcResult<v1::ExplainReply> {
        let joined = self.context.node.require_joined()?;
        let (view, reports) = (
            joined.raft.state().borrow().clone(),
            joined.latest_reports(),
        );
        let wanted = request.into_inner().epoch.map(Epoch);
        let mut journal = view.state.journal.iter().rev();
        let entry = journal.find(|entry| wanted.is_none_or(|epoch| entry.epoch == epoch));
        let entry = entry.ok_or_else(|| {
            let what = wanted.map_or_else(String::new, |epoch| format!(" for epoch {epoch}"));
            Status::not_found(format!("no primary change is recorded{what}"))
        })?;
        Ok(Response::new(explain::explain(
            &view.state,
            entry,
            &reports,
        )))
    }

    async fn doctor(&self, _request: Request<v1::DoctorRequest>) -> RpcResult<v1::DoctorReply> {
        Ok(Response::new(doctor::doctor(&self.features.health).await))
    }

    async fn settings(
        &self,
        request: Request<v1::SettingsRequest>,
    ) -> RpcResult<v1::SettingsReply> {
        let joined = self.context.node.require_joined()?;
        let mut reply = settings::settings(joined);
        if !Sender::of(&request).may_see_secrets() {
            redact::all(&mut reply.values);
        }
        if request.into_inner().sizes {
            reply.sizes = settings::sizes(&self.context, joined).await;
        }
        Ok(Response::new(reply))
    }

    async fn set_settings(
        &self,
        request: Request<v1::SetSettingsRequest>,
    ) -> RpcResult<v1::SettingsReply> {
        let (sender, mut request) = self.context.node.accept(request)?;
        request.by = sender.audit_name(&request.by);
        with_leader(|| self.change_settings(request.clone())).await
    }

    async fn try_settings(
        &self,
        request: Request<v1::SetSettingsRequest>,
    ) -> RpcResult<v1::TrySettingsReply> {
        let (sender, mut request) = self.context.node.accept(request)?;
        request.by = sender.audit_name(&request.by);
        if let Some(leader) = self.context.node.leader().await? {
            return leader.forward(request).await;
        }
        let state = settings::current(
            self.context.node.require_joined()?,
            request.expected_version,
        )
        .await?;
        let changed =
            settings::resolve(self.context.node.server.as_deref(), &state, &request).await?;
        let restarts =
            settings::try_on_members(&self.features.health, &state.settings, &changed).await?;
        let restarts = settings::restart_parameters(&restarts)
            .into_iter()
            .collect();
        Ok(Response::new(v1::TrySettingsReply { restarts }))
    }

    async fn switchover(
        &self,
        request: Request<v1::SwitchoverRequest>,
    ) -> RpcResult<ProgressStream> {
        let (sender, mut request) = self.context.node.accept(request)?;
        request.by = sender.audit_name(&request.by);
        if request.parent.is_some() {
            sender.require_member()?;
        }
        PrimaryChange::Switchover(request)
            .request(&self.context.node)
            .await
    }

    async fn failover(&self, request: Request<v1::FailoverRequest>) -> RpcResult<ProgressStream> {
        let (sender, mut request) = self.context.node.accept(request)?;
        if request.allow_data_loss {
            sender.require_role(Role::Admin)?;
        }
        request.by = sender.audit_name(&request.by);
        PrimaryChange::Failover(request)
            .request(&self.context.node)
            .await
    }

    async fn quorum(&self, _request: Request<v1::QuorumRequest>) -> RpcResult<v1::QuorumReply> {
        Ok(Response::new(
            quorum::view(&self.context, self.context.node.require_joined()?).await,
        ))
    }

    async fn recover_quorum(
        &self,
        request: Request<v1::RecoverQuorumRequest>,
    ) -> RpcResult<v1::RecoverQuorumReply> {
        let by = Sender::of(&request).audit_name(&request.get_ref().by);
        let reply = quorum::recover(
            &self.context,
            self.context.node.require_joined()?,
            v1::RecoverQuorumRequest {
                by,
                ..request.into_inner()
            },
        )
        .await?;
        Ok(Response::new(reply))
    }
}

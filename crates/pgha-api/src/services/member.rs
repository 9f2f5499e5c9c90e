//! The gRPC service between sidecars, apart from Raft and leases.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::lease::Release;
use pgha_core::membership::may_leave;
use pgha_core::{Epoch, MemberName, Nonce, StoreId};
use pgha_guard::clock;
use pgha_health::doctor::examine;
use pgha_node::access::{SecretFile, Sender};
use pgha_node::context::{Context, Joined};
use pgha_node::membership::admission;
use pgha_node::rpc::{ReplyStream, RpcResult};
use pgha_node::{release, store_rollback};
use pgha_proto::v1;
use pgha_proto::v1::member_server::Member;
use pgha_runtime::tick;
use pgha_tls::{ProvenNames, SecretError, Secrets};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::Features;

/// How many reports a member sends per lease while nothing changes. A report counts for half a
/// lease.
const REPORTS_PER_LEASE: u32 = 4;
/// The longest interval between reports, however long the lease is. A member that is silent for 1.5
/// s is shown as unreachable, and asked again.
const REPORT_INTERVAL_MAX: Duration = Duration::from_millis(500);
const REPORTS_MAX: usize = 8;
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(400);
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);

/// The error returned instead of a report while the agent is stalled. A stale report would make
/// other members give this one the Raft leadership, or wait for its answer.
fn stalled_error(age: Duration, stall: Duration) -> Option<Status> {
    let text = || {
        format!(
            "the member's agent has been stalled for {} s",
            age.as_secs()
        )
    };
    (age > stall).then(|| Status::unavailable(text()))
}

/// Serves `Member`.
#[derive(Clone)]
pub struct MemberService {
    pub context: Arc<Context>,
    pub features: Arc<Features>,
}

impl MemberService {
    fn joined(&self) -> Result<&Joined, Status> {
        let absent = || {
            let text = &self.context.node.waiting.borrow().1;
            Status::unavailable(format!(
                "this member is not ready to report its status: {text}"
            ))
        };
        self.context.node.joined().ok_or_else(absent)
    }

    /// Whether the cluster has a live quorum: confirmed within this call on the leader, or by
    /// recent contact with the leader elsewhere.
    async fn confirm_quorum(&self) -> bool {
        let Some(joined) = self.context.node.joined() else {
            return false;
        };
        let role = joined.raft.role().borrow().clone();
        if role.is_leader {
            return joined.raft.confirm_quorum(CONFIRM_TIMEOUT).await.is_ok();
        }
        role.quorum_fresh && role.leader.is_some()
    }

    fn relay_release(&self, request: &v1::ReleaseRequest) {
        let Some(joined) = self.context.node.joined() else {
            return;
        };
        let state = joined.raft.state().borrow().state.clone();
        for (name, member) in state.members.clone() {
            if name == self.context.node.config.name || name.as_str() == request.holder {
                continue;
            }
            let request = v1::ReleaseRequest {
                relayed: true,
                ..request.clone()
            };
            tokio::spawn(async move {
                let send = release::send_once(&member.addresses.raft, request);
                let _ = tokio::time::timeout(RELAY_TIMEOUT, send).await;
            });
        }
    }

    /// If the sidecar that exited with the primary was the Raft leader, the election need not wait
    /// for a timeout.
    fn record_dead_leader(joined: &Joined, request: &v1::ReleaseRequest) {
        let sidecar_gone = request.cause == pgha_guard::EmptyCause::SidecarGone.as_str();
        let leader = joined.raft.leader();
        if let Some(leader) = leader.filter(|l| sidecar_gone && l.name.as_str() == request.holder) {
            joined.raft.mark_leader_gone(leader.raft_id);
        }
    }
}

#[tonic::async_trait]
impl Member for MemberService {
    type WatchStream = ReplyStream<v1::Report>;

    async fn hello(&self, request: Request<v1::HelloRequest>) -> RpcResult<v1::HelloReply> {
        ProvenNames::of(&request).check(&request.get_ref().from_name)?;
        let confirmed = self.confirm_quorum().await;
        let mut reply = self.context.formation.hello_reply(confirmed);
        let request = request.into_inner();
        if self.context.formation.is_from_copy(&request) {
            *self.context.node.copy_seen_at.lock() = Some(std::time::Instant::now());
        }
        if let Some(range) = request.compare {
            let context = Arc::clone(&self.context);
            let hash = tokio::task::spawn_blocking(move || context.formation.wal_hash(&range));
            reply.wal_hash = hash.await.unwrap_or_default();
        }
        if let Some(joined) = self.context.node.joined() {
            reply.leader_address = joined.raft.leader().map(|l| l.address).unwrap_or_default();
            let name = MemberName(request.from_name);
            let view = joined.raft.state().borrow().clone();
            let known = view.state.members.get(&name);
            reply.your_raft_id = known.map(|m| m.raft_id.0).unwrap_or_default();
            let mut removed = view.state.removed.iter();
            let removed = removed.find(|removed| removed.name == name && known.is_none());
            let role = joined.raft.role().borrow().clone();
            let removed = removed.filter(|r| may_leave(&view.state, r.raft_id, role.voter_sets()));
            reply.your_removed_raft_id = removed.map(|r| r.raft_id.0).unwrap_or_default();
            let caller_store = StoreId(request.from_store_id);
            reply.your_store_sequence =
                store_rollback::to_wire(joined.peers.store_sequence(&caller_store).as_ref()).0;
        }
        reply.detail = self.context.node.waiting.borrow().1.clone();
        Ok(Response::new(reply))
    }

    async fn form(&self, request: Request<v1::FormRequest>) -> RpcResult<v1::FormReply> {
        let outcome = self.context.formation.accept(request.into_inner()).await;
        let accepted = outcome.is_ok();
        let reason = outcome.err().unwrap_or_default();
        Ok(Response::new(v1::FormReply { accepted, reason }))
    }

    async fn rejoin(&self, request: Request<v1::RejoinRequest>) -> RpcResult<v1::RejoinReply> {
        let joined = self.joined()?;
        let names = ProvenNames::of(&request);
        let request = request.into_inner();
        let member = request.member.as_ref();
        member.map_or(Ok(()), |member| names.check(&member.name))?;
        let reply = admission::handle_rejoin(&self.context, joined, request).await;
        Ok(Response::new(reply))
    }

    async fn watch(&self, request: Request<v1::WatchRequest>) -> RpcResult<Self::WatchStream> {
        let joined = self.joined()?;
        let parties = joined.raft.check_sender(
            &ProvenNames::of(&request),
            request.get_ref().identity.as_ref(),
        )?;
        let watch_request = request.get_ref();
        let reported_nonce = Nonce(watch_request.your_nonce);
        joined
            .rollback_detector
            .check_peer_sequence(watch_request.your_store_sequence, reported_nonce);
        let (your_store_sequence, your_nonce) =
            store_rollback::to_wire(joined.peers.store_sequence(&parties.from_store).as_ref());
        let from_store = Some(parties.from_store);
        let identity = joined.raft.identity_to(parties.from, from_store);
        let mut published = joined.published.clone();
        let (holder, stall) = (
            Arc::clone(&self.context.holder),
            self.context.node.config.stall_timeout(),
        );
        let state = joined.raft.state();
        let (reports, receiver) = mpsc::channel(REPORTS_MAX);
        tokio::spawn(async move {
            let mut sent_sequence = 0;
            loop {
                if let Some(refusal) = stalled_error(holder.agent_age(clock::now()), stall) {
                    let _ = reports.send(Err(refusal)).await;
                    return;
                }
                let current = Arc::clone(&published.borrow_and_update());
                let json = match current.report.clone() {
                    Some(report) if current.sequence != sent_sequence => {
                        serde_json::to_vec(&report).unwrap_or_default()
                    }
                    _ => Vec::new(),
                };
                sent_sequence = current.sequence;
                let report = v1::Report {
                    identity: Some(identity.clone()),
                    sequence: current.sequence,
                    report_json: json,
                    sent_nanos: clock::now().as_nanos(),
                    your_store_sequence,
                    your_nonce,
                    cluster_reason: current.why.cluster.as_ref().map(|(reason, text)| {
                        v1::ClusterReason {
                            reason: reason.code().to_owned(),
                            text: text.clone(),
                        }
                    }),
                };
                if reports.send(Ok(report)).await.is_err() {
                    return;
                }
                let lease = state.borrow().state.settings.lease().lease();
                let rest = tick::until_next((lease / REPORTS_PER_LEASE).min(REPORT_INTERVAL_MAX));
                let changed = tokio::time::timeout(rest, published.changed()).await;
                if matches!(changed, Ok(Err(_))) {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn release(&self, request: Request<v1::ReleaseRequest>) -> RpcResult<v1::ReleaseReply> {
        let joined = self.joined()?;
        let request = request.into_inner();
        release::check(&joined.raft.state().borrow().state, &request)?;
        let note = release::note_of(&request);
        let epoch = Epoch(request.epoch);
        let release = joined.grants.release(epoch, &request.secret, note);
        // A repeated release gets the same answer, and has no further effect.
        if release == Release::First {
            let holder = &request.holder;
            tracing::info!(epoch = epoch.0, holder, "lease released");
            Self::record_dead_leader(joined, &request);
            if !request.relayed {
                self.relay_release(&request);
            }
        }
        let accepted = release.is_valid();
        let reason = match accepted {
            true => String::new(),
            false => "the secret does not match any lease granted by this member".to_owned(),
        };
        Ok(Response::new(v1::ReleaseReply { accepted, reason }))
    }

    async fn take_secrets(
        &self,
        request: Request<v1::TakeSecretsRequest>,
    ) -> RpcResult<v1::TakeSecretsReply> {
        Sender::of(&request).require_authenticated_member()?;
        let joined = self.joined()?;
        let request = request.into_inner();
        joined.raft.check_identity(request.identity.as_ref())?;
        let secrets: Result<Secrets, SecretError> = request.secrets.parse();
        let secrets = secrets.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let file =
            SecretFile::of(&self.context.node.config).map_err(Status::failed_precondition)?;
        file.save(&secrets).map_err(Status::failed_precondition)?;
        self.context
            .node
            .use_secrets(&secrets)
            .map_err(Status::internal)?;
        Ok(Response::new(v1::TakeSecretsReply {}))
    }

    async fn examine(&self, request: Request<v1::ExamineRequest>) -> RpcResult<v1::ExamineReply> {
        let joined = self.joined()?;
        let names = ProvenNames::of(&request);
        let request = request.into_inner();
        let raft = &joined.raft;
        raft.check_sender(&names, request.identity.as_ref())?;
        Ok(Response::new(
            examine::handle_request(&self.features.health, request).await,
        ))
    }

    async fn sizes(&self, request: Request<v1::SizesRequest>) -> RpcResult<v1::MemberSizes> {
        let raft = &self.joined()?.raft;
        let names = ProvenNames::of(&request);
        raft.check_sender(&names, request.get_ref().identity.as_ref())?;
        let server = self.context.node.server.as_ref();
        let server = server
            .ok_or_else(|| Status::failed_precondition("a witness has no memory settings"))?;
        let state = raft.state().borrow().state.clone();
        Ok(Response::new(server.sizes(&state)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_agent_sends_no_reports() {
        let second = Duration::from_secs(1);
        assert!(stalled_error(second, second * 3).is_none());
        let refusal = stalled_error(second * 4, second * 3).expect("it is too old");
        assert_eq!(
            refusal.message(),
            "the member's agent has been stalled for 4 s"
        );
    }
}

//! Answers `pgha-ctl`. Any member answers; the Raft leader makes the changes.

mod change;
mod order;
mod quorum;
mod settings;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use pgha_care::doctor;
use pgha_core::{Epoch, MemberName};
use pgha_guard::clock;
use pgha_node::context::{Context, Joined, OtherMember};
use pgha_node::operations::explain;
use pgha_node::rpc::progress::Progressing;
use pgha_node::rpc::{Answer, Refused};
use pgha_node::{access, status};
use pgha_proto::v1;
use pgha_proto::v1::admin_client::AdminClient;
use pgha_proto::v1::admin_server::Admin;
use pgha_raft::RoleView;
use pgha_tls::Role;
use tonic::{Code, Request, Response, Status};

use order::PrimaryChange;

/// An election is over within this.
const LEADER_MAX: Duration = Duration::from_secs(3);
/// With all voters there it does end, but busy hosts may need several. `pgha-ctl` waits for 10 s.
const ELECTIONS_MAX: Duration = Duration::from_secs(7);
/// How long the member that passed a change on waits until it has applied it itself.
const APPLY_MAX: Duration = Duration::from_secs(1);
const LEADER_PAUSE: Duration = Duration::from_millis(100);
/// How often a change is tried anew because the Raft leadership has moved.
const LEADS_MAX: u32 = 5;

/// Serves `Admin`.
#[derive(Clone)]
pub struct AdminService(pub Arc<Context>);

impl AdminService {
    pub(in crate::services) fn joined(&self) -> Result<&Joined, Status> {
        self.0.node.joined().ok_or_else(|| {
            let (reason, text) = self.0.node.waiting.borrow().clone();
            Status::failed_precondition(format!("no cluster yet ({reason}): {text}"))
        })
    }

    /// Takes a request, and who sent it. Refuses one that another member has passed on, if it is not for this member of this
    /// cluster.
    pub(in crate::services) fn take<T>(
        &self,
        request: Request<T>,
        passed_on_by: fn(&T) -> &Option<v1::Identity>,
    ) -> Result<(access::Sender, T), Status> {
        let sender = access::Sender::of(&request);
        let request = request.into_inner();
        if let Some(identity) = passed_on_by(&request) {
            sender.must_be_member()?;
            let raft = &self.joined()?.raft;
            raft.check_sender(sender.names(), Some(identity))?;
        }
        Ok((sender, request))
    }

    /// A switchover that this member orders by itself.
    pub(in crate::services) async fn hand_over(
        &self,
        request: v1::SwitchoverRequest,
    ) -> Answer<Progressing> {
        self.order(PrimaryChange::Switchover(request)).await
    }

    /// Changes the settings here if this member is the Raft leader, else there.
    async fn change_settings(
        &self,
        mut request: v1::SetSettingsRequest,
    ) -> Answer<v1::SettingsReply> {
        let joined = self.joined()?;
        if let Some(leader) = self.leader().await? {
            request.passed_on_by = Some(leader.identity);
            let mut client = AdminClient::new(leader.channel);
            let reply = client.set_settings(request).await?;
            // The next change is asked of this member again, and has to begin with what this one has left.
            let mut state = joined.raft.state();
            let version = reply.get_ref().version;
            let applied = state.wait_for(|view| view.state.settings.version >= version);
            let _ = tokio::time::timeout(APPLY_MAX, applied).await;
            return Ok(reply);
        }
        let state = settings::current(joined, request.expected_version).await?;
        let server = self.0.node.server.as_deref();
        let changed = settings::resolve(server, &state, &request).await?;
        if changed.require_secret && !state.settings.require_secret {
            access::closing::check(&self.0.node.access, &state).await?;
        }
        let restarts = settings::try_on_members(&self.0, &state.settings, &changed).await?;
        let command = settings::command(&state, &changed, &request.by)?;
        // The trial takes a while, in which another member may have become the Raft leader.
        let leads = joined.raft.role().borrow().is_leader;
        if !leads || !settings::propose(&joined.raft, command, !request.no_wait).await? {
            return Err(Status::unavailable(
                "nothing is changed: the Raft lead moved each time; try again in a moment",
            ));
        }
        if !request.no_wait {
            settings::wait_until_shown(joined, &restarts).await;
        }
        Ok(Response::new(settings::settings(joined)))
    }

    /// The Raft leader, or `None` if this member is the leader. Waits for an election, for [`LEADER_MAX`] at
    /// the most, or [`ELECTIONS_MAX`] while all voters answer, and fails without a quorum.
    pub(in crate::services) async fn leader(&self) -> Result<Option<OtherMember>, Status> {
        let joined = self.joined()?;
        let began = clock::now();
        loop {
            let role = joined.raft.role().borrow().clone();
            if role.is_leader && role.quorum_fresh {
                return Ok(None);
            }
            let leader = joined.raft.leader();
            let leader = leader.filter(|_| role.quorum_fresh && !role.is_leader);
            if let Some(leader) = leader
                && let Some(channel) = joined.connect(leader.raft_id, &leader.address).await
            {
                let peer = role.members.get(&leader.raft_id);
                let store_id = peer.map(|peer| peer.store_id.clone());
                return Ok(Some(OtherMember {
                    channel,
                    identity: joined.raft.identity_to(leader.raft_id, store_id),
                }));
            }
            let now = clock::now();
            if now >= began + LEADER_MAX {
                let (voters, silent) = voters(joined, &role);
                if !silent.is_empty() || now >= began + ELECTIONS_MAX {
                    let text = without_quorum(voters, &silent);
                    return Err(Refused::because("no_quorum", text).into());
                }
            }
            tokio::time::sleep(LEADER_PAUSE).await;
        }
    }
}

/// Makes a change by the present Raft leader, and anew where the lead moved before anything was ordered.
pub(in crate::services) async fn with_leader<T, F: Future<Output = Answer<T>>>(
    attempt: impl Fn() -> F,
) -> Answer<T> {
    let mut tries = 1;
    loop {
        match attempt().await {
            Err(refusal) if tries < LEADS_MAX && is_not_ordered(&refusal) => {
                tries += 1;
                tokio::time::sleep(LEADER_PAUSE).await;
            }
            // To the client this would look like a refusal of this member.
            Err(refusal) if refusal.source().is_some() => {
                let why = refusal.message();
                let text =
                    format!("the Raft leader did not answer, and may carry this out yet: {why}");
                return Err(Status::unknown(text));
            }
            outcome => return outcome,
        }
    }
}

/// Whether a member answered that it ordered nothing. An error of the transport leaves that open.
fn is_not_ordered(refusal: &Status) -> bool {
    refusal.code() == Code::Unavailable && refusal.source().is_none()
}

/// The number of voters, and the names of those that do not answer.
fn voters(joined: &Joined, role: &RoleView) -> (usize, Vec<MemberName>) {
    let seen = joined.latest();
    let voters = role.voters.iter().filter_map(|id| role.members.get(id));
    let names: Vec<&MemberName> = voters.map(|peer| &peer.name).collect();
    let silent = names.iter().filter(|name| seen.report(name).is_none());
    (names.len(), silent.map(|name| (*name).clone()).collect())
}

/// Names the voters that have to come back.
fn without_quorum(voters: usize, silent: &[MemberName]) -> String {
    let names: Vec<&str> = silent.iter().map(MemberName::as_str).collect();
    if names.is_empty() {
        let text = "the members answer and elect a Raft leader: try again in a moment";
        return format!("no quorum: {text}");
    }
    format!(
        "no quorum: of {voters} voting members {} {} not answer; start enough of them, or mend the network",
        names.join(", "),
        if names.len() == 1 { "does" } else { "do" }
    )
}

#[tonic::async_trait]
impl Admin for AdminService {
    type SwitchoverStream = Progressing;
    type FailoverStream = Progressing;

    async fn status(&self, _request: Request<v1::StatusRequest>) -> Answer<v1::StatusReply> {
        Ok(Response::new(status::status(&self.0)))
    }

    async fn history(&self, _request: Request<v1::HistoryRequest>) -> Answer<v1::HistoryReply> {
        let view = self.joined()?.raft.state().borrow().clone();
        Ok(Response::new(v1::HistoryReply {
            entries: explain::history(&view.state),
        }))
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Answer<v1::ExplainReply> {
        let joined = self.joined()?;
        let (view, seen) = (joined.raft.state().borrow().clone(), joined.latest());
        let wanted = request.into_inner().epoch.map(Epoch);
        let mut journal = view.state.journal.iter().rev();
        let entry = journal.find(|entry| wanted.is_none_or(|epoch| entry.epoch == epoch));
        let entry = entry.ok_or_else(|| {
            let what = wanted.map_or_else(String::new, |epoch| format!(" of epoch {epoch}"));
            Status::not_found(format!("the journal has no change of primary{what}"))
        })?;
        let previous = entry.previous_primary.as_ref();
        let report = previous.and_then(|name| seen.report(name));
        let hiccups = report.map_or(&[][..], |report| &report.facts.hiccups);
        Ok(Response::new(v1::ExplainReply {
            entry: Some(explain::entry(entry)),
            lines: explain::lines(entry, hiccups),
        }))
    }

    async fn doctor(&self, _request: Request<v1::DoctorRequest>) -> Answer<v1::DoctorReply> {
        Ok(Response::new(doctor::doctor(&self.0).await))
    }

    async fn settings(&self, request: Request<v1::SettingsRequest>) -> Answer<v1::SettingsReply> {
        let joined = self.joined()?;
        let mut reply = settings::settings(joined);
        if request.into_inner().sizes {
            reply.sizes = settings::sizes(&self.0, joined).await;
        }
        Ok(Response::new(reply))
    }

    async fn set_settings(
        &self,
        request: Request<v1::SetSettingsRequest>,
    ) -> Answer<v1::SettingsReply> {
        let (sender, mut request) = self.take(request, |request| &request.passed_on_by)?;
        request.by = sender.signature(&request.by);
        with_leader(|| self.change_settings(request.clone())).await
    }

    async fn try_settings(
        &self,
        request: Request<v1::SetSettingsRequest>,
    ) -> Answer<v1::TrySettingsReply> {
        let (sender, mut request) = self.take(request, |request| &request.passed_on_by)?;
        request.by = sender.signature(&request.by);
        if let Some(leader) = self.leader().await? {
            request.passed_on_by = Some(leader.identity);
            return AdminClient::new(leader.channel).try_settings(request).await;
        }
        let state = settings::current(self.joined()?, request.expected_version).await?;
        let changed = settings::resolve(self.0.node.server.as_deref(), &state, &request).await?;
        let restarts = settings::try_on_members(&self.0, &state.settings, &changed).await?;
        let restarts = settings::all_of(&restarts).into_iter().collect();
        Ok(Response::new(v1::TrySettingsReply { restarts }))
    }

    async fn switchover(&self, request: Request<v1::SwitchoverRequest>) -> Answer<Progressing> {
        let (sender, mut request) = self.take(request, |request| &request.passed_on_by)?;
        request.by = sender.signature(&request.by);
        self.order(PrimaryChange::Switchover(request)).await
    }

    async fn failover(&self, request: Request<v1::FailoverRequest>) -> Answer<Progressing> {
        let (sender, mut request) = self.take(request, |request| &request.passed_on_by)?;
        if request.allow_data_loss {
            sender.must_be(Role::Admin)?;
        }
        request.by = sender.signature(&request.by);
        self.order(PrimaryChange::Failover(request)).await
    }

    async fn quorum(&self, _request: Request<v1::QuorumRequest>) -> Answer<v1::QuorumReply> {
        Ok(Response::new(quorum::view(&self.0, self.joined()?).await))
    }

    async fn recover_quorum(
        &self,
        request: Request<v1::RecoverQuorumRequest>,
    ) -> Answer<v1::RecoverQuorumReply> {
        let reply = quorum::recover(&self.0, self.joined()?, request.into_inner()).await?;
        Ok(Response::new(reply))
    }
}

//! What every service may see of this member.

mod agent;
mod checks;
mod measured;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pgha_config::Config;
use pgha_core::rehearsal::Rehearsal;
use pgha_core::upgrade::RowCheck;
use pgha_core::{MemberName, Mono, Nonce, RaftId, Reason};
use pgha_notify_targets::Target;
use pgha_proto::v1;
use pgha_proxy::{Gate, ReadOnlyAdmission, Routes, Stats, Visits};
use pgha_raft::{RaftNode, RoleView};
use pgha_runtime::net;
use pgha_tls::Secrets;
use tokio::sync::{mpsc, watch};
use tonic::Status;
use tonic::transport::Channel;

use crate::access::Access;
use crate::findings::Troubles;
use crate::formation::Formation;
use crate::lease::{Grants, HolderShared};
use crate::peers::{LatestReports, Peers};
use crate::postgres::LocalPostgres;
use crate::store_rollback::OwnStore;
use crate::wake::Wake;

pub use agent::{Binaries, Event, Published, StandbysApplied};
pub use checks::{Checks, Verifying};

/// Limit for a proposal, and for the proof that a quorum is there.
pub const PROPOSE_MAX: Duration = Duration::from_secs(5);

/// Timeout for a connection to a member, without its round trips.
const CONNECT_MAX: Duration = Duration::from_millis(500);

/// The wall clock, for people to read. No decision depends on it.
pub fn wall_clock() -> String {
    jiff::Timestamp::now()
        .strftime("%Y-%m-%dT%H:%M:%S%.3fZ")
        .to_string()
}

/// This member, whether it belongs to a cluster or not. Built once, when the ports are bound; every service, page
/// and task gets the whole.
pub struct Context {
    pub config: Arc<Config>,
    /// When this process began. Promises of an earlier process may last for a while from then on.
    pub started: Mono,
    /// Who may call this member.
    pub access: Arc<Access>,
    /// The identity of this process.
    pub nonce: Nonce,
    pub formation: Formation,
    /// What this member waits for before it belongs to a cluster.
    pub waiting: watch::Sender<(Reason, String)>,
    /// None on a witness.
    pub server: Option<Arc<LocalPostgres>>,
    pub gate: Arc<Gate>,
    pub admission: Arc<ReadOnlyAdmission>,
    /// Where the ports send their clients.
    pub routes: watch::Sender<Arc<Routes>>,
    /// What the ports count.
    pub stats: Arc<Stats>,
    /// Shows whether the agent still runs.
    pub holder: Arc<HolderShared>,
    /// Wakes the agent.
    pub wake: Wake,
    /// The handover, by its Raft index, for which the pooler holds its clients.
    pub pools_paused: watch::Sender<Option<u64>>,
    /// What does not work here and needs people.
    pub troubles: Troubles,
    /// What the checks of the data and of the sessions have found.
    pub checks: Checks,
    /// Who hears of what happens.
    pub notified: watch::Sender<Arc<Vec<Target>>>,
    joined: OnceLock<Arc<Joined>>,
    agent: OnceLock<mpsc::UnboundedSender<Event>>,
    /// Which client each session belongs to.
    pub visits: OnceLock<Arc<Visits>>,
    /// Passes `upgrade postgres compare` to the task that runs the subscriber of a major upgrade.
    pub comparisons: watch::Sender<Option<mpsc::Sender<(RowCheck, UpgradeReplies)>>>,
}

/// Receives the progress and the result of a check, rehearsal or comparison.
pub type UpgradeReplies = mpsc::Sender<Result<v1::ExamineVersionReply, Status>>;

/// What a member has once it belongs to a cluster.
pub struct Joined {
    pub raft: Arc<RaftNode>,
    pub grants: Arc<Grants>,
    pub peers: Peers,
    pub own_store: Arc<OwnStore>,
    pub published: watch::Receiver<Arc<Published>>,
}

/// Another member that takes requests which this one passes on.
pub struct OtherMember {
    pub channel: Channel,
    /// Goes with each request, as `passed_on_by`. The address may be that of a member of another cluster by now, which must not
    /// carry it out.
    pub identity: v1::Identity,
}

impl Joined {
    /// Listens to no other member yet.
    pub fn new(
        context: &Context,
        raft: Arc<RaftNode>,
        grants: Arc<Grants>,
        own_store: Arc<OwnStore>,
        published: watch::Receiver<Arc<Published>>,
    ) -> Self {
        let peers = Peers::new(
            context.config.name.clone(),
            Arc::clone(&raft),
            Arc::clone(&own_store),
            context.wake.clone(),
        );
        Self {
            raft,
            grants,
            peers,
            own_store,
            published,
        }
    }

    /// What is known of the members now.
    pub fn latest(&self) -> LatestReports {
        let own = self.published.borrow().report.clone();
        LatestReports::new(own, &self.peers)
    }

    /// The last rehearsal of the failover.
    pub fn rehearsal(&self) -> Option<Rehearsal> {
        let last = self.raft.state().borrow().state.rehearsal.clone()?;
        let sidecar = self.latest().report(&last.primary).map(|it| it.nonce);
        Some(last.beside(sidecar))
    }

    /// Connects to a member. `None` if no process answers there in time.
    pub async fn connect(&self, id: RaftId, address: &str) -> Option<Channel> {
        let within = CONNECT_MAX + self.raft.round_trip(id) * 3;
        net::connect(address, within).await.ok()
    }

    /// Connects to another member, to pass something on.
    pub async fn reach(&self, name: &MemberName) -> Result<OtherMember, Status> {
        let state = self.raft.state().borrow().state.clone();
        let member = state.members.get(name);
        let member =
            member.ok_or_else(|| Status::not_found(format!("the cluster has no member {name}")))?;
        let address = &member.addresses.raft;
        let channel = self.connect(member.raft_id, address).await.ok_or_else(|| {
            Status::unavailable(format!(
                "{name} does not answer at {address}: start it, or mend the network"
            ))
        })?;
        let store_id = Some(member.store_id.clone());
        Ok(OtherMember {
            channel,
            identity: self.raft.identity_to(member.raft_id, store_id),
        })
    }

    /// The voters that this member does not hear.
    pub fn silent_voters(&self, role: &RoleView) -> Vec<String> {
        let latest = self.latest();
        let voters = role.voters.iter().filter_map(|id| role.members.get(id));
        voters
            .filter(|peer| latest.report(&peer.name).is_none())
            .map(|peer| peer.name.0.clone())
            .collect()
    }
}

impl Context {
    /// A member that does not belong to a cluster yet.
    pub fn new(
        config: Arc<Config>,
        started: Mono,
        access: Arc<Access>,
        formation: Formation,
        server: Option<Arc<LocalPostgres>>,
        stats: Arc<Stats>,
    ) -> Self {
        let forming = (Reason::Forming, "asking the listed peers".to_owned());
        let wake = Wake::default();
        let admission = server
            .as_ref()
            .map_or_else(ReadOnlyAdmission::new, |server| {
                ReadOnlyAdmission::while_there_is(&server.layout.data_dir.join("standby.signal"))
            });
        Self {
            config,
            started,
            access,
            nonce: Nonce(rand::random()),
            formation,
            waiting: watch::Sender::new(forming),
            server,
            gate: Arc::new(Gate::new()),
            admission: Arc::new(admission),
            routes: watch::Sender::new(Arc::new(Routes::hold("the cluster is starting"))),
            stats,
            holder: Arc::new(HolderShared::default()),
            troubles: Troubles::new(wake.clone()),
            checks: Checks::default(),
            wake,
            pools_paused: watch::Sender::new(None),
            notified: watch::Sender::default(),
            joined: OnceLock::new(),
            agent: OnceLock::new(),
            visits: OnceLock::new(),
            comparisons: watch::Sender::new(None),
        }
    }

    /// `None` until this member belongs to a cluster and its agent is there.
    pub fn joined(&self) -> Option<&Joined> {
        self.joined.get().map(Arc::as_ref)
    }

    /// Brings orders to the agent, once it is there.
    pub fn agent(&self) -> Option<&mpsc::UnboundedSender<Event>> {
        self.agent.get()
    }

    /// From now on the agent takes orders.
    pub fn obeys(&self, agent: mpsc::UnboundedSender<Event>) {
        let _ = self.agent.set(agent);
    }

    /// From now on this member belongs to a cluster.
    pub fn join(&self, joined: Arc<Joined>) {
        let _ = self.joined.set(joined);
    }

    /// Goes on with these secrets, and reports that: `pgha-ctl secret status` would show the old ones for a while.
    pub fn use_secrets(&self, secrets: &Secrets) -> Result<(), String> {
        self.access.use_secrets(secrets)?;
        self.wake.wake();
        Ok(())
    }
}

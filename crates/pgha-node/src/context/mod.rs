//! The member state shared by all services.

mod agent;
mod latency;
mod node;

use std::sync::Arc;
use std::time::Duration;

use pgha_config::Config;
use pgha_core::drill::DrillReport;
use pgha_core::steps::View;
use pgha_core::{MemberName, Mono, RaftId};
use pgha_proto::v1;
use pgha_proxy::{Gate, ReadOnlyAdmission, Routes, Stats};
use pgha_raft::{RaftNode, RoleView};
use pgha_runtime::net;
use tokio::sync::watch;
use tonic::Status;
use tonic::transport::Channel;

use crate::access::Access;
use crate::formation::Formation;
use crate::lease::{Grants, HolderShared};
use crate::peers::{LatestReports, Peers, REPORT_MAX_AGE};
use crate::postgres::LocalPostgres;
use crate::store_rollback::RollbackDetector;

pub use agent::{Binaries, Event, Published, StandbysApplied};
pub(crate) use latency::stabilize;
pub use node::Node;

/// Timeout for a Raft proposal, and for confirming a quorum.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for connecting to a member, excluding round trips.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The wall-clock time, for display only. No decision depends on it.
pub fn wall_clock() -> String {
    jiff::Timestamp::now()
        .strftime("%Y-%m-%dT%H:%M:%S%.3fZ")
        .to_string()
}

/// The state that the agent, the ports and the API share. Built once, when the ports are bound.
/// Features get only [`Node`], and the few other fields that they need.
pub struct Context {
    pub node: Arc<Node>,
    /// When this process started. Grants of an earlier process may remain valid for a while after
    /// that.
    pub started: Mono,
    pub formation: Formation,
    pub gate: Arc<Gate>,
    pub admission: Arc<ReadOnlyAdmission>,
    /// Where the proxy routes its clients.
    pub routes: watch::Sender<Arc<Routes>>,
    /// The proxy's counters.
    pub stats: Arc<Stats>,
    /// Shows whether the agent still runs.
    pub holder: Arc<HolderShared>,
    /// The handover, by its Raft index, for which the pooler holds its clients.
    pub pools_paused: watch::Sender<Option<u64>>,
}

/// What a member has once it belongs to a cluster.
pub struct Joined {
    pub raft: Arc<RaftNode>,
    pub grants: Arc<Grants>,
    pub peers: Peers,
    pub rollback_detector: Arc<RollbackDetector>,
    pub published: watch::Receiver<Arc<Published>>,
}

/// A connection for forwarding requests to another member.
pub struct PeerConnection {
    pub channel: Channel,
    /// Sent with each request as `passed_on_by`. The address may now belong to a member of another
    /// cluster, which must not execute the request.
    pub identity: v1::Identity,
}

impl Joined {
    /// Creates the joined state without subscribing to any peer yet.
    pub fn new(
        context: &Context,
        raft: Arc<RaftNode>,
        grants: Arc<Grants>,
        rollback_detector: Arc<RollbackDetector>,
        published: watch::Receiver<Arc<Published>>,
    ) -> Self {
        let peers = Peers::new(
            context.node.config.name.clone(),
            Arc::clone(&raft),
            Arc::clone(&rollback_detector),
            context.node.wake.clone(),
        );
        Self {
            raft,
            grants,
            peers,
            rollback_detector,
            published,
        }
    }

    /// The latest report of each member.
    pub fn latest_reports(&self) -> LatestReports {
        let own = self.published.borrow().report.clone();
        LatestReports::new(own, &self.peers)
    }

    /// Looks at the cluster as operations see it.
    pub fn with_view<T>(&self, look: impl FnOnce(&View<'_>) -> T) -> T {
        let applied = self.raft.state().borrow().clone();
        look(&self.latest_reports().view(&applied.state))
    }

    /// Why the cluster waits: the code and text of the Raft leader's decision, or else of this member's.
    pub fn cluster_reason(&self, role: &RoleView) -> Option<(String, String)> {
        let leader = role.leader.as_ref();
        let reported = leader.and_then(|it| self.peers.cluster_reason(&it.name, REPORT_MAX_AGE));
        reported.map(|it| (it.reason, it.text)).or_else(|| {
            let (reason, text) = self.published.borrow().why.cluster.clone()?;
            Some((reason.code().to_owned(), text))
        })
    }

    /// The last failover drill.
    pub fn last_drill(&self) -> Option<DrillReport> {
        let last = self.raft.state().borrow().state.drill.clone()?;
        let sidecar = self
            .latest_reports()
            .report(&last.primary)
            .map(|it| it.nonce);
        Some(last.fail_if_orphaned(sidecar))
    }

    /// Connects to a member. `None` if no process answers there in time.
    pub async fn connect(&self, id: RaftId, address: &str) -> Option<Channel> {
        let timeout = CONNECT_TIMEOUT + self.raft.round_trip(id) * 3;
        net::connect(address, timeout).await.ok()
    }

    /// Connects to another member to forward a request.
    pub async fn connect_to_member(&self, name: &MemberName) -> Result<PeerConnection, Status> {
        let state = self.raft.state().borrow().state.clone();
        let member = state.members.get(name);
        let member = member
            .ok_or_else(|| Status::not_found(format!("{name} is not a member of this cluster")))?;
        let address = &member.addresses.raft;
        let channel = self.connect(member.raft_id, address).await.ok_or_else(|| {
            Status::unavailable(format!(
                "{name} is unreachable at {address}: check that pgha is running there and that the port is reachable"
            ))
        })?;
        let store_id = Some(member.store_id.clone());
        Ok(PeerConnection {
            channel,
            identity: self.raft.identity_to(member.raft_id, store_id),
        })
    }

    /// The voters from which this member has no current report.
    pub fn silent_voters(&self, role: &RoleView) -> Vec<String> {
        let latest = self.latest_reports();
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
        Self {
            node: Arc::new(Node::new(config, access, server)),
            started,
            formation,
            gate: Arc::new(Gate::new()),
            admission: Arc::default(),
            routes: watch::Sender::new(Arc::new(Routes::hold("the cluster is starting"))),
            stats,
            holder: Arc::new(HolderShared::default()),
            pools_paused: watch::Sender::new(None),
        }
    }
}

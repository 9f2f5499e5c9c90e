//! The reports of the other members: one stream from each, for as long as it is a member.

mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pgha_core::decide::ReceivedReport;
use pgha_core::report::MemberReport;
use pgha_core::steps::View;
use pgha_core::{ClusterState, Lsn, MemberName, Mono, StoreId};
use pgha_guard::clock;
use pgha_proto::v1;
use pgha_raft::{RaftNode, StateView};
use pgha_runtime::net;
use tokio::task::JoinHandle;
use tonic::{Response, Status};

use crate::access::require_secret;
use crate::store_rollback::{RollbackDetector, StoreSequence};
use crate::wake::Wake;
pub use watch::ReceivedReports;
use watch::{Table, Target, Watch};

/// Member addresses by name. An address whose member is not known yet serves as its own name.
pub type PeerAddresses = BTreeMap<MemberName, String>;
/// Hello replies by member; `None` if there was no reply in time.
pub type Replies = BTreeMap<MemberName, Option<v1::HelloReply>>;

/// Timeout for the reply to a Hello.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
/// A member that has not reported for this long counts as unreachable.
pub const REPORT_MAX_AGE: Duration = Duration::from_millis(1500);

/// The newest report of every other member.
pub struct Peers {
    me: MemberName,
    raft: Arc<RaftNode>,
    rollback_detector: Arc<RollbackDetector>,
    wake: Wake,
    table: Arc<Mutex<Table>>,
    started: Mono,
    watchers: Mutex<BTreeMap<MemberName, Watcher>>,
}

struct Watcher {
    target: Target,
    task: JoinHandle<()>,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Peers {
    pub fn new(
        me: MemberName,
        raft: Arc<RaftNode>,
        rollback_detector: Arc<RollbackDetector>,
        wake: Wake,
    ) -> Self {
        Self {
            me,
            raft,
            rollback_detector,
            wake,
            table: Arc::default(),
            started: clock::now(),
            watchers: Mutex::default(),
        }
    }

    /// This member's own name, which is not in the table.
    pub const fn me(&self) -> &MemberName {
        &self.me
    }

    /// Watches exactly the other members of `state`.
    pub fn watch_members(&self, state: &ClusterState) {
        let mut watchers = self.watchers.lock();
        watchers.retain(|name, _| state.members.contains_key(name));
        for (name, member) in &state.members {
            let target = Target {
                raft_id: member.raft_id,
                store_id: member.store_id.clone(),
                address: member.addresses.raft.clone(),
            };
            if *name == self.me || watchers.get(name).is_some_and(|w| w.target == target) {
                continue;
            }
            let watch = Watch {
                name: name.clone(),
                target: target.clone(),
                raft: Arc::clone(&self.raft),
                rollback_detector: Arc::clone(&self.rollback_detector),
                wake: self.wake.clone(),
                table: Arc::clone(&self.table),
            };
            let task = tokio::spawn(watch.run());
            watchers.insert(name.clone(), Watcher { target, task });
        }
    }

    /// The highest sequence reported for this store.
    pub fn store_sequence(&self, store: &StoreId) -> Option<StoreSequence> {
        self.table.lock().store_sequence(store)
    }

    /// The last report of every member that has ever reported to this process.
    pub fn reports(&self) -> ReceivedReports {
        Arc::clone(&self.table.lock().reports)
    }

    /// What a member waits for or refuses as the Raft leader, if its last report is younger than
    /// `age`.
    pub fn cluster_reason(&self, leader: &MemberName, age: Duration) -> Option<v1::ClusterReason> {
        let table = self.table.lock();
        let peer = table.peers.get(leader)?;
        if clock::now().since(peer.at) >= age {
            return None;
        }
        peer.cluster_reason
            .clone()
            .filter(|_| peer.refused_at.is_none())
    }

    /// The errors returned at the addresses of members that are not reporting.
    pub fn peer_errors(&self) -> BTreeMap<MemberName, String> {
        let table = self.table.lock();
        let answers = table.peers.iter();
        answers
            .filter_map(|(name, peer)| Some((name.clone(), peer.last_error.clone()?)))
            .collect()
    }
}

/// Sends a Hello to every listed peer. `within` limits the connection and then the reply. The reply
/// timeout grows with the time taken to connect, so that a distant member is not mistaken for a
/// silent one.
pub async fn ask_peers(
    peers: &PeerAddresses,
    request: &v1::HelloRequest,
    within: Duration,
) -> Replies {
    let asks = peers.iter().map(|(name, address)| async move {
        let answer = async {
            let began = clock::now();
            let channel = net::connect(address, within).await?;
            let within = within + clock::now().since(began) * 2;
            let mut client = v1::member_client::MemberClient::new(channel);
            let answer = tokio::time::timeout(within, client.hello(request.clone())).await;
            answer.unwrap_or_else(|_| {
                Err(Status::deadline_exceeded(
                    "timed out waiting for a response",
                ))
            })
        };
        let answer = answer.await;
        require_secret::record_auth_result(address, &answer);
        (name.clone(), answer.ok().map(Response::into_inner))
    });
    futures_util::future::join_all(asks)
        .await
        .into_iter()
        .collect()
}

/// A snapshot of the latest report of each member.
pub struct LatestReports {
    own: Option<MemberReport>,
    received: ReceivedReports,
    /// The errors returned at the addresses of members that are not reporting.
    answers: BTreeMap<MemberName, String>,
    watched_since: Mono,
}

impl LatestReports {
    pub fn new(own: Option<MemberReport>, peers: &Peers) -> Self {
        Self {
            own,
            received: peers.reports(),
            answers: peers.peer_errors(),
            watched_since: peers.started,
        }
    }

    /// Discards this member's own report as stale.
    pub fn forget_own(&mut self) {
        self.own = None;
    }

    /// Since when a member has not reported, and the error returned at its address.
    pub fn absence(&self, name: &MemberName) -> String {
        let time = |at: Mono| {
            let at = jiff::Timestamp::now() - clock::now().since(at);
            at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
        };
        let since = match self.received.get(name) {
            Some(last) => format!("since {}", time(last.at)),
            None => format!("since {} or earlier", time(self.watched_since)),
        };
        match self.answers.get(name) {
            Some(error) => format!("{since}; {error}"),
            None => since,
        }
    }

    /// The report of a member, if it is no older than `age`.
    pub fn report_within(&self, name: &MemberName, age: Duration) -> Option<&MemberReport> {
        let received = self.received.get(name);
        let old = received.is_some_and(|received| clock::now().since(received.at) > age);
        self.report(name).filter(|_| !old)
    }

    /// The newest report of a member that answers.
    pub fn report(&self, name: &MemberName) -> Option<&MemberReport> {
        if let Some(own) = self.own.as_ref().filter(|own| own.name == *name) {
            return Some(own);
        }
        self.received
            .get(name)
            .filter(|received| self.answers(received))
            .map(|received| &received.report)
    }

    fn answers(&self, received: &ReceivedReport) -> bool {
        received.refused_at.is_none() && clock::now().since(received.at) < REPORT_MAX_AGE
    }

    /// The cluster as operations see it.
    pub fn view<'a>(&'a self, state: &'a ClusterState) -> View<'a> {
        let reports = state
            .members
            .keys()
            .filter_map(|name| self.report(name))
            .collect();
        View { state, reports }
    }

    /// The member that reports an open gate for the newest epoch.
    pub fn primary(&self, view: &StateView) -> Option<MemberName> {
        let record = view.state.primary()?;
        let report = self.report(&record.node)?;
        (report.gate_open == Some(record.epoch)).then(|| record.node.clone())
    }

    /// The furthest WAL position of a standby cluster's source that any member has seen.
    pub fn source_wal_end(&self, state: &ClusterState) -> Option<Lsn> {
        let reports = state.members.keys().filter_map(|name| self.report(name));
        let received = reports.filter_map(|report| report.source.as_ref());
        received.map(|source| source.end).max()
    }
}

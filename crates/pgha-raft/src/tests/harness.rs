//! A cluster for tests: members that can be killed, started again, cut off and slowed down.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use pgha_core::{Applied, Command, Generation, RaftId};
use pgha_proto::v1;
use pgha_proto::v1::raft_client::RaftClient;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tonic::{Response, Status};

use super::wire::{Cuts, Network, Wire, free_address, serve};
use crate::store::tests::io_error;
use crate::types::Binding;
use crate::{
    FormedMember, MembershipChange, MembershipError, Peer, ProposeError, RaftNode, RaftService,
    RoleView, Store, TransferError,
};

pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(15);

/// A special delay value that makes the disk fail.
pub(super) const BROKEN: u64 = u64::MAX;

pub(super) struct Running {
    pub node: Arc<RaftNode>,
    runtime: Runtime,
}

pub(super) struct Member {
    pub formed: FormedMember,
    pub dir: PathBuf,
    /// How long each write to its disk takes, or [`BROKEN`].
    pub delay_ms: Arc<AtomicU64>,
    pub running: Option<Running>,
}

pub(super) struct Cluster {
    pub members: BTreeMap<u64, Member>,
    /// Whether members are started with their stores treated as possibly stale.
    pub may_be_stale: bool,
    pub cuts: Cuts,
    pub network: Arc<Network>,
    pub binding: Binding,
    home: TempDir,
}

impl Cluster {
    /// Sends a PreVote for `term` from `from` to `to`, after applying `change` to the identity.
    pub(super) fn pre_vote(
        &self,
        from: u64,
        to: u64,
        term: u64,
        change: impl FnOnce(&mut v1::Identity),
    ) -> Result<v1::PreVoteReply, Status> {
        let formed = &self.members[&to].formed;
        let address = format!("http://{}", formed.address);
        let store = Some(formed.store_id.clone());
        let mut identity = self.node(from).identity_to(RaftId(to), store);
        change(&mut identity);
        self.run_on(to, async move |_| {
            let mut client = RaftClient::connect(address).await.unwrap();
            let request = v1::PreVoteRequest {
                identity: Some(identity),
                term,
                last_log: None,
                gone_leader_raft_id: 0,
                keepalive: None,
            };
            client.pre_vote(request).await.map(Response::into_inner)
        })
    }

    /// Creates `size` members that know each other, without starting them.
    pub(super) fn new(size: u64) -> Self {
        let mut cluster = Self {
            members: BTreeMap::new(),
            may_be_stale: false,
            cuts: Cuts::default(),
            network: Arc::default(),
            binding: Binding {
                cluster: "main".to_owned(),
                cluster_id: "c-test".into(),
                generation: Generation(1),
                raft_id: RaftId(0),
                members: Vec::new(),
            },
            home: tempfile::tempdir().unwrap(),
        };
        for id in 1..=size {
            cluster.add(id);
        }
        cluster.binding.members = cluster
            .members
            .values()
            .map(|member| member.formed.clone())
            .collect();
        cluster
    }

    /// Adds a member with its own store, without starting it or listing it for formation.
    pub(super) fn add(&mut self, id: u64) {
        let dir = self.home.path().join(format!("n{id}"));
        let store = Store::open(&dir).unwrap();
        let formed = FormedMember {
            name: format!("n{id}").into(),
            raft_id: RaftId(id),
            store_id: store.store_id(),
            address: free_address(),
            witness: false,
        };
        self.members.insert(
            id,
            Member {
                formed,
                dir,
                delay_ms: Arc::default(),
                running: None,
            },
        );
    }

    /// Starts and forms a cluster, and waits until all members follow a leader.
    pub(super) fn formed(size: u64) -> Self {
        let mut cluster = Self::new(size);
        cluster.start_all();
        cluster.initialize(1);
        cluster.wait_for_leader();
        for id in 1..=size {
            cluster.wait_role(id, "caught up", |role| {
                role.voters.contains(&RaftId(id)) && role.is_caught_up()
            });
        }
        cluster
    }

    /// Returns a formed cluster of three members, and its leader.
    pub(super) fn with_leader() -> (Self, u64) {
        let cluster = Self::formed(3);
        let leader = cluster.wait_for_leader();
        (cluster, leader)
    }

    pub(super) fn start_all(&mut self) {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            self.start(id);
        }
    }

    pub(super) fn initialize(&self, id: u64) {
        let members = self.binding.members.clone();
        self.run_on(id, async move |node| node.initialize(&members).await)
            .unwrap();
    }

    pub(super) fn start(&mut self, id: u64) {
        let binding = Binding {
            raft_id: RaftId(id),
            ..self.binding.clone()
        };
        let (may_be_stale, cuts) = (self.may_be_stale, self.cuts.clone());
        let network = self.network.clone();
        let member = self.members.get_mut(&id).unwrap();
        assert!(member.running.is_none());
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let (dir, address) = (member.dir.clone(), member.formed.address.clone());
        let delay_ms = member.delay_ms.clone();
        let node = runtime.block_on(async move {
            let slow = move || match delay_ms.load(Ordering::SeqCst) {
                BROKEN => Err(io_error()),
                delay_ms => {
                    std::thread::sleep(Duration::from_millis(delay_ms));
                    Ok(())
                }
            };
            let store = Store::open_hooked(&dir, slow).unwrap();
            // A recovered store is already bound, to a later generation.
            if store.binding().is_none() {
                store.bind(binding).await.unwrap();
            }
            let service = RaftService::new();
            let wire = Wire {
                service: service.clone(),
                cuts,
                network,
            };
            serve(&address, wire);
            RaftNode::start(store, may_be_stale, &service)
                .await
                .unwrap()
        });
        member.running = Some(Running {
            node: Arc::new(node),
            runtime,
        });
    }

    /// Stops a member as if it were killed: its sockets close without any message.
    pub(super) fn kill(&mut self, id: u64) {
        let running = self.members.get_mut(&id).unwrap().running.take().unwrap();
        running.runtime.shutdown_timeout(Duration::from_secs(5));
        drop(running.node);
    }

    pub(super) fn node(&self, id: u64) -> &Arc<RaftNode> {
        &self.members[&id].running.as_ref().unwrap().node
    }

    pub(super) fn running(&self) -> Vec<u64> {
        let running = self
            .members
            .iter()
            .filter(|(_, member)| member.running.is_some());
        running.map(|(&id, _)| id).collect()
    }

    /// Runs something on a member's own runtime.
    pub(super) fn run_on<T: Send + 'static, F: Future<Output = T> + Send>(
        &self,
        id: u64,
        work: impl FnOnce(Arc<RaftNode>) -> F,
    ) -> T {
        let running = self.members[&id].running.as_ref().unwrap();
        running.runtime.block_on(work(running.node.clone()))
    }

    pub(super) fn role(&self, id: u64) -> RoleView {
        self.node(id).role().borrow().clone()
    }

    /// Unlike the role, which another task derives, this includes a command that has just returned.
    pub(super) fn applied(&self, id: u64) -> u64 {
        self.node(id).state().borrow().applied_index()
    }

    /// Waits until a running member's role fulfils a condition.
    pub(super) fn wait_role(
        &self,
        id: u64,
        what: &str,
        wanted: impl Fn(&RoleView) -> bool + Send,
    ) -> RoleView {
        self.run_on(id, async move |node| {
            let mut role = node.role();
            let waited = tokio::time::timeout(WAIT_TIMEOUT, role.wait_for(wanted)).await;
            match waited {
                Ok(seen) => seen.unwrap().clone(),
                Err(_) => panic!("n{id} never: {what}; it is {:#?}", node.role().borrow()),
            }
        })
    }

    pub(super) fn wait_follows(&self, id: u64, leader: u64) {
        self.wait_role(id, &format!("follows n{leader}"), |role| {
            let led_by = role.leader.as_ref().map(|leader| leader.raft_id);
            role.quorum_fresh && led_by == Some(RaftId(leader))
        });
    }

    /// Waits for a leader that a quorum has acknowledged.
    pub(super) fn wait_for_leader(&self) -> u64 {
        self.wait_for_other_leader(0)
    }

    /// Waits for an acknowledged leader other than `old`.
    pub(super) fn wait_for_other_leader(&self, old: u64) -> u64 {
        let end = Instant::now() + WAIT_TIMEOUT;
        loop {
            let is_new_leader = |&id: &u64| {
                let role = self.role(id);
                role.is_leader && role.quorum_fresh && id != old
            };
            if let Some(id) = self.running().into_iter().find(is_new_leader) {
                return id;
            }
            assert!(
                Instant::now() < end,
                "no leader: {:#?}",
                self.running()
                    .iter()
                    .map(|&id| self.role(id))
                    .collect::<Vec<_>>()
            );
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    pub(super) fn command(
        &self,
        id: u64,
        command: Command,
        deadline: Duration,
    ) -> Result<Applied, ProposeError> {
        self.run_on(id, async |node| node.propose(command, deadline).await)
    }

    /// Proposes a command that changes only the log.
    pub(super) fn propose(&self, id: u64) -> Result<Applied, ProposeError> {
        self.command(id, command("x"), Duration::from_secs(5))
    }

    /// A member as the membership names it.
    pub(super) fn peer(&self, id: u64) -> Peer {
        Peer::from(&self.members[&id].formed)
    }

    pub(super) fn change(
        &self,
        leader: u64,
        change: MembershipChange,
    ) -> Result<(), MembershipError> {
        let deadline = Duration::from_secs(10);
        self.run_on(leader, async |node| {
            node.change_membership(change, deadline).await
        })
    }

    pub(super) fn transfer(
        &self,
        from: u64,
        to: u64,
        deadline: Duration,
    ) -> Result<(), TransferError> {
        self.run_on(from, async |node| {
            node.transfer_leadership(RaftId(to), deadline).await
        })
    }

    /// Asserts that the group commits a command. Retries, because the leader may change again on a
    /// busy machine.
    pub(super) fn assert_commits(&self) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let outcomes: Vec<_> = self
                .running()
                .into_iter()
                .map(|id| self.propose(id))
                .collect();
            if outcomes.iter().any(Result::is_ok) {
                return;
            }
            assert!(Instant::now() < deadline, "{outcomes:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until a member has applied the entry.
    pub(super) fn wait_applied(&self, id: u64, index: u64) {
        self.wait_role(id, &format!("applied {index}"), |role| {
            role.applied >= index
        });
    }

    pub(super) fn cut(&self, from: u64, to: u64) {
        self.cuts.lock().insert((from, to));
    }

    /// Cuts a member off from everybody, both ways.
    pub(super) fn isolate(&self, id: u64) {
        for &other in self.members.keys() {
            self.cut(id, other);
            self.cut(other, id);
        }
    }

    pub(super) fn heal(&self) {
        self.cuts.lock().clear();
    }

    /// Asserts that the leader and the term do not change for `time`.
    pub(super) fn assert_leader_stable(&self, leader: u64, term: u64, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            for id in self.running() {
                let role = self.role(id);
                assert_eq!(role.term, term, "n{id} left the term: {role:#?}");
            }
            let role = self.role(leader);
            assert!(role.is_leader, "n{leader} lost the lead: {role:#?}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for id in self.running() {
            self.kill(id);
        }
    }
}

/// A command that commits but is rejected by the state machine. `text` controls its size.
pub(super) fn command(text: &str) -> Command {
    Command::SetSettings {
        expected_version: u64::MAX,
        set: BTreeMap::from([("pgha.test".to_owned(), text.to_owned())]),
        unset: Vec::new(),
    }
}

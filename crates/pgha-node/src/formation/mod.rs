//! Cluster bootstrap: turns a sidecar with a peer list into a member by querying the peers,
//! answering them and binding the store. [`pgha_core::formation::next`] decides each step.

mod bind;
mod copy;
mod data;
mod discover;
pub mod join;
mod run;
mod wire;

use std::sync::Arc;

use parking_lot::Mutex;
use pgha_config::Config;
use pgha_core::formation::{Hello, StorageState};
use pgha_core::{Generation, Level};
use pgha_proto::v1;
use pgha_raft::Store;
use tokio::sync::{Notify, watch};

use self::wire::wire_peers;
use crate::adopt::ExistingCluster;
use crate::peers::PeerAddresses;

pub use discover::resolve;
pub use run::{MemberStartup, Outcome};
pub use wire::member;

/// The state of a sidecar that is forming or joining a cluster.
pub struct Formation {
    config: Arc<Config>,
    pub(crate) store: Store,
    store_corrupt: bool,
    /// Distinguishes this sidecar from one that runs with a copy of its store.
    process: u64,
    /// The generation that invalidated an earlier store of this member; 0 for none.
    superseding_generation: Generation,
    /// What the data directory holds.
    existing: ExistingCluster,
    /// Whether Raft runs. From then on this member accepts no request to form a cluster.
    started: watch::Sender<bool>,
    /// Interrupts the wait between polls, because the first election needs this member's vote right
    /// after it is bound.
    bound: Notify,
    /// The discovered members with which to form a cluster.
    discovered: Mutex<PeerAddresses>,
    /// The addresses that the discovery name has resolved to so far.
    resolved: tokio::sync::Mutex<discover::ResolvedAddresses>,
}

impl Formation {
    pub fn new(
        config: Arc<Config>,
        store: Store,
        store_corrupt: bool,
        superseding_generation: Generation,
        existing: ExistingCluster,
    ) -> Self {
        let started = watch::Sender::new(false);
        Self {
            config,
            store,
            store_corrupt,
            process: rand::random(),
            superseding_generation,
            existing,
            started,
            bound: Notify::new(),
            discovered: Mutex::default(),
            resolved: tokio::sync::Mutex::default(),
        }
    }

    fn peers(&self) -> PeerAddresses {
        let config = &self.config;
        let mut peers: PeerAddresses = if config.discover.is_none() {
            let listed = config.peers.iter();
            listed
                .map(|(name, address)| (name.clone(), address.to_string()))
                .collect()
        } else {
            // A bound member keeps its list, whatever the name resolves to now.
            let bound = self.store.binding().into_iter();
            let bound = bound.flat_map(|binding| binding.members);
            bound.map(|member| (member.name, member.address)).collect()
        };
        if config.discover.is_some() && peers.is_empty() {
            peers.clone_from(&self.discovered.lock());
        }
        if peers.is_empty() {
            peers.insert(config.name.clone(), config.addresses().raft);
        }
        peers
    }

    fn storage_state(&self, confirmed: bool) -> StorageState {
        match self.store.binding() {
            Some(binding) if self.store.has_committed() => StorageState::Member {
                cluster_id: binding.cluster_id,
                confirmed,
            },
            Some(binding) => StorageState::Bound(binding.cluster_id),
            None if self.store_corrupt => StorageState::Corrupt,
            None if self.existing.is_marked => StorageState::Lost,
            None => StorageState::Nothing,
        }
    }

    /// The generation that this member is bound to, or a later one that invalidated its earlier
    /// store.
    fn generation(&self) -> Generation {
        let bound = self.store.binding().map(|binding| binding.generation);
        bound.unwrap_or_default().max(self.superseding_generation)
    }

    fn own_hello(&self) -> Hello {
        Hello {
            cluster: self.config.cluster.clone(),
            name: self.config.name.clone(),
            store_id: self.store.store_id(),
            peers: self.peers(),
            storage_state: self.storage_state(false),
            generation: self.generation(),
            data: self.existing.found,
            is_witness: self.config.witness,
            has_source: self.config.source.is_some(),
            knows: Level::KNOWN,
            newest_setting: self.config.initial.highest_level_key(),
        }
    }

    /// Builds this member's Hello request. With `compare`, it also asks for the hash of that WAL
    /// range.
    fn hello_request(&self, compare: Option<v1::WalRange>) -> v1::HelloRequest {
        let me = self.own_hello();
        v1::HelloRequest {
            cluster: me.cluster,
            from_name: me.name.0,
            from_store_id: me.store_id.0,
            peers: wire_peers(&me.peers),
            compare,
            from_process: 0,
        }
    }

    /// This member's answer to a Hello.
    pub fn hello_reply(&self, confirmed: bool) -> v1::HelloReply {
        use v1::hello_reply::State;
        let me = self.own_hello();
        let binding = self.store.binding();
        let state = match self.storage_state(confirmed) {
            StorageState::Nothing => State::Nothing,
            StorageState::Bound(_) => State::Bound,
            StorageState::Member { .. } => State::Member,
            StorageState::Corrupt => State::Damaged,
            StorageState::Lost => State::Lost,
        };
        v1::HelloReply {
            cluster: me.cluster,
            name: me.name.0,
            store_id: me.store_id.0,
            peers: wire_peers(&me.peers),
            state: state.into(),
            cluster_id: binding
                .as_ref()
                .map(|b| b.cluster_id.0.clone())
                .unwrap_or_default(),
            generation: binding.as_ref().map_or(0, |b| b.generation.0),
            raft_id: binding.as_ref().map_or(0, |b| b.raft_id.0),
            quorum_confirmed: confirmed,
            data_directory: Some(self.existing.to_wire()),
            witness: me.is_witness,
            has_source: me.has_source,
            addresses: Some((&self.config.addresses()).into()),
            knows: Level::KNOWN.0,
            process: self.process,
            tags: self.config.tags.clone(),
            ..v1::HelloReply::default()
        }
    }
}

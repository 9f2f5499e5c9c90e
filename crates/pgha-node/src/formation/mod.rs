//! Makes a member of a cluster from a sidecar with a peer list: asks the peers, answers them, and binds the
//! store. [`pgha_core::formation::next`] decides each step.

mod bind;
mod data;
mod discover;
pub mod join;
mod run;
mod wire;

use std::sync::Arc;

use parking_lot::Mutex;
use pgha_config::Config;
use pgha_core::formation::{Hello, Standing};
use pgha_core::{Generation, Level};
use pgha_proto::v1;
use pgha_raft::Store;
use tokio::sync::{Notify, watch};

use self::wire::wire_peers;
use crate::adopt::Existing;
use crate::peers::Doors;

pub use discover::resolve;
pub use run::{Entry, Outcome};
pub use wire::member;

/// What this sidecar knows of itself until it is a member.
pub struct Formation {
    config: Arc<Config>,
    pub(crate) store: Store,
    damaged: bool,
    /// The generation that ruled an earlier store of this member out; 0 for none.
    ruled_out: Generation,
    /// What the data directory holds.
    existing: Existing,
    /// Whether Raft runs. From then on this member accepts no request to form a cluster.
    started: watch::Sender<bool>,
    /// Ends the pause between two looks: the first election needs this member's vote right after its binding.
    bound: Notify,
    /// The members that a discovery found, to form a cluster with.
    discovered: Mutex<Doors>,
    /// Where the name of a discovery has led to so far.
    sightings: tokio::sync::Mutex<discover::Sightings>,
}

impl Formation {
    pub fn new(
        config: Arc<Config>,
        store: Store,
        damaged: bool,
        ruled_out: Generation,
        existing: Existing,
    ) -> Self {
        let started = watch::Sender::new(false);
        Self {
            config,
            store,
            damaged,
            ruled_out,
            existing,
            started,
            bound: Notify::new(),
            discovered: Mutex::default(),
            sightings: tokio::sync::Mutex::default(),
        }
    }

    fn peers(&self) -> Doors {
        let config = &self.config;
        let mut peers: Doors = if config.discover.is_none() {
            let listed = config.peers.iter();
            listed
                .map(|(name, address)| (name.clone(), address.to_string()))
                .collect()
        } else {
            // A member that is bound keeps to its list, whatever the name resolves to by now.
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

    fn standing(&self, confirmed: bool) -> Standing {
        match self.store.binding() {
            Some(binding) if self.store.has_committed() => Standing::Member {
                cluster_id: binding.cluster_id,
                confirmed,
            },
            Some(binding) => Standing::Bound(binding.cluster_id),
            None if self.damaged => Standing::Damaged,
            None if self.existing.is_marked => Standing::Lost,
            None => Standing::Nothing,
        }
    }

    /// The generation that this member is bound to, or a later one that ruled its earlier store out.
    fn generation(&self) -> Generation {
        let bound = self.store.binding().map(|binding| binding.generation);
        bound.unwrap_or_default().max(self.ruled_out)
    }

    fn me(&self) -> Hello {
        Hello {
            cluster: self.config.cluster.clone(),
            name: self.config.name.clone(),
            store_id: self.store.store_id(),
            peers: self.peers(),
            standing: self.standing(false),
            generation: self.generation(),
            data: self.existing.found,
            knows: Level::KNOWN,
            newest_setting: self.config.initial.newest(),
        }
    }

    /// The question that this member asks. With `compare` it wants to know the hash of that WAL, too.
    fn hello_request(&self, compare: Option<v1::WalRange>) -> v1::HelloRequest {
        let me = self.me();
        v1::HelloRequest {
            cluster: me.cluster,
            from_name: me.name.0,
            from_store_id: me.store_id.0,
            peers: wire_peers(&me.peers),
            compare,
        }
    }

    /// This member's answer to a Hello.
    pub fn hello_reply(&self, confirmed: bool) -> v1::HelloReply {
        use v1::hello_reply::State;
        let me = self.me();
        let binding = self.store.binding();
        let state = match self.standing(confirmed) {
            Standing::Nothing => State::Nothing,
            Standing::Bound(_) => State::Bound,
            Standing::Member { .. } => State::Member,
            Standing::Damaged => State::Damaged,
            Standing::Lost => State::Lost,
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
            data_directory: Some(self.existing.wire()),
            witness: self.config.witness,
            addresses: Some((&self.config.addresses()).into()),
            knows: Level::KNOWN.0,
            ..v1::HelloReply::default()
        }
    }
}

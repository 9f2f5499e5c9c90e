//! The simulated world: models of clocks, network, disks, PostgreSQL, guard, Raft and sidecars, and
//! fault injection for all of them.

pub mod agent;
pub mod clients;
mod dispatch;
pub mod event;
pub mod executor;
mod gate;
pub mod grants;
pub mod guard;
pub mod health;
pub mod history;
pub mod inject;
pub mod integrity;
pub mod job;
pub mod lease;
pub mod leftovers;
pub mod links;
pub mod network;
pub mod node;
pub mod observation;
pub mod observe;
pub mod operator;
pub mod postgres;
pub mod raft;
pub(crate) mod reader;
pub mod receiver;
pub(crate) mod replace;
pub(crate) mod rollout;
pub mod session_proxies;
pub(crate) mod settle;
mod setup;
pub mod shadow;
pub mod sidecar;
pub mod start;
pub(crate) mod synchronous;
pub mod tree;
pub(crate) mod users;
pub mod wal;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use pgha_core::{ClusterState, Lsn, MemberName, Nonce};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::faults::fault::Heal;
use crate::faults::profile::{Mode, PlannedFault, Profile};
use crate::model::event::{Event, Layer, NodeEvent, Queue};
use crate::model::history::ClusterHistory;
use crate::model::inject::broken_member::BrokenMember;
use crate::model::node::Node;
use crate::model::observation::{Observation, Observer};
use crate::model::raft::Raft;
use crate::mutant::Mutant;
use crate::time::{MS, Nanos, SECOND};

/// The number of members of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Members with a PostgreSQL.
    pub data: usize,
    /// Members without a PostgreSQL.
    pub witnesses: usize,
}

/// The options of a run, apart from its seed.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// What the seed stands for.
    pub mode: Mode,
    /// The deliberately injected bug.
    pub mutant: Option<Mutant>,
    /// Print what happens.
    pub tracing: bool,
    /// The faults to inject, by index in the plan; `None` means all.
    pub only: Option<BTreeSet<usize>>,
    /// Compute a digest of the members' actions.
    pub digests: bool,
}

/// A run in progress.
pub struct World {
    /// The seed that determines the run.
    pub seed: u64,
    /// The only source of randomness.
    pub rng: StdRng,
    /// Real time.
    pub now: Nanos,
    /// Pending events.
    pub queue: Queue,
    /// The nodes.
    pub nodes: Vec<Node>,
    /// `cut[a][b]`: nothing goes from a to b.
    pub cut: Vec<Vec<bool>>,
    /// Closed ports and packet loss.
    pub links: links::Links,
    /// The extra delay of each link, by sender and recipient.
    pub link_delays: BTreeMap<(usize, usize), Nanos>,
    /// When each active fault heals.
    pub heals: BTreeMap<Heal, Nanos>,
    /// The fault profile of this run.
    pub profile: Profile,
    /// The planned faults.
    pub plan: Vec<PlannedFault>,
    /// The replicated log.
    pub raft: Raft,
    /// The state after every committed entry.
    pub truth: ClusterState,
    /// The history that the cluster's primaries write.
    pub history: ClusterHistory,
    /// When fault injection stopped.
    pub healed: Option<Nanos>,
    /// The member that stays broken after the other faults have healed.
    pub broken_member: Option<BrokenMember>,
    /// The faults that never heal, in a liveness run.
    pub lasting: Option<inject::lasting::LastingFaults>,
    /// The node that dies in the middle of the next decision that has actions.
    pub decision_crash: Option<DecisionCrash>,
    /// At the next promotion, an operator manually promotes another replica concurrently.
    pub manual_promotion_armed: bool,
    /// How often an operator had to unblock the cluster.
    pub operator_interventions: u32,
    /// The slot that its consumer read last, and how far.
    pub consumed: Option<(u64, Lsn)>,
    /// The generation whose state had that slot.
    slot_recorded_in: Option<pgha_core::Generation>,
    /// The slot and position that the consumer last read on each node.
    pub consumed_at: BTreeMap<usize, (u64, Lsn)>,
    /// The transcript of a scripted run; `None` if the faults are random.
    pub transcript: Option<Vec<String>>,
    mutant: Option<Mutant>,
    next_id: u64,
    tracing: bool,
    observer: Rc<RefCell<dyn Observer>>,
}

/// A node or sidecar that dies in the middle of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecisionCrash {
    /// The node.
    pub node: usize,
    /// Whether the whole node dies, or only its sidecar.
    pub whole_node: bool,
    /// Only in a decision with at least this many actions.
    pub actions_min: usize,
}

impl World {
    /// Whether this mutant is active.
    pub fn is_mutant(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Returns a new unique id.
    pub fn fresh_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// A random duration between `from_ms` and `to_ms`.
    pub fn random_delay(&mut self, from_ms: u64, to_ms: u64) -> Nanos {
        self.rng.random_range(from_ms * MS..=to_ms * MS)
    }

    /// Returns true with the given probability, but never after all faults have healed.
    pub fn fault_chance(&mut self, percent: u32) -> bool {
        self.healed.is_none()
            && self.transcript.is_none()
            && self.rng.random_range(0..100) < percent
    }

    /// Returns true with the given probability.
    pub fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    /// Schedules an event for the sidecar of `node`.
    pub fn schedule_sidecar(&mut self, node: usize, after: Nanos, what: NodeEvent) {
        let layer = Layer::Sidecar;
        let at = self.now.saturating_add(after);
        self.queue.push(at, Event::Node { node, layer, what });
    }

    /// Schedules an event for the guard or PostgreSQL of `node`.
    pub fn schedule_tree(&mut self, node: usize, after: Nanos, what: NodeEvent) {
        let layer = Layer::Tree;
        let at = self.now.saturating_add(after);
        self.queue.push(at, Event::Node { node, layer, what });
    }

    /// Reports an observation to the checkers, which cannot change the world.
    pub(crate) fn observe(&mut self, what: Observation<'_>) {
        self.observer.borrow_mut().observe(self, what);
    }

    /// Counts an outcome for coverage.
    pub fn count(&mut self, what: &str) {
        self.observe(Observation::Outcome(what));
    }

    /// Prints what happens, if tracing is on.
    pub fn trace(&self, node: Option<usize>, text: impl FnOnce() -> String) {
        if self.tracing {
            let seconds = self.now / SECOND;
            let micros = self.now % SECOND / 1000;
            let who = node.map_or("--", |node| self.nodes[node].name.as_str());
            println!("{seconds:4}.{micros:06} {who:3} {}", text());
        }
    }

    /// The nonce of the sidecar that runs on `node`.
    pub fn nonce(&self, node: usize) -> Option<Nonce> {
        Some(self.nodes[node].sidecar.as_ref()?.me.nonce)
    }

    /// Whether `a` and `b` can reach each other.
    pub fn is_linked(&self, a: usize, b: usize) -> bool {
        a == b || (!self.cut[a][b] && !self.cut[b][a])
    }

    /// The node with this name.
    pub fn index_of(&self, name: &MemberName) -> Option<usize> {
        self.nodes.iter().position(|node| node.name == *name)
    }
}

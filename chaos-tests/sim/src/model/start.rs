//! Startup of a sidecar process.

use std::collections::BTreeMap;

use pgha_core::decide::{Local, Me, PhaseTracker, Rationale, Readers, Tree};
use pgha_core::gate::GateSetting;
use pgha_core::lease::Grantor;
use pgha_core::{Mono, Nonce, Phase};

use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::sidecar::{RaftMemory, Sidecar};
use crate::mutant::Mutant;
use crate::time::MS;

impl World {
    /// Initializes a sidecar that was started at `since`, once no earlier one runs on the node.
    pub(crate) fn init_sidecar(&mut self, node: usize, since: Mono) {
        if self.nodes[node].disk.raft_id.is_none() {
            return self.request_join(node);
        }
        if self.is_ruled_out_at_start(node) || self.is_removed_at_start(node) {
            return self.request_join(node);
        }
        self.maybe_lose_applied(node);
        let nonce = Nonce(self.fresh_id());
        self.trace(Some(node), || format!("sidecar starts as {nonce}"));
        let (at, now) = (self.now, self.nodes[node].now(self.now));
        let wait = self.start_wait(node);
        let forgetful = self.is_mutant(Mutant::FlushPositionForgotten);
        let membership = self
            .effective_membership(node)
            .map(|membership| membership.id);
        let n = &mut self.nodes[node];
        let position = n.disk.holder_position.filter(|_| !forgetful);
        let grantor = Grantor::started(n.disk.adopted, position, membership, since, wait);
        n.sidecar = Some(Sidecar {
            me: Me {
                name: n.name.clone(),
                nonce,
                kind: n.kind,
                knows: n.supported_level,
            },
            local: Local::default(),
            holder: None,
            held_since: None,
            release_hash: [0; 32],
            secrets: BTreeMap::new(),
            guard: None,
            started: at,
            grantor,
            notes: BTreeMap::new(),
            gate: GateSetting::CLOSED,
            peers: BTreeMap::new(),
            noticed: PhaseTracker::default(),
            raft: RaftMemory::default(),
            decision_due: false,
            wake: 0,
            last_report: None,
            synchronizing: false,
            comparing: false,
            loaded: BTreeMap::new(),
            job: None,
            shadow: None,
            follow_sequence: 0,
            adopting: None,
            persisting_position: false,
            reported: BTreeMap::new(),
            silent_since: None,
            readers: Readers::default(),
            serves_readers: false,
            read_check_until: None,
            why: Rationale::default(),
            draining: false,
            published: None,
            links_tested_at: Mono::ZERO,
            shows_blocked: false,
            store_worked_at: self.now,
            renews_at: 0,
            session_epoch: pgha_core::Epoch::NONE,
            examining: false,
            reads_end: false,
        });
        if let Phase::Primary(record) = &n.disk.state.phase
            && let Some(sidecar) = &mut n.sidecar
        {
            sidecar.grantor.record_named_epoch(record.epoch, now);
        }
        self.update_lease_membership(node);
        self.schedule_leave_if_removed(node);
        if self.may_adopt(node) && self.nodes[node].cleanup.is_none() {
            self.adopt_standby(node);
        } else if self.nodes[node].cleanup.is_none() {
            let leftovers = self.kill_leftovers(node);
            self.schedule_sidecar(node, leftovers, NodeEvent::LeftoversGone(nonce));
        }
        self.schedule_sidecar(node, 0, NodeEvent::SendReport(nonce));
        self.schedule_sidecar(node, 100 * MS, NodeEvent::Probe(nonce));
        self.refresh_view(node);
        self.mark_dirty(node);
    }

    /// Continues startup once all leftover processes have exited.
    pub fn on_leftovers_gone(&mut self, node: usize) {
        let n = &self.nodes[node];
        if n.postgres.is_some() || self.now < n.exiting_until {
            let nonce = self.nonce(node).unwrap_or_default();
            let again = self.kill_leftovers(node);
            return self.schedule_sidecar(node, again, NodeEvent::LeftoversGone(nonce));
        }
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.tree = Tree::Empty;
        }
        self.examine(node);
        self.mark_dirty(node);
    }
}

//! A standby's WAL receiver, which attaches to a slot as PostgreSQL would and is checked against
//! the true history. Slots are limited in number, and old ones retain WAL until they are dropped.

use pgha_core::decide::{Upstream, slot_name};
use pgha_core::lineage::HistoryEnd;
use rand::RngExt;

use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::links::{CONNECTION_TIMEOUT, Port, Traffic};
use crate::model::observation::Observation;
use crate::model::tree::Receiver;
use crate::model::wal::{AttachError, DataDirectory, RecordKind};
use crate::mutant::Mutant;
use crate::time::MS;

impl World {
    /// Requests that the WAL receiver follow `upstream`. The request is queued like all other work
    /// for PostgreSQL.
    pub(crate) fn follow(&mut self, node: usize, upstream: Upstream) {
        let now = self.nodes[node].now(self.now);
        let n = &mut self.nodes[node];
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        if sidecar.local.run.upstream.as_ref() == Some(&upstream) || sidecar.local.job.is_some() {
            return;
        }
        if let Some(HistoryEnd { timeline, .. }) =
            sidecar.local.history_file(&n.disk.state, &upstream, now)
            && let (Some(data), Some(postgres)) = (&mut n.disk.data, &mut n.postgres)
        {
            data.newest_history = data.newest_history.max(timeline);
            postgres.target = postgres.target.max(timeline);
        }
        sidecar.local.set_upstream(upstream.clone(), now);
        sidecar.follow_sequence += 1;
        let (nonce, number) = (sidecar.me.nonce, sidecar.follow_sequence);
        if self.fault_chance(60) {
            let delay = self.random_delay(0, 300);
            self.schedule_sidecar(node, delay, NodeEvent::SetUpstream(nonce, number, upstream));
            self.mark_dirty(node);
        } else {
            self.apply_queued_upstream(node, number, upstream);
        }
    }

    /// Executes a queued request to follow, unless a job or a start superseded it: the standby
    /// would then receive more WAL than it has reported.
    pub(crate) fn apply_queued_upstream(&mut self, node: usize, number: u64, upstream: Upstream) {
        let ignores_cancel = self.is_mutant(Mutant::FollowNotCalledOff);
        let runs = self.nodes[node].postgres_runs();
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        let superseded = sidecar.follow_sequence != number;
        if runs && (!superseded || ignores_cancel) {
            return self.set_upstream(node, upstream);
        }
        sidecar.local.record_follow_failure(&upstream);
        if superseded {
            self.count("order to follow called off");
        }
        self.mark_dirty(node);
    }

    /// Points the running PostgreSQL's WAL receiver at `upstream`.
    pub(crate) fn set_upstream(&mut self, node: usize, upstream: Upstream) {
        let from = self.index_of(&upstream.node);
        let (Some(postgres), Some(from)) = (&mut self.nodes[node].postgres, from) else {
            return;
        };
        // No WAL receiver starts on a standby that was manually promoted since the last probe.
        if !postgres.writable {
            postgres.receiver = Some(Receiver {
                from,
                slot: upstream.slot,
                attached: None,
                process: None,
                heard_at: self.now,
            });
        }
        let id = postgres.id;
        let delay = self.random_delay(2, 40);
        self.schedule_tree(node, delay, NodeEvent::Stream(id));
        self.mark_dirty(node);
    }

    /// Polls the upstream once for more WAL.
    pub fn stream(&mut self, node: usize, id: u64) {
        let Some(postgres) = self.nodes[node].postgres.as_ref().filter(|p| p.id == id) else {
            return;
        };
        let Some(receiver) = postgres.receiver.clone() else {
            return;
        };
        let replays = postgres.recovering && !postgres.hung;
        let pause = self.rng.random_range(5 * MS..30 * MS);
        self.schedule_tree(node, pause, NodeEvent::Stream(id));
        let n = &self.nodes[node];
        let replays = replays && n.up && !n.frozen;
        if !n.postgres_runs() && !replays {
            return;
        }
        let from = receiver.from;
        let serving = self.is_linked(node, from) && self.nodes[from].postgres_runs();
        let upstream = self.nodes[from].postgres.as_ref().map(|p| p.id);
        let slots = self.nodes[from].disk.data.as_ref().map(|data| &data.slots);
        // PostgreSQL disconnects the reader of a dropped slot.
        let has_slot = receiver.slot.is_empty()
            || slots.is_some_and(|slots| slots.contains_key(&receiver.slot));
        let kept = has_slot && receiver.attached == upstream;
        if !serving || (receiver.attached.is_some() && !kept) {
            return self.detach(node);
        }
        if self.waits_for_network(node, &receiver) {
            return;
        }
        // Replay requests a receiver once it has read all WAL that is there.
        let asked_for =
            self.nodes[node].can_replay() && self.nodes[node].integrity.replaced != Some(id);
        if receiver.attached.is_none() && (!asked_for || !self.attach(node, from, &receiver.slot)) {
            return;
        }
        if self.nodes[from].health.sends_no_wal {
            return;
        }
        let max_records = match self.links.slow.contains(&node) || self.links.slow.contains(&from) {
            true => usize::from(self.chance(15)),
            false => self.rng.random_range(1..60),
        };
        self.copy_wal(node, from, max_records);
        let data = self.nodes[node].disk.data.as_ref();
        if replays && data.is_some_and(|data| data.end() >= data.consistent_at) {
            self.schedule_tree(node, MS, NodeEvent::PostgresReady(id));
        }
    }

    /// Whether the receiver's packets are dropped. Both ends notice that only by a timeout.
    fn waits_for_network(&mut self, node: usize, receiver: &Receiver) -> bool {
        let connection = (node, receiver.from, Traffic::Wal);
        let end = |node: usize| self.nodes[node].disk.data.as_ref().map(DataDirectory::end);
        let has_news = end(node) != end(receiver.from);
        let is_refused = self.links.no_new_connections.contains(&receiver.from);
        let waits = !self.connects(node, receiver.from, Port::Postgres)
            || (is_refused && receiver.attached.is_none())
            || (has_news && self.transmit(connection) > 0);
        if waits && self.now > receiver.heard_at + CONNECTION_TIMEOUT {
            self.detach(node);
        }
        if !waits
            && let Some(postgres) = &mut self.nodes[node].postgres
            && let Some(receiver) = &mut postgres.receiver
        {
            receiver.heard_at = self.now;
        }
        waits
    }

    /// Mutant only: attaches the standby to the primary without comparing their histories.
    pub(crate) fn follow_unchecked(&mut self, node: usize) {
        if !self.is_mutant(Mutant::AttachedUncompared) {
            return;
        }
        let n = &self.nodes[node];
        let primary = n.disk.state.primary().filter(|p| p.node != n.name);
        if let Some(record) = primary {
            let upstream = Upstream {
                node: record.node.clone(),
                epoch: record.epoch,
                address: String::new(),
                slot: slot_name(record.timeline, &n.name),
            };
            self.follow(node, upstream);
        }
    }

    pub(crate) fn detach(&mut self, node: usize) {
        if let Some(postgres) = &mut self.nodes[node].postgres
            && let Some(receiver) = &mut postgres.receiver
            && receiver.attached.take().is_some()
        {
            receiver.process = None;
            self.probe_soon(node);
        }
    }

    fn attach(&mut self, node: usize, from: usize, slot: &str) -> bool {
        let (Some(own), Some(other)) = (&self.nodes[node].disk.data, &self.nodes[from].disk.data)
        else {
            return false;
        };
        // Without a slot there may be enough WAL all the same.
        let kept = match slot.is_empty() {
            true => Some(own.end()),
            false => other.slots.get(slot).copied(),
        };
        let Some(kept) = kept.filter(|_| own.system_identifier == other.system_identifier) else {
            return false;
        };
        if kept < other.kept_from {
            self.count("not attached: slot lost");
            self.reject_receiver(node);
            return false;
        }
        // The receiver fetches the history files first, whether or not it can stream afterwards.
        let (newest, attached) = (other.timeline(), own.attach(other));
        let at = own.end();
        let shared = if own.is_prefix_of(other) {
            at
        } else {
            own.common_with(other)
        };
        let id = self.nodes[from].postgres.as_ref().map(|p| p.id);
        if let Some(data) = &mut self.nodes[node].disk.data {
            data.newest_history = data.newest_history.max(newest);
        }
        if self.targets_dead_timeline(node, from) {
            self.count("not attached: dead timeline");
            return false;
        }
        if self.is_at_abandoned_record(node) {
            self.count("not attached: abandoned record");
            return false;
        }
        if let Some(postgres) = self.nodes[node]
            .postgres
            .as_mut()
            .filter(|_| attached.is_ok())
        {
            postgres.target = newest;
        }
        if let Err(why) = attached {
            if why == AttachError::Removed {
                self.reject_receiver(node);
            }
            self.count(match why {
                AttachError::Timeline => "not attached: timeline",
                AttachError::Ahead => "not attached: ahead",
                AttachError::Boundary => "not attached: boundary",
                AttachError::Removed => "not attached: removed",
            });
            return false;
        }
        self.observe(Observation::HistoryShared {
            node,
            upstream: from,
            believed: at,
            actual: shared,
        });
        self.count("receiver attached");
        self.start_receiver(node, id);
        true
    }

    /// The primary has accepted the receiver, and then lacks the WAL that comes next. Until the
    /// receiver ends, its state is `streaming`.
    fn reject_receiver(&mut self, node: usize) {
        self.start_receiver(node, None);
    }

    fn start_receiver(&mut self, node: usize, attached: Option<u64>) {
        let process = self.fresh_id();
        let postgres = self.nodes[node].postgres.as_mut();
        let receiver = postgres.and_then(|p| p.receiver.as_mut()).map(|receiver| {
            receiver.attached = attached;
            receiver.process = Some(process);
            receiver.from
        });
        if let (Some(from), Some(_)) = (receiver, attached) {
            self.start_sender(from, node, process);
        }
        self.probe_soon(node);
    }

    pub(crate) fn copy_wal(&mut self, node: usize, from: usize, max_records: usize) {
        let Some(source) = self.nodes[from].disk.data.as_ref() else {
            return;
        };
        let Some(own) = self.nodes[node].disk.data.as_ref() else {
            return;
        };
        let start = own.wal.len().min(source.wal.len());
        let sent = match self.nodes[from].data_disk_stalls {
            true => source.flushed_count(),
            false => source.wal.len(),
        };
        let end = start.saturating_add(max_records).min(sent).max(start);
        let (mut records, newest) = (source.wal[start..end].to_vec(), source.timeline());
        if !self.nodes[node].can_replay() {
            // Replay has to request the next timeline.
            let timeline = own.timeline();
            records.retain(|record| record.timeline == timeline);
        }
        let switched = records.iter().any(|r| r.kind == RecordKind::EndOfRecovery);
        let Some(own) = self.nodes[node].disk.data.as_mut() else {
            return;
        };
        own.wal.extend(records);
        own.flushed = own.end();
        own.newest_history = own.newest_history.max(newest);
        let at = own.end();
        self.apply_recovery_conflict(node, start);
        let slot = self.nodes[node]
            .postgres
            .as_ref()
            .and_then(|p| p.receiver.as_ref())
            .map(|receiver| receiver.slot.clone());
        if let Some(source) = self.nodes[from].disk.data.as_mut() {
            source.flush_to(at.min(source.end()));
        }
        if let (Some(slot), Some(source)) = (slot, self.nodes[from].disk.data.as_mut())
            && let Some(kept) = source.slots.get_mut(&slot)
        {
            *kept = at;
        }
        if switched {
            self.probe_soon(node);
        }
    }
}

/// `max_replication_slots` as pgha starts PostgreSQL.
const SLOTS_MAX: usize = 10;

impl DataDirectory {
    /// Creates the missing slots at the last checkpoint. Returns false if the slot limit is
    /// reached.
    fn create_slots(&mut self, names: &[String]) -> bool {
        let kept = self.redo.max(self.kept_from);
        for name in names {
            if !self.slots.contains_key(name) && self.slots.len() >= SLOTS_MAX {
                return false;
            }
            self.slots.entry(name.clone()).or_insert(kept);
        }
        true
    }

    fn drop_slots_except(&mut self, names: &[String]) {
        self.slots.retain(|name, _| names.contains(name));
    }

    /// Creates the missing slots, dropping others only if the limit is reached. Returns false if
    /// they still do not fit.
    fn create_slots_evicting(&mut self, names: &[String]) -> bool {
        if self.create_slots(names) {
            return true;
        }
        self.drop_slots_except(names);
        self.create_slots(names)
    }
}

impl World {
    /// Makes the slots before a promotion, so that returning members find the WAL from there on.
    pub(crate) fn create_promotion_slots(&mut self, node: usize, names: &[String]) -> bool {
        let data = self.nodes[node].disk.data.as_mut();
        data.is_some_and(|data| data.create_slots_evicting(names))
    }

    pub(crate) fn keep_slots(&mut self, node: usize, names: &[String]) {
        if !self.nodes[node].postgres_runs() {
            return;
        }
        if let Some(data) = &mut self.nodes[node].disk.data
            && data.create_slots(names)
        {
            data.drop_slots_except(names);
        }
        let nonce = self.nonce(node).unwrap_or_default();
        self.schedule_sidecar(node, 2 * MS, NodeEvent::ProbeOnce(nonce));
    }
}

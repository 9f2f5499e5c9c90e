//! User workloads: declared replication slots, a logical consumer, bulk loads, and poolers.

use std::collections::BTreeMap;
use std::mem;

use pgha_core::decide::{SlotComparison, SlotCopies, Upstream, UserSlot, pools_paused_for};
use pgha_core::operation::SlotMade;
use pgha_core::report::PoolReport;
use pgha_core::settings::DeclaredSlot;
use pgha_core::{Lsn, Settings};

use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::observation::Observation;
use crate::model::wal::{DataDirectory, DeclaredSlotState, RecordKind};
use crate::mutant::Mutant;
use crate::time::{MS, Nanos, SECOND};

/// The slot whose consumer gets each change.
const FEED: &str = "feed";
/// How long it takes to compare the copies of slots, with the pause before that.
const COMPARE_DELAY: Nanos = 3 * SECOND;
/// More than a slot may keep for a member that does not read it.
const LOAD_BYTES: u64 = 20 << 20;

impl DataDirectory {
    /// The declared slots, as PostgreSQL reports them.
    pub(crate) fn user_slots(&self) -> Vec<UserSlot> {
        let slots = self.declared.iter().map(|(name, slot)| UserSlot {
            name: name.clone(),
            logical: slot.logical,
            database: "app".to_owned(),
            plugin: "pgoutput".to_owned(),
            restart_lsn: Some(slot.from),
            lost: slot.from < self.kept_from,
            ..UserSlot::default()
        });
        slots.collect()
    }

    /// Drops, before a promotion, the slot copies on which a consumer would miss changes.
    pub(crate) fn drop_unsafe_copies(&mut self, copies: &SlotCopies) {
        self.declared
            .retain(|name, slot| !slot.logical || copies.is_usable(name));
    }

    /// Installs the slot copies read from the primary when PostgreSQL starts. Until then a physical
    /// slot has retained the WAL.
    pub(crate) fn install_slot_copies(&mut self, loaded: BTreeMap<String, DeclaredSlotState>) {
        for (name, copy) in loaded {
            let slot = self.declared.get_mut(&name);
            if let Some(slot) = slot.filter(|slot| slot.from <= copy.from) {
                *slot = copy;
            }
        }
    }
}

/// The initial settings for a run with user workloads. Any loss is allowed, since each bulk load
/// exceeds the default limit.
pub(crate) fn settings_with_slot(seed: u64, settings: Settings) -> Settings {
    let feed = DeclaredSlot::Logical {
        database: "app".to_owned(),
        plugin: "pgoutput".to_owned(),
    };
    Settings {
        slots: [(FEED.to_owned(), Some(feed))].into(),
        use_slots: (seed / 4).is_multiple_of(2),
        max_lag_on_failover: 1 << 40,
        ..settings
    }
}

impl World {
    /// Advances the slots of members that do not stream from this node.
    pub(crate) fn advance_slots(&mut self, node: usize, slots: &[(String, Lsn)]) {
        let n = &mut self.nodes[node];
        if !n.postgres_runs() {
            return;
        }
        let Some(data) = &mut n.disk.data else { return };
        for (name, to) in slots {
            if let Some(kept) = data.slots.get_mut(name) {
                *kept = (*kept).max(*to);
            }
        }
        self.count("slot of an absent member moved");
        self.probe_soon(node);
    }

    /// Drops and makes slots that the users declared.
    pub(crate) fn keep_declared(
        &mut self,
        node: usize,
        keep: &BTreeMap<String, Option<Lsn>>,
        drop: &[String],
    ) {
        let id = self.fresh_id();
        let n = &mut self.nodes[node];
        if !n.postgres_runs() {
            return;
        }
        let (Some(data), Some(sidecar)) = (&mut n.disk.data, &mut n.sidecar) else {
            return;
        };
        data.declared.retain(|name, _| !drop.contains(name));
        let mut begun = Vec::new();
        for (name, from) in keep {
            let declared = n.disk.state.settings.slots.get(name);
            let declared = declared.and_then(Option::as_ref);
            // On a replica a physical slot keeps the WAL for a logical one.
            let logical = from.is_none() && declared.is_some_and(|slot| !slot.is_physical());
            let position = from.map_or(data.end(), |from| from.max(data.redo).max(data.kept_from));
            if let Some(slot) = data.declared.get_mut(name) {
                // The action is idempotent, and only its consumer advances a logical slot.
                if from.is_some() && !slot.logical {
                    slot.from = slot.from.max(position);
                }
                continue;
            }
            let slot = DeclaredSlotState {
                logical,
                id,
                from: position,
            };
            data.declared.insert(name.clone(), slot);
            if logical {
                begun.push(SlotMade {
                    slot: name.clone(),
                    node: n.name.clone(),
                    from: position,
                });
            }
        }
        sidecar.local.record_created_slots(begun);
        self.probe_soon(node);
    }

    /// Begins to compare the copies of slots here with those of `upstream`.
    pub(crate) fn compare_copies(
        &mut self,
        node: usize,
        upstream: Upstream,
        copies: Vec<String>,
        load: Vec<String>,
    ) {
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        if !mem::replace(&mut sidecar.comparing, true) {
            let compares = NodeEvent::CompareSlots(sidecar.me.nonce, upstream, copies, load);
            self.schedule_sidecar(node, COMPARE_DELAY, compares);
        }
    }

    /// Advances slot copies to their consumers' positions, and loads those to install at the next
    /// start.
    pub(crate) fn finish_slot_comparison(
        &mut self,
        node: usize,
        upstream: Upstream,
        copies: &[String],
        load: &[String],
    ) {
        let ahead = self.is_mutant(Mutant::CopyMovedAhead);
        let answers = self.is_reachable(node, &upstream.node);
        let source = self.index_of(&upstream.node).filter(|_| answers);
        let source = source.and_then(|source| self.nodes[source].disk.data.clone());
        let now = self.nodes[node].now(self.now);
        let n = &mut self.nodes[node];
        let runs = n.postgres_runs();
        let (Some(data), Some(sidecar)) = (&mut n.disk.data, &mut n.sidecar) else {
            return;
        };
        sidecar.comparing = false;
        let Some(source) = source.filter(|_| runs) else {
            return;
        };
        let retains_catalog_rows = source.slots.contains_key(&upstream.slot);
        let there = |names: &[String]| -> BTreeMap<String, DeclaredSlotState> {
            let logical = source.declared.iter().filter(|(_, slot)| slot.logical);
            let named = logical.filter(|(name, _)| names.contains(name));
            named
                .map(|(name, slot)| (name.clone(), slot.clone()))
                .collect()
        };
        let mut found = SlotComparison {
            retains_catalog_rows,
            ..SlotComparison::default()
        };
        for (name, original) in there(copies) {
            let own = data.declared.get_mut(&name);
            let own = own.filter(|own| own.logical && own.from <= original.from);
            if let Some(own) = own.filter(|_| retains_catalog_rows) {
                *own = original;
                if ahead {
                    own.from = source.end();
                }
                found.safe.insert(name);
            }
        }
        sidecar.loaded = there(load);
        found.ready = sidecar.loaded.keys().cloned().collect();
        sidecar.local.record_slot_comparison(upstream, found, now);
        self.count("copies of slots compared");
        self.mark_dirty(node);
    }

    /// Lets the consumer read new changes, or another client run a bulk load.
    pub(crate) fn run_user_workload(&mut self, node: usize) {
        if !self.profile.user_workloads || !self.accepts_writes(node) || self.chance(80) {
            return;
        }
        let loads = self.healed.is_none() && self.chance(2);
        let resynchronizes = self.healed.is_none() && self.chance(5);
        let origin = self.fresh_id();
        let before = self.consumed;
        let n = &mut self.nodes[node];
        let Some(data) = &mut n.disk.data else { return };
        if loads {
            let timeline = data.timeline();
            data.insert(LOAD_BYTES, timeline, RecordKind::Background, origin);
            self.on_wal_written(node);
            return;
        }
        let state = &n.disk.state;
        if resynchronizes
            && state.slots_missing.contains_key(FEED)
            && !data.declared.contains_key(FEED)
        {
            let slot = DeclaredSlotState {
                logical: true,
                id: origin,
                from: data.end(),
            };
            data.declared.insert(FEED.to_owned(), slot);
            (self.consumed, self.slot_recorded_in) = (None, None);
            self.consumed_at.clear();
            self.count("lost slot replaced by its owner");
            return self.probe_soon(node);
        }
        let (end, kept_from) = (data.flushed, data.kept_from);
        let feed = data.declared.get_mut(FEED);
        let Some(feed) = feed.filter(|feed| feed.logical && feed.from >= kept_from) else {
            return;
        };
        let from = feed.from;
        feed.from = from.max(end);
        self.consumed = Some((feed.id, feed.from));
        let here = self.consumed_at.insert(node, (feed.id, feed.from));
        // An operator may go back to a former primary, whose slot stands where the consumer left
        // it, on another timeline.
        let before = here.filter(|here| *here == (feed.id, from)).or(before);
        // Only a slot that the cluster has not recorded may be replaced without its owner (P25).
        let is_recorded = self.slot_recorded_in == Some(state.generation);
        self.slot_recorded_in = state.slots_made.get(FEED).map(|_| state.generation);
        let read = before.filter(|(made, _)| *made == feed.id || is_recorded);
        let read = read.map(|(_, read)| read);
        self.observe(Observation::Consumed { node, from, read });
    }

    /// Whether a client of this node gets a session that may write.
    pub(crate) fn accepts_writes(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let sidecar = n.sidecar.as_ref().filter(|sidecar| !sidecar.draining);
        let gate = sidecar.map(|sidecar| sidecar.gate);
        n.sidecar_runs()
            && n.is_writable()
            && gate.is_some_and(|gate| gate.may_pass(n.now(self.now)))
    }

    /// Pauses this node's pooler for as long as a primary requests that for a handover.
    pub(crate) fn update_pooler(&mut self, node: usize) {
        if !self.profile.user_workloads {
            return;
        }
        let n = &mut self.nodes[node];
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        let own_report = sidecar.last_report.iter().map(|(report, _)| report);
        let reports = sidecar.peers.values().map(|peer| &peer.report);
        let pool = PoolReport {
            port: 6432,
            paused: pools_paused_for(&n.disk.state, reports.chain(own_report)),
            ..PoolReport::default()
        };
        if !sidecar.local.planned.pools.contains(&pool) {
            sidecar.local.set_pool_report(pool);
            self.schedule_sidecar(
                node,
                MS,
                NodeEvent::Decide(self.nonce(node).unwrap_or_default()),
            );
        }
    }
}

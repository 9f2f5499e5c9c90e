//! Checks that replicas serve neither diverged nor stale data (P12).

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_core::decide::STALE_READ_TIMEOUT;
use pgha_core::{Nonce, invariant};

use crate::checkers::Checkers;
use crate::checkers::leases::gates;
use crate::faults::fault::PermanentFault;
use crate::model::World;
use crate::model::wal::Record;
use crate::time::{MS, Nanos};

/// How long a sidecar may take to close its read-only port after detecting divergence, or after it
/// thaws.
const PORT_CLOSE_TIMEOUT: Nanos = 20 * MS;
/// How long a sidecar may take to detect that its replica receives no WAL, or that the primary
/// changed.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The records that readers must not see, and when each member could have detected them.
#[derive(Default)]
pub(super) struct Reads {
    /// The first record after each manual promotion.
    forked: Vec<ForkedRecord>,
    /// Since when each sidecar has known what its data holds.
    settled_since: BTreeMap<Nonce, Nanos>,
    /// The last time that each node was receiving WAL, or that no gate was open.
    arrived_at: BTreeMap<usize, Nanos>,
}

/// A record outside the cluster's history, written by a manually promoted standby.
struct ForkedRecord {
    by: usize,
    index: usize,
    chain: u64,
    at: Nanos,
}

impl ForkedRecord {
    fn is_in(&self, wal: &[Record]) -> bool {
        let record = wal.get(self.index);
        record.is_some_and(|record| record.chain == self.chain)
    }
}

impl Checkers {
    /// Marks this node's newest record as the first one after a manual promotion.
    pub(super) fn note_fork(&mut self, world: &World, node: usize) {
        let wal = world.nodes[node].disk.data.as_ref().map(|data| &data.wal);
        if let Some((last, before)) = wal.and_then(|wal| wal.split_last()) {
            self.reads.forked.push(ForkedRecord {
                by: node,
                index: before.len(),
                chain: last.chain,
                at: world.now,
            });
        }
    }

    /// Records that this data became the primary's and now defines the history, because it looked
    /// like an interrupted promotion or an operator accepted it.
    pub(super) fn note_chosen(&mut self, world: &World, node: usize) {
        if let Some(data) = &world.nodes[node].disk.data {
            self.reads.forked.retain(|forked| !forked.is_in(&data.wal));
        }
    }

    fn note_settled(&mut self, world: &World) {
        for sidecar in world.nodes.iter().filter_map(|n| n.sidecar.as_ref()) {
            let since = &mut self.reads.settled_since;
            match &sidecar.local.wal.settled {
                Some(_) => _ = since.entry(sidecar.me.nonce).or_insert(world.now),
                None => _ = since.remove(&sidecar.me.nonce),
            }
        }
    }

    fn note_arrivals(&mut self, world: &World) {
        let mut open = gates(world).filter(|gate| {
            // The gate of a revoked epoch closes soon, and replicas need not receive its writes.
            gate.setting.epoch == world.truth.epoch && gate.is_open()
        });
        let is_written = open.next().is_some();
        for (node, n) in world.nodes.iter().enumerate() {
            let receiver = n.postgres.as_ref().and_then(|p| p.receiver.as_ref());
            let receives = receiver.is_some_and(|receiver| {
                receiver.attached.is_some() && world.is_linked(node, receiver.from)
            });
            if !is_written || receives {
                self.reads.arrived_at.insert(node, world.now);
            }
        }
    }

    /// Checks that no stale replica passes the health check of load balancers.
    fn check_staleness(&mut self, world: &World) {
        self.note_arrivals(world);
        // The limit depends on accurate clocks.
        let replicas = world.nodes.iter().enumerate();
        let replicas = replicas.filter(|(_, n)| !world.profile.excessive_drift && n.sidecar_runs());
        for (node, n) in replicas {
            let until = n
                .sidecar
                .as_ref()
                .and_then(|sidecar| sidecar.read_check_until);
            if until.is_none_or(|until| n.now(world.now) >= until) {
                continue;
            }
            let arrived_at = self.reads.arrived_at.get(&node).copied();
            let age = Duration::from_nanos(world.now - arrived_at.unwrap_or_default());
            let max_age = STALE_READ_TIMEOUT + DETECTION_TIMEOUT;
            self.check(
                world,
                invariant::check_read_freshness(&n.name, age, max_age),
            );
        }
    }

    /// Checks what each replica exposes through its read-only port.
    pub(super) fn check_reads(&mut self, world: &World) {
        self.check_staleness(world);
        self.note_settled(world);
        for (node, n) in world.nodes.iter().enumerate() {
            let (Some(sidecar), Some(postgres), Some(data)) =
                (&n.sidecar, &n.postgres, &n.disk.data)
            else {
                continue;
            };
            let answers = n.sidecar_runs()
                && n.postgres_runs()
                && !world.has_permanent_fault(node, PermanentFault::Agent);
            if !sidecar.serves_readers || !answers {
                continue;
            }
            // A member that still follows the promoted standby detects the fork when it next
            // inspects its data.
            let settled_since = self.reads.settled_since.get(&sidecar.me.nonce);
            let has_checked = settled_since.is_some_and(|at| world.now > at + PORT_CLOSE_TIMEOUT);
            let visible = &data.wal[..postgres.replayed.unwrap_or(data.wal.len())];
            let finds = |forked: &ForkedRecord| {
                forked.is_in(visible)
                    && (forked.by == node || has_checked)
                    && world.now > forked.at.max(n.thawed_at) + PORT_CLOSE_TIMEOUT
            };
            let foreign = self.reads.forked.iter().any(finds);
            self.count("replica read");
            self.check(world, invariant::check_read_history(&n.name, foreign));
        }
    }
}

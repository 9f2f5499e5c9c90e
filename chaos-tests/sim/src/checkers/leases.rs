//! Split brain checks after every step: at most one gate is open and one lease is valid (P1, P5).
//! Also checks that no primary is demoted only because other members are slow (P11).

use pgha_board::gate::{Client, Verdict};
use pgha_core::Epoch;
use pgha_core::decide::Action;
use pgha_core::health::DiskState;
use pgha_core::invariant::{self, GateView, Violation};
use pgha_core::journal::Cause;
use pgha_core::lease::{Deadlines, Hold};
use pgha_core::state::PrimaryRecord;

use crate::checkers::Checkers;
use crate::model::World;
use crate::model::node::Node;
use crate::time::{MS, Nanos};

/// After a node has thawed, its guard needs up to this long to empty the process tree.
const KILL_GRACE: Nanos = 100 * MS;

/// Every gate that was opened and is not permanently closed, with its node's clock.
pub(super) fn gates(world: &World) -> impl Iterator<Item = GateView<'_>> {
    world.nodes.iter().filter_map(|node| {
        let sidecar = node.sidecar.as_ref()?;
        let sidecar = Some(sidecar).filter(|s| s.gate.epoch > Epoch::NONE)?;
        Some(GateView {
            member: &node.name,
            setting: sidecar.gate,
            now: node.now(world.now),
        })
    })
}

/// The epoch whose lease `node` holds, unless it has expired by the node's clock. A running
/// promotion may still complete after the gate has closed.
pub(super) fn held_epoch(world: &World, node: usize) -> Option<Epoch> {
    let n = &world.nodes[node];
    let holder = n.sidecar.as_ref()?.holder.as_ref()?;
    let deadlines = holder.deadlines()?;
    (n.now(world.now) < deadlines.end).then(|| holder.epoch())
}

/// The deadlines of `epoch`, while its lease is held here and its gate may be open.
pub(super) fn deadlines(world: &World, node: usize, epoch: Epoch) -> Option<Deadlines> {
    let n = &world.nodes[node];
    let holder = n.sidecar.as_ref()?.holder.as_ref()?;
    // Querying a holder may expire its lease, so query a clone.
    let mut holder = Some(holder).filter(|h| h.epoch() == epoch)?.clone();
    match holder.hold(n.now(world.now)) {
        Hold::Held(deadlines) => Some(deadlines),
        Hold::Collecting | Hold::Lapsed | Hold::Superseded | Hold::Over => None,
    }
}

/// Whether there was time to empty this node's process tree after its lease expired: for the guard
/// at its deadline, or for the sidecar once it considers the guard dead.
fn had_time_to_fence(world: &World, node: usize) -> bool {
    let n = &world.nodes[node];
    let since = match &n.sidecar {
        _ if n.guard_runs() => n.thawed_at,
        // A sidecar that cleans up after its predecessor waits longer for an unresponsive guard.
        Some(sidecar) if n.sidecar_runs() && n.cleanup.is_none() => {
            n.thawed_at.max(sidecar.started).max(n.guard.missed_at)
        }
        Some(_) | None => return false,
    };
    world.now >= since + KILL_GRACE
}

/// The epoch whose lease this node collects, holds or held last.
fn lease_epoch(n: &Node) -> Option<Epoch> {
    Some(n.sidecar.as_ref()?.holder.as_ref()?.epoch())
}

/// The epochs of which a lease, a gate or a process may be left on this node.
fn remaining_epochs(n: &Node) -> impl Iterator<Item = Epoch> {
    let gate = n.sidecar.as_ref().map(|s| s.gate.epoch);
    let gate = gate.filter(|epoch| *epoch > Epoch::NONE);
    let tree = n.postgres.as_ref().and_then(|p| p.epoch);
    let straggler = n.straggler.map(|(epoch, _)| epoch);
    [lease_epoch(n), gate, tree, straggler]
        .into_iter()
        .flatten()
}

impl Checkers {
    /// Checks that the lowered wait of restarted voters covers every lease (P5).
    pub(super) fn check_lowered_ceiling(&mut self, world: &World) {
        self.count("lease ceiling lowered");
        for n in &world.nodes {
            let deadlines = n
                .sidecar
                .as_ref()
                .and_then(|it| it.holder.as_ref()?.deadlines());
            if let Some(at) = deadlines.filter(|at| *at != Deadlines::NEVER) {
                let left = at.end.since(n.now(world.now));
                self.check(
                    world,
                    invariant::check_start_wait(&n.name, left, &world.truth),
                );
            }
        }
    }

    /// Checks gates, leases and process trees. Runs after every step.
    pub(super) fn check_leases(&mut self, world: &World) {
        if world.profile.excessive_drift {
            let held = (0..world.nodes.len()).filter(|node| held_epoch(world, *node).is_some());
            if held.count() > 1 {
                self.count("two leases by wild clocks");
            }
            return;
        }
        self.check(world, invariant::check_one_gate(gates(world)));
        let earliest = world.nodes.iter().flat_map(remaining_epochs).min();
        for node in 0..world.nodes.len() {
            // Fast path: usually nothing remains of an earlier epoch.
            if lease_epoch(&world.nodes[node]) <= earliest {
                continue;
            }
            let Some(epoch) = held_epoch(world, node) else {
                continue;
            };
            let name = &world.nodes[node].name;
            self.check(world, invariant::check_one_lease(name, epoch, gates(world)));
            self.check_direct_clients(world, node, epoch);
            self.check_trees(world, node, epoch);
            self.check_earlier_leases(world, node, epoch);
        }
    }

    /// Checks the lease itself, up to its end. Gates close and process trees are emptied long
    /// before, so clocks that drift apart show here first. A lease that the guard has released
    /// is over, even if a frozen sidecar has not noticed.
    fn check_earlier_leases(&mut self, world: &World, holder: usize, held: Epoch) {
        let earlier = |node: &usize| {
            let released = world.nodes[*node].guard_released;
            held_epoch(world, *node).is_some_and(|epoch| epoch < held && epoch > released)
        };
        let Some(other) = (0..world.nodes.len()).find(earlier) else {
            return;
        };
        self.fail(
            world,
            Violation::TwoPromises {
                holder: world.nodes[holder].name.clone(),
                held,
                other: world.nodes[other].name.clone(),
                does: "holds its lease",
                epoch: held_epoch(world, other).unwrap_or_default(),
            },
        );
    }

    /// Checks that no earlier primary answers a direct client or a standby while a lease is held,
    /// even if its guard and its sidecar are frozen.
    fn check_direct_clients(&mut self, world: &World, holder: usize, held: Epoch) {
        let answering = world.nodes.iter().enumerate().find_map(|(node, n)| {
            let epoch = n.postgres.as_ref()?.epoch.filter(|epoch| *epoch < held)?;
            let answers = n.is_writable() && world.verdict(node, Client::Direct) == Verdict::Pass;
            (answers && node != holder).then_some((n, epoch))
        });
        if let Some((other, epoch)) = answering {
            let violation = Violation::TwoPromises {
                holder: world.nodes[holder].name.clone(),
                held,
                other: other.name.clone(),
                does: "answers direct clients",
                epoch,
            };
            self.fail(world, violation);
        }
    }

    /// Checks that no process tree of an earlier epoch runs while a lease is held, unless the
    /// process that should stop it was frozen too.
    fn check_trees(&mut self, world: &World, holder: usize, held: Epoch) {
        let runs = |node: &usize| {
            let n = &world.nodes[*node];
            let fair = *node != holder && had_time_to_fence(world, *node);
            let epoch = n
                .postgres
                .as_ref()
                .filter(|p| p.ready && p.suspended.is_none())
                .and_then(|p| p.epoch);
            let straggler = n
                .straggler
                .is_some_and(|(of, until)| n.up && !n.frozen && of < held && world.now < until);
            straggler || (fair && epoch.is_some_and(|epoch| epoch < held))
        };
        let Some(other) = (0..world.nodes.len()).find(runs) else {
            return;
        };
        let n = &world.nodes[other];
        let straggler = n.straggler.map(|(of, _)| of);
        let epoch = n.postgres.as_ref().and_then(|p| p.epoch).or(straggler);
        self.fail(
            world,
            Violation::TwoPromises {
                holder: world.nodes[holder].name.clone(),
                held,
                other: world.nodes[other].name.clone(),
                does: "runs its PostgreSQL",
                epoch: epoch.unwrap_or_default(),
            },
        );
    }
}

impl Checkers {
    /// Checks that no epoch starts in a run whose faults are harmless to the primary. A member that
    /// never opened its gate in the previous epoch does not count as primary: its Raft disk was
    /// stalled, or it waited for a long lease.
    pub(super) fn check_role_kept(&mut self, world: &World) {
        let ended = Epoch(world.truth.epoch.0.saturating_sub(1));
        if world.profile.spares_primary() && world.history.has_opened(ended) {
            self.check(world, invariant::check_primary_stable([world.truth.epoch]));
        }
    }

    /// Checks what a member has decided to do to a primary.
    pub(super) fn check_fencing(&mut self, world: &World, node: usize, action: &Action) {
        let n = &world.nodes[node];
        match action {
            Action::Propose(command) => {
                let cause = command.revoke().map(|revoke| &revoke.cause);
                if let (Some(Cause::Expired { .. }), Some(record)) = (cause, n.disk.state.primary())
                {
                    self.check_expired(world, record);
                }
            }
            Action::CloseGate if world.profile.keeps_sessions() => {
                self.check(
                    world,
                    invariant::check_sessions_kept(&n.name, Some("closes its gate")),
                );
            }
            _ => {}
        }
    }

    /// Checks a proposal to revoke the epoch of `record` as expired. It is wrong if the node has
    /// held its lease throughout, a quorum has just renewed it, and it can serve clients.
    fn check_expired(&mut self, world: &World, record: &PrimaryRecord) {
        let Some(node) = world.index_of(&record.node) else {
            return;
        };
        let n = &world.nodes[node];
        let Some(sidecar) = n.sidecar.as_ref().filter(|_| n.sidecar_runs()) else {
            return;
        };
        let now = n.now(world.now);
        let renewed = deadlines(world, node, record.epoch).is_some_and(|d| now < d.hold);
        let lease = self
            .flush_positions
            .timing_of(record.epoch)
            .map(|timing| timing.lease());
        let gap = sidecar.holder.as_ref().and_then(|holder| holder.last_gap());
        let held_since = sidecar.held_since.max(gap.map(|gap| gap.ended)).zip(lease);
        let throughout = held_since.is_some_and(|(since, lease)| now > since + lease);
        let disk_hangs = n.data_disk_stalls && sidecar.local.health.disk() == DiskState::Hung;
        let serves = world.links.serves_clients(node) && !disk_hangs;
        if renewed && throughout && serves && !world.profile.excessive_drift {
            self.check(world, invariant::check_primary_stable([world.truth.epoch]));
        }
    }
}

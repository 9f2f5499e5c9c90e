//! Checks starts, promotions and openings of PostgreSQL against its actual data at that time (P4,
//! P6, P8).

use pgha_core::invariant::{StartView, Violation};
use pgha_core::journal::JournalEntry;
use pgha_core::{Epoch, Lsn, StartKind, TimelineId, invariant};

use crate::checkers::Checkers;
use crate::checkers::leases::{deadlines, held_epoch};
use crate::model::World;
use crate::time::MS;

impl Checkers {
    /// Checks the data of `node` before PostgreSQL starts on it.
    pub(super) fn check_launch(&mut self, world: &World, node: usize, primary: bool) {
        let n = &world.nodes[node];
        self.check(
            world,
            invariant::check_complete_data(&n.name, n.disk.marker),
        );
        self.check_data_free(world, node, "starts PostgreSQL");
        if primary {
            self.note_chosen(world, node);
        }
    }

    pub(super) fn check_data_free(&mut self, world: &World, node: usize, does: &'static str) {
        let n = &world.nodes[node];
        if world.now < n.exiting_until {
            let member = n.name.clone();
            self.fail(world, Violation::DataInUse { member, does });
        }
    }

    /// Checks a sidecar's command to its guard to run PostgreSQL as the primary of `epoch`.
    pub(super) fn check_start(&mut self, world: &World, node: usize, epoch: Epoch) {
        let n = &world.nodes[node];
        let view = StartView {
            member: &n.name,
            epoch,
            lease_held: deadlines(world, node, epoch).is_some(),
            adopted: n.disk.adopted,
        };
        self.check(world, invariant::check_start(&view));
    }

    /// Checks a stop command of `epoch` that a guard accepted.
    pub(super) fn check_stop(&mut self, world: &World, node: usize, epoch: Epoch) {
        let n = &world.nodes[node];
        if let Some(postgres) = &n.postgres {
            self.check(
                world,
                invariant::check_command_epoch(&n.name, epoch, postgres.command_epoch),
            );
        }
    }

    /// Checks a standby that left recovery with its WAL ending at `end`. `history_ahead` means that
    /// PostgreSQL could read a history file from beyond that end.
    pub(super) fn check_promotion(
        &mut self,
        world: &World,
        node: usize,
        end: Lsn,
        history_ahead: bool,
    ) {
        self.note_chosen(world, node);
        let n = &world.nodes[node];
        let epoch = n.postgres.as_ref().and_then(|p| p.epoch);
        let epoch = epoch.unwrap_or_default();
        let view = StartView {
            member: &n.name,
            epoch,
            lease_held: may_complete(world, node, epoch),
            // The command was checked against the epoch adopted at the time. A later adoption does
            // not cancel the promotion, which then finds the gate closed.
            adopted: epoch,
        };
        self.check(world, invariant::check_start(&view));
        let promoted = |why: String| Violation::Promoted {
            epoch,
            node: n.name.clone(),
            why,
        };
        let mut forks = n.disk.state.lineage.forks.values();
        let reported = forks.find(|fork| fork.epoch == epoch).map(|f| f.fork_lsn);
        if let Some(reported) = reported.filter(|reported| *reported != end) {
            let why = format!("it reported {reported} and had {end} when it was promoted");
            self.fail(world, promoted(why));
        }
        if history_ahead {
            let why = "a history file from beyond its end was there: its own would be nonsense";
            self.fail(world, promoted(why.to_owned()));
        }
    }
}

/// Whether a promotion that is under way may complete: the lease lasts, or the process that should
/// stop PostgreSQL has not had the time to.
fn may_complete(world: &World, node: usize, epoch: Epoch) -> bool {
    let n = &world.nodes[node];
    // If the node was frozen meanwhile, its PostgreSQL may continue before its guard does.
    let thawing = world.now < n.thawed_at + 100 * MS;
    // The same holds for a node whose sidecar has just died.
    let orphaned = n.sidecar.is_none() || n.cleanup.is_some();
    // And for a PostgreSQL that is being stopped at the end of its epoch, since its grants are
    // still valid.
    let kill_at = n.postgres.as_ref().and_then(|p| Some(p.deadlines?.kill));
    let promised = kill_at.is_some_and(|kill| n.now(world.now) < kill);
    // And for one whose guard is frozen or dead, until its sidecar notices that.
    let missed = world.now >= n.guard.missed_at && !n.sidecar_frozen;
    let unguarded = (n.guard.frozen || !n.guard.alive) && !missed;
    held_epoch(world, node) == Some(epoch) || promised || thawing || orphaned || unguarded
}

/// The primaries that opened, and the histories that operators forced.
#[derive(Default)]
pub(super) struct Openings {
    /// Histories that operators chose over the cluster's own; kept until a primary opens.
    forced_histories: Vec<Vec<u64>>,
    /// The nodes that opened, each with its timeline, in order.
    served: Vec<(usize, TimelineId)>,
}

impl Openings {
    /// Records a committed opening: that primary now defines the cluster's history.
    pub(super) fn note_committed(&mut self) {
        self.forced_histories.clear();
    }

    /// Counts the openings whose member or timeline differs from the previous one.
    pub(super) fn changes_of_primary(&self) -> u64 {
        let pairs = self.served.iter().zip(self.served.iter().skip(1));
        pairs.filter(|(before, after)| before != after).count() as u64
    }
}

impl Checkers {
    /// Records the history that an operator chose by accepting a loss.
    pub(super) fn note_forced_history(&mut self, world: &World, entry: &JournalEntry) {
        let Some(target) = entry.cause.accepts_loss_for() else {
            return;
        };
        let node = world
            .index_of(target)
            .filter(|_| entry.primary.as_ref() == Some(target));
        if let Some(data) = node.and_then(|node| world.nodes[node].disk.data.as_ref()) {
            self.openings.forced_histories.push(data.chains());
        }
    }

    /// Checks a gate that opens for the first time in its epoch.
    pub(super) fn check_opening(&mut self, world: &World, node: usize, epoch: Epoch) {
        self.count("opened");
        if let Some(data) = &world.nodes[node].disk.data {
            self.openings.served.push((node, data.timeline()));
            let (n, found) = (&world.nodes[node], data.system_identifier);
            let used =
                invariant::check_retired_data_unused(&n.name, "takes writes", &n.disk.state, found);
            self.check(world, used);
            self.check_migrated_writes(world, data, epoch);
        }
        self.check_history(world, node, epoch);
        self.check_lost(world, node, epoch);
    }

    fn check_history(&mut self, world: &World, node: usize, epoch: Epoch) {
        let n = &world.nodes[node];
        let (Some(record), Some(data)) = (n.disk.state.primary(), &n.disk.data) else {
            return;
        };
        // Data may have continued on timelines that were assigned after the last one that opened.
        let head = world.truth.lineage.head;
        let promoted = record.kind == StartKind::Promotion;
        let inherited = data
            .wal
            .iter()
            .position(|r| promoted && r.timeline > head)
            .unwrap_or(data.wal.len());
        let is_on = |history: &[u64]| {
            let common = inherited.min(history.len());
            common == 0 || history[common - 1] == data.wal[common - 1].chain
        };
        let is_forced = self
            .openings
            .forced_histories
            .iter()
            .any(|history| is_on(history));
        if !is_on(world.history.records()) && !is_forced {
            let why = format!(
                "its data is not on the cluster's line ({inherited} records, the line has {})",
                world.history.records().len()
            );
            let node = n.name.clone();
            self.fail(world, Violation::Promoted { epoch, node, why });
        }
    }
}

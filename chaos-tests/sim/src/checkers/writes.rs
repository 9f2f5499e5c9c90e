//! Tracks acknowledged writes. Checks that the journal reports each lost write (P3), and that no
//! write confirmed by synchronous standbys is lost (P2).

use pgha_core::invariant::MissingWrite;
use pgha_core::journal::Cause;
use pgha_core::lineage::Lineage;
use pgha_core::{Epoch, Lsn, MemberKind, StartKind, TimelineId, invariant};

use crate::checkers::Checkers;
use crate::checkers::commits::journal_entry;
use crate::checkers::failure::Failure;
use crate::model::World;
use crate::model::event::Session;
use crate::model::node::Node;
use crate::model::wal::Record;
use crate::mutant::Mutant;
use crate::time::Nanos;

/// A write that was acknowledged to a client.
pub(super) struct AcknowledgedWrite {
    /// The index of its record in the WAL.
    pub(super) index: usize,
    /// A hash of the record and all before it.
    pub(super) chain: u64,
    /// Identifies the write across major versions.
    pub(super) origin: u64,
    /// A major upgrade migrated the write to the new data.
    pub(super) is_migrated: bool,
    /// The write was lost before the last cutover, and that loss has been checked.
    is_checked: bool,
    /// The end of its record.
    end: Lsn,
    /// The timeline that it was written on.
    timeline: TimelineId,
    /// The epoch in which it was acknowledged.
    epoch: Epoch,
    /// The node that acknowledged it.
    node: usize,
    /// When it was acknowledged.
    at: Nanos,
    /// Which standbys were known to have it at that time.
    pub(super) confirmed: Confirmation,
    /// The first epoch that lacks it.
    pub(super) lost_in: Option<Epoch>,
}

impl AcknowledgedWrite {
    /// Points the write at its record in the new data after a cutover, as if the primary of `epoch`
    /// had written it there.
    pub(super) fn remap(&mut self, index: usize, record: &Record, epoch: Epoch) {
        (self.index, self.chain, self.epoch) = (index, record.chain, epoch);
        (self.end, self.timeline) = (record.end, record.timeline);
        self.is_migrated = true;
        // The shadow instance of an absent member lacks it.
        self.confirmed.everywhere = false;
    }

    /// The write as one that `epoch` lacks.
    pub(super) const fn missing_in(&self, epoch: Epoch) -> MissingWrite {
        MissingWrite {
            end: self.end,
            written: self.epoch,
            timeline: self.timeline,
            epoch,
        }
    }
}

impl Checkers {
    /// Records a write whose commit acknowledgement has passed the gate.
    pub(super) fn note_acknowledged(&mut self, world: &World, session: &Session) {
        let (n, epoch) = (&world.nodes[session.node], session.epoch);
        let opened = world.history.newest_opened();
        if opened > epoch && world.profile.excessive_drift {
            return self.count("late acknowledgement by a wild clock");
        }
        if opened > epoch {
            let member = n.name.to_string();
            let late = Failure::LateAcknowledgement {
                member,
                epoch,
                opened,
            };
            return self.fail(world, late);
        }
        let data = n.disk.data.as_ref();
        let Some(record) = data.and_then(|data| data.wal.get(session.index)) else {
            return;
        };
        self.writable.note_acknowledged(world, session);
        self.writes.push(AcknowledgedWrite {
            index: session.index,
            chain: session.chain,
            origin: record.origin,
            is_migrated: false,
            is_checked: false,
            end: record.end,
            timeline: record.timeline,
            epoch,
            node: session.node,
            at: world.now,
            confirmed: Confirmation::now(world),
            lost_in: None,
        });
        self.count("acknowledged write");
    }

    pub(super) fn check_lost(&mut self, world: &World, node: usize, epoch: Epoch) {
        let Some(data) = &world.nodes[node].disk.data else {
            return;
        };
        let (mut missing, mut times, mut guaranteed) = (Vec::new(), Vec::new(), Vec::new());
        let mut returned = Vec::new();
        for write in &mut self.writes {
            let there = data
                .wal
                .get(write.index)
                .is_some_and(|r| r.chain == write.chain);
            if there {
                // A write that returns is still missing on the primary that lacked it.
                write.confirmed.everywhere &= write.lost_in.is_none();
                // A primary whose opening was never committed may have lacked the write. Its
                // successor continues from before it.
                returned.extend(write.lost_in.take());
            } else if write.lost_in.is_none() {
                write.lost_in = Some(epoch);
                let gone = write.missing_in(epoch);
                times.push((gone, write.at));
                guaranteed.extend(write.confirmed.guaranteed.then_some(gone));
                missing.push(gone);
            }
        }
        self.check_guaranteed_writes(world, &guaranteed);
        returned
            .into_iter()
            .for_each(|lost_in| self.check_reappeared_commit(world, lost_in, epoch));
        if !missing.is_empty() {
            self.count("opening with loss");
            missing.iter().for_each(|_| self.count("lost write"));
        }
        self.check_loss_bound(world, &times);
        if let Some(entry) = journal_entry(world, epoch) {
            if entry.kind != Some(StartKind::Promotion) {
                // Writes missing since the data's promotion were lost by that promotion, whose
                // primary may never have served.
                let fork = entry
                    .timeline
                    .and_then(|timeline| world.truth.lineage.forks.get(&timeline));
                missing.retain(|write| fork.is_none_or(|fork| write.written >= fork.epoch));
            }
            self.check(world, invariant::check_no_loss_in_place(entry, &missing));
            if entry.kind == Some(StartKind::Promotion) && world.truth.guaranteed_sets().is_some() {
                self.count("promotion that the synchronous rule allows");
            }
        }
    }

    /// Checks a commit that `epoch` has and the primary of `lost_in` lacked. Once its opening was
    /// committed, that primary reported the commit to clients as rolled back.
    fn check_reappeared_commit(&mut self, world: &World, lost_in: Epoch, epoch: Epoch) {
        let journal = world.truth.journal.iter();
        let mut since = journal.filter(|entry| entry.epoch > lost_in);
        if since.any(|entry| entry.cause.accepts_loss_for().is_some()) {
            self.count("lost write that an operator brought back");
        } else if journal_entry(world, lost_in).is_some_and(|entry| entry.opened) {
            self.fail(world, Failure::CommitReturned { lost_in, epoch });
        } else {
            self.count("lost write that came back after an opening that was never committed");
        }
    }

    /// Checks P3 at the end of a run: every lost write is in a range recorded in the journal.
    pub(super) fn check_losses(&mut self, world: &World) {
        let lost: Vec<_> = self
            .writes
            .iter()
            .filter_map(|write| {
                let missing = write.missing_in(write.lost_in.filter(|_| !write.is_checked)?);
                let node = &world.nodes[write.node];
                let destroyed = node.destroyed_at.is_some_and(|at| write.at <= at);
                Some(match (destroyed, node.wal_held_open) {
                    _ if write.is_migrated => (missing, "loss of former data judged", false),
                    // Only the former primary can make the report final, and it may stay away.
                    _ if world.lasting.is_some() => {
                        (missing, "loss under a lasting fault judged", false)
                    }
                    (false, _) => (missing, "loss judged", true),
                    (true, true) => (missing, "loss of watched data judged", true),
                    (true, false) => (missing, "loss of destroyed data judged", false),
                })
            })
            .collect();
        for (missing, what, final_only) in lost {
            if !final_only && was_on_separate_branch(world, &world.truth.lineage, &missing) {
                continue;
            }
            self.count(what);
            let checked =
                invariant::check_loss_reported(&missing, &world.truth.journal, final_only);
            self.check(world, checked);
        }
    }

    /// Checks P3 at a cutover. An absent former primary reports no loss afterwards, as if its data
    /// were destroyed.
    pub(super) fn check_former_losses(&mut self, world: &World, lineage: &Lineage) {
        let mut lost = Vec::new();
        for write in self.writes.iter_mut().filter(|write| !write.is_checked) {
            write.is_checked = write.lost_in.is_some();
            lost.extend(write.lost_in.map(|epoch| write.missing_in(epoch)));
        }
        lost.retain(|missing| !was_on_separate_branch(world, lineage, missing));
        for missing in lost {
            self.count("loss of former data judged");
            let checked = invariant::check_loss_reported(&missing, &world.truth.journal, false);
            self.check(world, checked);
        }
    }
}

/// Whether the epoch that lost the write had forked from the write's timeline earlier, as after two
/// failovers that accepted a loss. Other members then report the tail of the other timeline, which
/// does not cover a write whose data is destroyed.
fn was_on_separate_branch(world: &World, lineage: &Lineage, missing: &MissingWrite) -> bool {
    let entry = journal_entry(world, missing.epoch);
    let timeline = entry.and_then(|entry| entry.timeline);
    let fork = timeline.and_then(|timeline| lineage.forks.get(&timeline));
    fork.is_some_and(|fork| fork.parent != missing.timeline)
}

/// How a write was acknowledged.
#[derive(Clone, Copy, Default)]
pub(super) struct Confirmation {
    /// The synchronous guarantee was in force, so elections consider the confirming standbys.
    pub(super) guaranteed: bool,
    /// Every other data member had it.
    pub(super) everywhere: bool,
}

impl Confirmation {
    pub(super) fn now(world: &World) -> Self {
        let Some(in_force) = world.truth.guaranteed_sets() else {
            return Self::default();
        };
        // A member that was removed and rejoins has less WAL.
        let has_data = |node: &&Node| node.kind == MemberKind::Data;
        let others = world.nodes.iter().filter(has_data).count() - 1;
        let all = in_force.newest().count() == others && !in_force.is_changing();
        Self {
            guaranteed: true,
            everywhere: all && others > 0,
        }
    }
}

impl Checkers {
    /// Checks P2 for acknowledged synchronous writes that a newly opened primary lacks.
    pub(super) fn check_guaranteed_writes(&mut self, world: &World, missing: &[MissingWrite]) {
        let Some(last) = missing.first() else {
            return;
        };
        // An operator may accept losing writes that only permanently lost members had.
        let accepted = |write: &&MissingWrite| !self.is_accepted(world, write);
        let lost = missing.iter().filter(accepted).count();
        self.check(world, invariant::check_synchronous_writes(last.epoch, lost));
    }

    /// Checks, when PostgreSQL accepts connections, that no restart, clone or rewind lost a write
    /// that every member had.
    pub(super) fn check_synchronous(&mut self, world: &World, node: usize) {
        let n = &world.nodes[node];
        // A restore loses writes on purpose. If it failed after its promotion, that data starts once
        // more before it is rewound.
        let timeline = n.disk.data.as_ref().map(|it| it.timeline());
        let is_restoring = world.truth.journal.iter().any(|it| {
            let is_abandoned_here = !it.opened && it.timeline == timeline;
            let is_pending = it.epoch > world.history.newest_opened();
            matches!(&it.cause, Cause::Restore(restore) if is_abandoned_here || is_pending && restore.member == n.name)
        });
        let Some(data) = n
            .disk
            .data
            .as_ref()
            .filter(|it| !it.is_restored && !is_restoring)
        else {
            return;
        };
        let has = |index: usize, chain: u64| data.wal.get(index).is_some_and(|r| r.chain == chain);
        let writes = self.writes.iter();
        let writes = writes.filter(|w| w.confirmed.everywhere && w.lost_in.is_none());
        let kept: Vec<bool> = writes.map(|w| has(w.index, w.chain)).collect();
        // That mutant exists to prove the check of openings, and this check would fail first.
        if kept.is_empty() || world.is_mutant(Mutant::LetGoByOne) {
            return;
        }
        let lost = kept.iter().filter(|kept| !**kept).count();
        let member = n.name.clone();
        self.count("synchronous data judged");
        self.check(world, invariant::check_synchronous_writes_on(&member, lost));
    }
}

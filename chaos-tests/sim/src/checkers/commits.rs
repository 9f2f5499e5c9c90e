//! Checks the Raft log: each leader has all committed entries, every member understands the entries
//! that it receives, and each entry leaves a valid state.

use pgha_core::command::Primary;
use pgha_core::journal::JournalEntry;
use pgha_core::{ClusterState, Command, Epoch, Level, Phase, invariant};

use crate::checkers::Checkers;
use crate::checkers::failure::Failure;
use crate::kinds::Kind;
use crate::model::World;
use crate::model::raft::Entry;

impl Checkers {
    /// Checks the newly committed entry at `index`. `before` is the state before it was applied.
    pub(super) fn check_commit(&mut self, world: &World, index: usize, before: &ClusterState) {
        let command = match &world.raft.log[index - 1] {
            Entry::Command(command) => command,
            Entry::Voters(membership) => {
                for voters in &membership.sets {
                    self.check(world, invariant::check_voters(&world.truth, voters));
                }
                return;
            }
        };
        self.check(world, invariant::check_monotonic(before, &world.truth));
        self.operations.note_pause(world);
        if before.major != world.truth.major && world.truth.major.is_some() {
            self.check_cutover(world, before);
        }
        match command {
            Command::Primary(primary) => {
                self.count(&format!("primary by {}", primary.kind.kind()));
                if primary.late_opening.is_some() {
                    self.count("opening overtaken by a Revoke");
                    self.openings.note_committed();
                }
                self.check_election(world, primary, before);
                self.check_pause(world, primary, before);
                self.check_timeline_free(world, primary);
                self.flush_positions.note_promotion(primary);
            }
            Command::Track(update) => self.check_update(world, update, before),
            Command::Writable {
                epoch, downtime_ms, ..
            } => {
                self.check_downtime(world, *epoch, *downtime_ms);
            }
            Command::LowerLeaseCeiling { .. } => self.check_lowered_ceiling(world),
            Command::Opened(opened) => {
                self.openings.note_committed();
                self.check_restore_opening(world, opened.epoch);
            }
            _ => {}
        }
        if let Some(operation) = command.operation() {
            self.count(&format!("operation {}", operation.change.kind()));
        }
        if let Some(revoke) = command.revoke() {
            self.count(&format!("revoke {}", revoke.cause.kind()));
            self.check_role_kept(world);
        }
    }

    /// Checks P4 when a primary is named.
    fn check_election(&mut self, world: &World, primary: &Primary, before: &ClusterState) {
        let target = match &before.phase {
            Phase::Revoked(revoked) => revoked
                .requested_target()
                .or_else(|| Some(&before.operations.restore()?.0.member)),
            Phase::Empty | Phase::Bootstrap { .. } | Phase::Primary(_) => None,
        };
        if let Some(entry) = journal_entry(world, primary.epoch) {
            self.check(world, invariant::check_promotion(entry, target));
            self.note_forced_history(world, entry);
        }
    }

    /// Checks a primary proposed by the Raft leader `node`.
    pub(super) fn check_proposal(&mut self, world: &World, node: usize, primary: &Primary) {
        if let Some(fork_id) = &primary.fork_id {
            self.flush_positions
                .note_election(world, node, fork_id, primary);
            self.check_choice(world, node, primary);
        }
    }
}

/// The journal entry of this epoch.
pub(super) fn journal_entry(world: &World, epoch: Epoch) -> Option<&JournalEntry> {
    let mut entries = world.truth.journal.iter().rev();
    entries.find(|entry| entry.epoch == epoch)
}

impl Checkers {
    /// Checks `node` after it has won a Raft election.
    pub(super) fn check_leader(&mut self, world: &World, node: usize) {
        self.count("raft leader elected");
        if world.profile.spares_primary() {
            self.count("raft leader elected beside a spared primary");
        }
        let n = &world.nodes[node];
        let member = n.name.to_string();
        let (has, committed) = (n.disk.stored, world.raft.log.len());
        let generation = n.disk.generation;
        if generation < world.raft.generation {
            self.fail(world, Failure::OldGenerationLeads { member, generation });
        } else if has < committed {
            let lost = Failure::LogLost {
                member,
                has,
                committed,
            };
            self.fail(world, lost);
        }
    }

    /// Fails the run because the binary of `node` does not understand an entry, although it was not
    /// downgraded.
    pub(super) fn fail_unknown_command(&mut self, world: &World, node: usize, level: Level) {
        let n = &world.nodes[node];
        let unknown = Failure::UnknownCommand {
            member: n.name.to_string(),
            knows: n.supported_level,
            level,
        };
        self.fail(world, unknown);
    }
}

//! Checkers for each invariant, and for the coverage of the runs.
//!
//! The checkers have read-only access to the world and receive its events as [`Observation`]s.
//! Their state is private to this module, so neither the model nor the faults can read or change
//! it.

mod commits;
mod continuity;
pub mod coverage;
mod downtime;
pub mod failure;
mod flush_positions;
mod healthy;
mod integrity;
mod leases;
mod loss_bound;
mod major_upgrade;
mod operations;
mod outcomes;
mod progress;
mod promotion_choice;
mod promotions;
mod reads;
mod recovery;
mod restores;
pub mod simulation;
mod writes;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash};

use pgha_core::invariant::{self, Violation};

use crate::checkers::failure::Failure;
use crate::checkers::flush_positions::FlushPositions;
use crate::checkers::operations::OperationChecker;
use crate::checkers::reads::Reads;
use crate::checkers::recovery::Recovery;
use crate::checkers::writes::AcknowledgedWrite;
use crate::model::World;
use crate::model::observation::{Observation, Observer};
use promotions::Openings;

/// The checkers of one run and their state.
#[derive(Default)]
struct Checkers {
    /// The first failure.
    failure: Option<Failure>,
    /// How often each outcome occurred.
    counts: BTreeMap<String, u64>,
    /// Covers each action with its member and time, if that was asked for.
    digest: Option<DefaultHasher>,
    /// The number of further events at the current instant.
    events_at_instant: u32,
    writes: Vec<AcknowledgedWrite>,
    openings: Openings,
    flush_positions: FlushPositions,
    reads: Reads,
    writable: downtime::WritableTimes,
    recovery: Recovery,
    progress: progress::Progress,
    operations: OperationChecker,
    effects: outcomes::EffectsByOperation,
    /// The number of clones and rewinds that the permanently broken member has started.
    clones: u64,
    shadows: major_upgrade::ShadowEnds,
    primary_runs: continuity::PrimaryRuns,
}

impl Observer for Checkers {
    fn observe(&mut self, world: &World, what: Observation<'_>) {
        match what {
            Observation::Outcome(what) => self.count(what),
            Observation::Acted(node, action) => {
                if let Some(digest) = &mut self.digest {
                    (world.now, node, format!("{action:?}")).hash(digest);
                }
                self.note_start(world, node, action);
                self.check_action(world, node, action);
            }
            Observation::StartRequested(node, epoch) => self.check_start(world, node, epoch),
            Observation::StopAccepted(node, epoch) => self.check_stop(world, node, epoch),
            Observation::Elected(node) => self.check_leader(world, node),
            Observation::VotesMoved(leader, sets, seen) => {
                let is_up = |id| seen.get(&id).is_some_and(|it| it.answers_for.is_some());
                self.check(
                    world,
                    invariant::check_vote_placement(&world.nodes[leader].disk.state, sets, is_up),
                );
            }
            Observation::UnknownSent(node, level) => self.fail_unknown_command(world, node, level),
            Observation::HistoryShared {
                node,
                upstream,
                believed,
                actual,
            } => {
                let [node, upstream] = [node, upstream].map(|node| &world.nodes[node].name);
                self.check(
                    world,
                    invariant::check_shared_history(node, upstream, believed, actual),
                );
            }
            Observation::Reported(node, report) => {
                self.writable.sample(world);
                self.note_shadow(world, node);
                self.check_offered(world, node, report);
                self.check_reported_position(world, node, report);
            }
            Observation::ShadowChanged(node, does) => self.check_shadow(world, node, does),
            Observation::Cloned(node) => self.note_effect(world, node, |it| it.cloned = true),
            Observation::LossAccepted(reason) => self.note_loss_accepted(world, reason),
            Observation::Launched { node, primary } => self.check_launch(world, node, primary),
            Observation::Promoted {
                node,
                end,
                history_ahead,
            } => self.check_promotion(world, node, end, history_ahead),
            Observation::PromotedManually(node) => self.note_fork(world, node),
            Observation::ReplicasRead => {
                self.writable.sample(world);
                self.check_reads(world);
                self.check_read_integrity(world);
            }
            Observation::Consumed { node, from, read } if read.is_some_and(|read| read < from) => {
                let member = world.nodes[node].name.to_string();
                self.fail(world, Failure::ChangesSkipped { member });
            }
            Observation::Consumed { .. } => self.count("changes consumed"),
            Observation::Ready(node) => self.check_synchronous(world, node),
            Observation::Acknowledged(session) => self.note_acknowledged(world, session),
            Observation::Opened(node, epoch) => self.check_opening(world, node, epoch),
            Observation::WalWritten => self.primary_runs.note_wal(world),
            Observation::Published(node, changes) => self.check_changes(world, node, changes),
            Observation::Proposed(node, primary) => self.check_proposal(world, node, primary),
            Observation::TooLarge(node, error) => {
                let member = world.nodes[node].name.to_string();
                self.fail(world, Failure::TooLarge { member, error });
            }
            Observation::Committed(index, before) => self.check_commit(world, index, before),
            Observation::Renewed {
                send,
                read_at,
                renewal,
            } => self.flush_positions.note_renewal(send, read_at, renewal),
            Observation::Granted {
                holder,
                by,
                epoch,
                send,
            } => {
                let quorums = world.electorate(holder);
                self.flush_positions.note_grant(&quorums, by, epoch, send);
            }
            Observation::PositionWritten(duration) => self.flush_positions.note_write(duration),
        }
    }
}

impl Checkers {
    fn count(&mut self, what: &str) {
        match self.counts.get_mut(what) {
            Some(count) => *count += 1,
            None => {
                self.counts.insert(what.to_owned(), 1);
            }
        }
    }

    /// Fails the run if an invariant is violated.
    fn check(&mut self, world: &World, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.fail(world, violation);
        }
    }

    fn fail(&mut self, world: &World, failure: impl Into<Failure>) {
        let failure = failure.into();
        world.trace(None, || format!("FAILED: {failure}"));
        self.failure.get_or_insert(failure);
    }
}

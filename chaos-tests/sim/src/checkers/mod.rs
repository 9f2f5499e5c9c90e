//! Checkers for each invariant, and for the coverage of the runs.
//!
//! The checkers have read-only access to the world and receive its events as [`Observation`]s.
//! Their state is private to this module, so neither the model nor the faults can read or change
//! it.

mod commits;
pub mod coverage;
pub mod failure;
mod flush_positions;
mod healthy;
mod integrity;
mod leases;
mod loss_bound;
mod major_upgrade;
mod operations;
mod promotion_choice;
mod promotions;
mod reads;
mod recovery;
pub mod simulation;
mod writes;

use std::collections::BTreeMap;

use pgha_core::invariant::{self, Violation};

use crate::checkers::failure::Failure;
use crate::checkers::flush_positions::HeardPositions;
use crate::checkers::operations::Orders;
use crate::checkers::reads::Reads;
use crate::checkers::recovery::Recovery;
use crate::checkers::writes::Acknowledged;
use crate::model::World;
use crate::model::observation::{Observation, Observer};
use promotions::Openings;

/// The checkers of one run and their state.
#[derive(Default)]
struct Judges {
    /// The first failure.
    failure: Option<Failure>,
    /// How often each outcome occurred.
    counts: BTreeMap<String, u64>,
    /// The number of further events at the current instant.
    at_once: u32,
    writes: Vec<Acknowledged>,
    openings: Openings,
    told: HeardPositions,
    reads: Reads,
    recovery: Recovery,
    orders: Orders,
    /// The number of clones and rewinds that the permanently broken member has started.
    copies: u64,
    twins: major_upgrade::TwinEnds,
}

impl Observer for Judges {
    fn observe(&mut self, world: &World, what: Observation<'_>) {
        match what {
            Observation::Met(what) => self.count(what),
            Observation::Acted(node, action) => self.check_action(world, node, action),
            Observation::StartOrdered(node, epoch) => self.check_start(world, node, epoch),
            Observation::StopObeyed(node, epoch) => self.check_stop(world, node, epoch),
            Observation::Elected(node) => self.check_leader(world, node),
            Observation::UnknownSent(node, level) => self.fail_unknown(world, node, level),
            Observation::HistoryShared {
                node,
                upstream,
                believed,
                truly,
            } => {
                let [node, upstream] = [node, upstream].map(|node| &world.nodes[node].name);
                self.check(
                    world,
                    invariant::check_shared_history(node, upstream, believed, truly),
                );
            }
            Observation::Reported(node, report) => {
                self.note_twin(world, node);
                self.check_offered(world, node, report);
                self.check_answer(world, node, report);
            }
            Observation::TwinChanged(node, does) => self.check_twin(world, node, does),
            Observation::LossAccepted(reason) => self.loss_accepted(world, reason),
            Observation::Launched { node, primary } => self.check_launch(world, node, primary),
            Observation::Promoted {
                node,
                end,
                history_ahead,
            } => self.check_promotion(world, node, end, history_ahead),
            Observation::PromotedByHand(node) => self.note_fork(world, node),
            Observation::ReplicasRead => {
                self.check_reads(world);
                self.check_flawed_reads(world);
            }
            Observation::Consumed { node, from, read } if read.is_some_and(|read| read < from) => {
                let member = world.nodes[node].name.to_string();
                self.fail(world, Failure::ChangesSkipped { member });
            }
            Observation::Consumed { .. } => self.count("changes consumed"),
            Observation::Ready(node) => self.check_synchronous(world, node),
            Observation::Acknowledged(session) => self.note_acknowledged(world, session),
            Observation::Opened(node, epoch) => self.check_opening(world, node, epoch),
            Observation::Proposed(node, primary) => self.check_proposal(world, node, primary),
            Observation::Committed(index, before) => self.check_commit(world, index, before),
            Observation::Renewed {
                send,
                read_at,
                renewal,
            } => self.told.note_renewal(send, read_at, renewal),
            Observation::Granted {
                holder,
                by,
                epoch,
                send,
            } => {
                let quorums = world.electorate(holder);
                self.told.note_grant(&quorums, by, epoch, send);
            }
            Observation::PositionWritten(takes) => self.told.note_write(takes),
        }
    }
}

impl Judges {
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

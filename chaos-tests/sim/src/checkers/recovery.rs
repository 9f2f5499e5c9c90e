//! Liveness: once all faults have healed, the cluster becomes healthy in time and then stays
//! quiescent.

use std::time::Duration;

use pgha_core::decide::Action;
use pgha_core::invariant;
use pgha_core::lineage::Position;
use pgha_core::state::Fitness;

use crate::checkers::Judges;
use crate::checkers::coverage::HOPELESS;
use crate::checkers::failure::Failure;
use crate::checkers::healthy::missing;
use crate::checkers::healthy::{may_be_restless, was_cut_off};
use crate::model::World;
use crate::model::node::Node;
use crate::time::{MS, Nanos, SECOND};

/// How long the cluster may take to become healthy after all faults have healed. Covers a hung
/// promotion (30 s) and a replica that finds its WAL removed (30 s).
const RECOVERY_MAX: Nanos = 90 * SECOND;
/// The longest lease that `RECOVERY_MAX` covers.
const USUAL_LEASE: Duration = Duration::from_secs(4);
/// How long a healthy cluster may take to become quiescent.
const SETTLING: Nanos = 8 * SECOND;
/// How long the cluster must stay quiescent.
const QUIET: Nanos = 10 * SECOND;

/// The state of the liveness check.
#[derive(Default)]
pub(super) struct Recovery {
    /// When the cluster became healthy.
    whole_since: Option<Nanos>,
    /// No data is left that can be proven to be the cluster's, and pgha did not cause that.
    hopeless: bool,
}

/// What the simulation does after a recovery check.
pub(super) enum Next {
    /// Time passes.
    Nothing,
    /// The cluster has shown that it works without the member that is still broken.
    LastMend,
    /// An operator may step in if the cluster is waiting for one.
    Operator,
}

impl Judges {
    /// Checks that no member acts once the cluster is healthy and has settled.
    pub(super) fn check_quiet(&mut self, world: &World, node: usize, action: &Action) {
        if let Some(since) = self.recovery.whole_since
            && world.now > since + settling(world)
            && !may_be_restless(world, node)
            && !was_cut_off(world, action)
            && !answers_broken(world, action)
            // Copies of a slot keep advancing as long as its consumer reads.
            && !matches!(action, Action::CompareCopies { .. })
        {
            let member = world.nodes[node].name.to_string();
            let action = format!("{action:?}");
            self.fail(world, Failure::NotQuiet { member, action });
        }
    }

    /// Checks, after the faults have healed, that the cluster is healthy or still has time to
    /// recover.
    pub(super) fn watch_recovery(&mut self, world: &World) -> Next {
        let Some(healed) = world.recovers_since() else {
            return Next::Nothing;
        };
        self.check_growth(world);
        if world.now < healed {
            return Next::Nothing;
        }
        match missing(world) {
            None => self.see_whole(world, healed),
            Some(what) => self.see_missing(world, healed, what),
        }
    }

    fn see_whole(&mut self, world: &World, healed: Nanos) -> Next {
        if self.is_quiet(world) && world.minority.is_some() {
            self.recovery.whole_since = None;
            return Next::LastMend;
        }
        if self.recovery.whole_since.is_none() {
            self.recovery.whole_since = Some(world.now);
            let ms = (world.now - healed) / MS;
            world.trace(None, || format!("whole after {ms} ms"));
        }
        Next::Nothing
    }

    fn see_missing(&mut self, world: &World, healed: Nanos, what: String) -> Next {
        let since = self.recovery.whole_since;
        let settled = since.is_some_and(|since| world.now > since + settling(world));
        if !settled {
            self.recovery.whole_since = None;
        }
        let longest = recovery_max(world);
        let overdue = world.now > healed + longest;
        if overdue && only_unproven(world) {
            self.count(HOPELESS);
            self.recovery.hopeless = true;
            return Next::Nothing;
        }
        if settled {
            let seconds = (world.now - healed) / SECOND;
            self.fail(world, Failure::NotWhole { seconds, what });
            return Next::Nothing;
        }
        let [waited, most] = [world.now - healed, longest].map(Duration::from_nanos);
        self.check(
            world,
            invariant::check_wait_bounded(Some(&what), waited, most),
        );
        match overdue {
            true => Next::Nothing,
            false => Next::Operator,
        }
    }

    /// Whether the run is finished.
    pub(super) fn is_over(&self, world: &World) -> bool {
        (self.is_quiet(world) && world.minority.is_none()) || self.recovery.hopeless
    }

    fn is_quiet(&self, world: &World) -> bool {
        let since = self.recovery.whole_since;
        since.is_some_and(|since| world.now > since + settling(world) + QUIET)
    }
}

/// The recovery timeout, extended because the next holder and each restarted voter wait for a long
/// lease to expire.
fn recovery_max(world: &World) -> Nanos {
    RECOVERY_MAX.saturating_add(long_lease(world).saturating_mul(4))
}

/// Whether the primary assigns a turn to clone while a member is permanently broken. That member
/// keeps asking for one.
fn answers_broken(world: &World, action: &Action) -> bool {
    world.minority.is_some() && matches!(action, Action::GiveTurn(_))
}

fn settling(world: &World) -> Nanos {
    SETTLING.saturating_add(long_lease(world).saturating_mul(2))
}

fn long_lease(world: &World) -> Nanos {
    let promised = world
        .truth
        .settings
        .start_wait()
        .saturating_sub(USUAL_LEASE);
    u64::try_from(promised.as_nanos()).unwrap_or(Nanos::MAX)
}

/// Whether no remaining data can prove its origin: it was manually promoted, followed such data, or
/// ends right after a promotion. An operator has to inspect it.
fn only_unproven(world: &World) -> bool {
    let data = |n: &Node| n.disk.data.clone().filter(|_| !n.disk.marker);
    let left = world.nodes.iter().filter_map(|n| Some((n, data(n)?)));
    let mut left = left.peekable();
    let somebody_was = world.nodes.iter().any(|n| n.promoted_by_hand);
    let was_or_followed = |n: &Node, position: &Position| {
        let given_to_nobody = world.truth.lineage.path_to(position.timeline).is_none();
        n.promoted_by_hand || (somebody_was && given_to_nobody)
    };
    // The primary was lost right after its promotion, with the row that proves the timeline.
    let ends_before_row = |position: &Position| {
        let fork = world.truth.lineage.forks.get(&position.timeline);
        let row = fork.and_then(|fork| fork.fork_row_lsn);
        row.is_some_and(|row| position.end < row)
    };
    // Data that was since cloned from a member with a proven history is fit.
    let is_unfit = |n: &Node, position: &Position| {
        let fitness = world.truth.fitness(&n.name, position);
        matches!(fitness, Fitness::Unfit { .. })
            && (was_or_followed(n, position) || ends_before_row(position))
    };
    left.peek().is_some() && left.all(|(n, data)| is_unfit(n, &data.position()))
}

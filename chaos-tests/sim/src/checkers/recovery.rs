//! Liveness: once all faults have healed, the cluster becomes healthy in time and then stays
//! quiescent.

use std::time::Duration;

use pgha_core::Command;
use pgha_core::decide::Action;
use pgha_core::invariant;
use pgha_core::lineage::Position;
use pgha_core::state::Fitness;

use crate::checkers::Checkers;
use crate::checkers::coverage::UNRECOVERABLE;
use crate::checkers::failure::Failure;
use crate::checkers::healthy::unhealthy_reason;
use crate::checkers::healthy::{may_keep_retrying, was_cut_off};
use crate::faults::session_proxies::SessionProxies;
use crate::model::World;
use crate::model::node::Node;
use crate::time::{MS, Nanos, SECOND};

/// How long the cluster may take to become healthy after all faults have healed. Covers a hung
/// promotion (30 s) and a replica that finds its WAL removed (30 s).
const RECOVERY_TIMEOUT: Nanos = 90 * SECOND;
/// A cutover waits 40 s for the holder of an advisory lock, then 5 s for the proxies.
const CUTOVER_DELAY: Nanos = 45 * SECOND;
/// The longest lease that `RECOVERY_TIMEOUT` covers.
const USUAL_LEASE: Duration = Duration::from_secs(4);
/// How long a healthy cluster may take to become quiescent.
const SETTLE_TIME: Nanos = 8 * SECOND;
/// How long the cluster must stay quiescent.
const QUIET_PERIOD: Nanos = 10 * SECOND;

/// The state of the liveness check.
#[derive(Default)]
pub(super) struct Recovery {
    /// When the cluster became healthy.
    healthy_since: Option<Nanos>,
    /// No data is left that can be proven to be the cluster's, and pgha did not cause that.
    unrecoverable: bool,
}

/// What the simulation does after a recovery check.
pub(super) enum RecoveryAction {
    /// Time passes.
    Wait,
    /// The cluster has shown that it works without the member that is still broken.
    HealLastMember,
    /// An operator may step in if the cluster is waiting for one.
    CallOperator,
}

impl Checkers {
    /// Checks that no member acts once the cluster is healthy and has settled.
    pub(super) fn check_quiet(&mut self, world: &World, node: usize, action: &Action) {
        if let Some(since) = self.recovery.healthy_since
            && world.now > since + settle_time(world)
            && !may_keep_retrying(world, node)
            && !was_cut_off(world, action)
            && !is_reply_to_broken_member(world, action)
            // Copies of a slot keep advancing as long as its consumer reads.
            && !matches!(action, Action::CompareCopies { .. })
            && !is_lowering_ceiling(action)
            && !is_deferred_transfer(world, node, action)
        {
            let member = world.nodes[node].name.to_string();
            let action = format!("{action:?}");
            self.fail(world, Failure::NotQuiescent { member, action });
        }
    }

    /// Checks, after the faults have healed, that the cluster is healthy or still has time to
    /// recover.
    pub(super) fn watch_recovery(&mut self, world: &World) -> RecoveryAction {
        let Some(healed) = world.recovery_start() else {
            return RecoveryAction::Wait;
        };
        self.check_growth(world);
        if world.now < healed {
            return RecoveryAction::Wait;
        }
        match unhealthy_reason(world) {
            None => self.on_healthy(world, healed),
            Some(what) => self.on_unhealthy(world, healed, what),
        }
    }

    fn on_healthy(&mut self, world: &World, healed: Nanos) -> RecoveryAction {
        if self.is_quiet(world) && world.broken_member.is_some() {
            self.recovery.healthy_since = None;
            return RecoveryAction::HealLastMember;
        }
        if self.recovery.healthy_since.is_none() {
            self.recovery.healthy_since = Some(world.now);
            let ms = (world.now - healed) / MS;
            world.trace(None, || format!("whole after {ms} ms"));
        }
        RecoveryAction::Wait
    }

    fn on_unhealthy(&mut self, world: &World, healed: Nanos, what: String) -> RecoveryAction {
        let since = self.recovery.healthy_since;
        let settled = since.is_some_and(|since| world.now > since + settle_time(world));
        if !settled {
            self.recovery.healthy_since = None;
        }
        let longest = recovery_timeout(world);
        let overdue = world.now > healed + longest;
        if overdue && has_only_unproven_data(world) {
            self.count(UNRECOVERABLE);
            self.recovery.unrecoverable = true;
            return RecoveryAction::Wait;
        }
        if settled {
            let seconds = (world.now - healed) / SECOND;
            self.fail(world, Failure::Unhealthy { seconds, what });
            return RecoveryAction::Wait;
        }
        let [waited, most] = [world.now - healed, longest].map(Duration::from_nanos);
        self.check(
            world,
            invariant::check_wait_bounded(Some(&what), waited, most),
        );
        match overdue {
            true => RecoveryAction::Wait,
            false => RecoveryAction::CallOperator,
        }
    }

    /// Whether the run is finished.
    pub(super) fn is_over(&self, world: &World) -> bool {
        (self.is_quiet(world) && world.broken_member.is_none())
            || self.recovery.unrecoverable
            || self.progress.is_over
    }

    fn is_quiet(&self, world: &World) -> bool {
        let since = self.recovery.healthy_since;
        since.is_some_and(|since| world.now > since + settle_time(world) + QUIET_PERIOD)
    }
}

/// The recovery timeout, extended because the next holder and each restarted voter wait for a long
/// lease to expire, and because a transaction that never ends delays a repeated cutover.
fn recovery_timeout(world: &World) -> Nanos {
    let profile = &world.profile;
    let is_delayed = profile.upgrades && profile.session_proxies == SessionProxies::NeverConfirm;
    let timeout = RECOVERY_TIMEOUT + if is_delayed { CUTOVER_DELAY } else { 0 };
    timeout.saturating_add(extra_lease_time(world).saturating_mul(4))
}

/// Whether the primary assigns a turn to clone while a member is permanently broken. That member
/// keeps asking for one.
fn is_reply_to_broken_member(world: &World, action: &Action) -> bool {
    world.broken_member.is_some() && matches!(action, Action::GiveTurn(_))
}

/// The lease ceiling is lowered one old ceiling after the last change of the settings.
fn is_lowering_ceiling(action: &Action) -> bool {
    matches!(action, Action::Propose(it) if matches!(**it, Command::LowerLeaseCeiling { .. }))
}

/// Whether this is a member's first transfer of the Raft leadership after one from before the faults
/// healed. A member leaves more time between two than the cluster gets to settle.
fn is_deferred_transfer(world: &World, node: usize, action: &Action) -> bool {
    let n = &world.nodes[node];
    let tried = n.sidecar.as_ref().and_then(|it| it.raft.transfer_tried);
    let times = tried.zip(world.recovery_start());
    matches!(action, Action::TransferLeadership(_))
        && times.is_some_and(|(tried, healed)| tried < n.now(healed))
}

/// Restarted voters do not support the primary until their earlier grants have expired, so it may
/// still lose a long lease after the cluster appears healthy.
fn settle_time(world: &World) -> Nanos {
    SETTLE_TIME.saturating_add(extra_lease_time(world).saturating_mul(2))
}

fn extra_lease_time(world: &World) -> Nanos {
    let promised = world
        .truth
        .settings
        .start_wait()
        .saturating_sub(USUAL_LEASE);
    u64::try_from(promised.as_nanos()).unwrap_or(Nanos::MAX)
}

/// Whether no remaining data can prove its origin: it was manually promoted, followed such data, or
/// ends right after a promotion. An operator has to inspect it.
fn has_only_unproven_data(world: &World) -> bool {
    let data = |n: &Node| n.disk.data.clone().filter(|_| !n.disk.marker);
    let left = world.nodes.iter().filter_map(|n| Some((n, data(n)?)));
    let mut left = left.peekable();
    let any_promoted_manually = world.nodes.iter().any(|n| n.promoted_manually);
    let was_or_followed = |n: &Node, position: &Position| {
        let is_unassigned = world.truth.lineage.path_to(position.timeline).is_none();
        n.promoted_manually || (any_promoted_manually && is_unassigned)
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

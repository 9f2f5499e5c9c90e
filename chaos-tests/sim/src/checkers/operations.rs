//! Checks that members comply with cluster-wide operations and repeat no action without limit
//! (P10).

use std::collections::BTreeMap;

use pgha_core::command::Primary;
use pgha_core::decide::{Action, DRAIN_TIMEOUT, JobKind};
use pgha_core::{ClusterState, Phase};

use crate::checkers::Checkers;
use crate::checkers::failure::Failure;
use crate::faults::session_proxies::SessionProxies;
use crate::kinds::Kind;
use crate::model::World;
use crate::time::{Nanos, SECOND};

/// How long an election that was running when the cluster was paused may take to finish.
const PAUSE_GRACE: Nanos = 3 * SECOND;
/// Covers a replica's five-second wait for the last WAL of an unreachable primary, then a fast
/// shutdown, an immediate one and a kill.
const STOP_TIMEOUT: Nanos = 15 * SECOND;

/// The state for checking pause and stop operations.
#[derive(Default)]
pub(super) struct OperationChecker {
    paused_since: Option<Nanos>,
    /// Since when each of these nodes has been able to stop its PostgreSQL, and has not done so.
    runs_since: BTreeMap<usize, Nanos>,
}

impl OperationChecker {
    pub(super) fn note_pause(&mut self, world: &World) {
        let since = self.paused_since.unwrap_or(world.now);
        self.paused_since = world.truth.paused.then_some(since);
    }
}

impl Checkers {
    /// Checks that a paused cluster changes its primary only on an operator's request.
    pub(super) fn check_pause(&mut self, world: &World, primary: &Primary, before: &ClusterState) {
        let since = self.operations.paused_since;
        let (Some(since), Phase::Revoked(revoked)) = (since, &before.phase) else {
            return;
        };
        let previous = revoked.previous.as_ref().map(|previous| &previous.node);
        let served = before.last_primary.as_ref().map(|last| &last.node);
        let is_another = previous.is_some() && ![previous, served].contains(&Some(&primary.node));
        if is_another && !revoked.cause.is_manual() && world.now > since + PAUSE_GRACE {
            let member = primary.node.to_string();
            let does = "becomes primary of a paused cluster";
            self.fail(world, Failure::OperationIgnored { member, does });
        }
    }

    /// A member that an operator stopped runs no PostgreSQL, once it had the time to stop it.
    pub(super) fn check_stopped(&mut self, world: &World) {
        let drain = match world.profile.session_proxies {
            SessionProxies::Absent => 0,
            _ => DRAIN_TIMEOUT.as_secs() * SECOND,
        };
        for node in 0..world.nodes.len() {
            if !should_stop(world, node) {
                self.operations.runs_since.remove(&node);
                continue;
            }
            let since = *self.operations.runs_since.entry(node).or_insert(world.now);
            if world.now > since + drain + STOP_TIMEOUT {
                let member = world.nodes[node].name.to_string();
                let does = "runs PostgreSQL";
                self.fail(world, Failure::OperationIgnored { member, does });
            }
        }
    }
}

/// Whether `node` runs a PostgreSQL that it was asked to stop and is able to. A replica that is
/// stopped together with its primary waits for the primary.
fn should_stop(world: &World, node: usize) -> bool {
    let n = &world.nodes[node];
    let is_stopped = |state: &ClusterState| {
        let member = state.members.get(&n.name);
        member.is_some_and(|member| member.tags.stopped)
    };
    let able = n.sidecar_runs() && n.guard_runs() && n.cleanup.is_none() && !n.data_disk_stalls;
    let primary = world.truth.primary().map(|record| &record.node);
    let primary = primary.and_then(|name| world.index_of(name));
    let waits = primary.is_some_and(|p| p != node && world.nodes[p].postgres.is_some());
    let knows = is_stopped(&world.truth) && is_stopped(&n.disk.state);
    n.postgres.is_some() && knows && able && !waits && world.healed.is_none()
}

/// The initial allowance of epochs or clones while a member stays broken.
const GROWTH_MAX: u64 = 12;
/// The additional allowance of epochs or clones per minute.
const GROWTH_PER_MINUTE: u64 = 6;

impl Checkers {
    /// Checks an action that a member executes.
    pub(super) fn check_action(&mut self, world: &World, node: usize, action: &Action) {
        let name = match action {
            Action::Begin(kind) => format!("Begin {}", kind.kind()),
            Action::Stop(mode) => format!("Stop {}", mode.kind()),
            other => other.kind().to_owned(),
        };
        self.count(&format!("action {name}"));
        self.count_drain(world, node, action);
        self.check_quiet(world, node, action);
        self.check_fencing(world, node, action);
        self.check_integrity(world, node, action);
        self.check_data_use(world, node, action);
        if matches!(action, Action::Begin(kind) if kind.replaces_data()) {
            self.check_data_free(world, node, "replaces its data");
        }
        let broken = world.broken_member.as_ref().is_some_and(|m| m.node == node);
        let is_clone = matches!(
            action,
            Action::Begin(JobKind::Clone { .. } | JobKind::Rewind { .. })
        );
        self.clones += u64::from(broken && is_clone);
    }

    /// Checks that nothing grows without limit while a member stays broken: each epoch adds a
    /// permanent entry, and each clone loads the other members.
    pub(super) fn check_growth(&mut self, world: &World) {
        let Some(broken_member) = &world.broken_member else {
            return;
        };
        let seconds = (world.now - broken_member.since) / SECOND;
        let most = GROWTH_MAX + GROWTH_PER_MINUTE * seconds / 60;
        let epochs = world.truth.epoch.0 - broken_member.epoch.0;
        for (what, times) in [("epochs", epochs), ("copies", self.clones)] {
            if times > most {
                let grows = Failure::UnboundedGrowth {
                    what,
                    times,
                    seconds,
                };
                self.fail(world, grows);
            }
        }
    }
}

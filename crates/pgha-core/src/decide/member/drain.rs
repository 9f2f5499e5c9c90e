//! Before a planned stop, `pgha proxy --keep-sessions` gets time to finish the open transactions
//! and to read the state of its sessions.

use std::time::Duration;

use super::control::stop;
use crate::Mono;
use crate::decide::{Decision, Input, Local, StopMode};

/// How long a planned stop waits for running transactions before it disconnects them.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A session that has been idle for this long may leave the primary ahead of the active ones.
pub const IDLE_MIN: Duration = Duration::from_secs(1);

/// Asks the proxies to detach their sessions. Returns true while the stop has to wait for that.
pub(super) fn wait_for_proxies(input: &Input<'_>, decision: &mut Decision) -> bool {
    let local = input.local;
    decision.drains_proxies = true;
    let until = local.planned.draining_since.unwrap_or(input.now) + DRAIN_TIMEOUT;
    let waits =
        local.planned.has_proxy_sessions && local.run.stopping.is_none() && input.now < until;
    if waits {
        decision.wake(input.now, until);
    }
    waits
}

/// Returns true while the last synchronous standby keeps streaming although it was asked to stop. If
/// the other hosts are shutting down too, the primary learns of that before it would commit alone.
pub(super) fn wait_for_other_shutdowns(input: &Input<'_>, decision: &mut Decision) -> bool {
    const LINGER: Duration = Duration::from_secs(1);
    let (local, set) = (input.local, input.state.sync_set());
    let stays = |name: &_| input.fresh(name).is_some_and(|it| !it.shutting_down);
    let until = local.planned.draining_since.unwrap_or(input.now) + LINGER;
    let waits = input.now < until
        && local.run.stopping.is_none()
        && set.count() > 0
        && set.lists(&input.me.name)
        && !set.names().iter().any(stays)
        && input.state.primary().is_some_and(|it| stays(&it.node));
    if waits {
        decision.drains_proxies = true;
        decision.wake(input.now, until);
    }
    waits
}

/// Stops a standby once the proxies have moved their sessions.
pub(super) fn stop_when_drained(input: &Input<'_>, decision: &mut Decision) {
    if !wait_for_proxies(input, decision) {
        stop(input, StopMode::Fast, decision);
    }
}

impl Local {
    /// Starts or ends the drain as decided. A drain lasts through the stop that it preceded.
    pub fn record_drain(&mut self, decision: &Decision, now: Mono) {
        if decision.drains_idle {
            self.record_idle_drain(now);
        }
        if decision.drains_proxies {
            self.planned.draining_since.get_or_insert(now);
        } else if self.run.stopping.is_none() {
            self.planned.draining_since = None;
        }
    }
}

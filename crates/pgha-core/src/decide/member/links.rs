//! What a member knows of its connections to the others. Reports show which sidecars hear each
//! other. Test connections show which host is at fault: the kernel accepts them even under load.

use std::time::Duration;

use crate::Phase;
use crate::decide::timers::FAILURE_MEMORY;
use crate::decide::{Decision, Input};
use crate::report::Links;

/// A test connection fails after this time plus [`crate::decide::Host::latency`]. TCP repeats a lost SYN
/// only after a second, so this shows packet loss too.
pub const LINK_TEST_TIMEOUT: Duration = Duration::from_millis(300);

/// The time between two test connections to a port, if so many members are tested. A large cluster
/// has more witnesses, so each tests less often. A lasting failure is still reported without a gap.
pub fn link_test_interval(members: usize) -> Duration {
    Duration::from_millis(40 * members.clamp(5, 15) as u64)
}

/// This member's links, without its own offer.
pub(in crate::decide) fn report(input: &Input<'_>) -> Links {
    let (me, mut links) = (&input.me.name, Links::default());
    let mut relayed = None;
    for name in input.state.members.keys().filter(|name| *name != me) {
        let Some(report) = input.fresh(name) else {
            links.silent.insert(name.clone());
            continue;
        };
        if report.links.silent.contains(me) {
            links.one_way.insert(name.clone());
        }
        relayed = relayed.max(report.links.offer.as_ref());
    }
    links.relayed = relayed.cloned();
    links.port_failure = super::port::failure(input);
    let failures = input.local.host.failed_connections.iter();
    let recent =
        failures.filter(|(_, at)| input.now < **at + FAILURE_MEMORY + input.local.host.latency);
    links.failing = recent.map(|(port, _)| port.clone()).collect();
    links
}

/// Asks for test connections while commits may be blocked, and wakes when the report changes.
pub(super) fn watch(input: &Input<'_>, decision: &mut Decision) {
    let (state, me) = (input.state, &input.me.name);
    for peer in input.peers.values() {
        decision.wake(input.now, peer.at + state.settings.lease().lease() / 2);
    }
    for at in input.local.host.failed_connections.values() {
        decision.wake(input.now, *at + FAILURE_MEMORY + input.local.host.latency);
    }
    let is_in_doubt = match &state.phase {
        Phase::Primary(record) => {
            record.node != *me
                && input
                    .fresh(&record.node)
                    .is_none_or(|it| it.commit_stall().is_some())
        }
        Phase::Revoked(_) => state.source.is_none(),
        Phase::Empty | Phase::Bootstrap { .. } => false,
    };
    // Without a Raft leader, this member's state may name the wrong primary.
    let is_in_doubt = is_in_doubt || input.state.primary().is_some() && !input.raft.quorum;
    if is_in_doubt && input.is_quorum(|it| it == me || input.fresh(it).is_some()) {
        let names = state.data_members().map(|(name, _)| name);
        decision.tests_links = names.filter(|name| *name != me).cloned().collect();
        let interval = link_test_interval(decision.tests_links.len());
        decision.wake(input.now, input.now + interval);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_remembered_until_the_next_test_has_failed() {
        assert!(link_test_interval(usize::MAX) + LINK_TEST_TIMEOUT < FAILURE_MEMORY);
    }
}

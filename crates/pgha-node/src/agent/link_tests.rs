//! Makes the test connections that show which end of a broken link is at fault.

use std::sync::Arc;

use pgha_core::decide::{LINK_TEST_TIMEOUT, link_test_interval};
use pgha_core::report::Port;
use pgha_core::{ClusterState, MemberName};
use pgha_guard::clock;
use pgha_runtime::net;

use super::Agent;
use crate::context::Event;

/// The limit of unfinished tests. A name lookup can hang for long, and occupies a thread.
const PENDING_MAX: usize = 128;

impl Agent {
    /// Connects to both ports of each of `members`, unless that was done recently.
    pub(super) fn test_links(&mut self, state: &ClusterState, members: &[MemberName]) {
        let (now, (tested_at, pending)) = (clock::now(), &mut self.link_tests);
        if members.is_empty()
            || now < *tested_at + link_test_interval(members.len())
            || Arc::strong_count(pending) > PENDING_MAX
        {
            return;
        }
        *tested_at = now;
        let within = LINK_TEST_TIMEOUT + self.local.host.latency;
        for (name, member) in state.members.iter().filter(|it| members.contains(it.0)) {
            let addresses = member.addresses.clone();
            for (port, address) in [
                (Port::Raft, addresses.raft),
                (Port::Postgres, addresses.postgres),
            ] {
                let (events, port, pending) = (
                    self.events.0.clone(),
                    (name.clone(), port),
                    Arc::clone(pending),
                );
                tokio::spawn(async move {
                    if net::failed_connections(&address, 1, within).await == Some(1) {
                        let _ = events.send(Event::LinkTestFailed(port, now));
                    }
                    drop(pending);
                });
            }
        }
    }
}

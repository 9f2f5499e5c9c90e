//! Makes the test connections that show which end of a broken link is at fault, and whether clients
//! reach the primary.

use std::sync::Arc;

use pgha_core::decide::{LINK_TEST_TIMEOUT, PORT_TEST_INTERVAL, link_test_interval};
use pgha_core::report::Port;
use pgha_core::{ClusterState, MemberName};
use pgha_guard::clock;
use pgha_runtime::net;

use super::Agent;
use crate::context::Event;

/// The limit of unfinished tests. A name lookup can hang for long, and occupies a thread.
const PENDING_MAX: usize = 128;

impl Agent {
    /// Tests the ports for clients that are due.
    pub(super) fn test_ports(&mut self, state: &ClusterState, is_wanted: bool) {
        let (host, epoch) = (&mut self.local.host, state.epoch);
        let names = host
            .port_tests
            .begin(is_wanted, (state, &self.me.name), clock::now());
        let limit = PORT_TEST_INTERVAL + host.latency * 2;
        for (name, member) in state.members.iter().filter(|it| names.contains(it.0)) {
            let (events, name) = (self.events.0.clone(), name.clone());
            let address = member.addresses.proxy_read_write.clone();
            tokio::spawn(async move {
                if let Some(result) = pgha_proxy::test_port(&address, limit).await {
                    let _ = events.send(Event::PortTested(epoch, name, result));
                }
            });
        }
    }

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

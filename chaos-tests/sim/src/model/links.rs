//! TCP connections between hosts: firewalls by direction and port, packet loss, packet size and
//! bandwidth.

use std::collections::{BTreeMap, BTreeSet};

use pgha_core::MemberName;
use pgha_core::decide::{LINK_TEST_TIMEOUT, PORT_TEST_INTERVAL, link_test_interval};
pub use pgha_core::report::Port;

use crate::model::World;
use crate::model::event::NodeEvent;
use crate::mutant::Mutant;
use crate::time::{MS, Nanos, SECOND};

/// Linux's shortest retransmission timeout, which doubles with each loss.
const RETRANSMIT_AFTER: Nanos = 200 * MS;
/// `wal_receiver_timeout`. The sidecars replace their connections sooner.
pub(crate) const CONNECTION_TIMEOUT: Nanos = 5 * SECOND;

/// What a connection carries. A lost packet delays only its own connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Traffic {
    Log,
    Lease,
    Reports,
    Wal,
}

/// The host that opens a connection, the host that accepts it, and what it carries.
pub(crate) type Connection = (usize, usize, Traffic);

/// The faults of connections.
#[derive(Debug, Default)]
pub struct Links {
    /// The first host's packets to this port of the second are dropped.
    pub closed: BTreeSet<(usize, usize, Port)>,
    /// The percentage of packets that each host loses.
    pub loss: BTreeMap<usize, u32>,
    /// The hosts whose links drop large packets: reports, WAL and queries.
    pub small_packets: BTreeSet<usize>,
    /// The hosts that keep their connections, and accept no new ones.
    pub no_new_connections: BTreeSet<usize>,
    /// The hosts whose links carry only a few WAL records per second.
    pub slow: BTreeSet<usize>,
    /// Until when each connection waits for a retransmission.
    stalls: BTreeMap<Connection, Nanos>,
}

impl Links {
    /// Whether large packets pass between these hosts.
    pub fn carries_data(&self, one: usize, other: usize) -> bool {
        !self.small_packets.contains(&one) && !self.small_packets.contains(&other)
    }

    /// Whether a new client can work with this host.
    pub fn serves_clients(&self, node: usize) -> bool {
        self.carries_data(node, node) && !self.no_new_connections.contains(&node)
    }
}

impl World {
    /// Whether `client` can use this port of `server`.
    pub fn connects(&self, client: usize, server: usize, port: Port) -> bool {
        self.is_linked(client, server)
            && !self.links.closed.contains(&(client, server, port))
            && (port == Port::Raft || self.links.carries_data(client, server))
    }

    /// Tests the ports for clients that are due.
    pub(crate) fn test_ports(&mut self, node: usize, is_wanted: bool) {
        let is_wanted = is_wanted && !self.is_mutant(Mutant::PortUntested);
        let n = &mut self.nodes[node];
        let (now, state) = (n.now(self.now), &n.disk.state);
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        let (nonce, epoch, tests) = (
            sidecar.me.nonce,
            state.epoch,
            &mut sidecar.local.host.port_tests,
        );
        for name in tests.begin(is_wanted, (state, &n.name), now) {
            let Some(other) = self.index_of(&name) else {
                continue;
            };
            let works = self.nodes[other].sidecar_runs()
                && self.is_linked(node, other)
                && self.links.carries_data(node, other)
                && self.links.serves_clients(other)
                // The timeout allows for one retransmission.
                && !(0..2).all(|_| self.loses_packet(node, other));
            let (delay, result) = match works {
                true => (MS, Ok(())),
                false => (
                    PORT_TEST_INTERVAL.as_nanos() as Nanos,
                    Err("timed out".to_owned()),
                ),
            };
            self.schedule_sidecar(
                node,
                delay,
                NodeEvent::PortTested(nonce, epoch, name, result),
            );
        }
    }

    /// Makes the test connections that a decision asks for.
    pub(crate) fn test_links(&mut self, node: usize, members: &[MemberName]) {
        let now = self.nodes[node].now(self.now);
        let sidecar = self.nodes[node].sidecar.as_mut();
        let Some(sidecar) = sidecar.filter(|it| {
            !members.is_empty() && now >= it.links_tested_at + link_test_interval(members.len())
        }) else {
            return;
        };
        sidecar.links_tested_at = now;
        let nonce = sidecar.me.nonce;
        for name in members {
            let Some(other) = self.index_of(name) else {
                continue;
            };
            let n = &self.nodes[other];
            let is_up = n.up && !n.frozen;
            for (port, listens) in [
                (Port::Raft, n.sidecar.is_some()),
                (Port::Postgres, n.postgres.is_some()),
            ] {
                // The SYN and its answer.
                let is_lost = (0..2).any(|_| self.loses_packet(node, other));
                let is_open = self.is_linked(node, other)
                    && !self.links.closed.contains(&(node, other, port))
                    && !self.links.no_new_connections.contains(&other);
                if !is_up || !listens || is_lost || !is_open {
                    let failed = NodeEvent::LinkTestFailed(nonce, (name.clone(), port), now);
                    self.schedule_sidecar(node, LINK_TEST_TIMEOUT.as_nanos() as Nanos, failed);
                }
            }
        }
    }

    /// Draws whether a packet between these hosts is lost.
    pub(crate) fn loses_packet(&mut self, one: usize, other: usize) -> bool {
        let percent = self.links.loss.get(&one).max(self.links.loss.get(&other));
        percent.copied().is_some_and(|percent| self.chance(percent))
    }

    /// Sends on a connection. Returns how long retransmissions delay that.
    pub(crate) fn transmit(&mut self, connection: Connection) -> Nanos {
        let mut delay = self.stall_of(connection);
        if delay == 0 {
            while delay < CONNECTION_TIMEOUT && self.loses_packet(connection.0, connection.1) {
                delay = (delay * 2 + RETRANSMIT_AFTER).min(CONNECTION_TIMEOUT);
                self.links.stalls.insert(connection, self.now + delay);
            }
        }
        delay
    }

    /// For how much longer a connection waits for a retransmission.
    pub(crate) fn stall_of(&self, connection: Connection) -> Nanos {
        let until = self.links.stalls.get(&connection);
        until.map_or(0, |until| until.saturating_sub(self.now))
    }
}

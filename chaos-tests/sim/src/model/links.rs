//! TCP connections between hosts: firewalls by direction and port, and packet loss.

use std::collections::{BTreeMap, BTreeSet};

use pgha_core::MemberName;
use pgha_core::decide::{LINK_TEST_TIMEOUT, link_test_interval};
pub use pgha_core::report::Port;

use crate::model::World;
use crate::model::event::NodeEvent;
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
    /// Until when each connection waits for a retransmission.
    stalls: BTreeMap<Connection, Nanos>,
}

impl World {
    /// Whether `client` can use this port of `server`.
    pub fn connects(&self, client: usize, server: usize, port: Port) -> bool {
        self.is_linked(client, server) && !self.links.closed.contains(&(client, server, port))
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
                if !is_up || !listens || is_lost || !self.connects(node, other, port) {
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

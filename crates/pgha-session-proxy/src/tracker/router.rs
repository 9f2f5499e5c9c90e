//! Derives the routes of the proxy that does not keep sessions, and when it closes them. Pure.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use pgha_core::{Epoch, MemberName};
use pgha_proxy::{Origins, ReadOnlyAddress, ReadOnlyTarget, Route, Routes};

use crate::members::{Member, View};

pub(super) struct Router {
    hold: Duration,
    /// Whether to send client addresses to members, by the PROXY protocol.
    sends_proxy_header: bool,
    /// A local counter. Incrementing it closes the remaining sessions.
    epoch: Epoch,
    /// Addresses that were the first choice for new sessions under the current primary.
    used: BTreeSet<SocketAddr>,
    /// Addresses used under earlier primaries, each kept until its next poll.
    used_before: BTreeSet<SocketAddr>,
    primary: Option<SocketAddr>,
}

impl Router {
    pub(super) const fn new(hold: Duration, sends_proxy_header: bool) -> Self {
        Self {
            hold,
            sends_proxy_header,
            epoch: Epoch(1),
            used: BTreeSet::new(),
            used_before: BTreeSet::new(),
            primary: None,
        }
    }

    /// Closes the sessions if the member that was just probed can no longer close its own.
    pub(super) fn close_if_lost(&mut self, member: &Member) {
        let (port, silence) = (member.address.read_write, member.host_silence);
        let is_lost = silence.is_lost && self.used.contains(&port);
        // A responsive member closes the sessions to a former primary itself, and keeps those that
        // it routed to the new one.
        let is_left = self.used_before.remove(&port) && silence.since.is_some();
        if is_lost || is_left {
            self.epoch = self.epoch.next();
            self.used.clear();
        }
    }

    /// Where connections go now.
    pub(super) fn routes(&mut self, view: &View) -> Routes {
        let port = |member: &Member| member.address.read_write;
        let newest = view.primaries().first().map(|(member, _)| port(member));
        if newest.is_some() && newest != self.primary {
            self.primary = newest;
            self.used_before.append(&mut self.used);
        }
        let ports: Vec<_> = view.open_members().into_iter().map(port).collect();
        self.used.extend(ports.first());
        let (why, epoch) = ("no member is reachable".to_owned(), self.epoch);
        let (preferred, others) = view.readers();
        Routes {
            epoch,
            session_epoch: epoch,
            read_write: match ports.is_empty() {
                true => Route::Hold { why },
                false => Route::Members { ports, epoch },
            },
            read_only: preferred.into_iter().map(read_only_target).collect(),
            unfit_to_read: others.into_iter().map(read_only_target).collect(),
            hold_timeout: self.hold,
            fallback_to_primary: false,
            listen_networks: None,
            origins: Origins {
                sends_proxy_header: self.sends_proxy_header,
                ..Origins::default()
            },
        }
    }
}

fn read_only_target(member: &Member) -> ReadOnlyTarget {
    ReadOnlyTarget {
        member: MemberName::from(member.address.to_string().as_str()),
        address: ReadOnlyAddress::Member {
            port: member.address.read_only,
        },
        weight: 1,
        is_distant: false,
    }
}

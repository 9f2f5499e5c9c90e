//! Tracks the members' health and derives the routes from it. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use pgha_core::{Epoch, MemberName};
use pgha_proxy::{Origins, ReadOnlyAddress, ReadOnlyTarget, Route, Routes};
use pgha_session_proxy::MemberAddress;

use super::probe::{Health, ProbeResult};

/// After this many consecutive unanswered polls, a host counts as lost and its sessions are closed.
const MISSED_POLLS: u32 = 2;
/// The limit on unanswered polls while no other member is primary: the whole network may be down,
/// and sessions resume when it is back. Each such poll takes two seconds.
const MISSED_POLLS_MAX: u32 = 15;

struct Member {
    address: MemberAddress,
    last_probe: Option<ProbeResult>,
    missed_polls: u32,
    /// How many of the latest missed polls happened while another member was primary.
    missed_with_other_primary: u32,
}

impl Member {
    const fn health(&self) -> Option<&Health> {
        match &self.last_probe {
            Some(ProbeResult::Health(health)) => Some(health),
            _ => None,
        }
    }

    fn is_open(&self) -> bool {
        matches!(
            self.last_probe,
            Some(ProbeResult::Health(_) | ProbeResult::Open)
        )
    }

    fn is_readable(&self) -> bool {
        self.health().is_some_and(|health| health.is_readable)
    }

    fn read_only_target(&self) -> ReadOnlyTarget {
        ReadOnlyTarget {
            member: MemberName::from(self.address.to_string().as_str()),
            address: ReadOnlyAddress::Member {
                port: self.address.read_only,
            },
            weight: 1,
            is_distant: false,
        }
    }
}

pub(super) struct Cluster {
    members: Vec<Member>,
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

impl Cluster {
    pub(super) const fn new(hold: Duration, sends_proxy_header: bool) -> Self {
        Self {
            members: Vec::new(),
            hold,
            sends_proxy_header,
            epoch: Epoch(1),
            used: BTreeSet::new(),
            used_before: BTreeSet::new(),
            primary: None,
        }
    }

    /// Updates the member addresses, keeping the state of those that remain.
    pub(super) fn set_addresses(&mut self, addresses: Vec<MemberAddress>) {
        let mut before = std::mem::take(&mut self.members);
        let member = |address| {
            let known = before.iter().position(|member| member.address == address);
            known.map_or_else(
                || Member {
                    address: MemberAddress::clone(&address),
                    last_probe: None,
                    missed_polls: 0,
                    missed_with_other_primary: 0,
                },
                |known| before.swap_remove(known),
            )
        };
        self.members = addresses.into_iter().map(member).collect();
    }

    pub(super) fn record_probe(&mut self, address: &MemberAddress, result: ProbeResult) {
        let is_other = |(member, _): &(&Member, _)| member.address != *address;
        let other_is_primary = self.primaries().iter().any(is_other);
        let known = self.members.iter_mut();
        let Some(member) = known.into_iter().find(|member| member.address == *address) else {
            return;
        };
        member.missed_polls = match result {
            ProbeResult::Silent => member.missed_polls + 1,
            ProbeResult::Health(_) | ProbeResult::Open | ProbeResult::Refused => 0,
        };
        member.missed_with_other_primary = match result {
            ProbeResult::Silent if other_is_primary => member.missed_with_other_primary + 1,
            _ => 0,
        };
        member.last_probe = Some(result);
        let port = member.address.read_write;
        let is_gone = member.missed_with_other_primary >= MISSED_POLLS
            || member.missed_polls >= MISSED_POLLS_MAX;
        let is_lost = is_gone && self.used.contains(&port);
        // A responsive member closes the sessions to a former primary itself, and keeps those that
        // it routed to the new one.
        let is_left = self.used_before.remove(&port) && member.missed_polls > 0;
        if is_lost || is_left {
            self.epoch = self.epoch.next();
            self.used.clear();
        }
    }

    /// Returns the members that claim to be primary, highest epoch first. A former primary's answer
    /// may be stale.
    fn primaries(&self) -> Vec<(&Member, &Health)> {
        let healthy = self.members.iter().filter_map(|m| Some((m, m.health()?)));
        let mut primaries: Vec<_> = healthy.filter(|(_, health)| health.is_primary).collect();
        primaries.sort_by_key(|(_, health)| Reverse(health.epoch));
        primaries
    }

    /// Where connections go now.
    pub(super) fn routes(&mut self) -> Routes {
        let primaries = self.primaries();
        let newest = primaries
            .first()
            .map(|(member, _)| member.address.read_write);
        if newest.is_some() && newest != self.primary {
            self.primary = newest;
            self.used_before.append(&mut self.used);
        }
        let mut open: Vec<&Member> = self.members.iter().filter(|m| m.is_open()).collect();
        open.sort_by_key(|member| {
            let is_primary = Some(member.address.read_write) == newest;
            (!is_primary, member.health().is_none())
        });
        let ports: Vec<SocketAddr> = open
            .iter()
            .map(|member| member.address.read_write)
            .collect();
        self.used.extend(ports.first());
        let (fit, unfit): (Vec<&Member>, Vec<&Member>) =
            open.iter().partition(|member| member.is_readable());
        // Without a replica the members decide by the settings of the cluster: the primary serves
        // the reads, or they wait.
        let (fit, unfit) = match fit.is_empty() {
            true => (unfit, fit),
            false => (fit, unfit),
        };
        let readers =
            |members: Vec<&Member>| members.into_iter().map(Member::read_only_target).collect();
        let (why, epoch) = ("no member is reachable".to_owned(), self.epoch);
        let read_write = match ports.is_empty() {
            true => Route::Hold { why },
            false => Route::Members { ports, epoch },
        };
        Routes {
            epoch,
            session_epoch: epoch,
            read_write,
            read_only: readers(fit),
            unfit_to_read: readers(unfit),
            hold_timeout: self.hold,
            fallback_to_primary: false,
            origins: Origins {
                sends_proxy_header: self.sends_proxy_header,
                ..Origins::default()
            },
        }
    }

    /// Describes where new connections go. Without a primary, returns `None` until every member has
    /// been polled, as the next poll may change it.
    pub(super) fn describe_target(&self) -> Option<String> {
        if let Some((member, health)) = self.primaries().first() {
            let (name, address) = (&health.name, &member.address);
            return Some(format!(
                "routing connections to the primary {name} at {address}"
            ));
        }
        if self
            .members
            .iter()
            .any(|member| member.last_probe.is_none())
        {
            return None;
        }
        let open = |health: bool| {
            let mut members = self.members.iter();
            members.find(|member| member.is_open() && member.health().is_some() == health)
        };
        Some(match open(true).or_else(|| open(false)) {
            Some(member) => format!(
                "no member reports being primary: routing connections to {}, which forwards them \
                 to the primary or waits for one",
                member.address
            ),
            None => "no member is reachable: holding new connections".to_owned(),
        })
    }

    /// Returns two members that both claim to be primary, which never lasts long within one
    /// cluster.
    pub(super) fn conflicting_primaries(&self) -> Option<(String, String)> {
        let primaries = self.primaries();
        let (first, one) = primaries.first()?;
        let mut others = primaries.iter();
        // A member may have several addresses.
        let (second, _) =
            others.find(|(_, other)| (&other.name, other.epoch) != (&one.name, one.epoch))?;
        Some((first.address.to_string(), second.address.to_string()))
    }
}

#[cfg(test)]
mod tests;

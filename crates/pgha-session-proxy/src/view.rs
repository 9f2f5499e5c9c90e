//! Where sessions should connect, and when they should leave. Pure.
//!
//! Every change of the view wakes all sessions, so it holds nothing that changes regularly.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::Mono;
use pgha_core::continuity::{MemberStatus, ServerId};
use pgha_core::decide::DRAIN_TIMEOUT;
use pgha_proxy::{PortKind, ReadOnlyAddress, Route, Routes};
use pgha_session::Leave;

use crate::config::MemberAddress;

/// Sessions give up on a member whose polls have failed for this long while another one is primary.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Without a primary, the whole network may be down, and sessions resume when it is back.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// Read-only sessions do not wait for a switchover that takes longer.
const SWITCHOVER_MAX: Duration = DRAIN_TIMEOUT.saturating_add(Duration::from_secs(3));

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    #[default]
    Serving,
    /// Sessions end when they are idle.
    Draining,
    Stopping,
}

/// Where a session is connected. A member may forward it to another member's server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) member: Arc<MemberAddress>,
    pub(crate) server: Option<ServerId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) address: Arc<MemberAddress>,
    /// The last server that it has published.
    server: Option<ServerId>,
    /// Its latest response had that server.
    is_serving: bool,
    is_draining: bool,
    drains_idle: bool,
    /// Since when its host does not answer, after it had published a server.
    failing_since: Option<Mono>,
    is_gone: bool,
}

impl Member {
    fn runs(&self, server: Option<ServerId>) -> bool {
        self.server
            .zip(server)
            .is_some_and(|(own, it)| own.started_at == it.started_at)
    }

    /// Whether a session at this location depends on the member.
    pub(crate) fn carries(&self, location: &Location) -> bool {
        self.address == location.member || self.runs(location.server)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) members: Vec<Member>,
    pub(crate) stage: Stage,
    /// The latest known primary.
    primary: Option<ServerId>,
    /// When the primary began to drain, until it has a successor.
    switching_since: Option<Mono>,
}

impl View {
    pub(crate) fn set_members(&mut self, addresses: &[MemberAddress]) {
        self.members.retain(|it| addresses.contains(&it.address));
        for address in addresses {
            if self.member(address).is_none() {
                self.members.push(Member {
                    address: Arc::new(address.clone()),
                    server: None,
                    is_serving: false,
                    is_draining: false,
                    drains_idle: false,
                    failing_since: None,
                    is_gone: false,
                });
            }
        }
    }

    /// Records the result of a poll (`None` if the host did not answer), and the latest primary.
    pub(crate) fn record(
        &mut self,
        address: &MemberAddress,
        status: Option<&MemberStatus>,
        primary: Option<ServerId>,
        now: Mono,
    ) {
        let limit = if self.serving_primary().is_some() {
            SILENCE_MAX
        } else {
            OUTAGE_MAX
        };
        let Some(member) = self.members.iter_mut().find(|it| *it.address == *address) else {
            return;
        };
        let server = status.and_then(|status| Some(status.server?.id));
        let is_draining = status.is_some_and(|status| status.drain.is_some());
        member.server = server.or(member.server);
        if is_draining && !member.is_draining && member.runs(primary) {
            self.switching_since = Some(now);
        }
        (member.is_serving, member.is_draining) = (server.is_some(), is_draining);
        member.drains_idle = status.is_some_and(|status| status.drains_idle);
        let is_failing = status.is_none() && member.server.is_some();
        member.failing_since = is_failing.then(|| member.failing_since.unwrap_or(now));
        member.is_gone = member
            .failing_since
            .is_some_and(|since| now >= since + limit);
        self.primary = primary;
        let has_primary = self.serving_primary().is_some();
        self.switching_since
            .take_if(|since| has_primary || now >= *since + SWITCHOVER_MAX);
    }

    pub(crate) fn member(&self, address: &MemberAddress) -> Option<&Member> {
        self.members.iter().find(|it| *it.address == *address)
    }

    /// The member that runs the server, at an address that answers if it has several.
    pub(crate) fn member_of(&self, server: ServerId) -> Option<&Member> {
        let members = self.members.iter().filter(|it| it.runs(Some(server)));
        members.min_by_key(|it| it.failing_since)
    }

    fn serving_primary(&self) -> Option<&Member> {
        let member = self.member_of(self.primary?)?;
        (member.is_serving && !member.is_draining).then_some(member)
    }

    pub(crate) fn is_draining(&self, server: ServerId) -> bool {
        self.member_of(server).is_some_and(|it| it.is_draining)
    }

    /// Whether idle sessions should do without a server, because the primary prepares to stop.
    pub(crate) fn drains_idle(&self, port: PortKind) -> bool {
        port == PortKind::ReadWrite && self.serving_primary().is_some_and(|it| it.drains_idle)
    }

    /// The members that a connection may go to now. A new one falls back to `routes`, so that
    /// applications can connect even if no member publishes its status.
    pub(crate) fn targets(&self, port: PortKind, is_new: bool, routes: &Routes) -> Vec<&Member> {
        let ports: Vec<_> = match (port, self.serving_primary(), &routes.read_write) {
            _ if self.switching_since.is_some() => Vec::new(),
            (PortKind::ReadWrite, Some(primary), _) => return vec![primary],
            (PortKind::ReadWrite, None, Route::Members { ports, .. }) if is_new => ports.clone(),
            (PortKind::ReadWrite, None, _) => Vec::new(),
            (PortKind::ReadOnly, ..) => {
                let all = routes.read_only.iter().chain(&routes.unfit_to_read);
                let ports = all.filter_map(|target| match target.address {
                    ReadOnlyAddress::Member { port } => Some(port),
                    ReadOnlyAddress::Local { .. } | ReadOnlyAddress::Remote { .. } => None,
                });
                ports.collect()
            }
        };
        let member = |address| {
            self.members
                .iter()
                .find(|it| it.address.port(port) == address)
        };
        let mut targets: Vec<_> = ports
            .into_iter()
            .filter_map(member)
            .filter(|it| !it.is_draining)
            .collect();
        targets.sort_by_key(|it| it.failing_since.is_some());
        targets
    }

    /// Whether a session at this location should move.
    pub(crate) fn leave(&self, port: PortKind, location: &Location) -> Option<Leave> {
        if location
            .server
            .is_some_and(|server| self.is_draining(server))
        {
            return Some(Leave::Required);
        }
        let member = self.member(&location.member);
        let is_at_risk = match port {
            // A session that another member forwards would also be lost with that member.
            PortKind::ReadWrite => {
                self.serving_primary().is_some() && !member.is_some_and(|it| it.runs(self.primary))
            }
            // Any replica may be promoted, which disconnects its readers without a drain.
            PortKind::ReadOnly => self.switching_since.is_some(),
        };
        (is_at_risk || member.is_some_and(|it| it.is_draining)).then_some(Leave::IfPossible)
    }

    /// Whether a connection that last worked at `active_at` depends on a lost host.
    pub(crate) fn is_gone(&self, location: &Location, active_at: Mono) -> bool {
        let runs = location.server.and_then(|server| self.member_of(server));
        let mut members = self.member(&location.member).into_iter().chain(runs);
        members.any(|it| it.is_gone && it.failing_since > Some(active_at))
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::Epoch;
    use pgha_core::continuity::Server;

    use super::*;

    fn location(number: u8, is_primary: bool) -> Location {
        let port = |port| ([10, 0, 0, number], port).into();
        Location {
            member: Arc::new(MemberAddress {
                host: String::new(),
                read_write: port(1),
                read_only: port(2),
                health: port(3),
            }),
            server: Some(ServerId {
                started_at: number.into(),
                is_primary,
            }),
        }
    }

    fn publish(view: &mut View, at: &Location, drain: Option<u64>) {
        let server = at.server.map(|id| Server {
            id,
            epoch: Epoch(1),
        });
        let status = MemberStatus {
            server,
            drain,
            ..MemberStatus::default()
        };
        let primary = at.server.filter(|it| it.is_primary).or(view.primary);
        view.record(&at.member, Some(&status), primary, Mono::ZERO);
    }

    fn cluster() -> (View, Location, Location) {
        let (mut view, primary, replica) = (View::default(), location(1, true), location(2, false));
        view.set_members(&[&primary, &replica].map(|it| MemberAddress::clone(&it.member)));
        publish(&mut view, &primary, None);
        publish(&mut view, &replica, None);
        (view, primary, replica)
    }

    #[test]
    fn sessions_leave_a_draining_primary_and_wait_for_the_next() {
        let ((mut view, primary, replica), routes) = (cluster(), Routes::hold(""));
        assert_eq!(view.leave(PortKind::ReadWrite, &primary), None);
        publish(&mut view, &primary, Some(1));
        assert_eq!(
            view.leave(PortKind::ReadWrite, &primary),
            Some(Leave::Required)
        );
        assert_eq!(
            view.leave(PortKind::ReadOnly, &replica),
            Some(Leave::IfPossible)
        );
        assert!(view.targets(PortKind::ReadWrite, true, &routes).is_empty());
        publish(&mut view, &location(2, true), None);
        assert_eq!(
            view.targets(PortKind::ReadWrite, false, &routes)[0].address,
            replica.member
        );
    }

    #[test]
    fn a_silent_replica_is_given_up_sooner_than_a_silent_primary() {
        let (_, primary, replica) = cluster();
        for (silent, limit) in [(&replica, SILENCE_MAX), (&primary, OUTAGE_MAX)] {
            let ((mut view, ..), since) = (cluster(), Mono::from_millis(1));
            for (now, is_gone) in [
                (since, false),
                (since + limit / 2, false),
                (since + limit, true),
            ] {
                view.record(&silent.member, None, primary.server, now);
                assert_eq!(view.is_gone(silent, Mono::ZERO), is_gone);
            }
            assert!(
                !view.is_gone(silent, since + limit),
                "only the HTTP port is blocked"
            );
        }
    }
}

//! Where kept sessions should connect, and when they should leave. Pure.

use std::sync::Arc;

use pgha_core::Mono;
use pgha_core::continuity::ServerId;
use pgha_proxy::PortKind;
use pgha_session::Leave;

use crate::config::MemberAddress;
use crate::members::{Member, View};

/// Where a session is connected. A member may forward it to another member's server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) member: Arc<MemberAddress>,
    pub(crate) server: Option<ServerId>,
}

impl Member {
    /// Whether a session at this location depends on the member.
    pub(crate) fn carries(&self, location: &Location) -> bool {
        self.address == location.member || self.runs(location.server)
    }
}

impl View {
    pub(crate) fn is_draining(&self, server: ServerId) -> bool {
        self.member_of(server).is_some_and(|it| it.is_draining)
    }

    /// Whether idle sessions should do without a server, because the primary prepares to stop.
    pub(crate) fn drains_idle(&self, port: PortKind) -> bool {
        port == PortKind::ReadWrite && self.serving_primary().is_some_and(|it| it.drains_idle)
    }

    /// The members that a connection may go to now. A new one falls back on the health checks, so
    /// that applications can connect even if no member publishes its status.
    pub(crate) fn targets(&self, port: PortKind, is_new: bool) -> Vec<&Member> {
        let mut targets = match (port, self.serving_primary()) {
            _ if self.switching_since.is_some() => Vec::new(),
            (PortKind::ReadWrite, Some(primary)) => vec![primary],
            (PortKind::ReadWrite, None) if is_new => self.open_members(),
            (PortKind::ReadWrite, None) => Vec::new(),
            (PortKind::ReadOnly, _) => {
                let (preferred, others) = self.readers();
                [preferred, others].concat()
            }
        };
        targets.retain(|it| !it.is_draining);
        targets.sort_by_key(|it| it.status_silence.since.is_some());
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
        members.any(|it| it.status_silence.is_lost && it.status_silence.since > Some(active_at))
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::Epoch;
    use pgha_core::continuity::{MemberStatus, Server};

    use super::*;
    use crate::members::view::{OUTAGE_MAX, SILENCE_MAX};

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
        view.record_status(&at.member, Some(&status), primary, Mono::ZERO);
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
        let (mut view, primary, replica) = cluster();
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
        assert!(view.targets(PortKind::ReadWrite, true).is_empty());
        publish(&mut view, &location(2, true), None);
        assert_eq!(
            view.targets(PortKind::ReadWrite, false)[0].address,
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
                view.record_status(&silent.member, None, primary.server, now);
                assert_eq!(view.is_gone(silent, Mono::ZERO), is_gone);
            }
            assert!(
                !view.is_gone(silent, since + limit),
                "only the HTTP port is blocked"
            );
        }
    }
}

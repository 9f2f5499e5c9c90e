//! Finds the members that could not commit as primary, because of their links (P22).

use super::election::Election;
use crate::decide::leader::reports::Reports;
use crate::decide::member::port;
use crate::decide::timers::RECONNECT_MARGIN;
use crate::impairment::Impairment;
use crate::journal::Cause;
use crate::report::{MemberReport, Port, Role};
use crate::{ClusterState, MemberName};

/// Why the member of `report` could not commit as primary.
pub(super) fn reason(election: &Election<'_>, report: &MemberReport) -> Option<&'static str> {
    let Election { input, reports, .. } = *election;
    let (name, links) = (&report.name, &report.links);
    let contacts = input
        .peers
        .iter()
        .filter(|(other, _)| *other == name || *name == input.me.name);
    let mut contacts = contacts.filter(|(other, _)| input.fresh(other).is_some());
    let is_steady =
        contacts.any(|(_, it)| input.now >= it.since + RECONNECT_MARGIN + input.local.host.latency);
    let is_blamed = |ports| is_blamed(reports, name, ports);
    let is_synchronous = input.state.synchronous.is_some();
    let previous = election.revoked.previous.as_ref();
    let has_failed_tests = previous.is_some_and(|it| {
        it.node == *name && !port::alternatives(input, reports.all_fresh(), it.epoch).is_empty()
    });
    if is_steady && !input.is_quorum(|it| links.is_mutual(it)) {
        Some("it is not in contact with a quorum")
    } else if has_failed_tests || Impairment::UnreachablePort.count(input.state, name) > 0 {
        Some("new clients could not connect to its port")
    } else if is_synchronous && input.state.has_failed_to_commit(name) {
        Some("it could not commit as primary")
    } else if is_synchronous
        && is_steady
        && report.role == Role::Replica
        && is_blamed(&[Port::Postgres])
    {
        Some("other members cannot connect to its PostgreSQL")
    } else if is_synchronous && report.runs_primary() && is_blamed(&[Port::Raft, Port::Postgres]) {
        // With packet loss, its contact is never steady.
        Some("it lost its lease, and connections to it still fail")
    } else {
        None
    }
}

/// Whether `name` sends no reports, and test connections show that it is the bad end.
pub(super) fn is_unreachable(reports: &Reports<'_>, name: &MemberName) -> bool {
    reports.fresh(name).is_none() && is_blamed(reports, name, &[Port::Raft])
}

/// Whether two members fail to connect to `name`, but both reach another data member. Tests that
/// failed in a shared outage blame nobody (P15).
fn is_blamed(reports: &Reports<'_>, name: &MemberName, ports: &[Port]) -> bool {
    let fails = |it: &&MemberReport| ports.iter().any(|port| it.cannot_connect(name, *port));
    let mut others = reports
        .input
        .state
        .data_members()
        .filter(|(it, _)| *it != name);
    others.any(|(other, _)| {
        let reaches = |it: &&MemberReport| !it.cannot_connect(other, Port::Raft);
        reports.all_fresh().filter(fails).filter(reaches).count() >= 2
    })
}

impl ClusterState {
    /// Whether `name` has stepped down since the last commit, or has lost its lease before its first.
    pub fn has_failed_to_commit(&self, name: &MemberName) -> bool {
        for pair in self.journal.windows(2).rev() {
            let (epoch, end) = (&pair[0], &pair[1].cause);
            let has_committed = epoch.opened && !epoch.awaits_writes;
            let has_failed = end.is_blocked_commits()
                || (!has_committed && matches!(end, Cause::Expired { .. }));
            if has_failed && epoch.primary.as_ref() == Some(name) {
                return true;
            }
            if has_committed {
                break;
            }
        }
        false
    }
}

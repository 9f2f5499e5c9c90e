//! What the Raft leader proposes, from the first data directory of a cluster on.

mod automatic;
mod elect;
mod handover;
mod leadership;
mod major_upgrade;
mod operations;
mod reports;
mod revoke;
mod silence;
mod source;
pub(super) mod synchronous;
mod watch;

use std::time::Duration;

use super::report::report;
use super::timers::ABSENCE_TIMEOUT;
use super::{Decision, Input};
use crate::command::{Adopted, Primary};
use crate::{Command, Level, MemberName, Phase, Reason};
use reports::Reports;

/// Leadership is not moved before a primary has served this long, nor tried again sooner.
const TRANSFER_DELAY: Duration = Duration::from_secs(3);

/// Proposes, if this member is the Raft leader and a quorum answers.
pub(super) fn decide(input: &Input<'_>, decision: &mut Decision) {
    if !input.raft.leads || !input.state.is_created() {
        return;
    }
    let own = report(input, &decision.why);
    let reports = Reports { own, input };
    if input.state.level < Level::OLDEST {
        // The rules below write what only this level can store.
        return leadership::raise_level(input, &reports, decision);
    }
    match &input.state.phase {
        Phase::Empty => bootstrap(input, &reports, None, decision),
        Phase::Bootstrap {
            adopted: Some(data),
            ..
        } => adopt(input, &reports, data, decision),
        Phase::Bootstrap { node, .. } => propose_initial_primary(input, &reports, node, decision),
        Phase::Revoked(revoked) => match &input.state.source {
            Some(source) => {
                source::adopt_source_history(input, &reports, source, decision);
            }
            None if major_upgrade::cut_over(input, &reports, revoked, decision) => {}
            None => {
                elect::elect(input, &reports, revoked, decision);
                if decision.why.cluster.is_some() {
                    leadership::transfer_leadership(input, &reports, decision);
                }
            }
        },
        Phase::Primary(record) => watch::watch(input, &reports, record, decision),
    }
    leadership::leave_if_uninformed(input, decision);
    operations::advance(input, &reports, decision);
    leadership::raise_level(input, &reports, decision);
    decision.keep_first_proposal(input.state.level);
}

/// If the chosen member answers but has no data directory after this long, another is chosen. What
/// holds up `initdb` there may not affect other members.
const INITDB_TIMEOUT: Duration = Duration::from_secs(120);

fn bootstrap(
    input: &Input<'_>,
    reports: &Reports<'_>,
    excluded: Option<&MemberName>,
    decision: &mut Decision,
) {
    let members = || {
        input
            .state
            .data_members()
            .filter(|(name, _)| Some(*name) != excluded)
    };
    let has_eligible = members().any(|(_, member)| member.no_failover_reason().is_none());
    let first = members()
        .filter(|(_, member)| !has_eligible || member.no_failover_reason().is_none())
        .map(|(name, _)| name)
        .find(|name| reports.fresh(name).is_some());
    if let Some(node) = first {
        decision.propose(Command::Bootstrap {
            expected: input.state.epoch,
            node: node.clone(),
        });
    } else {
        let text = "no data member is reachable yet".to_owned();
        decision.why.cluster = Some((Reason::NoCandidate, text));
    }
}

fn propose_initial_primary(
    input: &Input<'_>,
    reports: &Reports<'_>,
    node: &MemberName,
    decision: &mut Decision,
) {
    let Some(report) = reports.fresh(node) else {
        let overdue = input.since.epoch + ABSENCE_TIMEOUT;
        decision.wake(input.now, overdue);
        if input.now >= overdue {
            bootstrap(input, reports, Some(node), decision);
        }
        return;
    };
    let Some(system_identifier) = report.system_identifier else {
        let overdue = input.since.epoch + INITDB_TIMEOUT;
        // Scripts take as long as they need. On another member they would run once more.
        let others = !report.fills_data && input.state.data_members().any(|(name, _)| name != node);
        if others {
            decision.wake(input.now, overdue);
        }
        if others && input.now >= overdue {
            return bootstrap(input, reports, Some(node), decision);
        }
        let text = match report.fills_data {
            true => {
                format!("{node} is running the initialization scripts for the first data directory")
            }
            false => format!("{node} is creating the first data directory"),
        };
        decision.why.cluster = Some((Reason::Initializing, text));
        return;
    };
    let at = input.fresh.at.clone();
    let epoch = input.state.epoch;
    let primary = Primary::initial(epoch, node.clone(), report.nonce, system_identifier, at);
    decision.propose(Command::Primary(primary));
}

/// Names the member that has the data as the first primary, and never another one: it would begin
/// with less, or with nothing.
fn adopt(input: &Input<'_>, reports: &Reports<'_>, data: &Adopted, decision: &mut Decision) {
    let node = &data.node;
    let report = reports.fresh(node);
    let Some(report) =
        report.filter(|report| report.system_identifier == Some(data.system_identifier))
    else {
        let text = match report.and_then(|report| report.detail.as_ref()) {
            Some(why) => format!("{node}: {why}"),
            None => {
                format!("{node} has the cluster's initial data but is unreachable")
            }
        };
        decision.why.cluster = Some((Reason::NoCandidate, text));
        return;
    };
    let at = input.fresh.at.clone();
    let epoch = input.state.epoch;
    let identifier = data.system_identifier;
    decision.propose(Command::Primary(Primary {
        timeline: data.timeline,
        parent: data.timeline,
        ..Primary::initial(epoch, node.clone(), report.nonce, identifier, at)
    }));
}

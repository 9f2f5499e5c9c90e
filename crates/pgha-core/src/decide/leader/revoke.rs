//! Failure detection: whether the primary's epoch must be revoked.

use super::reports::Reports;
use super::silence;
use crate::decide::input::step;
use crate::decide::member::{health, port};
use crate::decide::{Decision, Input};
use crate::impairment::Impairment;
use crate::journal::{Cause, TimedStep};
use crate::report::MemberReport;
use crate::settings::OnPrimaryCrash;
use crate::state::PrimaryRecord;
use crate::takeover::Replicas;
use crate::{MemberName, Mono, Reason, StartKind};

/// Whether the epoch has to end, and why.
pub(super) fn revoke_cause(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> Option<(Cause, Vec<TimedStep>)> {
    let requested = input.state.handover.is_some();
    let is_started = input.state.operations.is_starting(&record.node)
        && reports.released(record.epoch).is_some();
    if input.state.paused && !requested && !is_started {
        // While paused, only the same member may continue, under a new sidecar.
        let restarted = has_restarted(reports, record);
        if !restarted && reports.released(record.epoch).is_some() {
            let text = format!(
                "PostgreSQL on {0} stopped while the cluster is paused: run `pgha-ctl start \
                 {0}` to restart it, or `pgha-ctl resume` to allow a failover",
                record.node
            );
            decision.why.cluster = Some((Reason::Paused, text));
        }
        return restarted.then(|| (Cause::HolderRestarted, vec![step("seen", 0)]));
    }
    if let Some(note) = reports.released(record.epoch) {
        // It is a switchover only after a clean stop. If PostgreSQL dies on the way, it is a
        // failover.
        let planned = requested && note.shutdown_lsn.is_some();
        let cause = if planned && input.state.source.is_some() {
            Cause::ClusterDemoted
        } else if planned {
            Cause::Switchover
        } else {
            Cause::Released {
                why: note.why.clone().into(),
            }
        };
        return Some((cause, note.steps.clone()));
    }
    if has_restarted(reports, record) {
        return Some((Cause::HolderRestarted, vec![step("seen", 0)]));
    }
    if let Some(expired) = silence::expired(input, reports, record, decision) {
        return Some(expired);
    }
    if let Some(cause) = unaware_primary(input, reports, record) {
        return Some((cause, vec![step("seen", 0)]));
    }
    let has_deadline = match record.kind {
        _ if record.opened => false,
        StartKind::Promotion => true,
        StartKind::Restart => has_promotable_replica(input, reports, record),
        StartKind::Initial | StartKind::Reinstatement => false,
    };
    // Renewals can pass where reports do not, and it takes a report to open.
    let is_unheard = reports.fresh(&record.node).is_none()
        && input.is_quorum(|name| {
            let report = reports.fresh(name);
            report.is_some_and(|it| it.links.silent.contains(&record.node))
        });
    let (timeout, since) = match has_deadline.then_some(is_unheard)? {
        true => {
            let heard = input.peers.get(&record.node).map(|it| it.at);
            let delay = input.state.settings.lease().failover_after();
            (
                input.local.health.timeout().max(delay),
                heard.unwrap_or_default(),
            )
        }
        false => (
            health::stall_timeout(record),
            last_progress(input, reports, record),
        ),
    };
    let since = input.since.phase.max(since);
    let overdue = input.local.health.wait_start(since) + timeout;
    decision.wake(input.now, overdue);
    let why = format!(
        "{} did not start accepting writes and made no progress for {timeout:?}",
        record.node
    );
    let cause = Cause::PromotionFailed { why };
    (input.now >= overdue).then(|| (cause, vec![step("seen", 0)]))
}

/// Ends the lease of a primary that would step down if it heard the reports of the others. Its renewals
/// are smaller than those, and may still get through.
fn unaware_primary(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
) -> Option<Cause> {
    let holder = reports.fresh(&record.node);
    let is_unheard = |name: &MemberName| holder.is_none_or(|it| it.links.silent.contains(name));
    let (impairment, reporters) = if holder.is_some_and(MemberReport::disk_hangs) {
        let end = reports.flush_lsn(record.epoch);
        let replicas = Replicas::new(input.state, record, reports.all_fresh(), end);
        let working = replicas.successors().filter(|it| it.is_known_to_work());
        (Impairment::HungDisk, Vec::from_iter(working))
    } else if port::is_unreachable(input, reports.all_fresh()) {
        let failing = reports
            .all_fresh()
            .filter(|it| it.links.port_failure.is_some());
        (Impairment::UnreachablePort, Vec::from_iter(failing))
    } else {
        return None;
    };
    let reporters = Vec::from_iter(reporters.iter().map(|it| it.name.clone()));
    let is_due = reporters.iter().any(is_unheard)
        && input.now >= input.since.phase + impairment.backoff(input.state, &record.node);
    let why = Some(impairment.cause().into());
    is_due.then_some(Cause::Expired { reporters, why })
}

/// When the new primary last reported that its recovery advances, unless it has reported otherwise
/// since. It keeps the time of its last progress itself, so a new Raft leader needs no memory.
fn last_progress(input: &Input<'_>, reports: &Reports<'_>, record: &PrimaryRecord) -> Mono {
    let last = match input.peers.get(&record.node) {
        Some(peer) => Some((&peer.report, peer.at)),
        None => reports.fresh(&record.node).map(|own| (own, input.now)),
    };
    let advancing = last.filter(|(report, _)| report.health.advances);
    advancing.map_or(Mono::ZERO, |(_, at)| at)
}

/// Whether the primary's sidecar runs as another process by now.
fn has_restarted(reports: &Reports<'_>, record: &PrimaryRecord) -> bool {
    let report = reports.fresh(&record.node);
    report.is_some_and(|report| report.nonce != record.nonce)
}

/// Whether a replica could be promoted instead. If not, revoking the epoch would only restart crash
/// recovery, over and over.
fn has_promotable_replica(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
) -> bool {
    let replicas = Replicas::new(input.state, record, reports.all_fresh(), None);
    input.state.settings.on_primary_crash != OnPrimaryCrash::Restart
        && replicas.successors().next().is_some()
}

//! Whether a primary's epoch has to end.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Reports;
use crate::decide::input::step;
use crate::decide::{Decision, Input};
use crate::journal::{Cause, Step};
use crate::report::{MemberReport, Role};
use crate::settings::OnPrimaryCrash;
use crate::state::PrimaryRecord;
use crate::{Lsn, MemberName, Reason, StartKind};

/// A replica that was named primary, is alive and holds its lease may take this long to open its gate.
const OPENING_MAX: Duration = Duration::from_secs(60);
/// The same for a restart in place, if a replica could take over instead. A restart loses nothing, but on a stalled
/// disk crash recovery never ends.
const RESTART_MAX: Duration = Duration::from_secs(120);

/// Whether the epoch has to end, and why.
pub(super) fn ended(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> Option<(Cause, Vec<Step>)> {
    let ordered = input.state.handover.is_some();
    if input.state.paused && !ordered {
        // Only the member that was primary may go on, as another process.
        let back = has_restarted(reports, record);
        if !back && reports.released(record.epoch).is_some() {
            let text = format!(
                "PostgreSQL of {0} ended while the cluster is paused: `pgha-ctl failover --to {0}` starts it again, \
                 `pgha-ctl resume` lets another member take over",
                record.node
            );
            decision.why.cluster = Some((Reason::Paused, text));
        }
        return back.then(|| (Cause::HolderRestarted, vec![step("seen", 0)]));
    }
    if let Some(note) = reports.released(record.epoch) {
        // It is a switchover only after a clean stop. If PostgreSQL dies on the way, it is a failover.
        let planned = ordered && note.shutdown_lsn.is_some();
        let cause = if planned && input.state.source.is_some() {
            Cause::ClusterDemoted
        } else if planned {
            Cause::Switchover
        } else {
            Cause::Released {
                why: note.why.clone(),
            }
        };
        return Some((cause, note.steps.clone()));
    }
    if has_restarted(reports, record) {
        return Some((Cause::HolderRestarted, vec![step("seen", 0)]));
    }
    if let Some(reporters) = silence(input, reports, record, decision) {
        let ms = input.state.settings.lease().silent_after().as_millis();
        let seen = step("seen", u64::try_from(ms).unwrap_or(u64::MAX));
        return Some((Cause::Expired { reporters }, vec![seen]));
    }
    let may_take = match record.kind {
        _ if record.opened => None,
        StartKind::Promotion => Some(OPENING_MAX),
        StartKind::Restart => a_replica_may(input, reports, record).then_some(RESTART_MAX),
        StartKind::Initial | StartKind::Reinstatement => None,
    }?;
    let overdue = input.since.phase + may_take;
    decision.wake(input.now, overdue);
    let why = format!("{} did not open within {may_take:?}", record.node);
    let cause = Cause::PromotionFailed { why };
    (input.now >= overdue).then(|| (cause, vec![step("seen", 0)]))
}

/// Whether the primary's sidecar runs as another process by now.
fn has_restarted(reports: &Reports<'_>, record: &PrimaryRecord) -> bool {
    let report = reports.fresh(&record.node);
    report.is_some_and(|report| report.nonce != record.nonce)
}

/// Whether a replica could be promoted instead. If none could, the end of the epoch would only begin crash recovery
/// anew, again and again.
fn a_replica_may(input: &Input<'_>, reports: &Reports<'_>, record: &PrimaryRecord) -> bool {
    let settings = &input.state.settings;
    let known_end = record.lsn.max(record.known_end);
    let near = |end: Lsn| end.bytes_behind(known_end) <= settings.max_lag_on_failover;
    let fit = |report: &MemberReport| {
        report.role == Role::Replica
            && report.unable_to_lead().is_none()
            && report.timeline == Some(record.timeline)
            && report.received.is_some_and(near)
    };
    settings.on_primary_crash != OnPrimaryCrash::Restart
        && input
            .state
            .data_members()
            .filter(|(name, member)| **name != record.node && member.kept_from_leading().is_none())
            .any(|(name, _)| reports.fresh(name).is_some_and(fit))
}

/// The voters that report the holder as silent, if they are a quorum. A voter that the Raft leader has not heard counts
/// as unknown, never as silent (P11).
fn silence(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> Option<Vec<MemberName>> {
    if let Some(at) = input.local.grant.silent_at
        && input.now < at
    {
        decision.wake(input.now, at);
    }
    let says_so: BTreeMap<_, _> = input
        .raft
        .voters
        .iter()
        .filter(|(_, name)| {
            reports
                .fresh(name)
                .is_some_and(|report| report.grant.epoch == record.epoch && report.grant.silent)
        })
        .collect();
    input
        .raft
        .quorums
        .reached(|id| says_so.contains_key(&id))
        .then(|| says_so.into_values().cloned().collect())
}

//! Lease expiry: when the Raft leader starts a failover from a primary that does not renew its
//! lease.

use std::collections::BTreeMap;
use std::time::Duration;

use super::reports::Reports;
use crate::decide::input::step;
use crate::decide::{Decision, Input};
use crate::journal::{Cause, TimedStep};
use crate::state::PrimaryRecord;
use crate::{MemberName, Reason};

/// The cause and first step of the Revoke, if the lease of `record` counts as expired.
pub(super) fn expired(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> Option<(Cause, Vec<TimedStep>)> {
    let timing = input.state.settings.lease();
    let expired = |reporters, why, silence: Duration| {
        let ms = u64::try_from(silence.as_millis()).unwrap_or(u64::MAX);
        (Cause::Expired { reporters, why }, vec![step("seen", ms)])
    };
    if let Some(why) = resignation(input, reports, record, decision) {
        let reporters = vec![record.node.clone()];
        return Some(expired(reporters, Some(why), timing.silent_after()));
    }
    let reporters = silent_quorum(input, reports, record, decision)?;
    (!wait_for_refused_primary(input, reports, record, decision))
        .then(|| expired(reporters, None, timing.failover_after()))
}

/// Returns true while a primary that is in contact with a quorum may regain its lease. The voters
/// refuse it if it is late to store a change of voters. As with any stalled disk, it gets
/// `primary_hang_ms` (P11). Its last report may be from before the suspension.
fn wait_for_refused_primary(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> bool {
    let holder = reports.fresh(&record.node).filter(|it| it.runs_primary());
    let links = holder.map(|it| &it.links);
    let is_connected = links.is_some_and(|links| input.is_quorum(|it| links.is_mutual(it)));
    let until = input
        .since
        .voters
        .filter(|_| is_connected)
        .map(|at| at + input.local.health.timeout());
    until.is_some_and(|until| {
        decision.wake(input.now, until);
        input.now < until
    })
}

/// Why the primary resigned, if it reports that it did. `failover_delay_ms` does not apply, because
/// it will not be back. It only gets time to release the lease, which is quicker.
fn resignation(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> Option<String> {
    let report = reports.fresh(&record.node)?;
    if report.resigned != Some(record.epoch) {
        return None;
    }
    let silent_at = input.local.grant.silent_at?;
    decision.wake(input.now, silent_at);
    let why = match report.reason {
        Some(Reason::Hung) => report
            .detail
            .as_deref()
            .unwrap_or("PostgreSQL is not responding"),
        _ => "PostgreSQL could not continue as primary",
    };
    (input.now >= silent_at).then(|| why.to_owned())
}

/// The voters that report the holder as silent, if they are a quorum. A voter that the Raft leader
/// cannot reach counts as unknown, never as silent (P11).
fn silent_quorum(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> Option<Vec<MemberName>> {
    let mut silent = BTreeMap::new();
    for (id, name) in &input.raft.voters {
        let grant = reports.fresh(name).map(|report| &report.grant);
        if !grant.is_some_and(|grant| grant.epoch == record.epoch && grant.silent) {
            continue;
        }
        // Silence counts afresh after the voter was out of contact with the Raft leader. If the
        // whole network was down, or all hosts were paused, the holder needs this time to get
        // through again.
        let grace = input.state.settings.lease().silent_after() + input.local.host.latency;
        let counts_at = input.peers.get(name).map(|peer| peer.since + grace);
        match counts_at.filter(|at| input.now < *at) {
            Some(at) => decision.wake(input.now, at),
            None => drop(silent.insert(*id, name.clone())),
        }
    }
    let is_quorum = input.raft.quorums.reached(|id| silent.contains_key(&id));
    is_quorum.then(|| silent.into_values().collect())
}

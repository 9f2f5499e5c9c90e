//! What a member reports to the others, from the same facts that it decides from.

pub(super) mod downtime;
mod lease_ceiling;
mod offer;
pub(super) mod read;

use std::collections::BTreeMap;

use super::input::step;
use super::member::fencing::has_opened_late;
use super::member::follow::source;
use super::member::wal_position::{loss_to_report, wal_position};
use super::member::{clones, declared_slots, fetch, health, links, slot_copies, synchronous};
use super::timers::CATCH_UP_TIMEOUT;
use super::{Data, Input, Job, JobKind, Rationale, Tree};
use crate::command::Opened;
use crate::journal::TimedStep;
use crate::profile::Readiness;
use crate::report::{Facts, GrantReport, MemberReport, OperationEvidence, Processes};
use crate::{Addresses, Epoch, Phase};
use read::read_status;

/// This member's report. `None` where the cluster does not know the member.
pub fn report(input: &Input<'_>, why: &Rationale) -> Option<MemberReport> {
    let member = input.state.members.get(&input.me.name)?;
    let local = input.local;
    let probe = local.run.probe.as_ref();
    let mut report = MemberReport {
        name: input.me.name.clone(),
        raft_id: member.raft_id,
        store_id: member.store_id.clone(),
        nonce: input.me.nonce,
        kind: input.me.kind,
        knows: input.me.knows,
        version: String::new(),
        addresses: Addresses::clone(&member.addresses),
        adopted: local.epochs.adopted,
        // The caller, which knows the Raft log and the binary, fills these in. No decision uses
        // them.
        applied_index: 0,
        store_sequence: 0,
        is_busy: false,
        local_operations: Vec::new(),
        facts: Facts {
            postgres_version: local.host.postgres_version.clone(),
            ..Facts::default()
        },
        evidence: evidence(input),
        free_space: local.host.free_space,
        integrity: local.host.integrity.clone(),
        readiness: match local.run.binary_replaced {
            true => local.host.readiness.max(Readiness::Doubtful),
            false => local.host.readiness,
        },
        profile: None,
        health: health::report(input),
        shadow: local.upgrade.shadow.clone(),
        role: why.role,
        state: why.state,
        reason: why.reason,
        detail: why.detail.clone(),
        // Report the timeline of stopped data too. Otherwise the timeline id of a manually promoted
        // and stopped member could be assigned again.
        timeline: probe
            .map(|probe| probe.timeline)
            .or_else(|| Some(local.wal.settled.as_ref()?.timeline))
            .or_else(|| Some(local.cleanly_stopped()?.timeline)),
        received: probe
            .map(|probe| probe.received)
            .or_else(|| local.cleanly_stopped()?.shutdown_lsn),
        replayed: probe.map(|probe| probe.replayed),
        lag: probe
            .filter(|_| !local.run.hung)
            .and_then(|probe| probe.lag),
        catches_up: probe.is_some_and(|probe| probe.lag != Some(0)) && has_just_started(input),
        system_identifier: match &local.data {
            Data::Cluster(cluster) => Some(cluster.system_identifier),
            Data::Unknown | Data::Missing | Data::Unfinished | Data::Unusable(_) => None,
        },
        wal_position: wal_position(input),
        gate_open: local
            .epochs
            .gate_open
            .filter(|epoch| local.lease.holds(*epoch)),
        last_writable: downtime::report(input, why),
        resigned: resigned_epoch(input),
        grant: grant_report(input),
        opened: opened(input),
        checkpointed: probe
            .filter(|p| !p.in_recovery)
            .and_then(|p| p.checkpointed),
        slots: probe.map(|probe| probe.slots.clone()).unwrap_or_default(),
        declared: declared_slots::slot_reports(input),
        logical: declared_slots::logical_slot_kinds(input),
        replication_clients: replication_clients(input),
        slots_made: declared_slots::created(input),
        slots_missing: declared_slots::unannounced_losses(input),
        lease_shortened: lease_ceiling::report(input),
        lost: loss_to_report(input),
        lost_commits: local.wal.lost_commits,
        shutting_down: local.planned.shutting_down,
        reading: Some(read_status(input)),
        restart_pending: probe
            .map(|probe| probe.restart_pending.clone())
            .unwrap_or_default(),
        restart_values: BTreeMap::new(),
        altered: BTreeMap::new(),
        findings: BTreeMap::new(),
        own_parameters: local.host.own_parameters.clone(),
        left_out: local.host.left_out.clone(),
        secrets: Vec::new(),
        clones_from: local.job.as_ref().and_then(|job| match &job.kind {
            JobKind::Clone { from, .. } if !job.from_repository => Some(from.clone()),
            _ => None,
        }),
        upstream: local
            .run
            .upstream
            .as_ref()
            .filter(|_| local.run.detached_since.is_none())
            .map(|upstream| upstream.node.clone()),
        wants_clone: why.wants_clone,
        wants_restart: why.wants_restart,
        clone_turn: clones::current_turn(input),
        fills_data: local.job.as_ref().is_some_and(Job::is_running_init_scripts),
        standbys: synchronous::standbys_report(input),
        fetch: fetch::reported(input),
        pools: local.planned.pools.clone(),
        pauses_pools: local.planned.pausing.map(|(index, _)| index),
        backup: local.host.backup.clone(),
        source: source::source_report(input),
        links: links::report(input),
    };
    report.links.offer = offer::own(input, &report);
    Some(report)
}

/// See [`MemberReport::replication_clients`].
fn replication_clients(input: &Input<'_>) -> usize {
    let probe = input.local.run.probe.as_ref();
    // A major upgrade sets the limits that its own slots need.
    let Some(probe) = probe.filter(|it| !it.in_recovery && input.state.upgrade.is_none()) else {
        return 0;
    };
    let senders = probe.senders.iter();
    let readers = senders.filter(|it| !input.state.members.contains_key(&it.standby));
    let unread = probe.user_slots.iter().filter(|it| !it.active);
    (readers.count() + unread.count()).max(probe.user_slots.len())
}

fn evidence(input: &Input<'_>) -> OperationEvidence {
    let local = input.local;
    OperationEvidence {
        index: input.state.operations.index,
        processes: match local.tree {
            Tree::Empty if local.last_run.exiting_since.is_some() => Processes::Other,
            Tree::Empty if local.data_replacement_job().is_none() => Processes::None,
            Tree::Empty | Tree::Unknown => Processes::Other,
            Tree::Standby { .. } => Processes::Standby,
            Tree::Primary { .. } => Processes::Primary,
        },
        requests: local.requests.all().to_vec(),
        needed_slots: declared_slots::needed(input),
        usable_slots: declared_slots::usable(input),
        expects_restart: slot_copies::expects_restart(input),
        has_restored_data: local.has_restored_data(),
        restored: input
            .settled_position()
            .filter(|_| local.has_restored_data() && local.run.probe.is_some())
            .cloned(),
    }
}

/// Whether a standby has just started and still shows the position of its clone or last run. That
/// would appear as 16 MiB of lag on an empty cluster, because each base backup forces a segment
/// switch.
fn has_just_started(input: &Input<'_>) -> bool {
    matches!(input.local.tree, Tree::Standby { since, .. } if input.now < since + CATCH_UP_TIMEOUT)
}

/// The epoch whose lease this process has given up while the cluster still names it.
fn resigned_epoch(input: &Input<'_>) -> Option<Epoch> {
    let record = input.state.primary().filter(|it| input.is_mine(it))?;
    (record.epoch <= input.local.epochs.resigned).then_some(record.epoch)
}

fn grant_report(input: &Input<'_>) -> GrantReport {
    let grant = &input.local.grant;
    GrantReport {
        epoch: grant.epoch,
        silent: input.reports_silence_at().is_some_and(|at| input.now >= at),
        is_overdue: grant.silent_at.is_some_and(|at| input.now >= at),
        released: grant.released.clone(),
        flush_lsn: grant.flush_lsn,
        remembers: grant.remembers,
        promised: grant.promised,
    }
}

fn opened(input: &Input<'_>) -> Option<Opened> {
    let record = match &input.state.phase {
        Phase::Primary(record) => Some(record),
        Phase::Revoked(revoked) => revoked
            .previous
            .as_ref()
            .filter(|_| has_opened_late(input, revoked)),
        Phase::Empty | Phase::Bootstrap { .. } => None,
    };
    let record = record.filter(|record| input.is_mine(record))?;
    // The standbys follow a primary once the cluster knows where its timeline begins, and it may
    // have to wait for them.
    let is_open = input.local.epochs.gate_open == Some(record.epoch);
    if record.opened || !(is_open || synchronous::is_waiting_for_standbys(input, record)) {
        return None;
    }
    let promoted = input
        .local
        .run
        .promoted
        .as_ref()
        .filter(|(o, _)| o.epoch == record.epoch);
    let mut steps: Vec<TimedStep> = input
        .state
        .journal
        .iter()
        .rev()
        .find(|entry| entry.epoch == record.epoch)
        .map(|entry| entry.steps.clone())
        .unwrap_or_default();
    let begun = steps
        .iter()
        .find(|s| s.name == "revoked")
        .map_or(0, |s| s.ms);
    let mut add = |name: &str, at: Option<crate::Mono>| {
        if let Some(at) = at {
            let ms = u64::try_from(at.since(input.since.epoch).as_millis()).unwrap_or(u64::MAX);
            steps.push(step(name, begun + ms));
        }
    };
    add("committed", Some(input.since.phase));
    add("leased", input.local.lease.held_since);
    add("promoted", promoted.map(|(_, at)| *at));
    add(
        "routed",
        input.local.epochs.gate_opened_at.filter(|_| is_open),
    );
    // Older members would take the end of the history file for all of it.
    let history = promoted.filter(|_| input.state.level >= crate::Level::V0_7);
    Some(Opened {
        epoch: record.epoch,
        timeline: record.timeline,
        fork_lsn: promoted.and_then(|(o, _)| o.fork_lsn),
        fork_row_lsn: promoted.and_then(|(o, _)| o.fork_row_lsn),
        history: history.and_then(|(o, _)| o.history.clone()),
        history_prefix: history.map_or(0, |(o, _)| o.history_prefix),
        steps,
    })
}

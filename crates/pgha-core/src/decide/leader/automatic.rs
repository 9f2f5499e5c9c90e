//! Operations that pgha requests itself: running schedules, journaling where declared slots begin,
//! and reverting settings with which PostgreSQL does not start.

use std::collections::BTreeMap;

use super::reports::Reports;
use crate::decide::{Decision, Input};
use crate::operation::{Change, Lock, Operation, Record, Update};
use crate::report::{MemberReport, RejectedParameter};
use crate::state::PrimaryRecord;
use crate::steps::Requested;
use crate::{Command, Member, MemberName};

/// How long after its time a switchover may still begin, in seconds. Later it would come as a
/// surprise.
const LATENESS_MAX_SECONDS: u64 = 600;
/// How long a switchover that pgha requests itself may take.
pub(super) const DEADLINE_MS: u64 = 20_000;

pub(super) fn operation(input: &Input<'_>, by: &str, change: Change) -> Command {
    Command::Operation(Operation {
        by: by.to_owned(),
        at: input.fresh.at.clone(),
        change,
    })
}

/// Starts or cancels scheduled operations. The wall clock may be wrong, so it only triggers an
/// ordinary operation and decides nothing else.
pub(super) fn run_schedule(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) {
    let command = match due_change(input, record) {
        Some(change @ Change::BeginScheduled { .. }) => {
            begin_scheduled(input, reports, record, change)
        }
        change => change.map(|change| operation(input, "schedule", change)),
    };
    if let Some(command) = command {
        decision.propose(command);
    }
}

/// Starts the scheduled switchover, unless it has to wait for another operation or for slot copies.
fn begin_scheduled(
    input: &Input<'_>,
    reports: &Reports<'_>,
    primary: &PrimaryRecord,
    change: Change,
) -> Option<Command> {
    let (state, view) = (input.state, reports.view());
    let to = state.scheduled.as_ref()?.to.clone();
    // A primary reports the slots that it needs only once it serves.
    view.serving_primary().ok()?;
    let attempt = view.handover_attempt(primary, to.as_ref());
    if !view.needed_slots().is_empty() {
        view.check_successor(to.as_ref(), false, None).ok()?;
    }
    let id = format!("schedule-{}", state.operations.index).into();
    let request = Requested {
        id,
        by: "schedule".to_owned(),
        at: input.fresh.at.clone(),
    };
    let record = Record {
        attempt: Some(attempt),
        ..request.switchover(primary, to)
    };
    if state.operations.conflict(&record).is_some() {
        return None;
    }
    Some(Command::Track(Box::new(Update::start(
        record,
        Some(change),
    ))))
}

fn due_change(input: &Input<'_>, record: &PrimaryRecord) -> Option<Change> {
    let now = input.fresh.wall_seconds;
    let state = input.state;
    if state.pause_ends.is_some_and(|end| now >= end) {
        return Some(Change::Resume);
    }
    let scheduled = state.scheduled.as_ref().filter(|plan| now >= plan.at)?;
    let late = now - scheduled.at > LATENESS_MAX_SECONDS;
    if late {
        let why =
            "the switchover could not start within 10 minutes of its scheduled time".to_owned();
        return Some(Change::Unschedule { why });
    }
    if scheduled.to.as_ref() == Some(&record.node) {
        let why = format!("{} is already the primary", record.node);
        return Some(Change::Unschedule { why });
    }
    // Every proposal would be refused, and the next one would follow at once.
    let has_data = |name: &&MemberName| state.members.get(*name).is_some_and(Member::has_data);
    if let Some(target) = scheduled.to.as_ref().filter(|name| !has_data(name)) {
        let why = format!("{target} is no longer a data member");
        return Some(Change::Unschedule { why });
    }
    (record.opened && state.handover.is_none()).then_some(Change::BeginScheduled {
        epoch: record.epoch,
        deadline_ms: DEADLINE_MS,
    })
}

/// Moves the primary to a timeline that is free in the backup repository, by a switchover to itself.
pub(super) fn leave_taken_timeline(
    input: &Input<'_>,
    primary: &PrimaryRecord,
    decision: &mut Decision,
) {
    let state = input.state;
    let is_eligible = state
        .members
        .get(&primary.node)
        .is_some_and(|it| it.no_failover_reason().is_none());
    let is_busy = state.paused
        || state.handover.is_some()
        || state
            .operations
            .running()
            .any(|it| it.locks.contains(&Lock::Primary));
    if state.is_timeline_taken(primary.timeline) && is_eligible && !is_busy {
        let change = Change::Switchover {
            epoch: primary.epoch,
            to: Some(primary.node.clone()),
            deadline_ms: DEADLINE_MS,
        };
        decision.propose(operation(input, "pgha", change));
    }
}

/// Journals where the logical slots of the users begin: their consumers get no changes from before.
pub(super) fn journal_slots(
    input: &Input<'_>,
    holder: Option<&MemberReport>,
    decision: &mut Decision,
) {
    let mut made = holder.into_iter().flat_map(|report| &report.slots_made);
    let news = made.find(|made| {
        let known = input.state.slots_made.get(&made.slot);
        known != Some(made) || input.state.slots_missing.contains_key(&made.slot)
    });
    if let Some(made) = news {
        decision.propose(operation(input, "pgha", Change::SlotMade(made.clone())));
    }
    let epoch = input.state.epoch;
    let mut missing = holder.into_iter().flat_map(|report| &report.slots_missing);
    if let Some(slot) = missing.find(|slot| input.state.slots_missing.get(*slot) != Some(&epoch)) {
        decision.propose(Command::SlotMissing {
            epoch,
            slot: slot.clone(),
        });
    }
}

/// Makes room for more WAL senders and slots from the members' next restart on.
pub(super) fn raise_replication_limit(
    input: &Input<'_>,
    holder: &MemberReport,
    decision: &mut Decision,
) {
    let clients = holder.replication_clients;
    if let Some(command) = input.state.raise_replication_limit_command(clients) {
        decision.propose(command);
    }
}

/// Reverts a value with which PostgreSQL does not start on any member.
pub(super) fn revert_failing_parameter(
    input: &Input<'_>,
    reports: &Reports<'_>,
    decision: &mut Decision,
) {
    let reports_and_names = reports.all_fresh().flat_map(|report| {
        let left_out = report.left_out.iter();
        left_out.map(|(name, left_out)| (&report.name, name, left_out))
    });
    let mut commands = reports_and_names.filter_map(|(member, name, left_out)| {
        let (key, value) = input.state.parameter_of(member, name)?;
        let fails = value == left_out.value && fails_everywhere(input, reports, name, &key, &value);
        fails.then(|| revert_command(input, &key, left_out))?
    });
    if let Some(command) = commands.next() {
        decision.propose(command);
    }
}

/// Whether the value that the setting `key` gives to this parameter is in use nowhere. A member
/// that does not answer, or whose PostgreSQL is not up, may have it in use or start with it: a host
/// that is too small must not take the value from the others.
fn fails_everywhere(
    input: &Input<'_>,
    reports: &Reports<'_>,
    name: &str,
    key: &str,
    value: &str,
) -> bool {
    let state = input.state;
    let gets_it = |member: &MemberName| {
        let given = state.parameter_of(member, name);
        given.is_some_and(|(by, _)| by == key)
    };
    let members = state.members.iter();
    let members = members.filter(|(_, member)| member.has_data() && !member.tags.stopped);
    let mut concerned = members.map(|(name, _)| name).filter(|name| gets_it(name));
    concerned.all(|member| {
        reports
            .fresh(member)
            .is_some_and(|report| runs_without(report, name, value))
    })
}

/// Whether the member's PostgreSQL runs, and with another value.
fn runs_without(report: &MemberReport, name: &str, value: &str) -> bool {
    // Only a PostgreSQL that answers reports a replay LSN.
    let is_up = report.replayed.is_some();
    let left_out = report.left_out.get(name);
    is_up
        && (left_out.is_some_and(|left_out| left_out.value == value)
            || report.own_parameters.contains_key(name)
            || report.restart_pending.iter().any(|waits| waits == name))
}

/// The command that restores the previous value, or unsets the key. `None` if this value was
/// reverted before.
fn revert_command(input: &Input<'_>, key: &str, left_out: &RejectedParameter) -> Option<Command> {
    let state = input.state;
    if state.was_reverted(key, &left_out.value) {
        return None;
    }
    let before = state.value_before(key, &left_out.value);
    let before = before.map(|before| BTreeMap::from([(key.to_owned(), before.to_owned())]));
    let changed = before
        .and_then(|before| state.settings.changed(&before, &[]).ok())
        .or_else(|| {
            let unset = [key.to_owned()];
            state.settings.changed(&BTreeMap::new(), &unset).ok()
        })?;
    let mut change = state.settings.change_to(&changed, state.level).ok()?;
    change.summary.get_mut(key)?.why = Some(left_out.why.clone());
    let change = Change::Settings(Box::new(change));
    Some(operation(input, "pgha", change))
}

/// Lowers the wait of restarted voters once the primary reports that this is safe (P5).
pub(super) fn lower_lease_ceiling(
    input: &Input<'_>,
    holder: &MemberReport,
    decision: &mut Decision,
) {
    let settings = &input.state.settings;
    let (epoch, version) = (input.state.epoch, settings.version);
    if settings.lease_ceiling_ms > settings.lease_ms
        && holder.lease_shortened == Some((epoch, version))
    {
        decision.propose(Command::LowerLeaseCeiling { epoch, version });
    }
}

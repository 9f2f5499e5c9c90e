//! Compares the outcome of each command with the records that carry its user name.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::evidence::Evidence;
use crate::journal::{Invocation, Outcome};

/// How long a fault or a command can still cause restarts after it has ended.
const AFTERMATH: Duration = Duration::from_secs(15);

fn is_one_of(invocation: &Invocation, commands: &[&str]) -> bool {
    commands
        .iter()
        .any(|command| invocation.line.starts_with(command))
}

pub(super) fn done_is_recorded(evidence: &Evidence<'_>) -> Result<()> {
    let reported = &evidence.reported;
    for done in evidence
        .journal
        .invocations
        .borrow()
        .iter()
        .filter(|it| it.is_done())
    {
        let entry = &done.result["entry"];
        if let Some(epoch) = entry["epoch"].as_u64() {
            let listed = reported.history.get(&epoch);
            let is_listed = listed.is_some_and(|change| entry["primary"] == change.entry.primary);
            ensure!(
                is_listed,
                "{done} printed an entry that `history` lacks: {entry}"
            );
        }
        if is_one_of(done, &["settings", "apply"]) {
            let is_listed = reported.settings.iter().any(|it| done.is_requester(&it.by));
            ensure!(is_listed, "{done} is missing from `settings history`");
        }
        let is_operation = evidence.has_operations
            && is_one_of(
                done,
                &["backup now", "reinit", "restart --rolling", "rehearse"],
            );
        if is_operation
            || is_one_of(
                done,
                &["identity", "member remove", "failover", "switchover --yes"],
            )
        {
            let is_listed = reported
                .events
                .iter()
                .any(|event| done.is_requester(&event.by));
            ensure!(is_listed, "{done} is missing from `events`");
        }
    }
    Ok(())
}

pub(super) fn refused_changed_nothing(evidence: &Evidence<'_>) -> Result<()> {
    let (reported, invocations) = (&evidence.reported, evidence.journal.invocations.borrow());
    for refused in invocations
        .iter()
        .filter(|it| it.outcome == Outcome::Refused)
    {
        let is_own = |by: &str| refused.is_requester(by);
        let change = reported
            .history
            .values()
            .find(|it| it.by.as_deref().is_some_and(is_own));
        ensure!(
            change.is_none(),
            "{refused} changed the primary: {change:?}"
        );
        let version = reported.settings.iter().find(|it| is_own(&it.by));
        ensure!(
            version.is_none(),
            "{refused} changed the settings: {version:?}"
        );
        let mut operations = reported
            .operations
            .values()
            .filter(|it| is_own(&it.by))
            .peekable();
        // The request of a recorded operation is an event even if it is refused later.
        if operations.peek().is_none() {
            let event = reported.events.iter().find(|it| is_own(&it.by));
            ensure!(event.is_none(), "{refused} caused {event:?}");
        }
        let active = operations.find(|it| it.outcome != "refused" || !it.steps.is_empty());
        ensure!(active.is_none(), "{refused} ran {active:?}");
        for member in &refused.exited {
            ensure!(
                has_other_cause(evidence, refused, member),
                "{refused} stopped PostgreSQL on {member}"
            );
        }
    }
    Ok(())
}

/// Returns true if something other than this command may have stopped the member's PostgreSQL.
fn has_other_cause(evidence: &Evidence<'_>, refused: &Invocation, member: &String) -> bool {
    let (journal, mut period) = (evidence.journal, refused.period.starting_earlier(AFTERMATH));
    let has_command = journal
        .invocations
        .borrow()
        .iter()
        .any(|other| match other.outcome {
            Outcome::Refused => false,
            Outcome::Done => other.period.overlaps(period),
            Outcome::Failed | Outcome::Unknown => other.period.from <= period.until,
        });
    let has_fault =
        journal.has_fault(|it| it.members.contains(member) && it.period.overlaps(period));
    // A change of primary is recorded after the old primary has stopped.
    period.until += AFTERMATH;
    let mut changes = evidence.reported.history.values();
    let has_change = changes.any(|it| {
        journal
            .clock
            .parse(&it.at)
            .is_ok_and(|at| period.contains(at))
    });
    // pgha restarts replicas to load their copies of logical slots.
    has_command || has_fault || has_change || !evidence.consumed.is_empty()
}

/// The cluster's record of an operation has the outcome that its client printed.
pub(super) fn operations_agree(evidence: &Evidence<'_>) -> Result<()> {
    for invocation in evidence.journal.invocations.borrow().iter() {
        let id = invocation.result["operation"].as_str().unwrap_or_default();
        let operation = evidence.reported.operations.get(id);
        let Some(operation) = operation.filter(|it| invocation.is_requester(&it.by)) else {
            continue;
        };
        // A command for all members has failed if one was refused after another was done.
        let mut own = evidence.reported.operations.values();
        let has_begun = own.any(|it| invocation.is_requester(&it.by) && it.outcome == "done");
        // After its operation, `stop` waits for the last WAL to be archived, which can fail too.
        let says_stopped = invocation
            .result
            .to_string()
            .contains("already done: PostgreSQL has stopped");
        let printed = match invocation.outcome {
            Outcome::Failed if says_stopped => "done",
            Outcome::Failed if has_begun && operation.outcome == "refused" => continue,
            Outcome::Done => "done",
            Outcome::Refused => "refused",
            Outcome::Failed => "failed",
            Outcome::Unknown => continue,
        };
        evidence.journal.count("operations checked", 1);
        ensure!(
            operation.outcome == printed,
            "{invocation} printed {printed} for {operation:?}"
        );
    }
    Ok(())
}

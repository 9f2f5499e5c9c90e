//! The audit log: the replicated changes, the starts and outcomes of operations, and each member's
//! own events.

use pgha_core::ClusterState;
use pgha_core::operation::{Event, OnPrimary, Record, Step};
use pgha_core::report::MemberReport;
use pgha_node::context::Joined;
use pgha_node::operations::describe;
use pgha_proto::v1;

/// Operations whose change, which comes after their start, is an event of the same kind.
const LOGGED_LATER: [&str; 4] = ["switchover", "drain", "rehearsal", "secret_rotate"];

/// All retained events, oldest first.
pub(super) fn all(joined: &Joined) -> Vec<v1::Event> {
    let state = &joined.raft.state().borrow().clone().state;
    let changes = state.events.iter().map(|event| of_change(state, event));
    let operations = state
        .operations
        .records
        .iter()
        .flat_map(|record| of_operation(state, record));
    // Include members that are unreachable now.
    let received = joined.peers.reports();
    let received = received.values().map(|it| it.report.clone());
    let reports = received.chain(joined.published.borrow().report.clone());
    let mut events: Vec<_> = changes
        .chain(operations)
        .chain(reports.flat_map(of_member))
        .collect();
    // A member's own event has the index of the preceding Raft entry.
    events.sort_by(|one, other| (one.index, &one.at).cmp(&(other.index, &other.at)));
    events
}

fn of_change(state: &ClusterState, event: &Event) -> v1::Event {
    let change = &event.operation.change;
    let record = event.id.as_ref().and_then(|id| state.operations.get(id));
    let instant = record.filter(|record| record.steps.is_empty());
    v1::Event {
        index: event.index,
        at: event.operation.at.clone(),
        by: event.operation.by.clone(),
        text: describe::change(change),
        settings: describe::settings(change),
        kind: describe::kind(change).to_owned(),
        member: describe::member(change).map(ToString::to_string),
        operation: event.id.as_ref().map(ToString::to_string),
        outcome: instant.and_then(|record| Some(record.outcome.as_ref()?.kind.to_string())),
    }
}

fn of_operation(state: &ClusterState, record: &Record) -> Vec<v1::Event> {
    // Its change is its only event, and it has none if nothing changed.
    if record.steps.is_empty() {
        return Vec::new();
    }
    let event = |index, at: &String, kind: &str, text| v1::Event {
        index,
        at: at.clone(),
        by: record.by.clone(),
        text,
        kind: kind.to_owned(),
        member: record
            .members
            .first()
            .filter(|_| record.members.len() == 1)
            .map(ToString::to_string),
        operation: Some(record.id.to_string()),
        ..v1::Event::default()
    };
    let mut events = Vec::new();
    // The member has logged the start of an operation that was recorded only at its end.
    let is_logged = record
        .ended
        .as_ref()
        .is_some_and(|(index, _)| *index == record.index)
        || LOGGED_LATER.contains(&record.kind.as_str())
        || state.events.iter().any(|event| event.index == record.index);
    if !is_logged {
        events.push(event(
            record.index,
            &record.at,
            &record.kind,
            format!("{} requested", record.title),
        ));
    }
    for (step, done) in record.steps.iter().zip(&record.finished) {
        if let (Step::Restart(name, OnPrimary::Switchover | OnPrimary::InPlace), None) =
            (step, done.epoch)
        {
            events.push(v1::Event {
                member: Some(name.to_string()),
                ..event(done.index, &done.at, "restart", done.text.clone())
            });
        }
    }
    if let (Some(outcome), Some((index, at))) = (&record.outcome, &record.ended) {
        let text = format!("{}: {}: {}", record.title, outcome.kind, outcome.text);
        events.push(v1::Event {
            outcome: Some(outcome.kind.to_string()),
            ..event(*index, at, "outcome", text)
        });
    }
    events
}

fn of_member(report: MemberReport) -> impl Iterator<Item = v1::Event> {
    let name = report.name;
    report
        .local_operations
        .into_iter()
        .map(move |operation| v1::Event {
            index: operation.index,
            at: operation.at,
            by: operation.by,
            text: operation.text,
            kind: operation.kind,
            member: Some(name.to_string()),
            ..v1::Event::default()
        })
}

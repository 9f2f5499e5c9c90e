//! Each test falsifies one part of a correct run, and expects the oracle that must notice.

use std::time::Duration;

use jiff::Timestamp;
use pgha_core::Lsn;
use pgha_harness::load::{self, Attempt};
use pgha_harness::sampler::Server;
use pgha_harness::status::HistoryEntry;

use super::{ALL, Evidence};
use crate::clients::{Route, Row};
use crate::journal::{Demand, Invocation, Journal, Outcome, Period};
use crate::monitor::Reported;
use crate::reports::{Event, Operation, PrimaryChange};

/// A row at this second and WAL position. Timeline 1 is on n1, and timeline 2 on n2.
fn row(second: u32, timeline: u32) -> Row {
    let (name, sent) = (format!("n{timeline}"), Duration::from_secs(second.into()));
    let attempt = Attempt {
        writer: 1,
        number: second.into(),
        sent,
        ended: sent + Duration::from_millis(1),
        outcome: load::Outcome::Acknowledged,
        before_commit: Some(Lsn(second.into())),
        after_commit: None,
        timeline: Some(timeline),
    };
    let server = Some(Server {
        address: name.clone(),
        started_us: 0,
        timeline,
    });
    Row {
        attempt,
        route: Route::Port(name),
        session: timeline,
        server,
        error: None,
    }
}

fn refusal(second: u32, member: &str) -> Row {
    let mut row = row(second, 0);
    row.attempt.outcome = load::Outcome::Refused;
    Row {
        route: Route::Direct(member.to_owned()),
        server: None,
        error: Some("25006".to_owned()),
        ..row
    }
}

fn time(second: u64) -> String {
    (Timestamp::now() + Duration::from_secs(second)).to_string()
}

fn change(epoch: u32, cause: &str, second: u64) -> (u64, PrimaryChange) {
    let entry = HistoryEntry {
        epoch: epoch.into(),
        primary: format!("n{epoch}"),
        cause: cause.to_owned(),
        ..HistoryEntry::example(epoch, None)
    };
    let (by, loss_text) = (Some("op1@host".to_owned()), "none".to_owned());
    (
        entry.epoch,
        PrimaryChange {
            entry,
            at: time(second),
            by,
            loss_text,
            downtime_ms: Some(19_000),
        },
    )
}

/// The oracles that fail for a switchover from second 100 to 120, after `falsify`.
fn failing(falsify: impl FnOnce(&mut Evidence<'_>)) -> Vec<&'static str> {
    let journal = Journal::default();
    let rows = vec![
        row(99, 1),
        row(100, 1),
        refusal(101, "n1"),
        refusal(119, "n2"),
        row(120, 2),
        row(122, 2),
    ];
    let keys = || {
        rows.iter()
            .filter(|row| row.is_promised())
            .map(Row::key)
            .collect()
    };
    let history = [change(1, "formation", 0), change(2, "switchover", 110)].into();
    let mut evidence = Evidence {
        journal: &journal,
        reported: Reported {
            history,
            ..Reported::default()
        },
        present: keys(),
        consumed: vec![("polled", keys())],
        new_slots: [("polled", Vec::new())].into(),
        rows,
        has_operations: true,
    };
    falsify(&mut evidence);
    ALL.iter()
        .filter(|(_, oracle)| oracle(&evidence).is_err())
        .map(|(name, _)| *name)
        .collect()
}

fn last_change<'a>(evidence: &'a mut Evidence<'_>) -> &'a mut PrimaryChange {
    evidence.reported.history.get_mut(&2).unwrap()
}

#[test]
fn a_correct_run_passes() {
    assert_eq!(failing(|_| {}), [""; 0]);
}

#[test]
fn a_second_writer_is_found() {
    assert!(failing(|it| it.rows.push(row(121, 1))).contains(&"one writer"));
}

fn period(from: u64, until: u64) -> Period {
    Period::new(Duration::from_secs(from), Duration::from_secs(until))
}

#[test]
fn commits_must_resume_while_a_fault_lasts() {
    for (bound, expected) in [(21, &[][..]), (19, &["lasting faults"])] {
        let (period, bound) = (period(99, 125), Duration::from_secs(bound));
        let demand = Demand {
            period,
            bound,
            covers_logins: false,
        };
        assert_eq!(
            failing(|it| it.journal.demands.borrow_mut().push(demand)),
            expected
        );
    }
}

#[test]
fn existing_sessions_do_not_hide_that_new_connections_fail() {
    let (period, bound) = (period(90, 125), Duration::from_secs(30));
    let failed = failing(|it| {
        let demand = Demand {
            period,
            bound,
            covers_logins: true,
        };
        it.journal.demands.borrow_mut().push(demand);
        it.journal
            .writable_claims
            .borrow_mut()
            .push(self::period(103, 104));
    });
    assert_eq!(failed, ["lasting faults", "doctor"]);
}

#[test]
fn doctor_must_not_claim_that_writes_work_during_an_outage() {
    for (second, expected) in [(103, &[][..]), (110, &["doctor"])] {
        let claim = period(second, second + 1);
        assert_eq!(
            failing(|it| it.journal.writable_claims.borrow_mut().push(claim)),
            expected
        );
    }
}

#[test]
fn downtime_must_lie_within_the_bounds() {
    for wrong in [Some(200), Some(25_000), None] {
        assert_eq!(
            failing(|it| last_change(it).downtime_ms = wrong),
            ["downtime"]
        );
    }
}

#[test]
fn a_loss_must_be_asynchronous_reported_and_end_its_session() {
    let lose = |it: &mut Evidence<'_>| assert!(it.present.remove(&(1, 100)));
    let report =
        |it: &mut Evidence<'_>| last_change(it).entry = HistoryEntry::example(2, Some((99, 101)));
    let both = |more: fn(&mut Evidence<'_>)| {
        failing(|it| {
            lose(it);
            report(it);
            more(it);
        })
    };
    assert_eq!(failing(lose), ["reported loss"]);
    assert_eq!(failing(report), ["reported loss"]);
    assert_eq!(both(|_| {}), [""; 0]);
    assert_eq!(
        both(|it| last_change(it).entry.lost_commits = Some(0)),
        ["reported loss"]
    );
    assert_eq!(
        both(|it| it.reported.synchronous.push(Default::default())),
        ["synchronous commits"]
    );
    assert_eq!(both(|it| it.rows[4].session = 1), ["sessions"]);
}

#[test]
fn a_consumer_may_miss_rows_only_after_an_announced_failover() {
    let miss = |it: &mut Evidence<'_>| assert!(it.consumed[0].1.remove(&(1, 100)));
    let announced = |cause: &str| {
        failing(|it| {
            miss(it);
            it.new_slots.insert("polled", vec![Lsn(110)]);
            last_change(it).entry.cause = cause.to_owned();
            it.reported.events.insert(Event {
                at: time(121),
                by: "pgha".to_owned(),
                kind: "slot_made".to_owned(),
                member: Some("n2".to_owned()),
                text: format!("logical slot polled begins on n2: from {} onward", Lsn(110)),
            });
        })
    };
    assert_eq!(failing(miss), ["consumers"]);
    assert_eq!(announced("switchover"), ["slots"]);
    assert_eq!(announced("lease_expired"), [""; 0]);
}

#[test]
fn outcomes_must_match_the_records() {
    let with = |line: &str, outcome, recorded: &str| {
        failing(|it| {
            it.journal.invocations.borrow_mut().push(Invocation {
                user: "op1".to_owned(),
                line: line.to_owned(),
                outcome,
                result: serde_json::json!({"operation": "7"}),
                ..Invocation::default()
            });
            let (id, by) = ("7".to_owned(), "op1@host".to_owned());
            let operation = Operation {
                kind: String::new(),
                id: id.clone(),
                by,
                outcome: recorded.to_owned(),
                steps: Vec::new(),
            };
            it.reported.operations.insert(id, operation);
        })
    };
    assert_eq!(with("drain n1", Outcome::Refused, "refused"), ["refused"]);
    assert_eq!(with("settings edit", Outcome::Done, "done"), ["done"]);
    assert_eq!(with("restart n2", Outcome::Done, "failed"), ["operations"]);
    assert_eq!(with("reload", Outcome::Failed, "refused"), ["operations"]);
}

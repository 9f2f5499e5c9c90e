//! The oracles, which compare what pgha reported with what clients and hosts showed.
//!
//! A loaded machine delays every observation and can cause failovers, so an oracle may rely only on
//! the order of events, and on intervals that certainly contain them.

mod consumers;
mod downtime;
mod evidence;
mod loss;
mod outcomes;
mod progress;
mod safety;
#[cfg(test)]
mod tests;

pub(crate) use evidence::Evidence;

type Oracle = fn(&Evidence<'_>) -> anyhow::Result<()>;

const ALL: &[(&str, Oracle)] = &[
    ("one writer", safety::one_writer),
    ("rows", safety::rows_match_responses),
    ("sessions", safety::no_session_outlives_a_loss),
    ("integrity", safety::no_corruption),
    ("history", safety::history_names_each_primary),
    ("synchronous commits", loss::no_synchronous_commit_is_lost),
    ("reported loss", loss::reports_match_the_ledger),
    ("downtime", downtime::reports_match_the_ledger),
    ("lasting faults", progress::commits_resume),
    ("doctor", progress::doctor_matches_the_ledger),
    ("consumers", consumers::missed_rows_are_announced),
    ("slots", consumers::switchovers_keep_slots),
    ("done", outcomes::done_is_recorded),
    ("refused", outcomes::refused_changed_nothing),
    ("operations", outcomes::operations_agree),
];

pub(crate) fn check(evidence: &Evidence<'_>) {
    let journal = evidence.journal;
    journal.count(
        "primary changes",
        evidence.reported.history.len().saturating_sub(1),
    );
    journal.count("rows", evidence.promised().count());
    journal.count("rows lost", evidence.lost().count());
    for (name, oracle) in ALL {
        journal.check(name, oracle(evidence));
    }
}

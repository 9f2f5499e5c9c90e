//! Checks pgha's invariants, such as the absence of split brain, against this member's view.
//!
//! The simulator calls the same functions after every step. A member sees less: only the log and
//! the latest reports of the other members.

use std::time::Duration;

use pgha_core::gate::GateSetting;
use pgha_core::invariant::{self, GateView, Violation};
use pgha_core::journal::{Cause, JournalEntry};
use pgha_core::report::MemberReport;
use pgha_core::{ClusterState, MemberName, Mono, RaftId};

use super::{CheckStatus, Findings};

const HINT: &str =
    "a safety guarantee was violated: save the logs of all members and report this as a bug";

/// How old a report of an open gate may be. The next gate does not open before a third of the lease
/// has passed since that one closed.
pub(super) fn gate_report_max_age(state: &ClusterState) -> Duration {
    state.settings.lease().lease() / 3
}

/// Adds a finding for each invariant that this member can check.
pub(super) fn check<'a>(
    findings: &mut Findings,
    state: &ClusterState,
    voters: impl IntoIterator<Item = &'a RaftId>,
    reports: &[&MemberReport],
) {
    let gates = || reports.iter().filter_map(|report| gate(report));
    let one_gate = invariant::check_one_gate(gates());
    findings.check_invariant("P1", "at most one member is accepting writes", one_gate);
    let promoted = state.journal.iter().filter(|entry| should_check(entry));
    let promoted = promoted.map(|entry| invariant::check_promotion(entry, manual_target(entry)));
    let text = "every promotion chose the most up-to-date member";
    findings.check_invariant("P4", text, promoted.collect());
    if let Some(record) = state.primary().filter(|record| record.opened) {
        let earlier = invariant::check_one_lease(&record.node, record.epoch, gates());
        findings.check_invariant(
            "P5",
            "no primary from an earlier epoch is accepting writes",
            earlier,
        );
    }
    let quorum = invariant::check_voters(state, voters);
    findings.check_invariant(
        "P9",
        "no member excluded by a quorum recovery is still a voter",
        quorum,
    );
}

/// The open gate in a report. The report shows that the gate was open when the member made it, so
/// any clock will do.
fn gate(report: &MemberReport) -> Option<GateView<'_>> {
    Some(GateView {
        member: &report.name,
        setting: GateSetting {
            epoch: report.gate_open?,
            hold_at: Mono::from_millis(1),
            close_at: Mono::from_millis(1),
        },
        now: Mono::ZERO,
    })
}

/// A switchover is not checked: its target has all the WAL, and the journal has no report for it.
fn should_check(entry: &JournalEntry) -> bool {
    !matches!(entry.cause, Cause::Switchover)
}

/// The member that an operator chose, regardless of the others' WAL positions.
fn manual_target(entry: &JournalEntry) -> Option<&MemberName> {
    match &entry.cause {
        Cause::OperatorFailover { target, .. } => Some(target),
        Cause::Restore(restore) => Some(&restore.member),
        Cause::QuorumRecovered { survivor, .. } => Some(survivor),
        _ => None,
    }
}

impl Findings {
    fn check_invariant(&mut self, name: &str, kept: &str, outcome: Result<(), Violation>) {
        let broken = outcome.err().map(|violation| violation.to_string());
        let broken = broken.map(|text| (CheckStatus::Problem, text, HINT));
        self.check(name, Some(kept), broken);
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::Epoch;

    use super::*;
    use crate::initial_report;

    fn with_gate(name: &str, epoch: Option<u64>) -> MemberReport {
        MemberReport {
            gate_open: epoch.map(Epoch),
            ..initial_report(name)
        }
    }

    fn check_levels(state: &ClusterState, reports: &[&MemberReport]) -> Vec<(String, String)> {
        let mut findings = Findings::default();
        check(&mut findings, state, &[RaftId(1)], reports);
        let findings = findings.0.into_iter();
        findings.map(|found| (found.check, found.level)).collect()
    }

    fn level(found: &[(String, String)], check: &str) -> String {
        let found = found.iter().find(|(name, _)| name == check);
        found.map_or_else(String::new, |(_, level)| level.clone())
    }

    #[test]
    fn two_open_gates_are_a_problem_and_one_is_none() {
        let state = ClusterState::default();
        let (first, second) = (with_gate("n1", Some(1)), with_gate("n2", Some(2)));
        let closed = with_gate("n2", None);
        assert_eq!(level(&check_levels(&state, &[&first, &closed]), "P1"), "ok");
        assert_eq!(
            level(&check_levels(&state, &[&first, &second]), "P1"),
            "problem"
        );
    }

    #[test]
    fn a_ruled_out_voter_is_a_problem() {
        let mut state = ClusterState::default();
        assert_eq!(level(&check_levels(&state, &[]), "P9"), "ok");
        state.ruled_out.insert(RaftId(1));
        assert_eq!(level(&check_levels(&state, &[]), "P9"), "problem");
    }
}

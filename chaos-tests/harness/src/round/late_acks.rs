//! Detects late acknowledgements from a primary that was frozen and resumes.
//!
//! A client that waits long enough receives what the primary acknowledges after the thaw. The other
//! checkers accept such a row: it was sent before the successor served, and the journal reports it
//! lost with the end of its timeline. It is still a violation, because the gate reads the clock
//! before each write.

use std::time::{Duration, Instant};

use super::Injections;
use crate::load::Attempt;
use crate::nemesis::Injection;
use crate::status::HistoryEntry;

/// Describes at most one late acknowledgement per freeze. The times of `attempts` are relative to
/// `origin`.
pub(super) fn find(
    attempts: &[Attempt],
    injections: &Injections,
    journal: &[HistoryEntry],
    origin: Instant,
) -> Vec<String> {
    let frozen = injections
        .iter()
        .filter(|injection| injection.entry.kind.is_freeze());
    frozen
        .filter_map(|injection| {
            let thawing = injection.heal_started_at?.saturating_duration_since(origin);
            let waited = |row: &&Attempt| row.sent <= thawing && thawing <= row.ended;
            let (late, newer) = attempts
                .iter()
                .filter(waited)
                .filter(|row| is_from_victim(row, injection, journal))
                .filter(|row| !is_delayed_by_other_fault(row, injection, injections, origin))
                .find_map(|row| Some((row, earlier_ack_on_newer_timeline(row, attempts)?)))?;
            Some(format!(
                "acknowledged after {:?} went on at {thawing:?}, behind a later timeline: {late:?} after {newer:?}",
                injection.victims
            ))
        })
        .collect()
}

/// Returns true if a victim was the primary for this row, or if the journal no longer shows which
/// member was.
fn is_from_victim(row: &Attempt, injection: &Injection, journal: &[HistoryEntry]) -> bool {
    let served = journal
        .iter()
        .find(|entry| Some(entry.timeline) == row.timeline);
    served.is_none_or(|entry| injection.victims.contains(&entry.primary))
}

/// Returns true if another fault may have delayed a response that had already left the primary:
/// frames are retransmitted after a cut, and another member's frozen port forwards what it has
/// buffered.
fn is_delayed_by_other_fault(
    row: &Attempt,
    injection: &Injection,
    injections: &Injections,
    origin: Instant,
) -> bool {
    let since = |at: Instant| at.saturating_duration_since(origin);
    injections.iter().any(|other| {
        let elsewhere = other.victims != injection.victims;
        let holds_back =
            other.entry.kind.drops_frames() || other.entry.kind.is_freeze() && elsewhere;
        let overlaps = since(other.injected_at) <= row.ended
            && other.healed_at.map_or(Duration::MAX, since) >= row.sent;
        holds_back && overlaps
    })
}

/// Finds an acknowledgement from a later timeline that arrived before this row's.
fn earlier_ack_on_newer_timeline<'a>(
    row: &Attempt,
    attempts: &'a [Attempt],
) -> Option<&'a Attempt> {
    let timeline = row.timeline.filter(|_| row.is_acknowledged())?;
    attempts.iter().find(|other| {
        other.is_acknowledged()
            && other.timeline.is_some_and(|later| later > timeline)
            && other.ended < row.ended
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Outcome;
    use crate::nemesis::Kind;

    fn row(timeline: u32, sent_ms: u64, ended_ms: u64) -> Attempt {
        Attempt {
            sent: Duration::from_millis(sent_ms),
            ended: Duration::from_millis(ended_ms),
            timeline: Some(timeline),
            ..Attempt::example(1)
        }
    }

    /// `n1` served timeline 1, `n2` serves timeline 2.
    fn journal() -> [HistoryEntry; 2] {
        let first = HistoryEntry {
            epoch: 1,
            primary: "n1".to_owned(),
            ..HistoryEntry::example(1, None)
        };
        [first, HistoryEntry::example(2, None)]
    }

    /// Checks a row of timeline 1, given that timeline 2 acknowledged from 2.5 s on.
    fn late(waited: Attempt, faults: &[(Kind, &str, u64, u64)]) -> usize {
        let origin = Instant::now();
        let injection = |(kind, victim, injected, ended): &(Kind, &str, u64, u64)| {
            Injection::example(*kind, victim, origin, *injected, *ended)
        };
        let injections = faults.iter().map(injection).collect();
        let attempts = [row(1, 900, 905), waited, row(2, 2_490, 2_500)];
        find(&attempts, &injections, &journal(), origin).len()
    }

    #[test]
    fn an_ack_by_the_old_primary_after_the_thaw_is_a_violation() {
        let frozen = (Kind::NodeFrozen, "n1", 1_000, 6_000);
        assert_eq!(late(row(1, 990, 6_004), &[frozen]), 1);
        // The response left before the freeze, or never arrived, which makes the outcome unknown.
        assert_eq!(late(row(1, 990, 1_001), &[frozen]), 0);
        let unheard = Attempt {
            outcome: Outcome::Unknown,
            timeline: None,
            ..row(1, 990, 6_004)
        };
        assert_eq!(late(unheard, &[frozen]), 0);
        // No other primary had served since.
        let short = (Kind::NodeFrozen, "n1", 1_000, 1_400);
        assert_eq!(late(row(1, 990, 1_405), &[short]), 0);
    }

    #[test]
    fn an_ack_delayed_by_another_fault_is_allowed() {
        let frozen = (Kind::NodeFrozen, "n1", 1_000, 6_000);
        let waited = || row(1, 990, 6_004);
        for other in [
            (Kind::HostCut, "n1", 995, 2_000),
            (Kind::SidecarFrozen, "n3", 995, 6_003),
        ] {
            assert_eq!(late(waited(), &[frozen, other]), 0, "{other:?}");
        }
        // These had nothing to do with it.
        for other in [
            (Kind::HostCut, "n1", 7_000, 8_000),
            (Kind::SidecarFrozen, "n3", 100, 200),
            (Kind::PostmasterKilled, "n2", 3_000, 3_000),
        ] {
            assert_eq!(late(waited(), &[frozen, other]), 1, "{other:?}");
        }
        // The frozen member only forwarded the response.
        assert_eq!(late(waited(), &[(Kind::NodeFrozen, "n3", 995, 6_000)]), 0);
    }
}

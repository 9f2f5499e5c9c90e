//! Detects late acknowledgements from a primary that was frozen and resumes.
//!
//! A client that waits long enough receives what the primary acknowledges after the thaw. The other
//! checkers accept such a row: it was sent before the successor served, and the journal reports it
//! lost with the end of its timeline. It is still a violation, because the gate reads the clock
//! before each write. Some direct writes are covered by no guarantee, and are exempt.

use std::time::{Duration, Instant};

use super::Blows;
use crate::checker::split_brain::Excuse;
use crate::load::Attempt;
use crate::nemesis::{Blow, Kind};
use crate::status::HistoryEntry;

/// Time for a thawed guard to kill PostgreSQL.
const KILLED_WITHIN: Duration = Duration::from_secs(1);
/// Time for a running sidecar to fence a manually promoted server.
const FENCED_WITHIN: Duration = Duration::from_secs(3);

/// Describes at most one late acknowledgement per freeze. The times of `attempts` are relative to
/// `origin`.
pub(super) fn acknowledged(
    attempts: &[Attempt],
    blows: &Blows,
    journal: &[HistoryEntry],
    origin: Instant,
) -> Vec<String> {
    let frozen = blows.iter().filter(|blow| blow.entry.kind.freezes());
    frozen
        .filter_map(|blow| {
            let thawing = blow.ending?.saturating_duration_since(origin);
            let waited = |row: &&Attempt| row.sent <= thawing && thawing <= row.ended;
            let (late, newer) = attempts
                .iter()
                .filter(waited)
                .filter(|row| is_of(row, blow, journal))
                .filter(|row| !is_held_up(row, blow, blows, origin))
                .find_map(|row| Some((row, served_later(row, attempts)?)))?;
            Some(format!(
                "acknowledged after {:?} went on at {thawing:?}, behind a later timeline: {late:?} after {newer:?}",
                blow.victims
            ))
        })
        .collect()
}

/// Returns true if a victim was the primary for this row, or if the journal no longer shows which
/// member was.
fn is_of(row: &Attempt, blow: &Blow, journal: &[HistoryEntry]) -> bool {
    let served = journal
        .iter()
        .find(|entry| Some(entry.timeline) == row.timeline);
    served.is_none_or(|entry| blow.victims.contains(&entry.primary))
}

/// Returns true if another fault may have delayed a response that had already left the primary:
/// frames are retransmitted after a cut, and another member's frozen port forwards what it has
/// buffered.
fn is_held_up(row: &Attempt, blow: &Blow, blows: &Blows, origin: Instant) -> bool {
    let since = |at: Instant| at.saturating_duration_since(origin);
    blows.iter().any(|other| {
        let elsewhere = other.victims != blow.victims;
        let holds_back = other.entry.kind.drops_frames() || other.entry.kind.freezes() && elsewhere;
        let overlaps = since(other.struck) <= row.ended
            && other.ended.map_or(Duration::MAX, since) >= row.sent;
        holds_back && overlaps
    })
}

/// Finds an acknowledgement from a later timeline that arrived before this row's.
fn served_later<'a>(row: &Attempt, attempts: &'a [Attempt]) -> Option<&'a Attempt> {
    let timeline = row.timeline.filter(|_| row.is_acknowledged())?;
    attempts.iter().find(|other| {
        other.is_acknowledged()
            && other.timeline.is_some_and(|later| later > timeline)
            && other.ended < row.ended
    })
}

/// Returns the periods that no guarantee covers (P1). A frozen guard kills nothing before it is
/// thawed, and a sidecar that is frozen or down does not fence before it runs again.
pub(super) fn excuses(blows: &Blows, origin: Instant) -> Vec<Excuse> {
    let now = Instant::now();
    let ended = |blow: &Blow| blow.ended.unwrap_or(now);
    let mut excuses = Vec::new();
    for blow in blows {
        let promoted = match blow.entry.kind {
            Kind::GuardFrozen | Kind::NodeFrozen | Kind::AllFrozen => false,
            Kind::PromotedByHand => true,
            // If another fault got PostgreSQL suspended, this SIGCONT lets it run until the guard
            // kills it.
            Kind::PostgresFrozen | Kind::PostmasterFrozen if blows.len() > 1 => false,
            // A kind that is missing here is held to every guarantee, so the omission will show.
            _ => continue,
        };
        for victim in &blow.victims {
            let until = if promoted {
                let on_it = blows.iter().filter(|other| other.victims.contains(victim));
                on_it.map(ended).max().unwrap_or(now) + FENCED_WITHIN
            } else {
                ended(blow) + KILLED_WITHIN
            };
            excuses.push(Excuse {
                member: victim.clone(),
                from: blow.struck.saturating_duration_since(origin),
                until: until.saturating_duration_since(origin),
            });
        }
    }
    excuses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Outcome;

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
        let blow = |(kind, victim, struck, ended): &(Kind, &str, u64, u64)| {
            Blow::example(*kind, victim, origin, *struck, *ended)
        };
        let blows = faults.iter().map(blow).collect();
        let attempts = [row(1, 900, 905), waited, row(2, 2_490, 2_500)];
        acknowledged(&attempts, &blows, &journal(), origin).len()
    }

    #[test]
    fn what_the_old_primary_acknowledges_after_the_thaw_is_wrong() {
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
    fn what_another_fault_may_have_held_back_is_not() {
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

    #[test]
    fn who_was_promoted_by_hand_is_excused_until_its_sidecar_ran_again() {
        let origin = Instant::now();
        let blow = |kind, victim, struck, ended| Blow::example(kind, victim, origin, struck, ended);
        let blows = vec![
            blow(Kind::SidecarFrozen, "n1", 500, 4_000),
            blow(Kind::SidecarKilled, "n2", 500, 9_000),
            blow(Kind::PromotedByHand, "n1", 1_000, 1_001),
        ];
        let excuse = |member: &str, from, until| Excuse {
            member: member.to_owned(),
            from: Duration::from_millis(from),
            until: Duration::from_millis(until),
        };
        assert_eq!(excuses(&blows, origin), [excuse("n1", 1_000, 7_000)]);
        let blows = vec![blow(Kind::GuardFrozen, "n3", 100, 2_000)];
        assert_eq!(excuses(&blows, origin), [excuse("n3", 100, 3_000)]);
    }
}

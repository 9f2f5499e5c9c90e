//! P3: losses are reported and bounded, and a change of primary in place loses nothing.

use std::time::Duration;

use super::Violation;
use crate::journal::{JournalEntry, LostRange};
use crate::lease::LeaseTiming;
use crate::{Epoch, Lsn, TimelineId};

/// An acknowledged write that is missing from the cluster's timeline history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingWrite {
    /// End of its commit record.
    pub end: Lsn,
    /// The epoch that it was acknowledged in.
    pub written: Epoch,
    /// The timeline that it was written on.
    pub timeline: TimelineId,
    /// The first epoch that does not have it.
    pub epoch: Epoch,
}

/// P3: a missing write lies in the journaled range of the epoch that lost it. `final_only` means
/// that the old primary has returned, so the range must cover the write. Otherwise the write only
/// must not be below the range.
pub fn check_loss_reported(
    missing: &MissingWrite,
    journal: &[JournalEntry],
    final_only: bool,
) -> Result<(), Violation> {
    let covered = |range: LostRange| {
        missing.end > range.from && (missing.end <= range.to || (!final_only && !range.is_final))
    };
    let losing = journal.iter().find(|entry| entry.epoch == missing.epoch);
    let left_at = losing.and_then(|entry| entry.fork_lsn);
    let is_relevant = |entry: &&JournalEntry| {
        // A primary that was named and never opened may have lost the write. And if two epochs lack
        // the same tail, from that point or before, the journal has it for the later one.
        let before = entry.epoch <= missing.epoch;
        let same = entry
            .lost
            .is_some_and(|lost| left_at.is_none_or(|left| lost.from <= left));
        entry.epoch > missing.written && (before || same)
    };
    let entries: Vec<_> = journal.iter().filter(is_relevant).collect();
    let mut ranges = entries.iter().filter_map(|entry| entry.lost);
    // If only a later epoch has a range, the journal is silent about this write, and does not
    // contradict it.
    let silent = !entries
        .iter()
        .any(|entry| entry.lost.is_some() && entry.epoch <= missing.epoch);
    if ranges.clone().any(covered) || (silent && !final_only) {
        return Ok(());
    }
    let journaled = match ranges.next_back() {
        Some(range) => format!("the journal records {} to {}", range.from, range.to),
        None => "the journal records no loss".to_owned(),
    };
    Err(Violation::Unreported {
        lsn: missing.end,
        written: missing.written,
        epoch: missing.epoch,
        journaled,
    })
}

/// A change of primary that reports no data loss loses no acknowledged write.
pub fn check_no_loss_in_place(
    entry: &JournalEntry,
    missing: &[MissingWrite],
) -> Result<(), Violation> {
    match missing.first() {
        Some(write) if entry.keeps_acknowledged_commits() => Err(Violation::LostInPlace {
            epoch: entry.epoch,
            how: format!("{:?} after {}", entry.kind, entry.cause.code()),
            lsn: write.end,
        }),
        Some(_) | None => Ok(()),
    }
}

/// The bound on acknowledged writes that an automatic failover may lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LossBound {
    /// `max_lag_on_failover` when the next primary was chosen.
    pub max_lag: u64,
    /// The highest flush position that a quorum of the voters knew by then.
    pub reported_flush: Lsn,
    /// How long after that position was read the write was acknowledged.
    pub acknowledged_after: Duration,
    /// The timing of the lease under which the write was acknowledged.
    pub timing: LeaseTiming,
}

/// P3: how much an asynchronous failover may lose. Unless an operator accepted the loss, a lost
/// write was one of the last `max_lag` bytes before the highest flush position that a quorum of the
/// voters knew; or it came after that, and was acknowledged within two thirds of the lease, one
/// renewal interval and [`LeaseTiming::flush_lsn_max_age`] from when that position was read. Both
/// hold for the clocks that P1 allows.
pub fn check_loss_bounded(missing: &MissingWrite, bound: &LossBound) -> Result<(), Violation> {
    let behind = missing.end.bytes_behind(bound.reported_flush);
    let timing = bound.timing;
    let limit = timing.close_after()
        + timing.renew_interval()
        + timing.flush_lsn_max_age()
        + (timing.promise() - timing.lease());
    let why = if missing.end <= bound.reported_flush {
        // The surviving history ends where the first missing write begins.
        if behind < bound.max_lag {
            return Ok(());
        }
        format!(
            "{behind} bytes below {}, which was reported to a quorum; max_lag_on_failover is {}",
            bound.reported_flush, bound.max_lag
        )
    } else if bound.acknowledged_after <= limit {
        return Ok(());
    } else {
        format!(
            "acknowledged {} ms after the last position reported to a quorum",
            bound.acknowledged_after.as_millis()
        )
    };
    Err(Violation::LostTooMuch {
        epoch: missing.epoch,
        lsn: missing.end,
        written: missing.written,
        why,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Epoch, TimelineId};

    fn is_within_bound(end: u64, max_lag: u64, acknowledged_after_ms: u64) -> bool {
        let missing = MissingWrite {
            end: Lsn(end),
            written: Epoch(1),
            timeline: TimelineId(1),
            epoch: Epoch(2),
        };
        let bound = LossBound {
            max_lag,
            reported_flush: Lsn(0x1000),
            acknowledged_after: Duration::from_millis(acknowledged_after_ms),
            timing: LeaseTiming::from_millis(1500).expect("valid"),
        };
        check_loss_bounded(&missing, &bound).is_ok()
    }

    #[test]
    fn loss_of_reported_wal_is_bounded_by_max_lag() {
        for (end, max_lag, good) in [
            (0x1000, 0, false),
            (0x1000, 1, true),
            (0x0F01, 0x100, true),
            (0x0F00, 0x100, false),
            (0x0001, 0x1000, true),
        ] {
            assert_eq!(
                is_within_bound(end, max_lag, 0),
                good,
                "{end:#x} {max_lag:#x}"
            );
        }
    }

    #[test]
    fn loss_of_unreported_wal_is_bounded_by_the_gate_deadline() {
        for (ms, good) in [(0, true), (1000, true), (1451, true), (1452, false)] {
            assert_eq!(is_within_bound(0x1008, 0, ms), good, "{ms}");
        }
    }
}

//! What pgha's journal records about a round.

use pgha_harness::status::HistoryEntry;
use serde::Serialize;

/// One new epoch.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Change {
    cause: String,
    new_primary: bool,
    /// WAL of the old primary that the new one lacks, whether acknowledged or not.
    lost_bytes: u64,
    /// The end of each step, in order.
    steps_ms: Vec<(String, u64)>,
}

pub(super) fn changes_since(known: &[HistoryEntry], all: Vec<HistoryEntry>) -> Vec<Change> {
    let epoch = known.last().map_or(0, |entry| entry.epoch);
    let later = all.into_iter().filter(|entry| entry.epoch > epoch);
    later
        .map(|entry| Change {
            new_primary: entry.previous_primary.as_ref() != Some(&entry.primary),
            lost_bytes: entry.lost_bytes.unwrap_or(0),
            steps_ms: entry.steps(),
            cause: entry.cause,
        })
        .collect()
}

/// Returns true if the primary moved once, as planned and with all of its WAL.
pub(super) fn is_switchover(changes: &[Change]) -> bool {
    let moves: Vec<_> = changes.iter().filter(|change| change.new_primary).collect();
    matches!(moves[..], [only] if only.cause == "switchover" && only.lost_bytes == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_cause_lost_wal_or_a_second_move_is_a_failover() {
        let entry = |cause: &str, lost| HistoryEntry {
            cause: cause.to_owned(),
            ..HistoryEntry::example(2, lost)
        };
        let check = |entries| is_switchover(&changes_since(&[], entries));
        assert!(check(vec![entry("switchover", None)]));
        assert!(!check(vec![entry("expired", None)]));
        assert!(!check(vec![entry("switchover", Some((8, 16)))]));
        assert!(!check(vec![
            entry("switchover", None),
            entry("expired", None)
        ]));
    }
}

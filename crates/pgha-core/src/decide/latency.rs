//! How much a slow network and slow disks add to the timeouts of decisions.

use std::time::Duration;

use crate::report::Facts;

/// A step, such as the answer to a Revoke, takes about four round trips and two writes to a Raft
/// store.
const ROUND_TRIPS: u32 = 4;
const FSYNCS: u32 = 4;

/// The value for [`crate::decide::Host::latency`], from the measurements of the members that answer.
///
/// The farthest member counts, as it may have the most WAL. Of the disks the median counts: one
/// that hangs must not delay its own replacement.
pub fn latency<'a>(members: impl IntoIterator<Item = &'a Facts>) -> Duration {
    let (mut round_trip_us, mut fsync_us) = (0, Vec::new());
    for facts in members {
        round_trip_us = facts
            .round_trip_us
            .values()
            .copied()
            .fold(round_trip_us, u64::max);
        fsync_us.extend(facts.fsync_us);
    }
    fsync_us.sort_unstable();
    let median = fsync_us.get(fsync_us.len().saturating_sub(1) / 2);
    let [round_trip, fsync] =
        [round_trip_us, median.copied().unwrap_or(0)].map(Duration::from_micros);
    round_trip * ROUND_TRIPS + fsync * FSYNCS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latency_ms(members: &[(u64, u64)]) -> u128 {
        let facts = |&(round_trip_ms, fsync_ms): &(u64, u64)| Facts {
            round_trip_us: [("n1".to_owned(), round_trip_ms * 1000)].into(),
            fsync_us: Some(fsync_ms * 1000),
            ..Facts::default()
        };
        latency(&members.iter().map(facts).collect::<Vec<_>>()).as_millis()
    }

    #[test]
    fn one_far_member_counts_and_one_hung_disk_does_not() {
        assert_eq!(latency_ms(&[]), 0);
        assert_eq!(latency_ms(&[(0, 1), (0, 1), (300, 1)]), 1204);
        assert_eq!(latency_ms(&[(0, 1), (0, 1), (0, 60_000)]), 4);
        assert_eq!(latency_ms(&[(0, 1), (0, 60_000)]), 4);
        assert_eq!(latency_ms(&[(0, 1000), (0, 1000), (0, 1000)]), 4000);
    }
}

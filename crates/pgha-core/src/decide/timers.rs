//! The times that several rules share. A time that only one rule uses stands next to that rule.

use std::time::Duration;

/// The longest time between two decisions if no event occurs.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Members report at least this often, so what one has noticed reaches the others within this time.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// After an outage, all connections are back within this time of the first.
pub(super) const RECONNECT_MARGIN: Duration = Duration::from_secs(1);
/// How long a failed test connection counts, from its start.
pub(super) const FAILURE_MEMORY: Duration = Duration::from_secs(1);
/// A PostgreSQL that has not answered or flushed for this long is late, and acknowledges no commits.
pub(super) const LATE_AFTER: Duration = Duration::from_secs(2);
/// A healthy standby that can connect to its upstream streams within this time.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an election waits for a member whose answer may change the result.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// An election that has found no primary after this time lacks a member or its data. It exceeds
/// [`ANSWER_TIMEOUT`] by the time to commit and apply the decision.
pub(super) const ELECTION_TIMEOUT: Duration = ANSWER_TIMEOUT.saturating_add(Duration::from_secs(2));
/// A member or a source that has been silent for this long is no longer waited for.
pub(super) const ABSENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// A standby that has not answered and streamed this long after its start has a problem.
pub(super) const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest delay between two retries.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The delay after this many failures in a row: half a second, doubling up to `limit`.
pub(super) fn backoff(failures: u32, limit: Duration) -> Duration {
    let doublings = failures.saturating_sub(1).min(10);
    (Duration::from_millis(500) * (1 << doublings)).min(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_up_to_its_limit() {
        let seconds = [2, 3, 4, 5, 6, 7, u32::MAX].map(|n| backoff(n, BACKOFF_MAX).as_secs());
        assert_eq!(seconds, [1, 2, 4, 8, 16, 30, 30]);
    }
}

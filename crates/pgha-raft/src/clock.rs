//! The clock used for all decisions, and Raft's base timeouts for a fast network and disk. `pace`
//! extends them.

use std::ops::Range;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use openraft::{Config, SnapshotPolicy};
use pgha_core::Mono;

/// Reads `CLOCK_BOOTTIME`: monotonic and, unlike `Instant`, counting while the host is suspended.
pub(crate) fn now() -> Mono {
    let time =
        clock_gettime(ClockId::CLOCK_BOOTTIME).expect("CLOCK_BOOTTIME exists since Linux 2.6.39");
    let part = |value: i64| u64::try_from(value).unwrap_or(0);
    Mono::from_nanos(part(time.tv_sec()) * 1_000_000_000 + part(time.tv_nsec()))
}

/// The time until the next multiple of `period`. An idle sidecar wakes once for all work that is
/// timed this way.
pub(crate) fn until_next(period: Duration) -> Duration {
    let nanos = u64::try_from(period.as_nanos()).unwrap_or(u64::MAX).max(1);
    Duration::from_nanos(nanos - now().as_nanos() % nanos)
}

/// The timeout of an append, for which the receiver has to fsync. Half a lease, so that one retry
/// fits.
pub(crate) const APPEND_TIMEOUT: Duration = Duration::from_millis(300);

/// Interval of a leader's heartbeats.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(150);
/// The Raft leader lease. A member does not start an election within this time after a message from
/// the leader (Raft thesis, 6.4.1), and a leader rejects commands if no quorum has answered within
/// it.
pub(crate) const LEASE: Duration = Duration::from_millis(600);
/// A random extra delay after the leader lease expires, so that members do not all start an
/// election at once (Raft paper, 5.2).
pub(crate) const ELECTION_JITTER: Range<Duration> =
    Duration::from_millis(50)..Duration::from_millis(350);

/// Entries between two snapshots.
const SNAPSHOT_EVERY: u64 = 500;
/// Entries retained after a snapshot, so that a briefly absent member can catch up from the log.
const ENTRIES_KEPT: u64 = 200;
/// Entries in one append: with the largest commands still well below gRPC's limit of 4 MiB.
pub(crate) const ENTRIES_PER_APPEND: u64 = 64;

// Outside these bounds a healthy leader would appear unresponsive.
const _: () = {
    let (heartbeat, lease) = (HEARTBEAT_INTERVAL.as_millis(), LEASE.as_millis());
    assert!(20 <= heartbeat && heartbeat <= 5000);
    assert!(
        lease >= 3 * heartbeat,
        "one lost packet would start an election"
    );
    assert!(
        lease >= 2 * APPEND_TIMEOUT.as_millis(),
        "an unanswered append gets a second try"
    );
    assert!(ELECTION_JITTER.start.as_millis() < ELECTION_JITTER.end.as_millis());
};

/// openraft's own leader lease is fixed, and pgha's follows the measured latencies. So openraft's
/// never expires: pgha checks its lease before a proposal, and overrides openraft's in each vote.
const ENGINE_LEASE: Duration = Duration::from_hours(365 * 24);

/// openraft's settings.
pub(crate) fn config(cluster: &str) -> Config {
    Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: HEARTBEAT_INTERVAL.as_millis() as u64,
        election_timeout_min: ENGINE_LEASE.as_millis() as u64 - 1,
        election_timeout_max: ENGINE_LEASE.as_millis() as u64,
        // pgha decides when to campaign.
        enable_elect: false,
        max_payload_entries: ENTRIES_PER_APPEND,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
        max_in_snapshot_log_to_keep: ENTRIES_KEPT,
        replication_lag_threshold: SNAPSHOT_EVERY + ENTRIES_KEPT,
        purge_batch_size: 64,
        ..Config::default()
    }
}

//! The clock used for all decisions, and Raft's base timeouts for a fast network and disk. `pace`
//! extends them.

use std::future::Future;
use std::ops::Range;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use openraft::{AsyncRuntime, Config, OptionalSend, SnapshotPolicy, TokioRuntime};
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

/// The timeout of an append. openraft would allow one heartbeat interval, but the receiver has to
/// fsync, which often takes longer on a host that also runs PostgreSQL. Half a lease, so that one
/// retry fits.
pub(crate) const APPEND_TIMEOUT: Duration = Duration::from_millis(300);

/// Replaces openraft's timeouts. Appends have their own, and a late vote is still useful.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(30);

/// Tokio, except that no timeout of openraft's is shorter than [`ENGINE_TIMEOUT`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LongTimeoutRuntime;

impl AsyncRuntime for LongTimeoutRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;
    type OneshotReceiver<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration.max(ENGINE_TIMEOUT), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>)
    where
        T: OptionalSend,
    {
        TokioRuntime::oneshot()
    }
}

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

/// openraft's clock ticks every 3/2 of this interval, and heartbeats go out on ticks.
const INTERVAL_MS: u64 = HEARTBEAT_INTERVAL.as_millis() as u64 * 2 / 3;
/// How long after an append openraft itself refuses votes.
pub(crate) const ENGINE_LEASE: Duration = Duration::from_millis(INTERVAL_MS + 2);

/// openraft's settings.
pub(crate) fn config(cluster: &str) -> Config {
    Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: INTERVAL_MS,
        // pgha runs elections itself, but openraft still derives a lease from this setting, during
        // which it refuses votes. Keep it minimal: pgha checks the real lease before openraft sees
        // a vote request.
        election_timeout_min: INTERVAL_MS + 1,
        election_timeout_max: INTERVAL_MS + 2,
        enable_elect: false,
        max_payload_entries: ENTRIES_PER_APPEND,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
        max_in_snapshot_log_to_keep: ENTRIES_KEPT,
        replication_lag_threshold: SNAPSHOT_EVERY + ENTRIES_KEPT,
        purge_batch_size: 64,
        ..Config::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openraft_accepts_its_settings() {
        let config = config("main").validate().unwrap();
        let tick_ms = u128::from(config.heartbeat_interval) * 3 / 2;
        assert_eq!(tick_ms, HEARTBEAT_INTERVAL.as_millis());
        let engine_lease = u128::from(config.election_timeout_max);
        assert_eq!(ENGINE_LEASE.as_millis(), engine_lease);
    }
}

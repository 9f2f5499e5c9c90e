//! Raft's timeouts as functions of measured network and disk times. With a fast network and disk
//! they are the constants of [`crate::clock`]. No timeout here affects safety.

use std::time::Duration;

use crate::clock::{APPEND_TIMEOUT, HEARTBEAT_INTERVAL, LEASE};

/// A store write is two fsyncs: the database, then the file `tip`.
const FSYNCS_PER_WRITE: u32 = 2;
/// A write that has lasted this long counts as hung, not as slow.
pub(crate) const WRITE_MAX: Duration = Duration::from_secs(10);
/// A member that has been writing for longer than this takes no part in a new election until the
/// write ends.
pub(crate) const WRITE_BUSY: Duration = Duration::from_millis(100);
/// A follower waits for the leader's write for this many of its own fsyncs: two queued writes on a
/// disk twice as slow.
const FSYNCS_TOLERATED: u32 = 8;
/// The longest lease that packet loss causes. It covers three retransmissions in a row.
const LOSSY_LEASE_MAX: Duration = Duration::from_millis(2400);

/// The measurements that timeouts follow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pace {
    /// The round-trip time to one member, or to the farthest voter.
    pub round_trip: Duration,
    /// This member's latest fsync, or the running one if that has lasted longer.
    pub fsync: Duration,
    /// A recently recurring gap between heartbeats, typical of packet loss.
    pub gap: Duration,
}

impl Pace {
    /// How long a leader counts as present after its last message, and a quorum after its last
    /// acknowledgement. Disks play no part: pings bridge slow writes.
    pub(crate) fn lease(self) -> Duration {
        let lossy = (self.gap * 4).min(LOSSY_LEASE_MAX);
        lossy.max(LEASE) + self.round_trip * 3
    }

    /// Extends a timeout for one request and its reply.
    pub(crate) fn request_timeout(self, base: Duration) -> Duration {
        base + self.round_trip * 2
    }

    /// Extends a timeout for a request that the receiver has to store. Assumes that its disk is as
    /// fast as this member's.
    pub(crate) fn store_timeout(self, base: Duration) -> Duration {
        self.request_timeout(base) + self.write_time() * 2
    }

    /// Extends a timeout for an entry that the leader stores first and a quorum after it.
    pub(crate) fn commit_timeout(self, base: Duration) -> Duration {
        self.store_timeout(self.store_timeout(base))
    }

    /// The timeout of an append.
    pub(crate) fn append_timeout(self) -> Duration {
        self.store_timeout(APPEND_TIMEOUT)
    }

    /// When a heartbeat, or the reply to it, is late.
    pub(crate) fn overdue_after(self) -> Duration {
        self.request_timeout(HEARTBEAT_INTERVAL * 5 / 3)
    }

    /// Whether to keep following a leader that has been blocked in a write for `writing`. If this
    /// member's disk is much faster, the leader's is hung and an election helps. If it is not, an
    /// election would only add more slow writes.
    pub(crate) fn should_wait_for_write(self, writing: Duration) -> bool {
        writing <= self.fsync * FSYNCS_TOLERATED
    }

    fn write_time(self) -> Duration {
        (self.fsync * FSYNCS_PER_WRITE).min(WRITE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn pace(round_trip: u64, fsync: u64, gap: u64) -> Pace {
        Pace {
            round_trip: ms(round_trip),
            fsync: ms(fsync),
            gap: ms(gap),
        }
    }

    #[test]
    fn a_fast_network_and_disk_leave_the_timeouts_as_they_are() {
        let fast = Pace::default();
        assert_eq!(
            (fast.lease(), fast.append_timeout()),
            (LEASE, APPEND_TIMEOUT)
        );
        assert_eq!(fast.commit_timeout(ms(5000)), ms(5000));
    }

    #[test]
    fn a_distant_quorum_stays_fresh_between_two_acknowledgements() {
        for round_trip in [0, 150, 300, 1000] {
            let far = pace(round_trip, 0, 0);
            // An acknowledgement counts from the send, and the next request waits for it.
            let oldest = HEARTBEAT_INTERVAL + far.round_trip * 2;
            assert!(
                oldest < far.overdue_after()
                    && far.overdue_after() + HEARTBEAT_INTERVAL * 2 < far.lease()
            );
            assert!(far.round_trip < far.append_timeout());
        }
    }

    #[test]
    fn slow_disks_extend_writes_but_not_the_detection_of_a_lost_leader() {
        let slow = pace(0, 1000, 0);
        assert_eq!(slow.lease(), LEASE);
        assert_eq!(slow.append_timeout(), ms(4300));
        assert_eq!(
            pace(0, 3_600_000, 0).append_timeout(),
            APPEND_TIMEOUT + WRITE_MAX * 2
        );
    }

    #[test]
    fn a_leader_is_hung_only_if_this_disk_is_much_faster() {
        assert!(pace(0, 1000, 0).should_wait_for_write(ms(4000)));
        assert!(!pace(0, 1000, 0).should_wait_for_write(ms(9000)));
        assert!(!pace(0, 5, 0).should_wait_for_write(ms(250)));
        // All disks stall together.
        assert!(pace(0, 14_000, 0).should_wait_for_write(ms(15_000)));
    }

    #[test]
    fn packet_loss_extends_the_lease_up_to_a_limit() {
        assert_eq!(pace(0, 0, 350).lease(), ms(1400));
        assert_eq!(pace(0, 0, 2000).lease(), LOSSY_LEASE_MAX);
    }
}

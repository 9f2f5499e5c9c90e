//! The only clock used for safety decisions, and detection of a guard whose heartbeat has stopped.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use pgha_core::Mono;

/// Reads `CLOCK_BOOTTIME`: it never jumps, and it counts while the host is suspended, so that a
/// resumed node sees that its lease is over.
///
/// If the clock cannot be read, which no longer happens since Linux 2.6.39, every deadline has
/// passed.
pub fn now() -> Mono {
    let Ok(time) = clock_gettime(ClockId::CLOCK_BOOTTIME) else {
        return Mono::NEVER;
    };
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    let nanos = u64::try_from(time.tv_nsec()).unwrap_or(0);
    Mono::from_nanos(seconds * 1_000_000_000 + nanos)
}

/// A guard without a heartbeat for the lease time divided by this is treated as dead.
const SILENCE_LEASE_DIVISOR: u32 = 3;
/// A missed heartbeat is rechecked after the lease time divided by this. Together with the silence
/// limit, that is half the lease; the gate closes by its own clock at two thirds.
const RECHECK_LEASE_DIVISOR: u32 = 6;

/// The state of the guard, as its sidecar sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The guard's heartbeat is current, or it runs nothing under a deadline.
    Alive,
    /// The guard's heartbeat is late. Check again later.
    Suspect {
        /// When to check again.
        check_at: Mono,
    },
    /// The guard is frozen or cannot run: kill it, together with its tree.
    Stalled {
        /// Time since its last heartbeat.
        silent: Duration,
    },
}

/// Detects a stalled guard, remembering when its heartbeat was first found late.
///
/// After a pause of the whole machine (by the hypervisor, or a node frozen and resumed), the
/// sidecar may run before its guard and see it as stalled. The recheck gives the guard time to run:
/// a pause that the lease survives must not kill PostgreSQL.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    since: Option<Mono>,
}

impl StallDetector {
    /// Checks a guard whose last heartbeat was at `last`.
    pub(crate) fn check(&mut self, last: Mono, lease: Duration, now: Mono) -> Health {
        let silent = now.since(last);
        if silent <= lease / SILENCE_LEASE_DIVISOR {
            self.since = None;
            return Health::Alive;
        }
        let check_at = *self.since.get_or_insert(now) + lease / RECHECK_LEASE_DIVISOR;
        if now < check_at {
            Health::Suspect { check_at }
        } else {
            Health::Stalled { silent }
        }
    }

    /// Resets the detector once nothing depends on the guard.
    pub(crate) fn clear(&mut self) {
        self.since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_monotonic() {
        let first = now();
        let second = now();
        assert!(first > Mono::ZERO && second >= first);
    }

    const LEASE: Duration = Duration::from_millis(1500);

    const fn at(ms: u64) -> Mono {
        Mono::from_millis(ms)
    }

    #[test]
    fn silence_for_a_third_of_the_lease_is_a_stall_on_recheck() {
        let mut detector = StallDetector::default();
        assert_eq!(detector.check(at(1000), LEASE, at(1500)), Health::Alive);
        let check_at = at(1751);
        let suspect = Health::Suspect { check_at };
        assert_eq!(detector.check(at(1000), LEASE, at(1501)), suspect);
        assert_eq!(detector.check(at(1000), LEASE, at(1750)), suspect);
        let silent = Duration::from_millis(751);
        assert_eq!(
            detector.check(at(1000), LEASE, check_at),
            Health::Stalled { silent }
        );
    }

    #[test]
    fn host_pause_is_not_mistaken_for_a_stalled_guard() {
        let mut detector = StallDetector::default();
        assert_eq!(detector.check(at(1000), LEASE, at(1100)), Health::Alive);
        // No process ran for 0.8 s; the guard runs just after the sidecar.
        let check_at = at(2150);
        assert_eq!(
            detector.check(at(1000), LEASE, at(1900)),
            Health::Suspect { check_at }
        );
        assert_eq!(detector.check(at(1901), LEASE, check_at), Health::Alive);
        // The next pause gets its own grace period.
        assert!(matches!(
            detector.check(at(2150), LEASE, at(2900)),
            Health::Suspect { .. }
        ));
    }
}

//! How a lease time divides into deadlines.

use std::time::Duration;

use crate::Mono;

/// The clock rate error that every bound allows for, in parts per million.
pub const CLOCK_RATE_ERROR_PPM: u64 = 1000;
/// The shortest lease that allows for the stalls listed at [`LeaseTiming::from_millis`].
pub const LEASE_MS_MIN: u64 = 1010;
/// The longest lease that is accepted.
pub const LEASE_MS_MAX: u64 = 60_000;

/// The longest `failover_delay_ms` that is accepted.
pub const FAILOVER_DELAY_MS_MAX: u64 = 600_000;

/// How long a suspended primary waits for a quorum, on top of `failover_delay_ms`.
const SUSPENSION_MAX: Duration = Duration::from_secs(30);
/// The time that the guard may need to signal one process on a busy host.
const FENCING_PER_SESSION_US: u64 = 80;
const STALL_MARGIN: Duration = Duration::from_millis(150);
pub(super) const STOP_MARGIN: Duration = Duration::from_millis(100);
const KILL_MARGIN: Duration = Duration::from_millis(200);

/// A lease time, checked, and the deadlines that follow from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseTiming {
    lease_ms: u64,
    failover_delay_ms: u64,
}

/// The lease time is out of range, or too short for a stage of fencing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid lease_ms {lease_ms}: {why}; expected {LEASE_MS_MIN} to {LEASE_MS_MAX} milliseconds"
)]
pub struct LeaseTimingError {
    lease_ms: u64,
    why: &'static str,
}

impl LeaseTimingError {
    /// Why the lease time is refused.
    pub const fn why(&self) -> &'static str {
        self.why
    }
}

/// The holder's deadlines, counted from when it sent the last renewal that a quorum granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Deadlines {
    /// Renewals are overdue: the gate holds new connections, and the bytes of sessions in both
    /// directions.
    pub hold: Mono,
    /// The lease lapses: the gate counts as closed, and the guard suspends PostgreSQL.
    pub close: Mono,
    /// The guard kills PostgreSQL unless it has seen all its processes stopped.
    pub kill: Mono,
    /// The end of the lease: afterwards voters may support another holder.
    pub end: Mono,
    /// The holder gives up, and the guard kills the suspended PostgreSQL.
    pub expire: Mono,
}

impl Deadlines {
    /// The deadlines of an unlimited lease.
    pub const NEVER: Self = Self {
        hold: Mono::NEVER,
        close: Mono::NEVER,
        kill: Mono::NEVER,
        end: Mono::NEVER,
        expire: Mono::NEVER,
    };

    /// These deadlines on a clock that shows `to` instead of `now`. Those that have passed become
    /// zero.
    pub(super) fn rebased(self, now: Mono, to: Mono) -> Self {
        let moved = |at: Mono| match at {
            Mono::NEVER => Mono::NEVER,
            at if at <= now => Mono::ZERO,
            at => to + at.since(now),
        };
        Self {
            hold: moved(self.hold),
            close: moved(self.close),
            kill: moved(self.kill),
            end: moved(self.end),
            expire: moved(self.expire),
        }
    }
}

impl LeaseTiming {
    /// Checks that each stage is long enough: three renewals and two stalls before the gate closes,
    /// the stop before the kill, and the kill before the lease expires.
    pub fn from_millis(lease_ms: u64) -> Result<Self, LeaseTimingError> {
        let refused = |why| Err(LeaseTimingError { lease_ms, why });
        if lease_ms > LEASE_MS_MAX {
            return refused("failover from a dead primary would take too long");
        }
        if lease_ms < LEASE_MS_MIN {
            return refused("too short to fence the primary safely");
        }
        let timing = Self {
            lease_ms,
            failover_delay_ms: 0,
        };
        if timing.close_after() < timing.renew_interval() * 3 + STALL_MARGIN * 2 {
            return refused(
                "too short to allow three renewals and two stalls before the primary stops accepting writes",
            );
        }
        if timing.kill_after().saturating_sub(timing.close_after()) < STOP_MARGIN {
            return refused("too short for PostgreSQL to stop before it is killed");
        }
        if timing.end_after().saturating_sub(timing.kill_after()) < KILL_MARGIN {
            return refused("too short to kill PostgreSQL before the lease expires");
        }
        Ok(timing)
    }

    /// Sets how long the members wait for a silent primary.
    pub const fn with_failover_delay(self, failover_delay_ms: u64) -> Self {
        Self {
            failover_delay_ms,
            ..self
        }
    }

    /// The lease time itself, in milliseconds.
    pub const fn lease_ms(self) -> u64 {
        self.lease_ms
    }

    /// The lease time itself.
    pub const fn lease(self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    /// Between two renewals to one voter: L/10.
    pub fn renew_interval(self) -> Duration {
        self.lease() / 10
    }

    /// Between two renewals while the holder waits for a quorum. Clients wait as well, so this does
    /// not grow with L.
    pub const fn retry_interval(self) -> Duration {
        Duration::from_millis(50)
    }

    /// The flush position that a renewal carries was read no longer ago than this (P3).
    pub fn flush_lsn_max_age(self) -> Duration {
        self.renew_interval() * 2
    }

    /// From the last answer of a quorum until the gate holds all traffic: three renewal intervals.
    pub fn hold_after(self) -> Duration {
        self.renew_interval() * 3
    }

    /// From the last good send until the lease lapses: 2/3 L.
    pub fn close_after(self) -> Duration {
        self.lease() * 2 / 3
    }

    /// From the last good send until PostgreSQL has to be seen stopped: 0.8 L.
    pub fn kill_after(self) -> Duration {
        self.lease() * 4 / 5
    }

    /// From the last good send until the holder's right ends on a clock that runs slow: L(1-rho).
    pub fn end_after(self) -> Duration {
        self.lease() - self.clock_error()
    }

    /// From the receipt of a renewal until the voter may support another holder, on a clock that
    /// runs fast: L(1+rho).
    pub fn promise(self) -> Duration {
        self.lease() + self.clock_error()
    }

    /// From the last receipt until a voter takes the holder for silent. The holder has stopped
    /// serving by then. The Revoke that follows does not permit the next primary: only the end of
    /// the promises does (P5).
    pub fn silent_after(self) -> Duration {
        self.lease() * 3 / 4
    }

    /// From the last receipt until a voter reports the holder as silent, which starts a failover.
    pub fn failover_after(self) -> Duration {
        Duration::from_millis(self.failover_delay_ms).max(self.silent_after())
    }

    /// The `lease_ms` that the guard needs to suspend this many sessions between the lapse and the
    /// end of the lease (P1). `None` if this lease is long enough.
    pub fn lease_ms_needed(self, sessions: u64) -> Option<u64> {
        let fencing_ms = sessions.saturating_mul(FENCING_PER_SESSION_US) / 1000;
        let is_late = self.close_after() + Duration::from_millis(fencing_ms) > self.end_after();
        is_late.then(|| {
            (fencing_ms * 31 / 10)
                .next_multiple_of(500)
                .min(LEASE_MS_MAX)
        })
    }

    /// For how long PostgreSQL stays suspended before it is killed.
    pub fn suspension_max(self) -> Duration {
        SUSPENSION_MAX + Duration::from_millis(self.failover_delay_ms)
    }

    /// The deadlines of a holder whose last good send was at `sent`.
    pub fn deadlines(self, sent: Mono) -> Deadlines {
        Deadlines {
            hold: sent + self.hold_after(),
            close: sent + self.close_after(),
            kill: sent + self.kill_after(),
            end: sent + self.end_after(),
            expire: sent + self.close_after() + self.suspension_max(),
        }
    }

    fn clock_error(self) -> Duration {
        self.lease() * u32::try_from(CLOCK_RATE_ERROR_PPM).unwrap_or(u32::MAX) / 1_000_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_default_has_the_documented_stages() {
        let timing = LeaseTiming::from_millis(1500).expect("the default is valid");
        let at = timing.deadlines(Mono::ZERO);
        assert_eq!(at.hold, Mono::from_millis(450));
        assert_eq!(at.close, Mono::from_millis(1000));
        assert_eq!(at.kill, Mono::from_millis(1200));
        assert_eq!(at.end, Mono::from_nanos(1_498_500_000));
        assert_eq!(at.expire, Mono::from_millis(31_000));
        assert_eq!(timing.promise(), Duration::from_micros(1_501_500));
    }

    #[test]
    fn a_failover_delay_does_not_extend_the_lease() {
        let timing = LeaseTiming::from_millis(1500).expect("the default is valid");
        let patient = timing.with_failover_delay(60_000);
        let expire = Mono::from_millis(91_000);
        let expected = Deadlines {
            expire,
            ..timing.deadlines(Mono::ZERO)
        };
        assert_eq!(patient.deadlines(Mono::ZERO), expected);
        assert_eq!(patient.failover_after(), Duration::from_secs(60));
        let short = timing.with_failover_delay(500);
        assert_eq!(short.failover_after(), timing.silent_after());
    }

    #[test]
    fn rejects_lease_times_out_of_range() {
        for lease_ms in [0, 1, 999, 1009, 60_001, u64::MAX] {
            let error = LeaseTiming::from_millis(lease_ms).expect_err("out of range");
            assert!(error.to_string().contains(&lease_ms.to_string()), "{error}");
        }
        assert!(LeaseTiming::from_millis(LEASE_MS_MIN).is_ok());
        assert!(LeaseTiming::from_millis(LEASE_MS_MAX).is_ok());
    }

    proptest! {
        #[test]
        fn a_holder_always_ends_before_its_grantors(
            lease_ms in LEASE_MS_MIN..=LEASE_MS_MAX,
            sent in 0u64..1 << 50,
            transit_ns in 0u64..1 << 40,
        ) {
            let timing = LeaseTiming::from_millis(lease_ms).expect("in range");
            let at = timing.deadlines(Mono::from_nanos(sent));
            let received = Mono::from_nanos(sent + transit_ns);
            prop_assert!(at.hold < at.close && at.close < at.kill && at.kill < at.end);
            prop_assert!(at.end < at.expire);
            prop_assert!(at.end < received + timing.promise());
            prop_assert!(timing.silent_after() > timing.close_after());
        }
    }
}

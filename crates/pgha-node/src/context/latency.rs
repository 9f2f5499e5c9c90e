//! Puts the measured round-trip and fsync times into this member's report.

use std::time::Duration;

use pgha_core::report::Facts;
use pgha_runtime::resident;

use super::Joined;

/// A rise by less than this is noise.
const NOISE_US: u64 = 5000;

impl Joined {
    /// Adds the present measurements to `facts`. A value stays as last reported unless it has
    /// changed clearly, because each new report wakes every member.
    pub fn with_measurements(&self, facts: Facts) -> Facts {
        let published = self.published.borrow().clone();
        let before = published.report.as_ref().map(|report| &report.facts);
        let round_trips = self.raft.round_trips().into_iter().map(|(name, time)| {
            let before = before.and_then(|it| it.round_trip_us.get(&name.0).copied());
            (name.0, stabilize(before, time))
        });
        let fsync = self.raft.store().fsync_time();
        Facts {
            round_trip_us: round_trips.collect(),
            fsync_us: fsync.map(|time| stabilize(before.and_then(|it| it.fsync_us), time)),
            memory: resident::residence().map(|it| it.as_str().to_owned()),
            ..facts
        }
    }
}

/// The value to report, in microseconds and with two significant digits.
pub(crate) fn stabilize(before: Option<u64>, now: Duration) -> u64 {
    let now = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
    let is_close = |before: &u64| {
        let far_lower = now.saturating_mul(2).saturating_add(NOISE_US / 10) < *before;
        now.abs_diff(*before) <= before / 5 + NOISE_US && !far_lower
    };
    let unit = 10_u64.pow(now.max(10).ilog10() - 1);
    before.filter(is_close).unwrap_or(now / unit * unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_does_not_change_the_report() {
        let mut reported = None;
        let seen = [
            4321, 345, 910, 120, 4000, 161_234, 150_000, 185_000, 300_999,
        ]
        .map(|us| *reported.insert(stabilize(reported, Duration::from_micros(us))));
        assert_eq!(
            seen,
            [4300, 340, 340, 340, 340, 160_000, 160_000, 160_000, 300_000]
        );
    }
}

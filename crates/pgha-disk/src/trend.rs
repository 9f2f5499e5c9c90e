//! Forecasts when a disk will be full.

use std::collections::VecDeque;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);
/// Half an hour: long enough to span several checkpoints, which free WAL in steps.
const SAMPLES_MAX: usize = 61;
const SAMPLES_MIN: usize = 9;
const PARTS: usize = 4;
/// Half an hour of samples supports no longer forecast.
const FORECAST_SECONDS_MAX: f64 = 7.0 * 86_400.0;

/// The spare bytes of one disk over time.
#[derive(Debug, Default)]
pub(crate) struct Trend(VecDeque<(Duration, u64)>);

impl Trend {
    pub(crate) fn add_sample(&mut self, at: Duration, spare: u64) {
        if self
            .0
            .back()
            .is_none_or(|(last, _)| at >= *last + SAMPLE_INTERVAL)
        {
            self.0.push_back((at, spare));
        }
        if self.0.len() > SAMPLES_MAX {
            self.0.pop_front();
        }
    }

    /// Seconds until no space is spare, at the rate of the slowest quarter of the samples, so that
    /// one large file is not taken for a trend.
    pub(crate) fn seconds_until_full(&self) -> Option<u64> {
        let last = self.0.len().checked_sub(1)?;
        if self.0.len() < SAMPLES_MIN {
            return None;
        }
        let rate = |part| {
            let (from, to) = (
                self.0[last * part / PARTS],
                self.0[last * (part + 1) / PARTS],
            );
            from.1.saturating_sub(to.1) as f64 / to.0.saturating_sub(from.0).as_secs_f64()
        };
        let slowest = (0..PARTS).map(rate).fold(f64::INFINITY, f64::min);
        let seconds = self.0[last].1 as f64 / slowest;
        (seconds < FORECAST_SECONDS_MAX).then_some(seconds as u64)
    }
}

/// Formats a duration with the low precision of a forecast.
pub(crate) fn approximate_duration(seconds: u64) -> String {
    let rounded = |unit: u64| (seconds + unit / 2) / unit;
    match seconds {
        0..90 => "about a minute".to_owned(),
        90..5400 => format!("about {} minutes", rounded(60)),
        5400..172_800 => format!("about {} hours", rounded(3600)),
        _ => format!("about {} days", rounded(86_400)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(minutes: u64, spare: impl Fn(u64) -> u64) -> Option<String> {
        let mut trend = Trend::default();
        for second in 0..=minutes * 60 {
            trend.add_sample(Duration::from_secs(second), spare(second));
        }
        trend.seconds_until_full().map(approximate_duration)
    }

    #[test]
    fn steady_growth_is_forecast() {
        let steady = |second| (7 * 3600 - second) * 1000;
        assert_eq!(after(3, steady), None);
        assert_eq!(after(4, steady).as_deref(), Some("about 7 hours"));
        assert_eq!(after(60, steady).as_deref(), Some("about 6 hours"));
    }

    #[test]
    fn one_large_file_and_wal_that_comes_and_goes_are_no_trend() {
        let one_file = |second| if second < 200 { 1 << 30 } else { 1 << 20 };
        assert_eq!(after(6, one_file), None);
        let checkpoints = |second: u64| (1 << 30) - second % 300 * (1 << 20);
        assert_eq!(after(60, checkpoints), None);
        assert_eq!(after(60, |_| 0), None);
    }
}

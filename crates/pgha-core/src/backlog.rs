//! Estimates when a backlog of bytes, to copy or to replay, will be gone.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use crate::Mono;
use crate::report::Finding;
use crate::text::human_bytes;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Long enough to span the copy of a large file, or a checkpoint's burst of WAL.
const SAMPLES_MAX: usize = 120;
/// Replay has to fall behind for this long before that is reported.
const TREND_MIN: Duration = Duration::from_secs(15);

/// The recent sizes of a backlog. It displays as the remaining size and time.
#[derive(Clone, Debug, Default)]
pub struct Backlog(VecDeque<(Mono, u64)>);

impl Backlog {
    /// The name under which [`Self::replay_warning`] is reported.
    pub const WARNING: &str = "slow replay";

    /// Records the size. Returns false if it is too early for another sample.
    pub fn record(&mut self, now: Mono, bytes: u64) -> bool {
        if self
            .0
            .back()
            .is_some_and(|(at, _)| now < *at + SAMPLE_INTERVAL)
        {
            return false;
        }
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((now, bytes));
        true
    }

    /// The oldest size, the newest, and the time between them.
    fn trend(&self) -> Option<(u64, u64, Duration)> {
        let ((from, first), (to, last)) = (self.0.front()?, self.0.back()?);
        Some((*first, *last, to.since(*from)))
    }

    /// `None` unless the backlog shrinks.
    fn remaining_seconds(&self) -> Option<u128> {
        let (first, last, span) = self.trend()?;
        let ms =
            (span.as_millis() * u128::from(last)).checked_div(first.saturating_sub(last).into())?;
        Some(ms.div_ceil(1000))
    }

    /// A warning if this backlog of WAL has grown, and has not begun to shrink.
    pub fn replay_warning(&self) -> Option<Finding> {
        let (first, last, span) = self.trend()?;
        let (_, recent) = self
            .0
            .iter()
            .rfind(|(at, _)| at.since(self.0[0].0) + TREND_MIN <= span)?;
        (last > first.max(*recent)).then(|| Finding {
            text: "WAL replay is slower than the primary writes, so this member is not catching up"
                .to_owned(),
            hint:
                "reduce the writes, or check the member's disk, processor, network and long queries"
                    .to_owned(),
        })
    }
}

impl fmt::Display for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} left",
            human_bytes(self.0.back().map_or(0, |(_, bytes)| *bytes))
        )?;
        match self.remaining_seconds() {
            None | Some(0) => Ok(()),
            Some(seconds @ ..120) => write!(f, ", about {seconds} s remaining"),
            Some(seconds @ ..7200) => write!(f, ", about {} min remaining", seconds / 60),
            Some(seconds) => write!(
                f,
                ", about {} h {} min remaining",
                seconds / 3600,
                seconds % 3600 / 60
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One sample every 10 seconds.
    fn backlog(mebibytes: &[u64]) -> Backlog {
        let mut backlog = Backlog::default();
        for (step, size) in (0..).zip(mebibytes) {
            backlog.record(Mono::ZERO + Duration::from_secs(10 * step), size << 20);
        }
        backlog
    }

    #[test]
    fn the_remaining_time_follows_the_net_rate() {
        assert_eq!(backlog(&[500]).to_string(), "500 MiB left");
        assert_eq!(backlog(&[500, 600]).to_string(), "600 MiB left");
        assert_eq!(
            backlog(&[500, 400]).to_string(),
            "400 MiB left, about 40 s remaining"
        );
        assert_eq!(
            backlog(&[901, 900]).to_string(),
            "900 MiB left, about 2 h 30 min remaining"
        );
    }

    #[test]
    fn only_lasting_growth_is_a_warning() {
        assert!(backlog(&[100, 200, 300]).replay_warning().is_some());
        for sizes in [&[100, 200][..], &[100, 100, 100], &[100, 900, 800, 700]] {
            assert_eq!(backlog(sizes).replay_warning(), None, "{sizes:?}");
        }
    }
}

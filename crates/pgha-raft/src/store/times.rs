//! Measures the store's fsyncs, including those that have not returned yet.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pgha_core::Mono;

use crate::clock;

const SAMPLES: usize = 5;

/// The thread that syncs.
#[derive(Clone, Copy)]
pub(super) enum Lane {
    Log,
    FlushPositions,
}

/// Fsync timings, shared by the store's threads and the code that derives timeouts from them.
#[derive(Default)]
pub(crate) struct DiskTimes(Mutex<Times>);

#[derive(Default)]
struct Times {
    /// The latest fsyncs, oldest first.
    samples: VecDeque<Duration>,
    /// When the running fsync of each lane began.
    syncing: [Option<Mono>; 2],
    /// When the running write of the log began.
    writing: Option<Mono>,
    /// When the last write of the log ended.
    written: Mono,
    #[cfg(test)]
    delay: Duration,
}

impl DiskTimes {
    /// Runs and measures `sync`, which contains one fsync.
    pub(super) fn fsync<T>(&self, lane: Lane, sync: impl FnOnce() -> T) -> T {
        let began = clock::now();
        self.lock().syncing[lane as usize] = Some(began);
        #[cfg(test)]
        {
            let delay = self.lock().delay;
            std::thread::sleep(delay);
        }
        let result = sync();
        self.lock().record_fsync(lane, clock::now().since(began));
        result
    }

    /// Runs a write of the log, during which openraft may be blocked.
    pub(super) fn write<T>(&self, write: impl FnOnce() -> T) -> T {
        self.lock().writing = Some(clock::now());
        let result = write();
        let mut times = self.lock();
        (times.writing, times.written) = (None, clock::now());
        result
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.lock().syncing.iter().any(Option::is_some)
    }

    /// How long the running write of the log has lasted.
    pub(crate) fn current_write_time(&self, now: Mono) -> Option<Duration> {
        self.lock().writing.map(|began| now.since(began))
    }

    /// The time since the log was last written; zero during a write.
    pub(crate) fn idle_time(&self, now: Mono) -> Duration {
        let times = self.lock();
        now.since(times.writing.map_or(times.written, |_| now))
    }

    /// The latest fsync, or a running one that has lasted longer. Timeouts follow this, so that
    /// they react at once.
    pub(crate) fn latest(&self, now: Mono) -> Duration {
        let times = self.lock();
        let latest = times.samples.back().copied();
        latest.max(times.running(now)).unwrap_or_default()
    }

    /// The median of the latest fsyncs, or a running one that has lasted longer.
    pub(super) fn typical(&self, now: Mono) -> Option<Duration> {
        self.lock().typical(now)
    }

    /// Makes every fsync take this much longer.
    #[cfg(test)]
    pub(crate) fn slow_down(&self, delay: Duration) {
        self.lock().delay = delay;
    }

    fn lock(&self) -> MutexGuard<'_, Times> {
        self.0.lock()
    }
}

impl Times {
    fn record_fsync(&mut self, lane: Lane, took: Duration) {
        self.syncing[lane as usize] = None;
        if self.samples.len() == SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(took);
    }

    fn running(&self, now: Mono) -> Option<Duration> {
        let began = self.syncing.iter().flatten().min()?;
        Some(now.since(*began))
    }

    fn typical(&self, now: Mono) -> Option<Duration> {
        let mut sorted = Vec::from(self.samples.clone());
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied().max(self.running(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_fsync_is_not_typical_but_a_hanging_one_is() {
        let (at, ms) = (Mono::from_millis, Duration::from_millis);
        let mut times = Times::default();
        assert_eq!(times.typical(at(0)), None);
        for took in [900, 900, 900, 2, 3, 1, 5000] {
            times.record_fsync(Lane::Log, ms(took));
        }
        assert_eq!(times.typical(at(0)), Some(ms(3)));
        times.syncing[Lane::FlushPositions as usize] = Some(at(1000));
        assert_eq!(times.typical(at(8000)), Some(ms(7000)));
    }
}

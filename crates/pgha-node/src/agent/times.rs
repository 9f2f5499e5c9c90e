//! The flush and confirmation times that `doctor` compares among the members. Each is the shortest
//! of several samples, so that a checkpoint or a busy moment does not count.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use pgha_core::decide::Probe;
use pgha_core::report::Facts;

use crate::context::stabilize;

const SAMPLES: usize = 5;

#[derive(Default)]
struct Samples {
    latest: VecDeque<Duration>,
    reported_us: Option<u64>,
}

impl Samples {
    /// A value that equals the previous one is the same measurement.
    fn record(&mut self, sample: Option<Duration>) {
        let Some(sample) = sample else {
            return *self = Self::default();
        };
        if self.latest.back() != Some(&sample) {
            self.latest.push_back(sample);
        }
        if self.latest.len() > SAMPLES {
            self.latest.pop_front();
            self.reported_us = self
                .latest
                .iter()
                .min()
                .map(|it| stabilize(self.reported_us, *it));
        }
    }
}

#[derive(Default)]
pub(super) struct Times {
    flushes: Samples,
    confirmations: BTreeMap<String, Samples>,
}

impl Times {
    pub(super) fn record_flush(&mut self, took: Option<Duration>) {
        self.flushes.record(took);
    }

    pub(super) fn record_probe(&mut self, probe: &Probe) {
        let mut before = std::mem::take(&mut self.confirmations);
        for sender in probe.senders.iter().filter(|it| it.priority.is_some()) {
            let mut samples = before.remove(sender.standby.as_str()).unwrap_or_default();
            samples.record(sender.flush_lag);
            self.confirmations.insert(sender.standby.0.clone(), samples);
        }
    }

    pub(super) fn add_to(&self, facts: Facts) -> Facts {
        let waits = self
            .confirmations
            .iter()
            .filter_map(|(name, it)| Some((name.clone(), it.reported_us?)));
        Facts {
            data_fsync_us: self.flushes.reported_us,
            commit_wait_us: waits.collect(),
            ..facts
        }
    }
}

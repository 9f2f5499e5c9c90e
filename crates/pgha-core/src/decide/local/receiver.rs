//! Decides whether a replica's WAL receiver is streaming. A primary that has removed the required
//! WAL accepts each receiver and then disconnects it. PostgreSQL starts a new one many times a
//! second, and each briefly reports "streaming".

use std::time::Duration;

use super::{Local, Probe};
use crate::{Lsn, Mono};

/// After a receiver that exited sooner than this, the next counts as streaming only once it has
/// lasted this long.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// This many consecutive early exits are not a network glitch.
const REJECTIONS_MIN: u32 = 3;

/// The receivers for the current upstream, as probes show them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receivers {
    /// The receiver that streamed last, and when it was first and last seen to do so.
    last: Option<(u64, Mono, Mono)>,
    /// How many receivers exited early since the last stable one.
    early_exits: u32,
    /// Where the upstream last ended the stream of that receiver, and how often it did so there.
    stream_ends: (Lsn, u32),
}

impl Receivers {
    /// Whether the upstream accepts each receiver and then disconnects it, because it lacks the
    /// required WAL.
    pub fn are_rejected(&self) -> bool {
        self.early_exits >= REJECTIONS_MIN
    }

    /// Whether the receiver that `probe` shows streams and may be relied on. `detached` is since
    /// when no receiver streams.
    fn observe(&mut self, probe: &Probe, detached: &mut Option<Mono>) -> bool {
        let ended = self.last.filter(|(id, ..)| Some(*id) != probe.receiver);
        if let Some((_, since, until)) = ended {
            self.last = None;
            self.stream_ends.1 = 0;
            // Its state between two probes, which may be a second apart, is unknown.
            if until < since + STABLE_AFTER {
                self.early_exits += 1;
                detached.get_or_insert(since);
            }
        }
        if self.stream_ends.0 != probe.received {
            self.stream_ends = (probe.received, 0);
        }
        let Some(id) = probe.receiver.filter(|_| probe.streaming) else {
            self.stream_ends.1 += u32::from(self.last.is_some() && detached.is_none());
            return false;
        };
        let (_, since, until) = self.last.get_or_insert((id, probe.at, probe.at));
        *until = probe.at;
        if probe.at >= *since + STABLE_AFTER {
            self.early_exits = 0;
        }
        // On a timeline that the upstream left earlier, one receiver starts again and again.
        self.early_exits == 0 && self.stream_ends.1 < REJECTIONS_MIN
    }
}

impl Local {
    /// Records what `probe` shows of the receiver. A probe from before the last change of upstream
    /// does not apply to the new one.
    pub(super) fn update_receiver(&mut self, probe: &Probe) {
        let is_newer = self.run.detached_since.is_none_or(|since| probe.at > since);
        let mut detached = self.run.detached_since;
        let streams = is_newer && self.stream.receivers.observe(probe, &mut detached);
        self.run.detached_since = match streams {
            true => None,
            false => detached.or(Some(probe.at)),
        };
        // A receiver that is refused also streams briefly, but not for two probes.
        let has_lasted = self
            .run
            .probe
            .as_ref()
            .is_some_and(|before| before.streaming && before.receiver == probe.receiver);
        self.faults
            .unproven_clones
            .take_if(|_| streams && has_lasted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::{Tree, Upstream};

    fn attached_standby() -> Local {
        let mut local = Local {
            tree: Tree::Standby {
                since: Mono::ZERO,
                pinned: None,
            },
            ..Local::default()
        };
        let upstream = Upstream {
            node: "n2".into(),
            epoch: crate::Epoch(2),
            slot: String::new(),
            address: String::new(),
        };
        local.set_upstream(upstream, Mono::ZERO);
        local
    }

    fn probe_at(ms: u64, receiver: Option<u64>) -> Probe {
        Probe {
            at: Mono::from_millis(ms),
            in_recovery: true,
            streaming: receiver.is_some(),
            receiver,
            ..Probe::default()
        }
    }

    #[test]
    fn the_first_receiver_counts_at_once() {
        let mut local = attached_standby();
        local.record_probe(probe_at(10, Some(1)));
        assert_eq!(local.run.detached_since, None);
        // The same receiver process waits for the next timeline, and then continues.
        let waits = Probe {
            streaming: false,
            ..probe_at(20, Some(1))
        };
        local.record_probe(waits);
        local.record_probe(probe_at(30, Some(1)));
        assert_eq!(local.run.detached_since, None);
    }

    #[test]
    fn a_receiver_that_restarts_without_progress_does_not_count_as_streaming() {
        let mut local = attached_standby();
        for second in 1..=20 {
            let mut probe = probe_at(second * 1000, Some(1));
            probe.streaming = second % 2 == 0;
            local.update_receiver(&probe);
        }
        assert_eq!(local.run.detached_since, Some(Mono::from_millis(7000)));
        assert!(!local.stream.receivers.are_rejected());
        let mut probe = probe_at(21_000, Some(1));
        probe.received = Lsn(probe.received.0 + 1);
        local.update_receiver(&probe);
        assert_eq!(local.run.detached_since, None);
    }

    /// Regression: every probe could catch a receiver that reported "streaming", so pgha never
    /// re-cloned the replica.
    #[test]
    fn short_lived_receivers_do_not_count_as_streaming() {
        let mut local = attached_standby();
        // While a receiver streams, PostgreSQL is probed only once a second.
        for (pause, seen_each) in [(50, 150), (1005, 2010)] {
            local = attached_standby();
            for ms in (pause..20_000).step_by(pause as usize) {
                let seen = (ms % seen_each == 0).then_some(ms);
                local.record_probe(probe_at(ms, seen));
            }
            let since = local
                .run
                .detached_since
                .expect("no receiver has held, so the replica counts as detached");
            assert!(since <= Mono::from_millis(seen_each), "{since:?}");
            assert!(local.stream.receivers.are_rejected());
        }
        for ms in [20_000, 20_500, 21_000] {
            assert!(local.run.detached_since.is_some(), "at {ms}");
            local.record_probe(probe_at(ms, Some(1)));
        }
        assert_eq!(local.run.detached_since, None, "this one holds");
    }

    #[test]
    fn a_stable_receiver_counts_as_detached_from_its_exit() {
        let mut local = attached_standby();
        for ms in [10, 1010] {
            local.record_probe(probe_at(ms, Some(1)));
        }
        local.record_probe(probe_at(5000, None));
        assert_eq!(local.run.detached_since, Some(Mono::from_millis(5000)));
        local.record_probe(probe_at(5050, Some(2)));
        assert_eq!(local.run.detached_since, None, "and replaced at once");
    }
}

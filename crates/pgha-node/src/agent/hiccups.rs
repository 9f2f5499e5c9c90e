//! Records hiccups: periods in which the primary was out of contact with a quorum.

use pgha_core::decide::LeaseView;
use pgha_core::lease::{Hold, LeaseTiming};
use pgha_core::report::Hiccup;
use pgha_core::{Epoch, Mono};
use pgha_guard::clock;

use super::Agent;
use crate::context::wall_clock;

/// How many hiccups to keep. Every report includes them.
const MAX_RECENT: usize = 16;

#[derive(Default)]
pub(super) struct Hiccups {
    last_lease: LeaseView,
    /// The last contact of a primary that gave up waiting for a quorum, until there is one again.
    expired: Option<(Epoch, Mono)>,
    pub(super) recent: Vec<Hiccup>,
}

impl Agent {
    pub(super) fn record_hiccup(&mut self, timing: LeaseTiming) {
        let lease = self.local.lease;
        let before = std::mem::replace(&mut self.hiccups.last_lease, lease);
        let now = clock::now();
        if lease.hold == Hold::Over
            && matches!(before.hold, Hold::Held(_) | Hold::Lapsed)
            && let Some(deadlines) = before.deadlines.filter(|at| now >= at.expire)
        {
            self.hiccups.expired = Some((before.epoch, deadlines.hold - timing.hold_after()));
        }
        let expired = self
            .hiccups
            .expired
            .take_if(|_| self.role.borrow().quorum_fresh);
        let ended = expired.map(|(epoch, since)| (epoch, now.since(since)));
        let ended =
            ended.or_else(|| Some((lease.epoch, lease.hiccup_since(&before, timing, now)?)));
        // A primary that hangs stops renewing on purpose.
        let Some((Epoch(epoch), length)) = ended.filter(|_| !self.local.run.hung) else {
            return;
        };
        let ms = u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
        tracing::warn!(
            epoch,
            ms,
            "the primary temporarily lost contact with the quorum"
        );
        self.context.holder.gap_times.observe(length.as_secs_f64());
        let recent = &mut self.hiccups.recent;
        if recent.len() == MAX_RECENT {
            recent.remove(0);
        }
        let at = wall_clock();
        recent.push(Hiccup { at, ms, epoch });
    }
}

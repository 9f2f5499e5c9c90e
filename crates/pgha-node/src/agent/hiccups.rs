//! Records hiccups: periods in which the primary was out of contact with a quorum.

use pgha_core::decide::LeaseView;
use pgha_core::lease::LeaseTiming;
use pgha_core::report::Hiccup;
use pgha_guard::clock;

use super::Agent;
use crate::context::wall_clock;

/// How many hiccups to keep. Every report includes them.
const MAX_RECENT: usize = 16;

#[derive(Default)]
pub(super) struct Hiccups {
    last_lease: LeaseView,
    pub(super) recent: Vec<Hiccup>,
}

impl Agent {
    pub(super) fn record_hiccup(&mut self, timing: LeaseTiming) {
        let lease = self.local.lease;
        let before = std::mem::replace(&mut self.hiccups.last_lease, lease);
        // A primary that hangs stops renewing on purpose.
        let length = lease.hiccup_since(&before, timing, clock::now());
        let Some(length) = length.filter(|_| !self.local.hung) else {
            return;
        };
        let ms = u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
        let epoch = lease.epoch.0;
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

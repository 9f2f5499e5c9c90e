//! Whether a primary's commits complete. The age of the oldest wait shows what clients see, and the
//! WAL positions show whether the standbys are stuck or only behind. Locks and slow queries affect
//! neither.

use std::time::Duration;

use super::Probe;
use crate::{Lsn, Mono};

/// A longer time between two probes means that the host is overloaded or was paused.
const PROBE_GAP_MAX: Duration = Duration::from_millis(700);

/// How the position advances up to which the standbys have confirmed commits.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(in crate::decide) struct CommitWait {
    /// For how long that position has stood still behind the end of WAL. Time without a quorum does
    /// not count, because the lease deals with that.
    pub(in crate::decide) stalled_for: Duration,
    /// The same, since a standby last advanced that is still catching up.
    pub(in crate::decide) idle_for: Duration,
    /// For how long the oldest commit has waited since the primary last lacked a quorum.
    pub(in crate::decide) waited_for: Duration,
    /// When that was.
    lacked_quorum_at: Mono,
    /// A commit waits although the standbys have flushed it: its session uses `remote_apply`.
    pub(in crate::decide) awaits_replay: bool,
    /// When the stall began.
    since: Mono,
    /// The position and time of the last probe, if WAL was unconfirmed.
    pending: Option<(Option<Lsn>, Mono)>,
    /// The oldest waiting commit, a position beyond it, and when that was last not flushed.
    oldest: Option<(Mono, Lsn, Mono)>,
    /// The slots that were behind the end of WAL at the last probe.
    behind: Vec<(String, Lsn)>,
}

impl CommitWait {
    /// Since when no commit has completed. Only some sessions wait for replay.
    pub(in crate::decide) fn stalled_since(&self) -> Option<Mono> {
        (!self.awaits_replay).then_some(self.since)
    }

    /// Notes which commit waits, and up to where enough standbys have flushed.
    pub(super) fn record_waiter(&mut self, probe: &Probe, flushed: Option<Lsn>, limit: Duration) {
        self.oldest = probe
            .waiting_commit
            .map(|id| match self.oldest.filter(|it| it.0 == id) {
                Some((_, end, at)) if flushed >= Some(end) => (id, end, at),
                Some((_, end, _)) => (id, end, probe.at),
                None => (id, probe.received, probe.at),
            });
        self.awaits_replay = self.oldest.is_some_and(|(.., at)| probe.at >= at + limit);
    }

    /// Notes up to where commits are released. `None` if too few standbys are connected.
    pub(super) fn record_release(
        &mut self,
        probe: &Probe,
        released: Option<Lsn>,
        has_quorum: bool,
    ) {
        if !has_quorum {
            self.lacked_quorum_at = probe.at;
        }
        let since = probe.waiting_commit.unwrap_or(probe.at);
        self.waited_for = probe.at.since(since.max(self.lacked_quorum_at));
        let is_pending = released < Some(probe.received);
        let unmoved = self
            .pending
            .filter(|(before, _)| is_pending && released <= *before);
        self.pending = is_pending.then(|| (unmoved.map_or(released, |it| it.0), probe.at));
        let Some((_, before)) = unmoved else {
            (self.stalled_for, self.idle_for) = (Duration::ZERO, Duration::ZERO);
            self.since = probe.at;
            return;
        };
        if has_quorum {
            let elapsed = probe.at.since(before).min(PROBE_GAP_MAX);
            self.stalled_for += elapsed;
            self.idle_for += elapsed;
        }
        // A standby that is catching up has no streaming walsender yet, but moves its slot.
        let streams = |slot: &str| {
            probe
                .senders
                .iter()
                .any(|it| crate::member::slot_name(probe.timeline, &it.standby) == slot)
        };
        let slots = probe.slots.iter().filter(|it| !streams(&it.name));
        let behind =
            Vec::from_iter(slots.filter_map(|it| Some((it.name.clone(), it.restart_lsn?))));
        let has_moved =
            |(name, at): &(String, Lsn)| self.behind.iter().any(|it| it.0 == *name && it.1 < *at);
        if behind.iter().any(has_moved) {
            self.idle_for = Duration::ZERO;
        }
        self.behind = behind;
    }
}

//! What a member knows about the lease, as its holder and as a voter.

use std::time::Duration;

use crate::lease::{Deadlines, Gap, Hold, LeaseHolder, LeaseTiming};
use crate::report::ReleaseNote;
use crate::{Epoch, Lsn, Mono};

/// The longest time that connections get to recover after an outage of the network. A standby that
/// stays away must still be replaced within the time of P22.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(4);

/// The lease of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseView {
    /// The lease's epoch. `Epoch::NONE` if no lease is being acquired.
    pub epoch: Epoch,
    /// What it allows now.
    pub hold: Hold,
    /// The last deadlines, even after the lease is over.
    pub deadlines: Option<Deadlines>,
    /// See [`LeaseHolder::granted_timing`].
    pub granted_timing: Option<LeaseTiming>,
    /// When it was first held.
    pub held_since: Option<Mono>,
    /// The last time that renewals were overdue.
    pub last_gap: Option<Gap>,
}

impl Default for LeaseView {
    fn default() -> Self {
        Self {
            epoch: Epoch::NONE,
            hold: Hold::Over,
            deadlines: None,
            granted_timing: None,
            held_since: None,
            last_gap: None,
        }
    }
}

impl LeaseView {
    /// What `holder` allows at `now`. The deadlines are always finite, counted from `now` for an
    /// unlimited lease: an action that runs late must not open anything for longer, because another
    /// member may be a voter by then.
    pub fn of<M: PartialEq + Clone>(
        holder: &mut LeaseHolder<M>,
        now: Mono,
        held_since: Option<Mono>,
    ) -> Self {
        let hold = holder.hold(now);
        let ends = holder
            .is_unlimited()
            .then(|| holder.timing().deadlines(now));
        Self {
            epoch: holder.epoch(),
            hold: match (hold, ends) {
                (Hold::Held(_), Some(ends)) => Hold::Held(ends),
                (hold, _) => hold,
            },
            deadlines: ends.or_else(|| holder.deadlines()),
            granted_timing: holder.granted_timing(),
            held_since,
            last_gap: holder.last_gap(),
        }
    }

    /// Whether the lease of `epoch` is held.
    pub fn holds(&self, epoch: Epoch) -> bool {
        self.epoch == epoch && matches!(self.hold, Hold::Held(_))
    }

    /// Whether a quorum has answered in time.
    pub fn is_renewed(&self, now: Mono) -> bool {
        matches!(self.hold, Hold::Held(deadlines) if now < deadlines.hold)
    }

    /// For how long the holder was out of contact with a quorum, if that has ended since the view
    /// `before`: with a renewal, or with the news of a later epoch.
    pub fn hiccup_since(&self, before: &Self, timing: LeaseTiming, now: Mono) -> Option<Duration> {
        if self.hold == Hold::Superseded && before.hold != Hold::Superseded {
            let overdue = self.deadlines.filter(|at| now >= at.hold)?;
            return Some(now.since(overdue.hold) + timing.hold_after());
        }
        let gap = self.last_gap.filter(|gap| Some(*gap) != before.last_gap);
        gap.map(|gap| gap.length)
    }

    /// Whether the holder is out of contact with a quorum, or has only just regained it. A standby
    /// that falls behind meanwhile is not to blame. TCP's backoff can delay a connection for as
    /// long as the outage took.
    pub fn is_interrupted(&self, now: Mono) -> bool {
        let recovers = |gap: Gap| now < gap.ended + gap.length.min(RECOVERY_TIMEOUT);
        match self.hold {
            Hold::Held(deadlines) => now >= deadlines.hold || self.last_gap.is_some_and(recovers),
            Hold::Lapsed | Hold::Superseded => true,
            Hold::Collecting | Hold::Over => false,
        }
    }
}

/// What this member knows as a voter.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct LocalGrant {
    /// The epoch that the other fields are about.
    pub epoch: Epoch,
    /// When its holder counts as silent.
    pub silent_at: Option<Mono>,
    /// The release of the epoch.
    pub released: Option<ReleaseNote>,
    /// The highest flush position that the holder reported.
    pub flush_lsn: Option<Lsn>,
    /// Whether `flush_lsn` covers everything that the holder ever reported to this member.
    pub remembers: bool,
    /// Whether this member's newest grant is for the epoch.
    pub promised: bool,
}

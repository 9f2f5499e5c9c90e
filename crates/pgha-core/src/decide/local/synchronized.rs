//! Which synchronous standbys the PostgreSQL of this member waits for, and which of them keep up.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::{Probe, Sender};
use crate::sync::{Given, InForce, Shown, SyncSet, Walsender, acts_on};
use crate::{Lsn, MemberName, Mono};

/// A standby keeps up while it has flushed what the primary had this long ago. One that does not is let go of, so that
/// commits wait for it no longer.
const BEHIND_MAX: Duration = Duration::from_millis(700);
/// A standby whose walsender had to begin anew has so long to come back. If it counted as lost at once, commits would go on
/// without it, and the change back would end its walsender again, without an end.
const RECONNECT_MAX: Duration = Duration::from_secs(1);

/// Which synchronous standbys the running PostgreSQL waits for, and how far they are.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Synchronized {
    /// The sets that it was given, oldest first.
    pub(in crate::decide) given: Vec<Given<MemberName>>,
    /// When the newest was given.
    pub(in crate::decide) given_at: Mono,
    /// PostgreSQL reads another set, or failed to: which one it acts on is unknown.
    pub(in crate::decide) is_changing: bool,
    /// Whether its backends wait at all: it was started so, or its checkpointer has read the file since.
    pub(in crate::decide) waits: bool,
    /// The end of its WAL when it was first seen to take writes.
    pub(in crate::decide) begun_at: Option<Lsn>,
    /// Whether all of it acted on the newest set at the last look.
    pub(in crate::decide) acted: bool,
    /// The end of its WAL, read after that.
    pub(in crate::decide) written: Option<Lsn>,
    /// Where its WAL ended lately, oldest first.
    ends: VecDeque<(Mono, Lsn)>,
    /// The standbys that keep up.
    pub(in crate::decide) caught_up: BTreeSet<MemberName>,
    /// Those whose walsenders this member has ended, and until when they may be away.
    reconnecting: (BTreeSet<MemberName>, Mono),
    /// See [`crate::report::Standbys::unconfirmed`].
    pub unconfirmed: u64,
}

impl Synchronized {
    /// PostgreSQL starts with this set. Its backends wait where the file has any name.
    pub fn starts(&mut self, set: SyncSet<MemberName>, waits: bool) {
        let at = i64::MIN;
        *self = Self {
            given: vec![Given { set, at }],
            waits,
            ..Self::default()
        };
    }

    /// PostgreSQL is about to read another set, and may act on it at any time from now on.
    pub fn changes(&mut self) {
        self.is_changing = true;
    }

    /// PostgreSQL has read this set: its postmaster `at` the latest, by PostgreSQL's clock. `barrier`
    /// says that its checkpointer has read it too.
    pub fn has_read(&mut self, set: SyncSet<MemberName>, at: i64, barrier: bool, now: Mono) {
        if self.given.is_empty() {
            self.starts(SyncSet::empty(), false);
        }
        // With an empty list the checkpointer tells backends not to wait, whenever it reads that.
        self.waits = set.confirmations() > 0 && (self.waits || barrier);
        self.given.push(Given { set, at });
        self.given_at = now;
        self.is_changing = false;
        self.acted = false;
        self.written = None;
    }

    /// The walsenders of these standbys end, to begin anew.
    pub fn reconnects(&mut self, standbys: &[MemberName], now: Mono) {
        let kept = standbys.iter().filter(|name| self.caught_up.contains(name));
        self.reconnecting = (kept.cloned().collect(), now + RECONNECT_MAX);
    }

    /// What it acts on, or will.
    fn newest(&self) -> SyncSet<MemberName> {
        let newest = self.given.last().map(|given| given.set.clone());
        newest.unwrap_or_else(SyncSet::empty)
    }

    /// Whether commits wait for exactly this set. After a promotion they wait for a name that no standby has, until
    /// PostgreSQL has read the set, also where that is empty.
    pub(in crate::decide) fn waits_for(&self, set: &SyncSet<MemberName>) -> bool {
        !self.is_changing && self.newest() == *set && self.waits == (set.confirmations() > 0)
    }

    pub(in crate::decide) fn walsenders<'a>(
        &'a self,
        probe: &'a Probe,
    ) -> Vec<Walsender<'a, MemberName>> {
        let walsender = |sender: &'a Sender| {
            let shown = Shown {
                standby: &sender.standby,
                priority: sender.priority,
                since: sender.since,
            };
            Some(Walsender {
                standby: &sender.standby,
                set: acts_on(&self.given, &shown)?,
                flushed: sender.flushed,
            })
        };
        probe.senders.iter().filter_map(walsender).collect()
    }

    /// The set that the checkpointer has certainly read.
    pub(in crate::decide) fn checkpointer(&self) -> SyncSet<MemberName> {
        match self.newest() {
            newest if self.waits || newest.confirmations() == 0 => newest,
            _ => SyncSet::empty(),
        }
    }

    /// A primary answered. While its own contact `is_interrupted`, no standby loses its place.
    pub(super) fn sees(&mut self, probe: &Probe, is_interrupted: bool, latency: Duration) {
        self.begun_at.get_or_insert(probe.received);
        self.ends.push_back((probe.at, probe.received));
        while let Some((at, _)) = self.ends.get(1)
            && probe.at.since(*at) >= BEHIND_MAX + latency
        {
            self.ends.pop_front();
        }
        let least = self.ends.front().map_or(Lsn::ZERO, |(_, end)| *end);
        let keeps_up = |sender: &&Sender| sender.flushed >= least;
        let level = probe.senders.iter().filter(keeps_up);
        if !is_interrupted {
            self.caught_up.clear();
        }
        self.caught_up
            .extend(level.map(|sender| sender.standby.clone()));
        let (reconnecting, until) = &self.reconnecting;
        if probe.at < *until + latency * 2 {
            let is_there = |name: &&MemberName| probe.senders.iter().any(|s| s.standby == **name);
            let away = reconnecting.iter().filter(|name| !is_there(name));
            self.caught_up.extend(away.cloned());
        }
        if self.given.is_empty() {
            return;
        }
        let newest = InForce::settled(self.newest());
        let acts = newest.is_acted_on(&self.walsenders(probe), &self.checkpointer());
        // The position in an answer was read before the walsenders in it.
        if acts && self.acted && self.written.is_none() {
            self.written = Some(probe.received);
        }
        self.acted = acts;
        if acts {
            // No walsender can act on an older set any more. In months of use there are many.
            let past = self.given.len().saturating_sub(2);
            self.given.drain(..past);
        }
    }

    /// The standbys whose walsenders may act on an older set, and will not show when they do not any more.
    pub(in crate::decide) fn unproven(&self, probe: &Probe) -> Vec<MemberName> {
        let newest = self.newest();
        let walsenders = self.walsenders(probe);
        let stale = walsenders.iter().filter(|one| *one.set != newest);
        stale.map(|one| one.standby.clone()).collect()
    }
}

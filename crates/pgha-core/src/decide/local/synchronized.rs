//! Which synchronous standbys the PostgreSQL of this member waits for, and which of them keep up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::commit_wait::CommitWait;
use super::{LeaseView, Probe, Sender};
use crate::sync::{
    InForce, LoadedSet, SyncSet, Walsender, WalsenderStatus, effective_set, released_by,
};
use crate::{Lsn, MemberName, Mono};

/// A standby is caught up while it has flushed what the primary had this long ago. Otherwise it is
/// removed from the set, so that commits stop waiting for it.
pub(in crate::decide) const STANDBY_LAG_MAX: Duration = Duration::from_millis(700);
/// A standby that is behind counts as stalled once it has flushed nothing for this long.
const STANDBY_STALL_MAX: Duration = Duration::from_secs(3);
/// How long a standby has to reconnect after its walsender was restarted. If it counted as lost at
/// once, it would be removed from the set, and adding it back would restart its walsender again,
/// endlessly.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A standby that streams is probed this often.
const NOTICE_TIME: Duration = Duration::from_secs(1);

/// Which synchronous standbys the running PostgreSQL waits for, and how far they are.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Synchronized {
    /// The sets that PostgreSQL has loaded, oldest first.
    pub(in crate::decide) loaded: Vec<LoadedSet<MemberName>>,
    /// When the newest set was loaded.
    pub(in crate::decide) loaded_at: Mono,
    /// A reload is in progress or has failed, so the set in effect is unknown.
    pub(in crate::decide) is_changing: bool,
    /// See [`crate::report::Standbys::is_overridden`].
    pub(in crate::decide) is_overridden: bool,
    /// Whether backends wait at all: PostgreSQL started with a set, or its checkpointer has
    /// reloaded one since.
    pub(in crate::decide) waits: bool,
    /// The end of its WAL when it was first seen to take writes.
    pub(in crate::decide) begun_at: Option<Lsn>,
    /// Whether all processes had applied the newest set at the last probe.
    pub(in crate::decide) applied: bool,
    /// The end of WAL, read after all processes had applied the newest set.
    pub(in crate::decide) written: Option<Lsn>,
    /// Recent samples of the end of WAL, oldest first.
    recent_lsns: VecDeque<(Mono, Lsn)>,
    /// The standbys that keep up.
    pub(in crate::decide) caught_up: BTreeSet<MemberName>,
    /// How far each connected standby has flushed, and when it last advanced or had all WAL.
    progress: BTreeMap<MemberName, (Lsn, Mono)>,
    /// How far each listed standby had flushed before it streamed, and when it connected or advanced.
    attaching: BTreeMap<MemberName, (Option<Lsn>, Mono)>,
    /// The standbys whose replay has held up a commit, and has not caught up since.
    slow_to_replay: BTreeSet<MemberName>,
    /// Whether commits complete.
    pub(in crate::decide) wait: CommitWait,
    /// When a commit last stopped waiting for standbys.
    pub confirmed_at: Mono,
    /// The standbys whose walsenders this member terminated, and their deadline to reconnect.
    reconnecting: (BTreeSet<MemberName>, Mono),
    /// See [`crate::report::Standbys::synchronous_commit`].
    pub synchronous_commit: Option<String>,
    /// See [`crate::report::Standbys::opted_out`].
    pub opted_out: Option<String>,
}

impl Synchronized {
    /// Records that PostgreSQL starts with this set. Backends wait if the file lists any name.
    pub fn record_start(&mut self, set: SyncSet<MemberName>, waits: bool) {
        let at = i64::MIN;
        *self = Self {
            loaded: vec![LoadedSet { set, at }],
            waits,
            ..Self::default()
        };
    }

    /// Records that PostgreSQL is about to reload, and may apply another set at any time.
    pub fn begin_change(&mut self) {
        self.is_changing = true;
    }

    /// Records that the postmaster loaded this set no later than `at`, by PostgreSQL's clock.
    /// `barrier` means that the checkpointer has loaded it too.
    pub fn record_reload(&mut self, set: SyncSet<MemberName>, at: i64, barrier: bool, now: Mono) {
        if self.loaded.is_empty() {
            self.record_start(SyncSet::empty(), false);
        }
        // Whenever the checkpointer loads an empty list, backends stop waiting.
        self.waits = set.confirmations() > 0 && (self.waits || barrier);
        self.loaded.push(LoadedSet { set, at });
        self.loaded_at = now;
        self.is_changing = false;
        self.applied = false;
        self.written = None;
    }

    /// Records that PostgreSQL runs with an unknown set, which counts as the empty one. pgha's own
    /// has to be loaded again, by the checkpointer too.
    fn record_override(&mut self, now: Mono) {
        let at = self.loaded.last().map_or(i64::MIN, |loaded| loaded.at);
        self.record_reload(SyncSet::empty(), at, false, now);
        (self.is_changing, self.is_overridden) = (true, true);
    }

    /// Records that the walsenders of these standbys are being restarted.
    pub fn record_reconnect(&mut self, standbys: &[MemberName], now: Mono) {
        let kept = standbys.iter().filter(|name| self.caught_up.contains(name));
        self.reconnecting = (kept.cloned().collect(), now + RECONNECT_TIMEOUT);
    }

    /// The standbys that stream, and have had time to notice if their walsender was restarted.
    pub(in crate::decide) fn connected(&self, probe: &Probe) -> BTreeSet<MemberName> {
        let (restarted, until) = &self.reconnecting;
        let is_recent = |name| restarted.contains(name) && probe.at < *until + NOTICE_TIME;
        let names = probe.senders.iter().map(|it| &it.standby);
        names.filter(|name| !is_recent(*name)).cloned().collect()
    }

    /// The set that is in effect, or soon will be.
    fn newest(&self) -> SyncSet<MemberName> {
        let newest = self.loaded.last().map(|loaded| loaded.set.clone());
        newest.unwrap_or_else(SyncSet::empty)
    }

    /// Whether commits wait for exactly this set. After a promotion they wait for a name that no
    /// standby has, until PostgreSQL has read the set, also where that is empty.
    pub(in crate::decide) fn waits_for(&self, set: &SyncSet<MemberName>) -> bool {
        !self.is_changing && self.newest() == *set && self.waits == (set.confirmations() > 0)
    }

    pub(in crate::decide) fn walsenders<'a>(
        &'a self,
        probe: &'a Probe,
    ) -> Vec<Walsender<'a, MemberName>> {
        let walsender = |sender: &'a Sender| {
            let status = WalsenderStatus {
                standby: &sender.standby,
                priority: sender.priority,
                since: sender.since,
            };
            Some(Walsender {
                standby: &sender.standby,
                set: effective_set(&self.loaded, &status)?,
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

    /// Records a probe of the primary. While its own contact is interrupted, no standby loses its
    /// caught-up status.
    pub(super) fn record_probe(&mut self, probe: &Probe, lease: &LeaseView, latency: Duration) {
        if probe.overrides_standbys && !(self.is_changing && self.is_overridden) {
            self.record_override(probe.at);
        }
        let is_interrupted = lease.is_interrupted(probe.at);
        self.record_wait(probe, lease, latency);
        self.begun_at.get_or_insert(probe.received);
        self.record_progress(probe, is_interrupted);
        self.recent_lsns.push_back((probe.at, probe.received));
        while let Some((at, _)) = self.recent_lsns.get(1)
            && probe.at.since(*at) >= STANDBY_LAG_MAX + latency
        {
            self.recent_lsns.pop_front();
        }
        let least = self.recent_lsns.front().map_or(Lsn::ZERO, |(_, end)| *end);
        for sender in &probe.senders {
            // A receiver never replays, so it is left out only while a commit waits for that.
            let is_excused = sender.replayed == Lsn::ZERO && !self.wait.awaits_replay;
            if sender.replayed >= least || is_excused {
                self.slow_to_replay.remove(&sender.standby);
            } else if self.wait.awaits_replay {
                self.slow_to_replay.insert(sender.standby.clone());
            }
        }
        let keeps_up =
            |it: &&Sender| it.flushed >= least && !self.slow_to_replay.contains(&it.standby);
        let current = probe.senders.iter().filter(keeps_up);
        if !is_interrupted {
            self.caught_up.clear();
        }
        self.caught_up
            .extend(current.map(|sender| sender.standby.clone()));
        let (reconnecting, until) = &self.reconnecting;
        if probe.at < *until + latency * 2 {
            let is_there = |name: &&MemberName| probe.senders.iter().any(|s| s.standby == **name);
            let away = reconnecting.iter().filter(|name| !is_there(name));
            self.caught_up.extend(away.cloned());
        }
        if self.loaded.is_empty() {
            return;
        }
        let newest = InForce::settled(self.newest());
        let acts = newest.is_applied(&self.walsenders(probe), &self.checkpointer());
        // A probe reads the LSN before it reads the walsenders.
        if acts && self.applied && self.written.is_none() {
            self.written = Some(probe.received);
        }
        self.applied = acts;
        if self.is_overridden && !self.is_changing {
            let (walsenders, checkpointer) = (self.walsenders(probe), self.checkpointer());
            let is_done = |written| newest.is_done(&walsenders, &checkpointer, written);
            self.is_overridden = !self.written.is_some_and(is_done);
        }
        if acts {
            // No walsender can use an older set any more, and they would pile up over months.
            let past = self.loaded.len().saturating_sub(2);
            self.loaded.drain(..past);
        }
    }

    fn record_wait(&mut self, probe: &Probe, lease: &LeaseView, latency: Duration) {
        let set = self.newest();
        let released = |by_replay: bool| {
            if set.confirmations() == 0 {
                return Some(probe.received);
            }
            let senders = Vec::from_iter(probe.senders.iter().map(|it| Walsender {
                standby: &it.standby,
                set: &set,
                flushed: it.position(by_replay),
            }));
            (0..senders.len())
                .filter_map(|it| released_by(it, &senders))
                .max()
        };
        self.wait
            .record_waiter(probe, released(false), STANDBY_LAG_MAX + latency);
        self.wait.record_release(
            probe,
            released(self.wait.awaits_replay),
            lease.is_renewed(probe.at),
        );
    }

    fn record_progress(&mut self, probe: &Probe, is_interrupted: bool) {
        let progress = |sender: &Sender| {
            let position = sender.position(self.wait.awaits_replay);
            let is_awaited = position < probe.received && !is_interrupted;
            let before = self.progress.get(&sender.standby).copied();
            let unchanged = before.filter(|(known, _)| is_awaited && *known == position);
            (
                sender.standby.clone(),
                unchanged.unwrap_or((position, probe.at)),
            )
        };
        let set = self.newest();
        for (name, flushed) in probe.attaching.iter().filter(|it| set.lists(&it.0)) {
            // Connecting again is no progress.
            let known = self
                .attaching
                .entry(name.clone())
                .or_insert((None, probe.at));
            if flushed.is_some() && *flushed != known.0 {
                *known = (*flushed, probe.at);
            }
        }
        self.progress = probe.senders.iter().map(progress).collect();
    }

    /// Whether `standby` is connected and not stalled, however far behind it is.
    pub(in crate::decide) fn is_advancing(
        &self,
        standby: &MemberName,
        probe: &Probe,
        latency: Duration,
    ) -> bool {
        let progress = self.progress.get(standby);
        progress.is_some_and(|(_, at)| probe.at < *at + STANDBY_STALL_MAX + latency)
    }

    /// Whether `standby` does not stream yet, but has recently connected or flushed more.
    pub(in crate::decide) fn is_attaching(
        &self,
        standby: &MemberName,
        probe: &Probe,
        latency: Duration,
    ) -> bool {
        let progress = self.attaching.get(standby);
        progress.is_some_and(|(_, at)| probe.at < *at + STANDBY_STALL_MAX + latency)
    }

    /// The standbys whose walsenders may still use an older set, and whose status will not show
    /// when that changes.
    pub(in crate::decide) fn unproven(&self, probe: &Probe) -> Vec<MemberName> {
        let newest = self.newest();
        let walsenders = self.walsenders(probe);
        let stale = walsenders.iter().filter(|one| *one.set != newest);
        stale.map(|one| one.standby.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receiver_returns_after_a_commit_has_waited_for_replay() {
        let mut local = Synchronized::default();
        for (second, waiting_commit, keeps_up) in
            [(1, Some(7), true), (2, Some(7), false), (3, None, true)]
        {
            let receiver = Sender {
                standby: "receive".into(),
                flushed: Lsn(8),
                ..Sender::default()
            };
            let probe = Probe {
                at: Mono::from_millis(second * 1000),
                received: Lsn(8),
                senders: vec![receiver],
                waiting_commit: waiting_commit.map(Mono::from_millis),
                ..Probe::default()
            };
            local.record_probe(&probe, &LeaseView::default(), Duration::ZERO);
            assert_eq!(
                local.caught_up.len(),
                usize::from(keeps_up),
                "at {second} s"
            );
        }
    }
}

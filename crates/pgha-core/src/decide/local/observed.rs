//! Applies events to a member's view of its own node. The daemon and the simulator change [`Local`]
//! only through these functions, so that the facts mean the same to both.

use std::time::Duration;

use super::{
    Data, Failures, LastRun, Local, ObservedSource, Probe, Receivers, Releasable, Run, StopMode,
    Synchronized, Tree, Upstream,
};
use crate::decide::timers::STARTUP_TIMEOUT;
use crate::free_space::FreeSpace;
use crate::operation::{Maintenance, RequestState, SlotMade};
use crate::report::Fetch;
use crate::{Epoch, Lsn, MemberName, Mono, TimelineId};

/// If PostgreSQL is still a standby this long after `standby.signal` was removed, the removal was
/// no promotion.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);
/// New WAL is dated at most this long after the previous probe, because a frozen sidecar notices
/// it late.
const WAL_DELAY: Duration = Duration::from_millis(200);

impl Local {
    /// Records that this process is starting PostgreSQL as `tree`.
    pub fn record_start(&mut self, tree: Tree) {
        self.requests.end(Maintenance::Restart, RequestState::Done);
        self.record_tree(tree);
    }

    fn record_tree(&mut self, tree: Tree) {
        match tree {
            Tree::Primary { epoch, .. } => {
                self.requests.end_for_promotion();
                self.epochs.served = Some(epoch);
                self.wal.settled = None;
            }
            Tree::Standby { since, .. } if !self.slots.copies.ready.is_empty() => {
                self.slots.copies.restarted =
                    Some((since, std::mem::take(&mut self.slots.copies.ready)));
            }
            Tree::Standby { .. } | Tree::Unknown | Tree::Empty => {}
        }
        self.tree = tree;
        self.run = Run {
            starting: true,
            ..Run::default()
        };
        self.last_run = LastRun {
            history_at_start: self.stream.history_seen,
            ..LastRun::default()
        };
        self.synchronous = Synchronized::default();
    }

    /// Takes over a standby that an earlier sidecar started at `since`. Its upstream is unknown, so
    /// its receiver is stopped before its end of WAL is reported (P4). Its WAL is unknown too, so
    /// its lineage is checked before it follows a primary (P7).
    pub fn adopt_standby(&mut self, since: Mono) {
        self.record_tree(Tree::Standby {
            since,
            pinned: None,
        });
        self.confirm_start();
        self.wal.settled = None;
        self.wal.unreplayed = None;
    }

    /// The guard has begun the start: from now on there is a process to stop.
    pub fn confirm_start(&mut self) {
        self.run.starting = false;
    }

    /// The guard treats the running standby as the primary of `epoch` from now on.
    pub fn assume_primary(&mut self, epoch: Epoch, now: Mono) {
        self.epochs.served = Some(epoch);
        self.requests.end_for_promotion();
        self.tree = Tree::Primary { epoch, since: now };
    }

    /// Records a stop request. Returns false if one at least as forceful was already made, or
    /// during a start: the request would overtake the start and have no effect, yet count as made.
    pub fn request_stop(&mut self, mode: StopMode, now: Mono) -> bool {
        if self.run.starting {
            return false;
        }
        if self
            .run
            .stopping
            .is_some_and(|(requested, _)| requested >= mode)
        {
            return false;
        }
        if self.run.stopping.is_none() {
            self.faults.down_for_logins = self.health.login_problem().is_some();
            if self.faults.down_for_logins && matches!(self.tree, Tree::Standby { .. }) {
                self.faults.restarted_for_logins = Some(now);
            }
        }
        self.run.stopping = Some((mode, now));
        self.run.is_stop_delayed = false;
        self.last_run.had_time_to_answer = self.has_had_time_to_answer(now);
        true
    }

    /// Whether the standby has run long enough to be inspected. This stays true after it stops, or
    /// a standby that accepts no sessions would be started and stopped forever.
    pub(in crate::decide) fn has_had_time_to_answer(&self, now: Mono) -> bool {
        match self.tree {
            Tree::Standby { since, .. } => now >= since + STARTUP_TIMEOUT,
            Tree::Unknown | Tree::Empty | Tree::Primary { .. } => self.last_run.had_time_to_answer,
        }
    }

    /// The receiver is being pointed to `upstream`, so an earlier `settled` is void.
    pub fn set_upstream(&mut self, upstream: Upstream, now: Mono) {
        self.invalidate_slot_copies(&upstream, now);
        self.forget_unreached_timelines();
        self.stream.followed = upstream.epoch;
        self.run.upstream = Some(upstream);
        self.last_run.lineage_checked = true;
        self.run.detached_since = Some(now);
        self.stream.receivers = Receivers::default();
        self.wal.settled = None;
    }

    /// Records that the receiver could not be pointed at `upstream`. It may be running anyway, so
    /// it is stopped before the data is used for anything else.
    pub fn record_follow_failure(&mut self, upstream: &Upstream) {
        if self.run.upstream.as_ref() == Some(upstream) {
            self.run.upstream = None;
            self.run.detached_since = None;
            self.wal.settled = None;
        }
    }

    /// Records a successful probe of PostgreSQL.
    pub fn record_probe(&mut self, mut probe: Probe) {
        if !matches!(self.tree, Tree::Standby { .. } | Tree::Primary { .. }) {
            return;
        }
        if self.run.upstream.is_some() {
            self.update_receiver(&probe);
        }
        self.faults.failing_since = None;
        self.update_health(&probe);
        self.faults.abandoned_record.record_probe(&probe);
        if probe.is_delayed {
            self.stream.delayed_at = Some(probe.at);
        }
        self.faults.start = Failures::default();
        // PostgreSQL answers only once its data is consistent.
        self.wal.rewound = None;
        let promoted = |since| probe.at < since + PROMOTION_TIMEOUT;
        self.last_run.left_recovery = self.last_run.left_recovery.filter(|since| promoted(*since));
        if !probe.in_recovery && matches!(self.tree, Tree::Standby { .. }) {
            // PostgreSQL was promoted manually, and has written since its data was read (P7).
            self.wal.settled = None;
        }
        if !probe.in_recovery {
            self.synchronous
                .record_probe(&probe, &self.lease, self.host.latency);
        }
        let before = self.run.probe.as_ref();
        if before.is_none_or(|it| it.received < probe.received) {
            self.wal.advanced_at = before.map_or(probe.at, |it| probe.at.min(it.at + WAL_DELAY));
        }
        // A standby's feedback moves its slot back, even to WAL that has been removed.
        for slot in probe.slots.iter_mut().filter(|it| it.restart_lsn.is_some()) {
            let before = self
                .run
                .probe
                .iter()
                .flat_map(|it| &it.slots)
                .find(|it| it.name == slot.name);
            slot.restart_lsn = slot.restart_lsn.max(before.and_then(|it| it.restart_lsn));
        }
        self.run.probe = Some(probe);
    }

    /// Records a sign of a crash. A large server takes seconds to exit, and commits nothing meanwhile.
    pub fn record_failure(&mut self, at: Mono) {
        self.faults.failing_since =
            Some(self.faults.failing_since.map_or(at, |since| since.min(at)));
    }

    fn update_health(&mut self, probe: &Probe) {
        if let Tree::Standby { since, .. } | Tree::Primary { since, .. } = self.tree
            && self.run.stopping.is_none()
            && self.health.has_tested_logins(since, probe.at)
        {
            self.faults.down_for_logins = false;
        }
        // On a full disk WAL writers wait for space on purpose.
        let is_awaited = probe.awaits_flush && self.host.free_space.is_enough();
        self.health
            .record_wal_flush(probe.received, is_awaited, probe.at);
        let before = self.run.probe.as_ref().map(|before| before.replayed);
        if probe.in_recovery && Some(probe.replayed) > before {
            self.health.record_progress(None, probe.at);
        }
        self.stream.history_seen = self
            .stream
            .history_seen
            .max(probe.history_ahead.unwrap_or_default());
    }

    /// `standby.signal` of the running standby is gone. In a promotion PostgreSQL removes that file
    /// before it takes writes, and shows only later that it is no standby. So readers are refused
    /// until it is known what it became.
    pub fn record_recovery_exit(&mut self, now: Mono) {
        if matches!(self.tree, Tree::Standby { .. }) {
            self.last_run.left_recovery.get_or_insert(now);
        }
    }

    /// Whether PostgreSQL's exit counts as a failed start: it never answered, or it was a standby
    /// that exited early. A requested stop does not count.
    pub fn has_failed_to_start(&self, now: Mono) -> bool {
        let (since, is_standby) = match &self.tree {
            Tree::Standby { since, .. } => (*since, true),
            Tree::Primary { since, .. } => (*since, false),
            Tree::Unknown | Tree::Empty => return false,
        };
        let ended_soon = is_standby && now.since(since) < STARTUP_TIMEOUT;
        self.run.stopping.is_none() && (self.run.probe.is_none() || ended_soon)
    }

    /// Records that PostgreSQL failed to start, or exited at once.
    pub fn record_start_failure(&mut self, detail: String, now: Mono) {
        self.faults.start = Failures {
            unrelated_to_data: self.faults.start.unrelated_to_data,
            count: self.faults.start.count + 1,
            at: now,
            detail,
        };
    }

    /// PostgreSQL failed to start before it reached its data, so the data is not the cause.
    pub fn record_start_blocked(&mut self, why: String) {
        self.faults.start.unrelated_to_data = true;
        self.faults.start.detail = why;
    }

    /// No process of the tree will run again, and the data directory has to be read again.
    pub fn record_exit(&mut self) {
        if matches!(self.tree, Tree::Primary { .. }) {
            self.wal.settled = None;
            // A restart in place may be the only repair, so the election must not pass it over.
            self.faults.down_for_logins = false;
        }
        self.last_run.left_stopped = self.run.stopping.is_none() && self.tree != Tree::Unknown;
        self.tree = Tree::Empty;
        self.data = Data::Unknown;
        self.run = Run::default();
        self.health.forget_postgres();
        self.faults.abandoned_record.record_exit();
    }

    /// No process of an epoch's tree will run again, and the secret of that epoch is at hand.
    pub fn set_releasable(&mut self, releasable: Releasable) {
        self.epochs.releasable = Some(releasable);
    }

    /// The release of `epoch` is on its way: this process never collects that lease again.
    pub fn record_release(&mut self, epoch: Epoch) {
        self.epochs.releasable = None;
        self.epochs.resigned = self.epochs.resigned.max(epoch);
    }

    /// The data directory was read, with no PostgreSQL running on it.
    pub fn set_data(&mut self, data: Data) {
        if self.data_replacement_job().is_some() {
            // `data` was read before the job began, or while the job ran.
            return;
        }
        if let Data::Cluster(cluster) = &data
            && cluster.was_primary
        {
            // A manual promotion may have gone unnoticed (P7).
            self.wal.settled = None;
            self.slots.copies.own = true;
        }
        if let Data::Cluster(cluster) = &data
            && self.run.probe.is_none()
        {
            // An earlier process of this member rewound the data. Without an upstream it would
            // never become consistent.
            self.wal.rewound = cluster.rewound.or(self.wal.rewound);
        }
        self.data = data;
    }

    /// Records the declared logical slots that this primary created.
    pub fn record_created_slots(&mut self, made: Vec<SlotMade>) {
        let by_name = made.into_iter().map(|made| (made.slot.clone(), made));
        self.run.slots_made.extend(by_name);
    }

    /// On the primary, allows only `name` to clone from now on.
    pub fn set_clone_turn(&mut self, name: Option<MemberName>, now: Mono) {
        self.epochs.clone_turn = name.map(|name| (name, now));
    }

    /// On the Raft leader, asks a member to fetch WAL.
    pub fn request_fetch(&mut self, fetch: Fetch, now: Mono) {
        self.leader.fetch = Some((fetch, now));
    }

    /// Records the source's answer, or the error.
    pub fn record_source(&mut self, answer: Result<ObservedSource, String>) {
        match answer {
            Ok(seen) => (self.stream.source, self.stream.source_error) = (Some(seen), None),
            Err(why) => self.stream.source_error = Some(why),
        }
    }

    /// Forgets the source, after it was removed or changed.
    pub fn clear_source(&mut self) {
        (self.stream.source, self.stream.source_error) = (None, None);
    }

    /// Records whether the running PostgreSQL has exceeded its response timeout.
    pub fn set_hung(&mut self, hung: bool) {
        let hung = hung || self.run.abandoned.is_some();
        self.run.hung = hung && matches!(self.tree, Tree::Standby { .. } | Tree::Primary { .. });
    }

    /// Carries out [`crate::decide::Action::Abandon`]: PostgreSQL counts as hung until it has exited,
    /// even if its disk comes back.
    pub fn abandon(&mut self) {
        if matches!(self.tree, Tree::Primary { .. }) {
            self.run.abandoned = self.health.disk_problem().map(str::to_owned);
            self.set_hung(self.run.hung);
        }
    }

    /// Why the primary is being stopped, if an impairment is the cause.
    pub fn health_cause(&self) -> Option<String> {
        let step = self.epochs.stepped_down;
        let step = step.filter(|step| self.epochs.served == Some(step.epoch));
        let cause = step.map(|step| step.impairment.cause().into());
        self.run.abandoned.clone().or(cause)
    }

    /// Records a measurement of the disks.
    pub fn set_free_space(
        &mut self,
        free_space: FreeSpace,
        absent_wal_max: Option<u64>,
        now: Mono,
    ) {
        if self.host.free_space != free_space {
            (self.host.free_space, self.host.free_space_since) = (free_space, now);
        }
        self.host.absent_wal_max = absent_wal_max;
    }

    /// The data directory of the running PostgreSQL is gone.
    pub fn record_data_removed(&mut self) {
        self.last_run.data_removed =
            matches!(self.tree, Tree::Standby { .. } | Tree::Primary { .. });
    }

    /// The WAL files of the primary that ran here last end at `end`.
    pub fn record_wal_end(&mut self, timeline: TimelineId, end: Lsn) {
        let will_report = matches!(self.data, Data::Cluster(_)) && self.faults.start.count == 0;
        if !will_report {
            // Keep the furthest position: a clone that does not start shows nothing of the data
            // before it.
            self.wal.lost_wal_end = self.wal.lost_wal_end.max(Some((timeline, end)));
        }
    }
}

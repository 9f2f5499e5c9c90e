//! Health checks: whether clients can log in and commit, and whether recovery advances
//! (decision 0048).
//!
//! Time in which the sidecar did not run, or PostgreSQL was suspended, does not count towards any
//! timeout.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Lsn, Mono};

/// The agent ticks at least once a second. After a longer gap the sidecar was paused.
const TICK_GAP_MAX: Duration = Duration::from_millis(1500);
/// More than fit into `primary_hang_ms`.
const INTERRUPTIONS_MAX: usize = 64;
/// A start or a shutdown of PostgreSQL flushes about this many files, one after the other.
const FLUSHES: u32 = 30;
/// A longer flush was a stall, and does not predict the next one.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(2);

/// The state of the disks that hold PostgreSQL's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskState {
    /// Not measured: PostgreSQL does not run.
    #[default]
    Unknown,
    /// Every write of the last `primary_hang_ms` was flushed within half of that time.
    Working,
    /// Neither working nor hung. A stall of all members begins and ends in this state, so it causes
    /// no failover.
    Unsteady,
    /// I/O has not completed for `primary_hang_ms`.
    Hung,
}

/// The state of the test writes to PostgreSQL's disks.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct DiskIo {
    /// How long the slowest write of the last round took. `None` if none is made, or one failed.
    pub flushed_in: Option<Duration>,
    /// When the pending write began, and the problem to report if it stays pending.
    pub pending: Option<(Mono, String)>,
}

/// The part of [`Health`] that other members see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthReport {
    /// Its disks.
    #[serde(deserialize_with = "crate::report::known_word")]
    pub disk: DiskState,
    /// The last test login failed with a system error, or a replica was restarted for that and is
    /// not tested yet.
    pub logins_fail: bool,
    /// It is becoming primary or handing over, and has made progress within the time allowed.
    pub advances: bool,
    /// A write to its Raft store is overdue, so it can neither vote nor follow the log.
    #[serde(skip_serializing_if = "crate::member::is_false")]
    pub store_stalls: bool,
    /// A probe of its PostgreSQL or a flush of its disk is overdue.
    #[serde(skip_serializing_if = "crate::member::is_false")]
    pub is_late: bool,
    /// A query blocks its WAL replay.
    #[serde(skip_serializing_if = "crate::member::is_false")]
    pub replay_blocked: bool,
}

/// The first and the last of consecutive observations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Streak {
    first: Mono,
    last: Mono,
}

impl Streak {
    fn extend(before: Option<Self>, last: Mono) -> Self {
        let first = before.map_or(last, |streak| streak.first);
        Self { first, last }
    }

    fn length(self) -> Duration {
        self.last.since(self.first)
    }
}

/// What a member has measured of its disks, its logins and its recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// `primary_hang_ms`.
    timeout: Duration,
    last_tick: Option<Mono>,
    /// The latest pauses and suspensions, oldest first.
    interruptions: VecDeque<Streak>,
    flush_time: Duration,
    /// For how long the test write has been pending.
    io_pending: Duration,
    disk: DiskState,
    /// Set while the disk is hung.
    disk_problem: Option<String>,
    unsteady_until: Mono,
    /// When a stalled disk or failing logins last explained that PostgreSQL does not answer.
    explained_at: Mono,
    /// Set while processes wait for a WAL flush, with the LSN at which flushing is stuck.
    wal_waits: Option<(Streak, Lsn)>,
    /// Logins fail, most recently with this error.
    logins: Option<(Streak, String)>,
    /// When recovery last advanced, and what it did if the replay position does not show that.
    progress: Option<(Mono, Option<String>)>,
}

impl Default for Health {
    fn default() -> Self {
        Self::new(Duration::from_secs(10))
    }
}

impl Health {
    /// `timeout` is `primary_hang_ms`.
    pub const fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            last_tick: None,
            interruptions: VecDeque::new(),
            flush_time: Duration::ZERO,
            io_pending: Duration::ZERO,
            disk: DiskState::Unknown,
            disk_problem: None,
            unsteady_until: Mono::ZERO,
            explained_at: Mono::ZERO,
            wal_waits: None,
            logins: None,
            progress: None,
        }
    }

    /// The time between two tests. A member notices a shared fault before the primary acts on it.
    pub fn interval(timeout: Duration) -> Duration {
        (timeout / 5).min(Duration::from_secs(2))
    }

    /// Evaluates the observations so far. Call this before each decision.
    pub fn tick(&mut self, now: Mono, suspended: bool, io: &DiskIo) {
        let before = self.last_tick.replace(now).unwrap_or(now);
        if now > before + TICK_GAP_MAX || suspended {
            match self.interruptions.back_mut() {
                Some(last) if last.last == before => last.last = now,
                _ => self.interruptions.push_back(Streak {
                    first: before,
                    last: now,
                }),
            }
            self.interruptions
                .drain(..self.interruptions.len().saturating_sub(INTERRUPTIONS_MAX));
            (self.wal_waits, self.logins) = (None, None);
        }
        self.flush_time = io.flushed_in.unwrap_or(self.flush_time);
        let pending = io.pending.as_ref();
        self.io_pending = pending.map_or(Duration::ZERO, |(since, _)| now.since(*since));
        if self.io_stalls() {
            // The disk is the cause, and no restart helps.
            self.logins = None;
            self.explained_at = now;
        }
        let wal_waited = self.wal_waits.map(|(streak, _)| streak.length());
        if self.io_stalls() || wal_waited >= Some(self.timeout / 2) {
            self.unsteady_until = now + self.timeout;
        }
        let io_hangs = pending.filter(|(since, _)| self.running_time(*since, now) >= self.timeout);
        self.disk_problem = io_hangs.map(|(_, problem)| problem.clone()).or_else(|| {
            (wal_waited >= Some(self.timeout))
                .then(|| "pending WAL is not being flushed".to_owned())
        });
        self.disk = match io.flushed_in {
            _ if self.disk_problem.is_some() => DiskState::Hung,
            _ if now < self.unsteady_until => DiskState::Unsteady,
            Some(_) => DiskState::Working,
            None => DiskState::Unknown,
        };
    }

    /// Extends the time limit of a step that flushes files by what the disk was measured to need.
    pub fn with_flushes(&self, limit: Duration) -> Duration {
        limit + self.flush_time.min(FLUSH_TIME_MAX) * FLUSHES
    }

    /// Returns true if a test write has been pending for half of `primary_hang_ms`. Any other I/O
    /// would block too.
    pub fn io_stalls(&self) -> bool {
        self.io_pending >= self.timeout / 2
    }

    /// For how long the test write has been pending.
    pub(crate) const fn io_pending(&self) -> Duration {
        self.io_pending
    }

    /// `primary_hang_ms`.
    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The time from which a wait that began at `since` counts: not before the end of the last
    /// pause or suspension.
    pub fn wait_start(&self, since: Mono) -> Mono {
        self.interruptions
            .back()
            .map_or(since, |it| since.max(it.last))
    }

    /// The time from `since` to `now` without the pauses and suspensions. If each of them restarted the
    /// count, packet loss could hide a hang forever.
    fn running_time(&self, since: Mono, now: Mono) -> Duration {
        let lost = self
            .interruptions
            .iter()
            .map(|it| it.last.since(it.first.max(since)));
        now.since(since).saturating_sub(lost.sum())
    }

    /// Notes that a probe has failed with an error. Failing logins explain that, but not a timeout.
    pub fn record_probe_error(&mut self, at: Mono) {
        if self.logins_fail() {
            self.explained_at = at;
        }
    }

    /// Returns true if PostgreSQL has been silent for too long. A primary's silence does not count
    /// while its disk or its logins explain it: the rules for those replace it only if a replica
    /// is better off.
    pub fn is_silent_too_long(&self, since: Mono, is_primary: bool, now: Mono) -> bool {
        let since = match is_primary {
            true => since.max(self.explained_at),
            false => since,
        };
        self.running_time(since, now) > self.timeout
    }

    /// Notes a primary's flush position, and whether any process waits for it to advance.
    pub(crate) fn record_wal_flush(&mut self, flush: Lsn, is_awaited: bool, at: Mono) {
        let before = self.wal_waits.filter(|(_, stood_at)| *stood_at == flush);
        let streak = Streak::extend(before.map(|(streak, _)| streak), at);
        self.wal_waits = is_awaited.then_some((streak, flush));
    }

    /// Since when commits wait for a WAL flush, if that was observed for at least `least`.
    pub(crate) fn wal_stalled_since(&self, least: Duration) -> Option<Mono> {
        let (streak, _) = self.wal_waits?;
        (streak.length() >= least).then_some(streak.first)
    }

    /// Notes the result of a test login: the system error, if it failed with one.
    pub fn record_login(&mut self, error: Option<String>, at: Mono) {
        let streak = Streak::extend(self.logins.take().map(|(streak, _)| streak), at);
        self.logins = error.map(|error| (streak, error));
    }

    /// Returns true if a PostgreSQL that was started at `since` has had its first full test login.
    pub(crate) fn has_tested_logins(&self, since: Mono, now: Mono) -> bool {
        now >= since + Self::interval(self.timeout) * 4
    }

    /// Records that recovery or a promotion has advanced. `step` describes how, unless the replay
    /// position shows it.
    pub fn record_progress(&mut self, step: Option<String>, at: Mono) {
        self.progress = Some((at, step));
    }

    /// Forgets what was observed of a PostgreSQL that has exited.
    pub(crate) fn forget_postgres(&mut self) {
        (self.wal_waits, self.logins, self.progress) = (None, None, None);
    }

    /// The state of the disks at the last tick.
    pub const fn disk(&self) -> DiskState {
        self.disk
    }

    /// What hangs, if a disk does.
    pub fn disk_problem(&self) -> Option<&str> {
        self.disk_problem.as_deref()
    }

    /// Returns true if the last test login failed.
    pub(crate) const fn logins_fail(&self) -> bool {
        self.logins.is_some()
    }

    /// The error, once logins have failed for `primary_hang_ms`.
    pub(crate) fn login_problem(&self) -> Option<&str> {
        let (streak, error) = self.logins.as_ref()?;
        (streak.length() >= self.timeout).then_some(error)
    }

    /// Returns true if recovery has advanced in the last `limit`.
    pub(crate) fn has_advanced_within(&self, limit: Duration, now: Mono) -> bool {
        let at = self.progress.as_ref().map(|(at, _)| self.wait_start(*at));
        at.is_some_and(|at| now < at + limit)
    }

    /// The last step of recovery.
    pub(crate) fn step(&self) -> Option<&str> {
        self.progress.as_ref()?.1.as_deref()
    }
}

//! Fencing: kills every process of the tree, and proves that it is empty.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::{Signal, kill};
use pgha_board::gate::Server;
use pgha_core::Mono;

use super::{Guard, Phase, Role};
use crate::guard::children::{Releasing, Unacknowledged};
use crate::guard::crash::{Halting, Pacing};
use crate::message::{EmptyCause, EmptyReport, Event, PostmasterStatus, ReleaseNote};
use crate::process::{self, LivingProcess};
use crate::{LeaseBoard, clock, stop};

/// Bounds of the poll interval, which grows with the wait. SIGCHLD alone is not enough: a process
/// whose parent dies becomes a child of the guard without any signal.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// SIGKILL takes milliseconds; a process that lives longer is reported.
const STUCK_REPORT_DELAY: Duration = Duration::from_millis(400);
const STUCK_REPORT_INTERVAL: Duration = Duration::from_secs(5);
const STUCK_REPORT_PROCESSES_MAX: usize = 20;

/// A crash passes through all stages. Any other cause begins with the last.
enum Stage {
    Halting(Halting),
    Pacing(Pacing),
    Killing,
}

/// A tree being emptied.
pub(super) struct Emptying {
    stage: Stage,
    cause: EmptyCause,
    seen_at: Mono,
    /// When a process last got its first SIGKILL.
    fenced_at: Mono,
    /// Processes that were killed and are not reaped yet.
    killed: BTreeSet<u32>,
    poll_at: Mono,
    report_stuck_at: Mono,
}

impl Emptying {
    pub(super) fn new(cause: EmptyCause, seen_at: Mono) -> Self {
        let now = clock::now();
        Self {
            stage: Stage::Halting(Halting::new(now)),
            cause,
            seen_at,
            fenced_at: now,
            killed: BTreeSet::new(),
            poll_at: seen_at,
            report_stuck_at: Mono::NEVER,
        }
    }

    pub(super) fn next_wakeup(&self) -> Mono {
        self.poll_at.min(self.report_stuck_at)
    }

    /// Takes the next step. Returns true once, if all processes are found stopped.
    fn advance(
        &mut self,
        postmaster: Option<u32>,
        spared: Option<u32>,
        board: &LeaseBoard,
    ) -> bool {
        self.poll_at = clock::now() + MIN_POLL_INTERVAL;
        match &mut self.stage {
            Stage::Halting(halting) => match halting.poll(spared, board) {
                Some(false) => return false,
                Some(true) => {
                    self.fenced_at = clock::now();
                    self.stage = Stage::Pacing(Pacing::new(backends(postmaster, spared)));
                    return true;
                }
                None => {}
            },
            Stage::Pacing(pacing) => {
                if let Some(mut next) = pacing.take_next(self.killed.len()) {
                    // Only then do its children become the guard's, which can reap them.
                    if let Some(pid) = postmaster {
                        let _ = kill(process::raw(pid), Signal::SIGKILL);
                    }
                    self.kill_with_descendants(&mut next, board);
                    return false;
                }
            }
            Stage::Killing => {
                self.kill_round(postmaster, spared, board);
                return false;
            }
        }
        self.begin_killing(postmaster, spared, board);
        false
    }

    fn begin_killing(&mut self, postmaster: Option<u32>, spared: Option<u32>, board: &LeaseBoard) {
        self.stage = Stage::Killing;
        self.kill_round(postmaster, spared, board);
        // Signalling thousands of processes takes a while.
        self.report_stuck_at = clock::now() + STUCK_REPORT_DELAY;
    }

    /// Sends SIGKILL to every process of the tree that has not got it yet.
    ///
    /// Each process is killed before its children are listed. fork(2) fails in a process with
    /// SIGKILL pending, so the list is final; and a killed parent reaps no more, so the process ids
    /// on the list cannot have passed to others. Orphans become children of the guard, and the next
    /// round kills them.
    fn kill_round(&mut self, postmaster: Option<u32>, spared: Option<u32>, board: &LeaseBoard) {
        let mut pending: Vec<u32> = postmaster.into_iter().collect();
        let mut killed_any = self.kill_with_descendants(&mut pending, board);
        pending = process::children(std::process::id()).unwrap_or_default();
        pending.retain(|pid| Some(*pid) != spared);
        killed_any |= self.kill_with_descendants(&mut pending, board);
        let now = clock::now();
        if killed_any {
            self.fenced_at = now;
        }
        self.poll_at =
            now + (now.since(self.fenced_at) / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
    }

    /// Kills every process again, since a pid may have been reused by one that was never killed.
    fn kill_again(&mut self, postmaster: Option<u32>, spared: Option<u32>, board: &LeaseBoard) {
        let fenced_at = self.fenced_at;
        let before = std::mem::take(&mut self.killed);
        self.kill_round(postmaster, spared, board);
        if self.killed.is_subset(&before) {
            self.fenced_at = fenced_at;
        }
    }

    /// Signals a whole generation before it lists the next, which takes many times longer.
    fn kill_with_descendants(&mut self, pending: &mut Vec<u32>, board: &LeaseBoard) -> bool {
        let before = self.killed.len();
        while !pending.is_empty() {
            pending.retain(|pid| self.killed.insert(*pid));
            for pid in pending.iter() {
                let _ = kill(process::raw(*pid), Signal::SIGKILL);
                board.set_guard_heartbeat(clock::now());
            }
            for pid in std::mem::take(pending) {
                pending.extend(process::children(pid).unwrap_or_default());
                board.set_guard_heartbeat(clock::now());
            }
        }
        self.killed.len() > before
    }

    fn report(&self, role: &Role, now: Mono) -> EmptyReport {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let secret = match role {
            Role::Primary(primary) => Some(primary.tenure.secret.clone()),
            Role::Standby(_) => None,
        };
        EmptyReport {
            epoch: role.epoch(),
            secret,
            cause: self.cause,
            seen_at: self.seen_at,
            seen_to_fenced_us: micros(self.fenced_at.since(self.seen_at)),
            seen_to_empty_us: micros(now.since(self.seen_at)),
        }
    }
}

/// The children of the postmaster, including those that have become the guard's.
fn backends(postmaster: Option<u32>, spared: Option<u32>) -> BTreeSet<u32> {
    let parents = postmaster.into_iter().chain([std::process::id()]);
    let children = parents.flat_map(|pid| process::children(pid).unwrap_or_default());
    children
        .filter(|pid| ![postmaster, spared].contains(&Some(*pid)))
        .collect()
}

impl Guard {
    /// Begins to empty the tree. On return, the gate is closed and every backend has got SIGSTOP or
    /// SIGKILL.
    pub(super) fn begin_emptying(&mut self, cause: EmptyCause, seen_at: Mono) {
        // Without a wake-up: held backends are about to be killed.
        self.board.gate().set_server(Server::Stopped);
        let spared = self.releasing.as_ref().map(Releasing::pid);
        // Exiting processes would take the CPU from the guard while others can still write.
        if self.suspended.take().is_none() {
            self.postmaster.into_iter().for_each(stop::send_stop);
            for pid in backends(self.postmaster, spared) {
                stop::send_stop(pid);
                self.board.set_guard_heartbeat(clock::now());
            }
        }
        let mut emptying = Emptying::new(cause, seen_at);
        let is_crash = matches!(
            cause,
            EmptyCause::PostmasterExited | EmptyCause::SidecarGone
        );
        if !(is_crash && matches!(self.role, Role::Primary(_))) {
            emptying.begin_killing(self.postmaster, spared, &self.board);
        }
        self.retiring = None;
        self.phase = Phase::Emptying(emptying);
    }

    /// Reaps every child that has exited, and records whether any is left.
    pub(super) fn reap_children(&mut self) {
        loop {
            match reap() {
                Reaped::Exited(pid, status) => self.handle_child_exit(pid, status),
                Reaped::AllAlive => {
                    self.childless = false;
                    return;
                }
                Reaped::Childless => {
                    self.childless = true;
                    return;
                }
            }
        }
    }

    fn handle_child_exit(&mut self, pid: u32, status: PostmasterStatus) {
        let at = clock::now();
        self.board.set_guard_heartbeat(at);
        if let Phase::Emptying(emptying) = &mut self.phase {
            // From here on the process id may belong to another process.
            emptying.killed.remove(&pid);
            if let Stage::Pacing(pacing) = &mut emptying.stage {
                pacing.forget(pid);
            }
        }
        if self.postmaster == Some(pid) {
            self.postmaster = None;
            self.send_event(&Event::PostmasterExited { pid, status, at });
            if self.is_running() {
                self.begin_emptying(EmptyCause::PostmasterExited, at);
            }
        } else {
            self.handle_release_exit(pid, status);
        }
    }

    pub(super) fn advance_emptying(&mut self) {
        let empty = self.is_tree_empty();
        let spared = self.releasing.as_ref().map(Releasing::pid);
        let postmaster = self.postmaster;
        let Phase::Emptying(emptying) = &mut self.phase else {
            return;
        };
        let is_halted = !empty && emptying.advance(postmaster, spared, &self.board);
        let now = clock::now();
        let report = emptying.report(&self.role, now);
        if empty {
            self.lock = None;
            self.phase = Phase::Idle;
            self.end_epoch(report, Event::Empty);
        } else if is_halted {
            self.end_epoch(report, Event::Halted);
        } else if now >= emptying.report_stuck_at {
            emptying.report_stuck_at = now + STUCK_REPORT_INTERVAL;
            let event = Event::Stuck {
                since_us: report.seen_to_empty_us,
                processes: emptying
                    .killed
                    .iter()
                    .copied()
                    .filter_map(LivingProcess::of)
                    .take(STUCK_REPORT_PROCESSES_MAX)
                    .collect(),
            };
            emptying.kill_again(postmaster, spared, &self.board);
            self.send_event(&event);
        }
    }

    /// Whether the guard has no descendant left but the release program of an earlier epoch.
    ///
    /// A process whose parent lives is a descendant of that parent; any other is a child of the
    /// guard. So a guard without children has no descendants. If the release program is a child,
    /// the list of children decides: while it is read it only grows at its end, as no thread but
    /// this one reaps a child.
    fn is_tree_empty(&self) -> bool {
        let Some(releasing) = &self.releasing else {
            return self.childless;
        };
        let children = process::children(std::process::id());
        children.is_ok_and(|children| children.iter().all(|pid| *pid == releasing.pid()))
    }

    /// Sends the report. The first one of a primary's tree has its secret, and ends its epoch.
    fn end_epoch(&mut self, report: EmptyReport, event: fn(EmptyReport) -> Event) {
        self.send_event(&event(report.clone()));
        let role = std::mem::replace(&mut self.role, Role::Standby(report.epoch));
        let Role::Primary(primary) = role else {
            return;
        };
        self.ended_epoch = primary.tenure.epoch;
        self.board.mark_ended(self.ended_epoch);
        let note = ReleaseNote {
            route: primary.tenure.route,
            epoch: primary.tenure.epoch,
            secret: primary.tenure.secret,
            seen_to_fenced_us: report.seen_to_fenced_us,
            seen_to_empty_us: report.seen_to_empty_us,
            cause: report.cause,
        };
        let until = (clock::now() + self.options.ack_wait).max(primary.deadlines.kill);
        self.unacknowledged = Some(Unacknowledged { note, until });
        if self.control.is_none() {
            self.release_unacknowledged();
        }
    }
}

enum Reaped {
    AllAlive,
    Childless,
    Exited(u32, PostmasterStatus),
}

/// Calls waitpid(2) directly: nix turns termination by a real-time signal into an error, and loses
/// the process id.
#[allow(unsafe_code)]
fn reap() -> Reaped {
    loop {
        let mut status = 0;
        // SAFETY: `status` is ours, and written to only during the call.
        let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
        match (u32::try_from(pid), Errno::last()) {
            (Ok(0), _) => return Reaped::AllAlive,
            (Ok(pid), _) if libc::WIFEXITED(status) => {
                return Reaped::Exited(pid, PostmasterStatus::Exited(libc::WEXITSTATUS(status)));
            }
            (Ok(pid), _) => {
                return Reaped::Exited(pid, PostmasterStatus::Killed(libc::WTERMSIG(status)));
            }
            (Err(_), Errno::ECHILD) => return Reaped::Childless,
            // EINTR: with WNOHANG and no other options there is no other error.
            (Err(_), _) => {}
        }
    }
}

//! The guard process.
//!
//! One thread runs one loop. It waits for a command, a signal, a connection from a new sidecar or
//! its next timer, and then checks the deadline first. So a guard that was frozen or scheduled late
//! notices an expired lease before it does anything else. It never waits for another process,
//! neither the sidecar nor the release program, and it writes no log.

mod channel;
mod children;
mod commands;
mod crash;
mod emptying;
mod setup;
mod successor;
mod suspension;

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use pgha_core::lease::{TreeDeadlines, TreeVerdict};
use pgha_core::{Epoch, Mono};

use crate::board::LeaseBoard;
use crate::clock;
use crate::guard::channel::{Channel, Wake};
use crate::guard::children::{Releasing, Unacknowledged};
use crate::guard::emptying::Emptying;
use crate::guard::setup::Options;
use crate::guard::successor::{Retiring, SuccessorSocket};
use crate::guard::suspension::SuspendedTree;
use crate::message::{EmptyCause, Event, PrimaryEpoch, Refusal};
use crate::tree::GuardLock;
use crate::watchdog::Watchdog;

/// Runs a guard until its tree is empty and no sidecar needs it. `args` are the arguments after the
/// guard's subcommand, as built by [`crate::GuardOptions`].
///
/// Call this before anything else, from the main thread of a process that has started no other
/// thread: the postmaster dies with the thread that started it, and the guard's memory is to stay
/// small. `prepared` runs once the signals are blocked, so it may start a thread.
pub fn guard_main(args: impl IntoIterator<Item = OsString>, prepared: fn()) -> ExitCode {
    let options = match Options::parse(args) {
        Ok(options) => options,
        Err(error) => return fail(&error, ExitCode::from(2)),
    };
    match setup::prepare(options) {
        Ok(guard) => {
            prepared();
            run(guard)
        }
        Err(error) => fail(&error, ExitCode::FAILURE),
    }
}

fn fail(error: &str, code: ExitCode) -> ExitCode {
    // Do not panic if standard error cannot be written.
    let _ = writeln!(io::stderr(), "pgha guard: {error}");
    code
}

fn run(mut guard: Guard) -> ExitCode {
    loop {
        guard.enforce_deadlines();
        guard.handle_signals();
        guard.reap_children();
        guard.handle_commands();
        guard.serve_successors();
        guard.advance();
        guard.update_watchdog();
        guard.heartbeat();
        if guard.is_done() {
            guard.remove_files();
            return ExitCode::SUCCESS;
        }
        guard.wait();
    }
}

/// Heartbeat interval while no deadline applies, when the sidecar does not check the heartbeat.
const HEARTBEAT_INTERVAL_IDLE: Duration = Duration::from_secs(10);
/// Heartbeats per lease period while a deadline applies.
const HEARTBEATS_PER_LEASE: u32 = 10;
/// The longest heartbeat interval, however long the lease is. Nothing wakes the guard when the
/// lease is shortened, yet the sidecar checks it against the new lease immediately. This is less
/// than a third of any lease.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_millis(200);

struct Guard {
    options: Options,
    board: LeaseBoard,
    /// `None` once the sidecar is gone.
    control: Option<Channel>,
    wake: Wake,
    /// Open from the first start on.
    successor_socket: Option<SuccessorSocket>,
    /// Held while there may be a tree.
    lock: Option<GuardLock>,
    postmaster: Option<u32>,
    /// Where and when the last postmaster was started.
    started: (PathBuf, Mono),
    role: Role,
    phase: Phase,
    /// Set while the running tree is suspended.
    suspended: Option<SuspendedTree>,
    unacknowledged: Option<Unacknowledged>,
    releasing: Option<Releasing>,
    retiring: Option<Retiring>,
    /// The highest epoch seen in any command.
    highest_epoch: Epoch,
    /// The highest epoch in which a primary's tree has ended here.
    ended_epoch: Epoch,
    /// The guard is exiting and starts no more trees.
    exiting: bool,
    /// The last check found no children.
    childless: bool,
    /// Armed while a primary's tree may be there.
    watchdog: Option<Watchdog>,
    heartbeat_at: Mono,
}

/// The role of the tree.
enum Role {
    Primary(Primary),
    /// Also used after a primary's epoch has ended, and while there is no tree; the epoch is then
    /// that of the last tree.
    Standby(Epoch),
}

/// The tree of a primary.
struct Primary {
    tenure: PrimaryEpoch,
    /// The last deadlines that the board had for this very epoch.
    deadlines: TreeDeadlines,
    /// Started as a standby, and perhaps still one.
    was_standby: bool,
}

impl Role {
    fn epoch(&self) -> Epoch {
        match self {
            Self::Primary(primary) => primary.tenure.epoch,
            Self::Standby(epoch) => *epoch,
        }
    }
}

/// What the guard is doing between one start and the next.
enum Phase {
    Emptying(Emptying),
    Idle,
    Running,
}

impl Guard {
    fn new(options: Options, board: LeaseBoard, control: Channel, wake: Wake) -> Self {
        Self {
            options,
            board,
            control: Some(control),
            wake,
            successor_socket: None,
            lock: None,
            postmaster: None,
            started: (PathBuf::new(), Mono::ZERO),
            role: Role::Standby(Epoch::NONE),
            phase: Phase::Idle,
            suspended: None,
            unacknowledged: None,
            releasing: None,
            retiring: None,
            highest_epoch: Epoch::NONE,
            ended_epoch: Epoch::NONE,
            exiting: false,
            childless: true,
            watchdog: None,
            heartbeat_at: Mono::ZERO,
        }
    }

    /// Reports to the sidecar, if there is one.
    fn send_event(&mut self, event: &Event) {
        if let Some(control) = &mut self.control {
            control.send(event);
        }
    }

    fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running)
    }

    /// Whether the guard has nothing to guard, and either has to exit or has no sidecar.
    fn is_done(&self) -> bool {
        let is_released = self.unacknowledged.is_none() && self.releasing.is_none();
        matches!(self.phase, Phase::Idle) && is_released && (self.exiting || self.control.is_none())
    }

    /// Does what is due by now, whether or not anything happened.
    fn advance(&mut self) {
        let now = clock::now();
        self.advance_retiring(now);
        self.advance_emptying();
        self.advance_releasing(now);
    }

    /// Updates the heartbeat that shows that the guard is running.
    fn heartbeat(&mut self) {
        self.heartbeat_at = clock::now();
        self.board.mark_ended(self.ended_epoch);
        self.board.set_guard_heartbeat(self.heartbeat_at);
    }

    fn wait(&self) {
        let mut others: Vec<(BorrowedFd<'_>, bool)> = Vec::new();
        if let Some(control) = &self.control {
            others.push((control.as_fd(), control.has_unsent()));
        }
        if let Some(socket) = &self.successor_socket {
            others.extend(socket.fds().map(|fd| (fd, false)));
        }
        self.wake.wait(self.next_wakeup(), &others);
    }

    fn next_wakeup(&self) -> Mono {
        let (heartbeat_interval, deadline) = match &self.role {
            Role::Primary(primary) if self.is_running() => {
                let interval = self.board.lease() / HEARTBEATS_PER_LEASE;
                let poll_at = self.suspended.as_ref().map(SuspendedTree::next_poll);
                let deadline = poll_at.unwrap_or(primary.deadlines.suspend);
                (interval.min(HEARTBEAT_INTERVAL_MAX), deadline)
            }
            Role::Primary(_) | Role::Standby(_) => (HEARTBEAT_INTERVAL_IDLE, Mono::NEVER),
        };
        let phase = match &self.phase {
            Phase::Emptying(emptying) => Some(emptying.next_wakeup()),
            Phase::Idle | Phase::Running => None,
        };
        let releasing = self.releasing.as_ref().map(Releasing::next_wakeup);
        let retiring = self.retiring.as_ref().map(Retiring::next_wakeup);
        let ack = self.unacknowledged.as_ref().map(|it| it.until);
        let others = [phase, ack, releasing, retiring].into_iter().flatten();
        others.fold(
            deadline.min(self.heartbeat_at + heartbeat_interval),
            Mono::min,
        )
    }

    /// Removes the guard's files, unless they belong to another guard by now.
    fn remove_files(&mut self) {
        if let Some(socket) = self.successor_socket.take() {
            socket.close(&self.options.run_dir);
        }
    }

    /// Fences a primary according to its lease deadlines: suspends, resumes or kills its tree.
    fn enforce_deadlines(&mut self) {
        if !self.is_running() {
            return;
        }
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        // Another epoch's deadline does not apply to this tree, so keep the last one for its own
        // epoch.
        if let Some(deadline) = self.board.deadline()
            && deadline.epoch == primary.tenure.epoch
        {
            primary.deadlines = deadline.tree;
        }
        let deadlines = primary.deadlines;
        let verdict = |guard: &Self| {
            let suspension = guard.suspended.as_ref().map(SuspendedTree::state);
            deadlines.verdict(clock::now(), suspension)
        };
        if verdict(self) == TreeVerdict::Suspend {
            self.suspend();
        }
        match verdict(self) {
            TreeVerdict::Run => self.resume(),
            TreeVerdict::Suspend => {}
            TreeVerdict::Expired => self.begin_emptying(EmptyCause::Deadline, clock::now()),
            TreeVerdict::Escaped => self.begin_emptying(EmptyCause::Escaped, clock::now()),
        }
    }

    fn handle_signals(&mut self) {
        let signals = self.wake.take_signals();
        // With many sessions, the postmaster would exit only long after the crash.
        if signals.has_crashed && self.is_running() {
            self.begin_emptying(EmptyCause::PostmasterExited, clock::now());
        }
        if signals.asks_to_stop {
            self.retire_on_signal();
        }
    }

    /// The deadlines of the lease, if it is held for this epoch.
    fn lease_deadlines(&self, epoch: Epoch) -> Result<TreeDeadlines, Refusal> {
        let (board_epoch, deadlines) = match self.board.deadline() {
            Some(deadline) => (deadline.epoch, deadline.tree),
            None => (Epoch::NONE, TreeDeadlines::kill_at(Mono::ZERO)),
        };
        let now = clock::now();
        if board_epoch != epoch || now >= deadlines.suspend {
            return Err(Refusal::LeaseNotHeld {
                epoch,
                board_epoch,
                board_kill_at: deadlines.suspend,
                now,
            });
        }
        Ok(deadlines)
    }

    /// Arms the watchdog before PostgreSQL becomes primary. A host whose configured watchdog is not
    /// armed serves no writes.
    fn arm_watchdog(&mut self) -> Result<(), Refusal> {
        if let (Some(path), None) = (&self.options.watchdog, &self.watchdog) {
            let armed = Watchdog::arm(path);
            let armed = armed.map_err(|error| Refusal::Watchdog {
                device: path.clone(),
                error: error.to_string(),
            })?;
            self.watchdog = Some(armed);
        }
        Ok(())
    }

    /// Feeds or stops the watchdog. It is not fed while the tree is being killed: if the kernel
    /// cannot terminate the processes, the host has to be reset. The deadline has already been
    /// checked, so a running primary holds its lease or is suspended.
    fn update_watchdog(&mut self) {
        match (&self.phase, &self.role) {
            (Phase::Running, Role::Primary(_)) => {
                if let Some(watchdog) = &mut self.watchdog {
                    // An error leaves the device unfed, and the host is reset.
                    let _ = watchdog.feed(clock::now());
                }
            }
            (Phase::Emptying(_), _) => {}
            (Phase::Idle | Phase::Running, _) => {
                if let Some(watchdog) = self.watchdog.take() {
                    let _ = watchdog.stop();
                }
            }
        }
    }
}

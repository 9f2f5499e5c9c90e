//! The guard's child processes: the postmaster, and the release program, which releases an epoch if
//! no sidecar does.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::unistd::{Pid, getpid, getppid};
use pgha_core::{Epoch, Mono};

use crate::guard::Guard;
use crate::message::{
    Event, PostmasterSignal, PostmasterStatus, ReleaseNote, ReleaseOutcome, Start,
};
use crate::process_settings::reset_scheduling;
use crate::tree::GuardLock;
use crate::{LeaseBoard, clock, preload, process};

/// Starts the postmaster. It inherits the lock, and so do all its children: the lock is free again
/// when the last of them is gone, whatever happened to the guard.
#[allow(unsafe_code)]
pub(super) fn spawn(
    start: &Start,
    lock: &GuardLock,
    board: &LeaseBoard,
    run_dir: &Path,
) -> io::Result<u32> {
    let log = open_log(start)?;
    let mut command = Command::new(&start.program);
    command
        .args(&start.args)
        .env_clear()
        .envs(&start.env)
        .current_dir(&start.cwd);
    command
        .stdin(Stdio::null())
        .stderr(log.try_clone()?)
        .stdout(log);
    preload::load_into(&mut command, board, preload::bind_inbox(run_dir)?)?;
    let lock = lock.as_fd().as_raw_fd();
    let guard = getpid();
    // SAFETY: the closure makes system calls only, all of them async-signal-safe; the guard has no
    // other thread that could hold a lock of the allocator. The lock's descriptor is open here:
    // the caller holds it until `spawn` below has returned, and fork copied it.
    unsafe {
        command.pre_exec(move || {
            let lock = BorrowedFd::borrow_raw(lock);
            fcntl(lock, FcntlArg::F_SETFD(FdFlag::empty()))?;
            tie_to_guard(guard)
        });
    }
    Ok(command.spawn()?.id())
}

/// The last line of defence: has the kernel kill the postmaster when the guard's only thread exits.
/// This does not kill the postmaster's children, which do not inherit `PR_SET_PDEATHSIG`
/// (prctl(2)).
fn tie_to_guard(guard: Pid) -> io::Result<()> {
    unblock_signals()?;
    // PostgreSQL needs throughput, not low wake-up latency.
    let _ = reset_scheduling();
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    if getppid() != guard {
        // The guard died before the line above took effect.
        return Err(Errno::ESRCH.into());
    }
    Ok(())
}

/// Clears the signal mask inherited from the guard, as children do not expect blocked signals.
pub(super) fn unblock_signals() -> io::Result<()> {
    Ok(SigSet::empty().thread_set_mask()?)
}

/// The only limit on this log. A longer log is rotated at the next start, replacing the previously
/// rotated one.
const LOG_BYTES_MAX: u64 = 64 << 20;

fn open_log(start: &Start) -> io::Result<File> {
    // A link leads to a log that the host rotates.
    let length = fs::symlink_metadata(&start.log_path).map_or(0, |metadata| metadata.len());
    if length > LOG_BYTES_MAX {
        // If the rename fails, the log is still usable.
        let _ = fs::rename(&start.log_path, start.log_path.with_extension("log.old"));
    }
    let mut options = OpenOptions::new();
    let opened = options
        .append(true)
        .create(true)
        .mode(0o600)
        .open(&start.log_path);
    opened.map_err(|error| {
        let message = format!(
            "could not open log file {}: {error}",
            start.log_path.display()
        );
        io::Error::new(error.kind(), message)
    })
}

impl Guard {
    /// Signals the postmaster, ignoring errors: if it has just exited, the guard notices that
    /// anyway.
    pub(super) fn signal_postmaster(&mut self, signal: PostmasterSignal) {
        let signal = match signal {
            PostmasterSignal::Fast => Signal::SIGINT,
            PostmasterSignal::Immediate => Signal::SIGQUIT,
            PostmasterSignal::Reload => Signal::SIGHUP,
            PostmasterSignal::Smart => Signal::SIGTERM,
        };
        if let Some(pid) = self.postmaster {
            let _ = kill(process::raw(pid), signal);
        }
    }
}

/// The capacity of a pipe (pipe(7)). The guard must never wait for a reader.
const NOTE_BYTES_MAX: usize = 64 << 10;

/// An epoch that has ended. The sidecar may take over its release before `until`.
pub(super) struct Unacknowledged {
    pub(super) note: ReleaseNote,
    pub(super) until: Mono,
}

/// A running release program.
pub(super) struct Releasing {
    pid: u32,
    epoch: Epoch,
    until: Mono,
    timed_out: bool,
}

impl Releasing {
    /// The program's process id. The program is a child of the guard, but does not belong to the
    /// tree.
    pub(super) fn pid(&self) -> u32 {
        self.pid
    }

    pub(super) fn next_wakeup(&self) -> Mono {
        if self.timed_out {
            Mono::NEVER
        } else {
            self.until
        }
    }

    /// Kills the program's process group, and with it whatever the program has started.
    fn kill(&self) {
        let _ = killpg(process::raw(self.pid), Signal::SIGKILL);
    }
}

impl Guard {
    /// Records that the sidecar has the secret and sends the release itself.
    pub(super) fn acknowledge(&mut self, acknowledged: Epoch) {
        self.unacknowledged
            .take_if(|it| it.note.epoch == acknowledged);
    }

    /// Runs the release program for an epoch whose release no sidecar has taken over, if there is
    /// one.
    pub(super) fn release_unacknowledged(&mut self) {
        let Some(Unacknowledged { note, .. }) = &self.unacknowledged.take() else {
            return;
        };
        if let Some(older) = self.releasing.take() {
            // The older epoch is over for every member that learns of this one.
            older.kill();
        }
        let epoch = note.epoch;
        match self.spawn_release(note) {
            Ok(pid) => {
                let until = clock::now() + self.options.release_timeout;
                self.releasing = Some(Releasing {
                    pid,
                    epoch,
                    until,
                    timed_out: false,
                });
            }
            Err(error) => {
                let message = format!("{}: {error}", self.options.release_program.display());
                let outcome = ReleaseOutcome::Failed(message);
                self.send_event(&Event::ReleaseFinished { epoch, outcome });
            }
        }
    }

    /// Spawns the release program, because the guard itself has no network code.
    #[allow(unsafe_code)]
    fn spawn_release(&self, note: &ReleaseNote) -> io::Result<u32> {
        let note = serde_json::to_vec(note)?;
        if note.len() > NOTE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "epoch release message is too long ({} bytes)",
                note.len()
            )));
        }
        let mut command = Command::new(&self.options.release_program);
        command.arg("release").process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        // SAFETY: one system call, async-signal-safe.
        unsafe { command.pre_exec(unblock_signals) };
        let mut child = command.spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // A program that does not read its input fails, and the guard notices that.
            let _ = stdin.write_all(&note);
        }
        Ok(child.id())
    }

    /// Releases the epoch if the sidecar has not taken that over in time. A stalled sidecar may
    /// have a commit acknowledgement from the old tree in a socket, and forwards it on resuming if
    /// its gate is still open by its clock (P1). So nothing is released before that tree's
    /// deadline, which is after the gate closes. A dead sidecar forwards nothing, and the guard
    /// sees its exit immediately.
    fn check_ack_timeout(&mut self, now: Mono) {
        let deadline = self.board.deadline();
        let Some(Unacknowledged { note, until }) = &mut self.unacknowledged else {
            return;
        };
        if let Some(deadline) = deadline.filter(|deadline| deadline.epoch == note.epoch) {
            *until = deadline.tree.kill.max(*until);
        }
        if now >= *until {
            self.release_unacknowledged();
        }
    }

    pub(super) fn advance_releasing(&mut self, now: Mono) {
        self.check_ack_timeout(now);
        if let Some(releasing) = &mut self.releasing
            && now >= releasing.next_wakeup()
        {
            releasing.timed_out = true;
            releasing.kill();
        }
    }

    pub(super) fn handle_release_exit(&mut self, pid: u32, status: PostmasterStatus) {
        let Some(releasing) = self.releasing.take_if(|releasing| releasing.pid == pid) else {
            return;
        };
        let outcome = match status {
            _ if releasing.timed_out => ReleaseOutcome::TimedOut,
            PostmasterStatus::Exited(0) => ReleaseOutcome::Sent,
            PostmasterStatus::Exited(code) => ReleaseOutcome::Failed(format!("exit code {code}")),
            PostmasterStatus::Killed(signal) => ReleaseOutcome::Failed(format!("signal {signal}")),
        };
        let epoch = releasing.epoch;
        self.send_event(&Event::ReleaseFinished { epoch, outcome });
    }
}

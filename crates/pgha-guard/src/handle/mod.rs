//! The sidecar's handle to its guard.

mod adopt;
mod spawn;

use std::io::{self, Read};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Child;
use std::sync::Arc;
use std::thread;

use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{MsgFlags, send};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use parking_lot::Mutex;
use pgha_core::Mono;

use crate::board::LeaseBoard;
use crate::clock::{self, Health, StallDetector};
use crate::frame::{self, FrameReader};
use crate::handle::spawn::{dup_to_high_fd, start};
use crate::message::{Event, GuardCommand};
use crate::process::{self, PidFd};
use crate::tree::{self, EmptyProof, Scope, TreeError};
use crate::watchdog::stop_watchdog;

pub use adopt::{AdoptError, Adopted, adopt};
pub use spawn::{GuardOptions, SpawnError};

/// A command did not reach the guard.
#[derive(Debug, thiserror::Error)]
#[error(
    "could not send a command to the guard (PID {pid}): {error}; it must exit, or be killed along \
     with PostgreSQL if it hangs"
)]
pub struct SendError {
    pid: u32,
    error: io::Error,
}

/// A running guard.
///
/// The guard treats dropping the handle as the death of its sidecar: it kills a primary's tree and
/// releases the epoch, but lets a standby keep running.
pub struct GuardHandle {
    pid: u32,
    /// Set if an earlier sidecar has started the guard.
    pidfd: Option<Arc<PidFd>>,
    board: LeaseBoard,
    control: UnixStream,
    /// Keeps the bytes of two commands from interleaving.
    sending: Mutex<()>,
    state: Arc<Mutex<State>>,
    scope: Scope,
    watchdog: Option<PathBuf>,
}

impl GuardHandle {
    /// Starts a guard in its own session, so that it survives this process's death and a terminal's
    /// Ctrl-C. A dedicated thread calls `on_event` with each event in sequence; the last is
    /// [`Event::GuardGone`].
    pub fn spawn(
        options: &GuardOptions,
        on_event: impl Fn(Event) + Send + 'static,
    ) -> Result<Self, SpawnError> {
        let failed = |error| SpawnError {
            program: options.program.clone(),
            error,
        };
        let board = LeaseBoard::create().map_err(failed)?;
        board.set_guard_heartbeat(clock::now());
        let (control, guards_end) = UnixStream::pair().map_err(failed)?;
        let child = start(options, guards_end, &board).map_err(failed)?;
        let frames = FrameReader::default();
        let process = Process::Child(child);
        Self::listen(process, (control, frames), board, options, on_event).map_err(failed)
    }

    /// Creates a handle to a guard adopted from an earlier sidecar. `on_event` is as for
    /// [`Self::spawn`].
    pub fn from_adopted(
        adopted: Adopted,
        options: &GuardOptions,
        on_event: impl Fn(Event) + Send + 'static,
    ) -> io::Result<Self> {
        let process = Process::Adopted(adopted.guard, Arc::new(adopted.pidfd));
        let connection = (adopted.control, adopted.frames);
        Self::listen(process, connection, adopted.board, options, on_event)
    }

    /// Begins to listen on a connection, of which some bytes may have been read already.
    fn listen(
        process: Process,
        (control, frames): (UnixStream, FrameReader),
        board: LeaseBoard,
        options: &GuardOptions,
        on_event: impl Fn(Event) + Send + 'static,
    ) -> io::Result<Self> {
        let (pid, pidfd) = match &process {
            Process::Child(child) => (child.id(), None),
            Process::Adopted(pid, pidfd) => (*pid, Some(Arc::clone(pidfd))),
        };
        let state = Arc::<Mutex<State>>::default();
        let listener = Listener {
            control: dup_to_high_fd(&control).or_else(|_| control.try_clone())?,
            frames,
            process,
            state: Arc::clone(&state),
        };
        listener.start(on_event)?;
        Ok(Self {
            pid,
            pidfd,
            board,
            control,
            sending: Mutex::new(()),
            state,
            scope: options.scope(),
            watchdog: options.watchdog.clone(),
        })
    }

    /// Whether an earlier sidecar started the guard, perhaps one of another version.
    pub fn is_adopted(&self) -> bool {
        self.pidfd.is_some()
    }

    /// The guard's process id.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// The board that this guard reads.
    pub fn board(&self) -> &LeaseBoard {
        &self.board
    }

    /// Sends a command without blocking. The reply arrives as an event.
    pub fn send(&self, command: &GuardCommand) -> Result<(), SendError> {
        let failed = |error| SendError {
            pid: self.pid,
            error,
        };
        let frame = frame::encode(command).map_err(failed)?;
        let _sending = self.sending.lock();
        if matches!(command, GuardCommand::Assume(_)) {
            self.state.lock().assume_sent_at = Some(clock::now());
        }
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        let sent = send(self.control.as_raw_fd(), &frame, flags).map_err(|e| failed(e.into()))?;
        if sent < frame.len() {
            // The guard would read the rest as another command, so close the connection.
            let _ = self.control.shutdown(Shutdown::Both);
            return Err(failed(io::ErrorKind::WouldBlock.into()));
        }
        Ok(())
    }

    /// The guard's current health. If it is suspect, call this again at the time returned: only the
    /// second check reports a stall.
    pub fn health(&self, now: Mono) -> Health {
        let mut state = self.state.lock();
        let Some(since) = state.deadline_since.or(state.assume_sent_at) else {
            state.stall_detector.clear();
            return Health::Alive;
        };
        let last = since.max(self.board.guard_heartbeat());
        state.stall_detector.check(last, self.board.lease(), now)
    }

    /// Kills the guard, and then whatever is left of its tree. For a guard that stalls or is gone.
    pub fn kill_and_empty(&self, deadline: Mono) -> Result<EmptyProof, TreeError> {
        if let Some(pidfd) = &self.pidfd {
            // If this does not kill the guard, `tree::empty` finds it by the lock, which it has
            // open.
            let _ = pidfd.kill();
        } else {
            let state = self.state.lock();
            if !state.reaped {
                // While this lock is held, the listener cannot reap a guard that has just exited.
                let _ = kill(process::raw(self.pid), Signal::SIGKILL);
            }
        }
        // Leave the guard out: it has the lock open too, but the listener reaps it.
        let proof = tree::empty(&self.scope.clone().sparing(self.pid), deadline)?;
        if let Some(device) = &self.watchdog {
            // If that fails, the host is reset.
            let _ = stop_watchdog(device);
        }
        Ok(proof)
    }
}

impl Drop for GuardHandle {
    fn drop(&mut self) {
        // The listener has a copy of the socket. It would keep the connection open, and the guard
        // would not notice that its sidecar is gone.
        let _ = self.control.shutdown(Shutdown::Both);
    }
}

#[derive(Default)]
struct State {
    /// The guard has been reaped: its process id may belong to another process.
    reaped: bool,
    /// Since when the guard runs a tree under a deadline.
    deadline_since: Option<Mono>,
    /// When the guard was asked to assume a running tree, if it has not answered yet.
    assume_sent_at: Option<Mono>,
    stall_detector: StallDetector,
}

impl State {
    /// Records that nothing depends on the guard any more.
    fn clear_deadlines(&mut self) {
        self.deadline_since = None;
        self.assume_sent_at = None;
    }
}

/// How the guard's exit is detected.
enum Process {
    /// This process has started the guard.
    Child(Child),
    /// An earlier sidecar has started the guard with this process id, and another process reaps it.
    Adopted(u32, Arc<PidFd>),
}

/// Reads the guard's events until the guard is gone.
struct Listener {
    control: UnixStream,
    /// Bytes that were already read.
    frames: FrameReader,
    process: Process,
    state: Arc<Mutex<State>>,
}

impl Listener {
    fn start(self, on_event: impl Fn(Event) + Send + 'static) -> io::Result<()> {
        let thread = thread::Builder::new().name("guard-events".to_owned());
        thread.spawn(move || self.run(&on_event)).map(drop)
    }

    fn run(mut self, on_event: &dyn Fn(Event)) {
        let broken = self.read_events(on_event).err();
        // Stop sending commands to a guard that sends invalid data. The guard treats this as the
        // death of its sidecar.
        let _ = self.control.shutdown(Shutdown::Both);
        let status = self.await_exit();
        self.state.lock().clear_deadlines();
        let status = match (status, broken) {
            (Ok(status), None) => status,
            (Ok(status), Some(error)) => format!("{status}, after {error}"),
            (Err(error), _) => error.to_string(),
        };
        on_event(Event::GuardGone { status });
    }

    fn read_events(&mut self, on_event: &dyn Fn(Event)) -> io::Result<()> {
        let mut bytes = [0; 4096];
        loop {
            while let Some(event) = self.frames.next()? {
                let event = event.unwrap_or_else(|name| Event::Unread { name });
                self.update_state(&event);
                on_event(event);
            }
            match self.control.read(&mut bytes) {
                Ok(0) => return Ok(()),
                Ok(count) => self.frames.push(bytes.get(..count).unwrap_or_default()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn update_state(&self, event: &Event) {
        let mut state = self.state.lock();
        match event {
            Event::Started { primary: true, .. } | Event::Assumed { .. } => {
                state.deadline_since = Some(clock::now());
                state.assume_sent_at = None;
            }
            Event::Started { primary: false, .. }
            | Event::StoodDown { .. }
            | Event::Empty(_)
            | Event::Halted(_)
            | Event::GuardGone { .. } => state.clear_deadlines(),
            Event::Refused { command, .. } if command == "assume" => state.assume_sent_at = None,
            Event::Adopted { .. }
            | Event::PostmasterExited { .. }
            | Event::Ready { .. }
            | Event::Refused { .. }
            | Event::ReleaseFinished { .. }
            | Event::Resumed { .. }
            | Event::Stuck { .. }
            | Event::Suspended { .. }
            | Event::Unread { .. } => {}
        }
    }

    /// Waits for the guard to exit, then reaps it under the lock. Until then, its process id cannot
    /// be reused.
    fn await_exit(&mut self) -> io::Result<String> {
        let child = match &mut self.process {
            Process::Child(child) => child,
            Process::Adopted(_, pidfd) => {
                pidfd.await_exit();
                return Ok("exited".to_owned());
            }
        };
        let ended = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        let guard = || Id::Pid(process::raw(child.id()));
        while let Err(nix::Error::EINTR) = waitid(guard(), ended) {}
        let mut state = self.state.lock();
        state.reaped = true;
        child.wait().map(|status| status.to_string())
    }
}

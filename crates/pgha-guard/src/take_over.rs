//! How a new sidecar finds the guard that an old one left behind, and removes it.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{UnixCredentials, getsockopt};
use nix::unistd::geteuid;
use pgha_core::{Epoch, Mono};
use serde::{Deserialize, Serialize};

use crate::tree::{self, EmptyProof, Scope, TreeError};
use crate::{clock, frame};

/// What to take over, and how long each step may take.
#[derive(Clone, Debug)]
pub struct TakeOver {
    /// The directory with the old guard's socket.
    pub run_dir: PathBuf,
    /// The processes that are killed.
    pub scope: Scope,
    /// How the old guard stops its PostgreSQL.
    pub retire: Retire,
    /// How long the killing of leftovers may take.
    pub empty_timeout: Duration,
}

/// The result of a takeover: no process is left on the data directory.
#[derive(Debug)]
#[non_exhaustive]
pub struct TakenOver {
    /// Whether the old guard retired, if there was one; one that did not was killed.
    pub retired: Result<(), CallError>,
    /// Proof that no process is left. It holds the guard's lock, so drop it before the next guard's
    /// first start.
    pub proof: EmptyProof,
}

/// Retires the old guard if there is one, and kills it if it does not exit. Kills whatever else is
/// left, and returns the proof. Call this before anything else touches the data directory.
pub fn take_over(options: &TakeOver) -> Result<TakenOver, TreeError> {
    // Go on if this fails: the guard has the lock open, so it is among the processes that are
    // killed next.
    let retired = retire(&options.run_dir, options.retire);
    let proof = tree::empty(&options.scope, clock::now() + options.empty_timeout)?;
    Ok(TakenOver { retired, proof })
}

/// Asks the guard of `run_dir` to stop its PostgreSQL and exit, and waits until it has.
fn retire(run_dir: &Path, request: Retire) -> Result<(), CallError> {
    // The guard kills its tree after `fast` and `immediate`; the rest is for its release.
    const RELEASE_TIMEOUT: Duration = Duration::from_secs(7);
    let Some((stream, _)) = connect(run_dir)? else {
        return Ok(());
    };
    let deadline = clock::now() + request.fast + request.immediate + RELEASE_TIMEOUT;
    send_retire(&stream, request).map_err(|error| CallError::new(run_dir, error))?;
    await_exit(stream, deadline, run_dir)
}

fn send_retire(mut stream: &UnixStream, request: Retire) -> io::Result<()> {
    stream.set_write_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(&frame::encode(&request)?)
}

/// Waits for the guard to exit, which closes the connection.
fn await_exit(mut stream: UnixStream, deadline: Mono, run_dir: &Path) -> Result<(), CallError> {
    let failed = |error| CallError::new(run_dir, error);
    loop {
        let left = deadline.since(clock::now());
        if left.is_zero() {
            let why = "the previous guard is still running and will be killed";
            return Err(failed(io::Error::other(why)));
        }
        stream.set_read_timeout(Some(left)).map_err(failed)?;
        match stream.read(&mut [0; 16]) {
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                return Ok(());
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(failed(error)),
        }
    }
}

/// The socket's name in the sidecar's `run` directory.
pub const SOCKET: &str = "guard.sock";

/// A request of the next sidecar. The guard answers anything but [`Retire`] with an event, even a
/// request that it does not know; release 0.1.0 closes the connection after an unknown one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum SuccessorRequest {
    Adopt {
        adopt: Adopt,
    },
    /// Untagged, because release 0.1.0 sends and reads it that way.
    Retire(Retire),
}

/// Asks a standby's guard, whose sidecar is gone, to accept commands from this connection. The guard
/// attaches the descriptor of the lease board to its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Adopt {
    /// The data directory of the new sidecar's PostgreSQL.
    pub(crate) data_dir: PathBuf,
    /// The highest epoch that the new sidecar has adopted.
    pub(crate) epoch: Epoch,
    /// The currently configured watchdog device.
    #[serde(default)]
    pub(crate) watchdog: Option<PathBuf>,
    /// The [`pgha_board::VERSION`] that the running PostgreSQL must have.
    #[serde(default)]
    pub(crate) library: u32,
}

/// Asks a guard to stop its PostgreSQL, have its epoch released if it has one, and exit. The guard
/// keeps the connection open until it is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retire {
    /// How long a fast stop may take before PostgreSQL is stopped immediately.
    pub fast: Duration,
    /// How long the immediate stop may take before the tree is killed.
    pub immediate: Duration,
}

/// The path of the socket.
pub(crate) fn path(run_dir: &Path) -> PathBuf {
    run_dir.join(SOCKET)
}

/// The path of the file with the guard's process id.
pub(crate) fn pid_path(run_dir: &Path) -> PathBuf {
    run_dir.join("guard.pid")
}

/// The guard's socket exists and cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("could not use guard socket {}: {error}", .path.display())]
pub struct CallError {
    path: PathBuf,
    error: io::Error,
}

impl CallError {
    pub(crate) fn new(run_dir: &Path, error: impl Into<io::Error>) -> Self {
        Self {
            path: path(run_dir),
            error: error.into(),
        }
    }
}

/// Connects to the guard of `run_dir`, and returns its process id too; `None` if there is no guard.
pub(crate) fn connect(run_dir: &Path) -> Result<Option<(UnixStream, u32)>, CallError> {
    use io::ErrorKind::{ConnectionRefused, NotFound};
    let failed = |error| CallError::new(run_dir, error);
    let stream = match UnixStream::connect(path(run_dir)) {
        Ok(stream) => stream,
        Err(error) if matches!(error.kind(), NotFound | ConnectionRefused) => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    let peer = getsockopt(&stream, PeerCredentials).map_err(|error| failed(error.into()))?;
    if !is_authorized(&peer) {
        let why = format!(
            "it belongs to a different user (UID {}); remove it",
            peer.uid()
        );
        return Err(failed(io::Error::other(why)));
    }
    let pid = u32::try_from(peer.pid()).map_err(|error| failed(io::Error::other(error)))?;
    Ok(Some((stream, pid)))
}

/// Whether the socket's peer is root or our own user, who could kill this process anyway.
pub(crate) fn is_authorized(peer: &UnixCredentials) -> bool {
    peer.uid() == geteuid().as_raw() || peer.uid() == 0
}

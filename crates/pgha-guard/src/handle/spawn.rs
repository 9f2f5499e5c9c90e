//! How a guard is started.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf, absolute};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::unistd::setsid;

use crate::board::LeaseBoard;
use crate::process_settings::restore_core_dumps;
use crate::tree::{Scope, lock_path_beside};

/// The guard could not be started.
#[derive(Debug, thiserror::Error)]
#[error("could not start guard {}: {error}", .program.display())]
pub struct SpawnError {
    pub(super) program: PathBuf,
    pub(super) error: io::Error,
}

#[allow(unsafe_code)]
pub(super) fn start(
    options: &GuardOptions,
    control: UnixStream,
    board: &LeaseBoard,
) -> io::Result<Child> {
    let control = OwnedFd::from(control);
    let board = board.fd().try_clone_to_owned()?;
    let mut command = options.command(control.as_raw_fd(), board.as_raw_fd())?;
    let prepare = move || {
        setsid()?;
        // The guard has no secret of the cluster, and PostgreSQL inherits its limits.
        restore_core_dumps()?;
        // Only this child may inherit the descriptors, not other processes that the sidecar starts
        // meanwhile.
        fcntl(&control, FcntlArg::F_SETFD(FdFlag::empty()))?;
        fcntl(&board, FcntlArg::F_SETFD(FdFlag::empty()))?;
        Ok(())
    };
    // SAFETY: `prepare` makes some system calls, all of them async-signal-safe, and allocates
    // nothing, as it must between fork and exec of a process with threads.
    unsafe { command.pre_exec(prepare) }.spawn()
}

/// Below the usual limit of 1,024 open files.
const HIGH_DESCRIPTOR: RawFd = 1000;

/// Duplicates the guard connection to a descriptor that closes first when the sidecar dies, so that
/// the guard fences immediately. Linux closes a dead process's files from the highest number down,
/// and takes 15 ms for an inotify watch.
#[allow(unsafe_code)]
pub(super) fn dup_to_high_fd(control: &UnixStream) -> io::Result<UnixStream> {
    let copy = fcntl(control, FcntlArg::F_DUPFD_CLOEXEC(HIGH_DESCRIPTOR))?;
    // SAFETY: the descriptor is new, and has no other owner.
    Ok(unsafe { UnixStream::from_raw_fd(copy) })
}

const ACK_WAIT_DEFAULT: Duration = Duration::from_millis(50);
const RELEASE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// A path to the running binary, even if an upgrade has replaced its file. The sidecar and the
/// guard that it starts have to be the same version.
fn running_binary(running: PathBuf) -> PathBuf {
    if running.exists() {
        running
    } else {
        "/proc/self/exe".into()
    }
}

/// How to start a guard.
#[derive(Clone, Debug)]
pub struct GuardOptions {
    /// The binary whose `main` calls [`crate::guard_main`].
    pub program: PathBuf,
    /// The arguments that make the binary run as a guard.
    pub leading_args: Vec<OsString>,
    /// The program that releases an epoch when no sidecar is left to do it. It gets the argument
    /// `release`, and a [`crate::ReleaseNote`] on its standard input.
    pub release_program: PathBuf,
    /// The directory of `guard.pid` and `guard.sock`.
    pub run_dir: PathBuf,
    /// The data directory of the PostgreSQL that will be started.
    pub data_dir: PathBuf,
    /// The lock beside the data directory.
    pub lock_path: PathBuf,
    /// The minimum time that a guard waits for a live sidecar's [`Ack`](crate::GuardCommand::Ack)
    /// before it runs the release program. The tree's deadline must have passed as well.
    pub ack_wait: Duration,
    /// How long the release program may take.
    pub release_timeout: Duration,
    /// The host's watchdog device. No primary runs unless it is armed.
    pub watchdog: Option<PathBuf>,
}

impl GuardOptions {
    /// Options that run the current binary as `guard` and as `release`, with the lock beside the
    /// data directory.
    pub fn new(run_dir: &Path, data_dir: &Path) -> io::Result<Self> {
        let program = running_binary(std::env::current_exe()?);
        Ok(Self {
            release_program: program.clone(),
            program,
            leading_args: vec!["guard".into()],
            run_dir: run_dir.to_owned(),
            data_dir: data_dir.to_owned(),
            lock_path: lock_path_beside(data_dir),
            ack_wait: ACK_WAIT_DEFAULT,
            release_timeout: RELEASE_TIMEOUT_DEFAULT,
            watchdog: None,
        })
    }

    /// The processes that a guard with these options may leave behind.
    pub fn scope(&self) -> Scope {
        Scope::of(&self.data_dir).locked_by(&self.lock_path)
    }

    pub(super) fn command(&self, control: RawFd, board: RawFd) -> io::Result<Command> {
        let mut command = Command::new(&self.program);
        command.args(&self.leading_args);
        command.arg("--control-fd").arg(control.to_string());
        command.arg("--board-fd").arg(board.to_string());
        // The guard works from the root directory.
        command.arg("--run-dir").arg(absolute(&self.run_dir)?);
        command.arg("--lock").arg(absolute(&self.lock_path)?);
        command.arg("--release-program").arg(&self.release_program);
        let millis = |time: Duration| time.as_millis().to_string();
        command.arg("--ack-wait-ms").arg(millis(self.ack_wait));
        command
            .arg("--release-within-ms")
            .arg(millis(self.release_timeout));
        if let Some(device) = &self.watchdog {
            command.arg("--watchdog").arg(device);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null());
        Ok(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_fd_is_above_later_files_and_not_inherited() {
        let (control, _guards_end) = UnixStream::pair().unwrap();
        let copy = dup_to_high_fd(&control).unwrap();
        let later = tempfile::tempfile().unwrap();
        assert!(copy.as_raw_fd() > later.as_raw_fd());
        // A child with the copy would hide the sidecar's death from the guard.
        let flags = fcntl(&copy, FcntlArg::F_GETFD).unwrap();
        assert_eq!(flags, FdFlag::FD_CLOEXEC.bits());
    }

    #[test]
    fn replaced_binary_is_still_found() {
        let running = std::env::current_exe().unwrap();
        assert_eq!(running_binary(running.clone()), running);
        // The kernel reports this path for a file that was replaced.
        let mut replaced = running.into_os_string();
        replaced.push(" (deleted)");
        let found = running_binary(replaced.into());
        assert_eq!(
            std::fs::canonicalize(found).unwrap(),
            std::env::current_exe().unwrap()
        );
    }
}

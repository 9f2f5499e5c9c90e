//! The guard's arguments, and its setup before it accepts commands.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::fd::{BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::libc;
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use nix::unistd::{chdir, setsid};

use crate::board::LeaseBoard;
use crate::guard::Guard;
use crate::guard::channel::{Channel, Wake};
use crate::message::Event;
use crate::process_settings::request_low_latency;
use crate::tree;

pub(super) fn prepare(options: Options) -> Result<Guard, String> {
    let at = |step| move |error: io::Error| format!("{step}: {error}");
    abort_on_panic();
    let control = adopt_fd(options.control_fd)?;
    let board = LeaseBoard::map(adopt_fd(options.board_fd)?).map_err(|error| error.to_string())?;
    // If the sidecar has done this already, it fails with EPERM, which is no problem.
    let _ = setsid();
    // The guard must keep no file system busy, and must not count as a process of the data
    // directory.
    chdir("/").map_err(|error| at("could not change directory to /")(error.into()))?;
    tree::become_subreaper().map_err(at("could not become a subreaper"))?;
    let wake = Wake::new().map_err(at("could not set up signal handling"))?;
    let pid = std::process::id();
    board.gate().guard.store(pid, Ordering::SeqCst);
    let control = Channel::new(UnixStream::from(control))
        .map_err(at("could not set up the control socket"))?;
    let memory_lock = lock_memory();
    // If the kernel refuses, the guard is scheduled like any other process.
    let _ = request_low_latency();
    let mut guard = Guard::new(options, board, control, wake);
    guard.send_event(&Event::Ready { pid, memory_lock });
    Ok(guard)
}

/// A guard that panics must not unwind: dropping the lock would release it while the tree lives. An
/// abort leaves the lock to the processes that inherited it.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        report(info);
        std::process::abort();
    }));
}

/// Takes over an inherited descriptor, and keeps it from the postmaster: if the postmaster had the
/// control socket, the sidecar would not notice the guard's death.
#[allow(unsafe_code)]
fn adopt_fd(fd: RawFd) -> Result<OwnedFd, String> {
    // SAFETY: only borrowed for the call, which fails cleanly on a number that is not open.
    let borrowed = unsafe { BorrowedFd::borrow_raw(fd) };
    fcntl(borrowed, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).map_err(|error| {
        format!("file descriptor {fd} was not inherited: {error}; {MANUAL_START_HINT}")
    })?;
    // SAFETY: open, as just seen, left to us by the sidecar for this purpose, and adopted once.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Keeps the pages that the guard touches in memory, so that a host that is short of memory does
/// not make the guard late. If the limit (`RLIMIT_MEMLOCK`) is finite, future pages are left out:
/// once the limit is used up, the guard could not allocate at all.
fn lock_memory() -> Result<(), String> {
    let on_fault = MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
    let mut flags = MlockAllFlags::MCL_CURRENT | on_fault;
    if getrlimit(Resource::RLIMIT_MEMLOCK).is_ok_and(|(soft, _)| soft == RLIM_INFINITY) {
        flags |= MlockAllFlags::MCL_FUTURE;
    }
    mlockall(flags).map_err(|error| {
        format!("mlockall: {error}; raise the limit (systemd: LimitMEMLOCK=infinity)")
    })
}

/// The arguments built by [`crate::GuardOptions`]. They hold no secret, as every user of the host
/// can read them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) control_fd: RawFd,
    pub(super) board_fd: RawFd,
    pub(super) run_dir: PathBuf,
    pub(super) lock_path: PathBuf,
    pub(super) release_program: PathBuf,
    pub(super) ack_wait: Duration,
    pub(super) release_timeout: Duration,
    pub(super) watchdog: Option<PathBuf>,
}

const MANUAL_START_HINT: &str = "the guard must be started by the sidecar, not manually";
const CONTROL: &str = "--control-fd";
const BOARD: &str = "--board-fd";
const RUN_DIR: &str = "--run-dir";
const LOCK: &str = "--lock";
const RELEASE: &str = "--release-program";
const ACK_WAIT: &str = "--ack-wait-ms";
const RELEASE_WITHIN: &str = "--release-within-ms";
const WATCHDOG: &str = "--watchdog";
const NAMES: [&str; 8] = [
    CONTROL,
    BOARD,
    RUN_DIR,
    LOCK,
    RELEASE,
    ACK_WAIT,
    RELEASE_WITHIN,
    WATCHDOG,
];

type RawOptions = BTreeMap<&'static str, OsString>;

impl Options {
    pub(super) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Self, String> {
        let mut given = RawOptions::new();
        let mut args = args.into_iter();
        while let Some(name) = args.next() {
            let text = name.to_string_lossy();
            let known = NAMES.into_iter().find(|known| name == *known);
            let known = known.ok_or_else(|| format!("unknown guard option {text}"))?;
            let value = args
                .next()
                .ok_or_else(|| format!("{text} requires a value; {MANUAL_START_HINT}"))?;
            given.insert(known, value);
        }
        Ok(Self {
            control_fd: number(&mut given, CONTROL)?,
            board_fd: number(&mut given, BOARD)?,
            run_dir: take(&mut given, RUN_DIR)?.into(),
            lock_path: take(&mut given, LOCK)?.into(),
            release_program: take(&mut given, RELEASE)?.into(),
            ack_wait: Duration::from_millis(number(&mut given, ACK_WAIT)?),
            release_timeout: Duration::from_millis(number(&mut given, RELEASE_WITHIN)?),
            watchdog: given.remove(WATCHDOG).map(PathBuf::from),
        })
    }
}

fn take(given: &mut RawOptions, name: &'static str) -> Result<OsString, String> {
    let value = given.remove(name);
    value.ok_or_else(|| format!("{name} is missing; {MANUAL_START_HINT}"))
}

fn number<T: FromStr>(given: &mut RawOptions, name: &'static str) -> Result<T, String> {
    let value = take(given, name)?;
    let parsed = value.to_str().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| format!("invalid {name} {value:?}: expected a number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "--control-fd 3 --board-fd 4 --run-dir /r --lock /l --release-program /p \
                        --ack-wait-ms 50 --release-within-ms 5000";

    fn parse(line: &str) -> Result<Options, String> {
        Options::parse(line.split_ascii_whitespace().map(OsString::from))
    }

    #[test]
    fn parses_all_options() {
        let options = parse(GOOD).expect("complete");
        assert_eq!((options.control_fd, options.board_fd), (3, 4));
        assert_eq!(options.ack_wait, Duration::from_millis(50));
        assert_eq!(options.lock_path, PathBuf::from("/l"));
    }

    #[test]
    fn errors_name_the_bad_option() {
        for (line, why) in [
            (String::new(), "--control-fd is missing"),
            ("--control-fd".to_owned(), "--control-fd requires a value"),
            ("--what 1".to_owned(), "unknown guard option --what"),
            (GOOD.replace("fd 3", "fd three"), "three"),
        ] {
            let error = parse(&line).expect_err(why);
            assert!(error.contains(why), "{error}");
        }
    }
}

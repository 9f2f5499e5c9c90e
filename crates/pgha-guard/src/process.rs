//! Reads other processes' state from `/proc` (proc(5)), and provides process handles that are safe
//! against pid reuse.

use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, read};
use serde::{Deserialize, Serialize};

/// Thread flag: the thread is in the kernel's `do_exit`, which never returns.
const PF_EXITING: u64 = 0x4;

/// The relevant fields of `/proc/PID/stat`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stat {
    pub(crate) name: String,
    pub(crate) state: char,
    pub(crate) parent: u32,
    pub(crate) session: u32,
    flags: u64,
    /// The number of threads in the process.
    pub(crate) threads: Option<u32>,
    /// Bit mask of the signals pending for this thread.
    pub(crate) pending_signals: u64,
}

impl Stat {
    /// Whether the process has exited and only waits to be reaped.
    pub(crate) fn is_dead(&self) -> bool {
        matches!(self.state, 'Z' | 'X' | 'x')
    }

    /// Whether the thread is exiting and will never run user code again.
    pub(crate) const fn is_exiting(&self) -> bool {
        self.flags & PF_EXITING != 0
    }
}

/// A process that has not exited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LivingProcess {
    /// Its process id.
    pub pid: u32,
    /// Its program's name.
    pub name: String,
    /// Its state as in `/proc/PID/stat`: `D` is uninterruptible sleep, mostly stuck storage.
    pub state: char,
}

impl LivingProcess {
    pub(crate) fn of(pid: u32) -> Option<Self> {
        let Stat { name, state, .. } = stat(pid).filter(|stat| !stat.is_dead())?;
        Some(Self { pid, name, state })
    }
}

/// Converts a process id for system calls. Linux assigns none above 2^22.
pub(crate) fn raw(pid: u32) -> Pid {
    Pid::from_raw(i32::try_from(pid).unwrap_or(i32::MAX))
}

/// The process's `stat` line; `None` once it is gone.
pub(crate) fn stat(pid: u32) -> Option<Stat> {
    let line = fs::read(format!("/proc/{pid}/stat")).ok()?;
    parse_stat(&String::from_utf8_lossy(&line))
}

pub(crate) fn parse_stat(line: &str) -> Option<Stat> {
    // The name may itself contain spaces and parentheses, so split at the last closing one.
    let (start, rest) = line.rsplit_once(')')?;
    let (_, name) = start.split_once('(')?;
    let mut fields = rest.split_ascii_whitespace();
    Some(Stat {
        name: name.to_owned(),
        state: fields.next()?.chars().next()?,
        parent: fields.next()?.parse().ok()?,
        session: fields.nth(1)?.parse().ok()?,
        // An emulator may omit these fields for a live process.
        flags: fields
            .nth(2)
            .and_then(|flags| flags.parse().ok())
            .unwrap_or(0),
        threads: fields.nth(10).and_then(|count| count.parse().ok()),
        pending_signals: fields
            .nth(10)
            .and_then(|bits| bits.parse().ok())
            .unwrap_or(0),
    })
}

/// All processes that this one can see.
pub(crate) fn all() -> io::Result<Vec<u32>> {
    let names =
        fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    Ok(names.filter_map(|name| name.parse().ok()).collect())
}

/// The children of a process, including dead ones that are not reaped yet; none once the process is
/// gone.
pub(crate) fn children(pid: u32) -> io::Result<Vec<u32>> {
    if !kernel_lists_children() {
        let is_child = |child: &u32| stat(*child).is_some_and(|stat| stat.parent == pid);
        return Ok(all()?.into_iter().filter(is_child).collect());
    }
    let Some(threads) = unless_gone(fs::read_dir(format!("/proc/{pid}/task")))? else {
        return Ok(Vec::new());
    };
    let mut children = Vec::new();
    for thread in threads {
        let Some(thread) = unless_gone(thread)? else {
            break;
        };
        let Some(list) = unless_gone(fs::read_to_string(thread.path().join("children")))? else {
            continue;
        };
        children.extend(
            list.split_ascii_whitespace()
                .filter_map(|pid| pid.parse::<u32>().ok()),
        );
    }
    Ok(children)
}

/// `/proc/PID/task/TID/children` needs `CONFIG_PROC_CHILDREN`.
pub(crate) fn kernel_lists_children() -> bool {
    static LISTS: OnceLock<bool> = OnceLock::new();
    *LISTS.get_or_init(|| Path::new("/proc/thread-self/children").exists())
}

pub(crate) fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Poll interval for a process whose exit the kernel does not report.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub(crate) enum PidFd {
    /// The process's pidfd.
    Descriptor(OwnedFd),
    /// The process's open `/proc` directory, which stays bound to it. A fallback for Linux before
    /// 5.3, which has no pidfds, and for container engines with older rules that forbid them.
    Directory(OwnedFd, u32),
}

impl PidFd {
    pub(crate) fn open(pid: u32) -> io::Result<Self> {
        match Self::descriptor(pid) {
            Err(error) if is_unsupported(&error) => Self::directory(pid),
            opened => opened,
        }
    }

    #[allow(unsafe_code)]
    fn descriptor(pid: u32) -> io::Result<Self> {
        let pid = libc::pid_t::try_from(pid).map_err(io::Error::other)?;
        // SAFETY: pidfd_open(2) takes two numbers and touches no memory of ours.
        let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
        let fd = i32::try_from(Errno::result(fd)?).map_err(io::Error::other)?;
        // SAFETY: the kernel just gave us this descriptor, and no other code knows it.
        Ok(Self::Descriptor(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    fn directory(pid: u32) -> io::Result<Self> {
        let directory = fs::File::open(format!("/proc/{pid}"))?;
        Ok(Self::Directory(directory.into(), pid))
    }

    /// Sends SIGKILL. Succeeds if the process is gone already.
    pub(crate) fn kill(&self) -> io::Result<()> {
        let sent = match self {
            Self::Descriptor(fd) => send_kill(fd),
            Self::Directory(..) if self.has_exited() => Ok(()),
            // The pid could be reused in these microseconds, but the kernel assigns all other pids
            // first.
            Self::Directory(_, pid) => kill(raw(*pid), Signal::SIGKILL).map_err(io::Error::from),
        };
        match sent {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            sent => sent,
        }
    }

    /// Waits until the process has exited, even if another process reaps it.
    pub(crate) fn await_exit(&self) {
        while !wait_for_any_exit(&[self], Duration::from_secs(1))[0] {}
    }

    fn has_exited(&self) -> bool {
        match self {
            Self::Descriptor(_) => wait_for_any_exit(&[self], Duration::ZERO)[0],
            Self::Directory(directory, _) => {
                state(directory).is_none_or(|state| b"ZX".contains(&state))
            }
        }
    }
}

/// Waits until one of these processes exits or `limit` passes. Returns which have exited.
pub(crate) fn wait_for_any_exit(handle: &[&PidFd], limit: Duration) -> Vec<bool> {
    let descriptors = handle.iter().map(|handle| match handle {
        PidFd::Descriptor(fd) => Some(PollFd::new(fd.as_fd(), PollFlags::POLLIN)),
        PidFd::Directory(..) => None,
    });
    let Some(mut ends) = descriptors.collect::<Option<Vec<_>>>() else {
        return poll_for_any_exit(handle, limit);
    };
    let limit = u16::try_from(limit.as_millis()).unwrap_or(u16::MAX);
    // An interrupted wait merely returns early; the caller checks again.
    let _ = poll(&mut ends, PollTimeout::from(limit));
    ends.iter().map(|end| end.any() == Some(true)).collect()
}

fn poll_for_any_exit(handle: &[&PidFd], limit: Duration) -> Vec<bool> {
    let begun = Instant::now();
    loop {
        let ended: Vec<bool> = handle.iter().map(|handle| handle.has_exited()).collect();
        if ended.contains(&true) || begun.elapsed() >= limit {
            return ended;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

#[allow(unsafe_code)]
fn send_kill(process: &OwnedFd) -> io::Result<()> {
    let call = libc::SYS_pidfd_send_signal;
    let no_details = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: pidfd_send_signal(2) accepts a null pointer for the signal's details.
    let sent = unsafe { libc::syscall(call, process.as_raw_fd(), libc::SIGKILL, no_details, 0) };
    Ok(Errno::result(sent).map(drop)?)
}

/// Whether a system call is unavailable. Old container engines forbid those that they do not know.
fn is_unsupported(error: &io::Error) -> bool {
    [Some(libc::ENOSYS), Some(libc::EPERM)].contains(&error.raw_os_error())
}

/// The letter after the name in `stat`; `None` once the process was reaped.
fn state(directory: &OwnedFd) -> Option<u8> {
    let flags = OFlag::O_RDONLY | OFlag::O_CLOEXEC;
    let file = openat(directory, "stat", flags, Mode::empty()).ok()?;
    let mut text = [0; 256];
    let length = loop {
        match read(&file, &mut text) {
            Err(Errno::EINTR) => {}
            length => break length.ok()?,
        }
    };
    let text = &text[..length];
    // The name is in parentheses, and may hold some itself.
    let name_end = text.iter().rposition(|byte| *byte == b')')?;
    text.get(name_end + 2).copied()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn parses_names_with_spaces_and_parentheses() {
        let line = "7 (a) b (c)) S 3 7 9 0 -1 4194304 91 0 0 0 0 0 0 0 20 0 1 0 3512 2990080 222";
        let stat = parse_stat(line).expect("well formed");
        assert_eq!((stat.flags, stat.threads), (4_194_304, Some(1)));
        assert_eq!((stat.name.as_str(), stat.state), ("a) b (c)", 'S'));
        assert_eq!((stat.parent, stat.session), (3, 9));
    }

    #[test]
    fn child_is_listed_until_reaped() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("started");
        let me = std::process::id();
        assert!(children(me).expect("listed").contains(&child.id()));
        assert_eq!(stat(child.id()).expect("alive").parent, me);
        child.kill().expect("killed");
        child.wait().expect("noticed");
        assert!(!children(me).expect("listed").contains(&child.id()));
        assert_eq!(
            children(child.id()).expect("gone is no error"),
            Vec::<u32>::new()
        );
    }

    #[test]
    fn process_is_killed_with_or_without_a_pidfd() {
        for open in [PidFd::descriptor, PidFd::directory] {
            let mut child = Command::new("sleep").arg("60").spawn().unwrap();
            let handle = open(child.id()).unwrap();
            assert_eq!(
                wait_for_any_exit(&[&handle], Duration::from_millis(20)),
                [false]
            );
            handle.kill().unwrap();
            handle.await_exit();
            child.wait().unwrap();
            assert!(handle.has_exited());
            // The process id may belong to another process by now.
            handle.kill().unwrap();
        }
    }
}

//! What a process asks of the kernel and the C library for itself.

use std::io;
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::libc;
use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};
use nix::sys::signal::{SigHandler, Signal, signal};

/// Longer than these threads ever run at a time; the least that Linux takes.
const SLICE_NANOS: u64 = 100_000;
const THIS_THREAD: libc::pid_t = 0;
const NO_FLAGS: libc::c_uint = 0;

/// Asks the kernel to run this thread soon after it wakes. Threads and processes that it starts inherit
/// this.
///
/// With two processors and sixteen busy sessions, a guard that was ready to run waited 0.9 s for a
/// processor, and the primary lost its lease. Since Linux 6.12 a thread of the normal policy can say
/// how long it wants to run at a time, and a thread that wants little runs first (sched_setattr(2),
/// `sched_runtime`). That takes no privilege. Older kernels ignore it.
///
/// # Errors
///
/// The kernel's error; the thread runs on as before.
pub fn run_soon() -> io::Result<()> {
    ask_for(SLICE_NANOS)
}

/// Undoes [`run_soon`]. May be called between fork and exec.
pub(crate) fn run_as_others() -> io::Result<()> {
    ask_for(0)
}

/// Changes nothing if the thread has another scheduling policy.
#[allow(unsafe_code)]
fn ask_for(slice_nanos: u64) -> io::Result<()> {
    let mut attributes = attributes()?;
    if attributes.sched_policy != libc::SCHED_OTHER as u32 {
        return Ok(());
    }
    attributes.sched_runtime = slice_nanos;
    let call = libc::SYS_sched_setattr;
    // SAFETY: the kernel reads the record, whose size it holds.
    let set = unsafe { libc::syscall(call, THIS_THREAD, &raw const attributes, NO_FLAGS) };
    Ok(Errno::result(set).map(drop)?)
}

#[allow(unsafe_code)]
fn attributes() -> io::Result<libc::sched_attr> {
    let size = libc::c_uint::try_from(size_of::<libc::sched_attr>()).map_err(io::Error::other)?;
    let call = libc::SYS_sched_getattr;
    // SAFETY: a plain record of numbers, for which all zeros are valid.
    let mut found: libc::sched_attr = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes at most `size` bytes into the record, which is ours.
    let got = unsafe { libc::syscall(call, THIS_THREAD, &raw mut found, size, NO_FLAGS) };
    Errno::result(got)?;
    Ok(found)
}

/// Makes `free` return each large block to the kernel. By default glibc keeps them once it has seen one, for each thread
/// anew: after one pass over PostgreSQL's pages a sidecar held 5 MiB for nothing.
#[allow(unsafe_code)]
pub fn return_large_blocks() {
    // glibc starts with this value, and stops raising it once it is set.
    #[cfg(target_env = "gnu")]
    // SAFETY: two numbers, and the allocator takes its own lock.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}

/// A sidecar leaves no core dump: the cluster's secret would be in it. `PR_SET_DUMPABLE` would do the same, and hide the
/// sidecar's files in `/proc` from its own account, for which people debug it.
///
/// In bytes. With 0 the kernel would still hand the dump to a program, such as systemd-coredump, where one is set up to
/// take them; with 1 it does not.
const NONE: rlim_t = 1;

/// The limit that this process was started with.
static GIVEN: OnceLock<rlim_t> = OnceLock::new();

/// From now on this process leaves no core dump, nor do programs that it starts.
///
/// # Errors
///
/// The kernel's error; dumps are made as before.
pub fn forbid_core_dumps() -> io::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_CORE)?;
    setrlimit(Resource::RLIMIT_CORE, NONE.min(hard), hard)?;
    GIVEN.get_or_init(|| soft);
    Ok(())
}

/// Undoes [`forbid_core_dumps`] for the program that this process becomes next: the dumps of PostgreSQL belong to its
/// user. May be called between fork and exec.
///
/// # Errors
///
/// The kernel's error.
pub fn restore_core_dumps() -> io::Result<()> {
    let Some(soft) = GIVEN.get() else {
        return Ok(());
    };
    let (_, hard) = getrlimit(Resource::RLIMIT_CORE)?;
    Ok(setrlimit(Resource::RLIMIT_CORE, *soft, hard)?)
}

/// Makes this process ignore SIGUSR2, and also the program that replaces it, until that program handles
/// the signal: before that, a second request for a replacement would kill it.
#[allow(unsafe_code)]
pub fn ignore_replacement() -> io::Result<()> {
    // SAFETY: no handler is installed that could run where it must not.
    unsafe { signal(Signal::SIGUSR2, SigHandler::SigIgn) }?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slice_nanos() -> u64 {
        attributes().unwrap().sched_runtime
    }

    #[test]
    fn what_was_asked_for_is_taken_back() {
        // Use a thread of its own, so that those of the test runner are left alone.
        let asked = std::thread::spawn(|| {
            let before = slice_nanos();
            run_soon().unwrap();
            let soon = slice_nanos();
            run_as_others().unwrap();
            (before, soon, slice_nanos())
        });
        let (before, soon, after) = asked.join().unwrap();
        assert_eq!(before, after);
        // Kernels before 6.12 neither keep nor report it.
        assert!(soon == SLICE_NANOS || soon == before, "{soon}");
    }
}

//! Kernel and libc settings of the current process: scheduling, allocator, core dumps and signals.

use std::io;
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::libc;
use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};
use nix::sys::signal::{SigHandler, Signal, signal};

/// The shortest time slice that Linux accepts, and longer than these threads ever run at a time.
const SLICE_NANOS: u64 = 100_000;
const THIS_THREAD: libc::pid_t = 0;
const NO_FLAGS: libc::c_uint = 0;

/// Asks the kernel to run this thread soon after it wakes. Threads and processes that it starts
/// inherit this.
///
/// With two CPUs and sixteen busy sessions, a runnable guard waited 0.9 s for a CPU, and the
/// primary lost its lease. Since Linux 6.12, a thread with the normal policy can request a time
/// slice, and threads with short slices run first (sched_setattr(2), `sched_runtime`). That needs
/// no privilege. Older kernels ignore it.
///
/// # Errors
///
/// Returns the kernel's error; scheduling is then unchanged.
pub fn request_low_latency() -> io::Result<()> {
    set_time_slice(SLICE_NANOS)
}

/// Undoes [`request_low_latency`]. May be called between fork and exec.
pub(crate) fn reset_scheduling() -> io::Result<()> {
    set_time_slice(0)
}

/// Sets this thread's time slice. Does nothing unless it has the normal scheduling policy.
#[allow(unsafe_code)]
fn set_time_slice(slice_nanos: u64) -> io::Result<()> {
    let mut attributes = attributes()?;
    if attributes.sched_policy != libc::SCHED_OTHER as u32 {
        return Ok(());
    }
    attributes.sched_runtime = slice_nanos;
    let call = libc::SYS_sched_setattr;
    // SAFETY: the kernel only reads the struct, which contains its own size.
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

/// Keeps glibc from retaining unused memory. By default, each thread gets an arena that stays at its
/// peak size: after 300 changes of primary, the arenas held 28 MiB for 9 MiB of data.
#[allow(unsafe_code)]
pub fn limit_allocator() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the arguments are plain integers, and the allocator takes its own lock.
    unsafe {
        // The threads rarely run at once, and the ports relay without allocating.
        libc::mallopt(libc::M_ARENA_MAX, 2);
        // `free` returns larger blocks to the kernel. glibc raises this value unless it is set.
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}

/// The limit that disables core dumps, which would contain the cluster's secret. `PR_SET_DUMPABLE`
/// would too, but it also hides the sidecar's `/proc` files from its own account, which operators
/// use for debugging.
///
/// In bytes. With 0, the kernel would still pipe the dump to a configured handler such as
/// systemd-coredump; with 1 it does not.
const NO_DUMP_LIMIT: rlim_t = 1;

/// The limit that this process was started with.
static ORIGINAL_CORE_LIMIT: OnceLock<rlim_t> = OnceLock::new();

/// Disables core dumps for this process and the processes that it starts.
///
/// # Errors
///
/// The kernel's error; dumps are made as before.
pub fn forbid_core_dumps() -> io::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_CORE)?;
    setrlimit(Resource::RLIMIT_CORE, NO_DUMP_LIMIT.min(hard), hard)?;
    ORIGINAL_CORE_LIMIT.get_or_init(|| soft);
    Ok(())
}

/// Undoes [`forbid_core_dumps`] before an exec, because PostgreSQL's core dumps are up to its user.
/// May be called between fork and exec.
///
/// # Errors
///
/// The kernel's error.
pub fn restore_core_dumps() -> io::Result<()> {
    let Some(soft) = ORIGINAL_CORE_LIMIT.get() else {
        return Ok(());
    };
    let (_, hard) = getrlimit(Resource::RLIMIT_CORE)?;
    Ok(setrlimit(Resource::RLIMIT_CORE, *soft, hard)?)
}

/// Ignores SIGUSR2, also across exec until the new binary installs a handler. Otherwise a second
/// re-exec request in that window would kill the process.
#[allow(unsafe_code)]
pub fn ignore_reexec_signal() -> io::Result<()> {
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
    fn scheduling_request_can_be_undone() {
        // Use a thread of its own, so that those of the test runner are left alone.
        let asked = std::thread::spawn(|| {
            let before = slice_nanos();
            request_low_latency().unwrap();
            let soon = slice_nanos();
            reset_scheduling().unwrap();
            (before, soon, slice_nanos())
        });
        let (before, soon, after) = asked.join().unwrap();
        assert_eq!(before, after);
        // Kernels before 6.12 neither keep nor report it.
        assert!(soon == SLICE_NANOS || soon == before, "{soon}");
    }
}

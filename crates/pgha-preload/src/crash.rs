//! After a crash, leaves the exit of the backends to the guard.
//!
//! A thousand backends that exit at once keep every CPU from the guard and the sidecar for a second
//! or more, and the failover needs both. So only the first few exit by themselves.

use core::ffi::c_int;
use core::sync::atomic::Ordering::SeqCst;

use crate::connection;
use crate::shared::{Active, active};
use crate::sys::{self, real};

/// The signal that reports a crash to the guard. Any other process ignores `SIGURG`.
pub const SIGNAL: c_int = 23;
/// How many backends exit as usual. The postmaster logs the cause of the crash before they do.
const PROMPT_EXITS: u32 = 16;
/// How long the others wait. The guard needs milliseconds, unless it has died too.
const GUARD_TIMEOUT: u64 = 5 * sys::SECOND;

/// Called by a backend that has to exit, as all others will.
pub(crate) fn wait_for_guard(
    Active {
        pg, board, shared, ..
    }: Active,
) {
    if !pg.has_slot() || !connection::has_client() {
        return;
    }
    let earlier = shared.crashed_backends.fetch_add(1, SeqCst);
    if earlier == PROMPT_EXITS {
        wait_for_logger();
        sys::kill(board.guard.load(SeqCst).cast_signed(), SIGNAL);
    }
    if earlier >= PROMPT_EXITS {
        connection::disconnect();
        sys::sleep(GUARD_TIMEOUT);
    }
}

/// The guard stops `logging_collector` too, whose pipe may still hold the cause of the crash.
fn wait_for_logger() {
    const STDERR: c_int = 2;
    const TRIES: u32 = 20;
    for _ in 0..TRIES {
        let has_read_all = !sys::has_unread_bytes(STDERR);
        // After its last read, the logger still has to write.
        sys::sleep(sys::SECOND / 1000);
        if has_read_all {
            return;
        }
    }
}

/// A backend exits with status 2 on `SIGQUIT`, once it has sent its client the reason.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn _exit(status: c_int) -> ! {
    if let Some(active) = active().filter(|_| status == 2) {
        wait_for_guard(active);
    }
    // SAFETY: the argument is the caller's.
    unsafe { real::_exit(status) }
}

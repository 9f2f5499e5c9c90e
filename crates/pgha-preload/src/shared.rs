//! Shared memory. The postmaster maps it, and its children inherit it.

use core::ffi::c_int;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use pgha_board::Board;
use pgha_board::waits::{self, Waits};

use crate::postgres::{self, Postgres};
use crate::sys::{self, Global};

/// What the processes of one server tell each other.
pub(crate) struct Shared {
    /// When the postmaster was asked to shut down, or zero.
    pub(crate) stopping_since: AtomicU64,
    /// A commit that no standby has confirmed is about to become visible.
    pub(crate) has_unconfirmed_commit: AtomicBool,
    /// How many backends have noticed a crash or an immediate shutdown.
    pub(crate) crashed_backends: AtomicU32,
    /// The last scan of each XFS disk. There is no lock: a lost update only skews an estimate.
    pub(crate) scans: [Scan; 61],
}

pub(crate) struct Scan {
    pub(crate) disk: AtomicU64,
    pub(crate) left: AtomicU64,
    pub(crate) until: AtomicU64,
}

/// Everything that exists once the library is active.
#[derive(Clone, Copy)]
pub(crate) struct Active {
    pub(crate) pg: &'static Postgres,
    pub(crate) board: &'static Board,
    pub(crate) waits: &'static Waits,
    pub(crate) shared: &'static Shared,
}

/// It does not change after `map`, so any thread may read it.
static ACTIVE: Global<Option<Active>> = Global::new(None);

/// Activates the library. Of the board's file, PostgreSQL can write only the waits.
pub(crate) fn map(board: c_int) -> Option<()> {
    const READ: c_int = 1;
    const READ_AND_WRITE: c_int = 3;
    const SHARED: c_int = 1;
    const SHARED_AND_ANONYMOUS: c_int = 0x21;
    // SAFETY: the mappings are new and never removed, and any bytes are valid for these types.
    let active = unsafe {
        let map = |len, protection, flags, (fd, offset): (c_int, usize)| {
            let at = sys::mmap(0, len, protection, flags, fd, offset as i64);
            Some(at).filter(|at| at.addr() != usize::MAX)
        };
        Active {
            pg: postgres::get()?,
            board: &*map(size_of::<Board>(), READ, SHARED, (board, 0))?.cast(),
            waits: &*map(
                size_of::<Waits>(),
                READ_AND_WRITE,
                SHARED,
                (board, waits::OFFSET),
            )?
            .cast(),
            shared: &*map(
                size_of::<Shared>(),
                READ_AND_WRITE,
                SHARED_AND_ANONYMOUS,
                (-1, 0),
            )?
            .cast(),
        }
    };
    active.waits.commits.clear();
    active.waits.log.clear();
    ACTIVE.set(Some(active));
    Some(())
}

/// `None` in any program but PostgreSQL, where each function only calls the real one.
#[inline]
pub(crate) fn active() -> Option<Active> {
    ACTIVE.get()
}

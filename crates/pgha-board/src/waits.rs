//! What PostgreSQL's processes wait for. They write this, and the sidecar reads it.

use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering::Relaxed;

/// Where [`Waits`] is in the board's file. That is a page boundary for every page size.
pub const OFFSET: usize = 1 << 16;

const SLOTS: usize = 256;
/// A wait that finds these taken is not recorded, but older ones are.
const TRIES: usize = 16;

/// The waits of one server.
#[derive(Debug)]
#[repr(C)]
pub struct Waits {
    /// Commits that wait for a standby.
    pub commits: WaitTable,
    /// When one of them was last confirmed.
    pub confirmed_at: AtomicU64,
    /// Writes to standard error, which leads to the log.
    pub log: WaitTable,
}

/// When each wait began. A free slot is zero.
#[derive(Debug)]
#[repr(C)]
pub struct WaitTable([AtomicU64; SLOTS]);

impl WaitTable {
    /// Records a wait, and returns the slot that has to be set to zero when it ends.
    pub fn begin(&self, pid: usize, since: u64) -> Option<&AtomicU64> {
        let mut slots = (0..TRIES).map(|it| &self.0[(pid + it) % SLOTS]);
        slots.find(|it| it.compare_exchange(0, since, Relaxed, Relaxed).is_ok())
    }

    /// When the oldest wait began.
    pub fn oldest(&self) -> Option<u64> {
        let times = self.0.iter().map(|it| it.load(Relaxed));
        times.filter(|it| *it != 0).min()
    }

    /// Forgets the waits of a server that has crashed.
    pub fn clear(&self) {
        self.0.iter().for_each(|it| it.store(0, Relaxed));
    }
}

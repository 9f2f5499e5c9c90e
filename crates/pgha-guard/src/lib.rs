//! The guard: a small process, the postmaster's parent, that fences PostgreSQL to prevent
//! split brain. When the lease lapses, it suspends the whole process tree without asking any other
//! process. If the lease is not renewed, it kills the tree and proves that nothing is left.
//!
//! This crate has both sides. [`guard_main`] is the guard itself: no async, one thread, no network.
//! [`GuardHandle`], [`LeaseBoard`], [`tree`] and [`take_over`] are for the sidecar, which starts a
//! guard, passes it the lease deadlines, and cleans up after a guard that died.
//!
//! The whole process tree has to be killed: without the postmaster, a busy backend keeps committing
//! for seconds, and each backend has its own process group.

mod board;
pub mod clock;
mod frame;
mod guard;
mod handle;
mod message;
pub mod preload;
mod process;
mod process_settings;
mod stop;
mod take_over;
pub mod tree;
mod watchdog;

pub use board::{BoardDeadline, LeaseBoard};
pub use clock::Health;
pub use guard::guard_main;
pub use handle::{AdoptError, Adopted, GuardHandle, GuardOptions, SendError, SpawnError, adopt};
pub use message::{
    EmptyCause, EmptyReport, Event, GuardCommand, Peer, PostmasterSignal, PostmasterStatus,
    PrimaryEpoch, Refusal, ReleaseNote, ReleaseOutcome, ReleaseRoute, RunningStandby, Secret,
    Start, StartRole,
};
pub use process::LivingProcess;
pub use process_settings::{
    forbid_core_dumps, ignore_reexec_signal, limit_allocator, request_low_latency,
    restore_core_dumps,
};
pub use take_over::{CallError, Retire, SOCKET, TakeOver, TakenOver, take_over};
pub use tree::{GuardLock, LockError, become_subreaper, lock_path_beside};
pub use watchdog::stop_watchdog;

//! The protocol between a test and its sidecar: one JSON value per line.

use pgha_core::{Epoch, Mono};
use pgha_guard::{Event, GuardCommand};
use serde::{Deserialize, Serialize};

/// What a test wants its sidecar to do.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Acknowledge every empty tree from now on.
    AckEmpty,
    /// Adopt the guard and tree that another sidecar left, replacing the current guard.
    Adopt { epoch: Epoch },
    /// Set the board's deadline this far from now, once.
    Deadline { epoch: Epoch, in_ms: u64 },
    /// Let the lease lapse now: the tree is suspended, and killed this far from now.
    Lapse { epoch: Epoch, expires_in_ms: u64 },
    /// Kill the guard, and empty what it leaves.
    KillAndEmpty,
    /// Send this command to the guard.
    GuardCommand(Box<GuardCommand>),
    /// Set the board's deadline this far from now, and do it again every few milliseconds.
    Renew { epoch: Epoch, for_ms: u64 },
    /// Drop this guard's handle and start another guard.
    Respawn,
    /// Reply once the guard counts as stalled.
    AwaitStall,
    /// Take over what another sidecar left.
    TakeOver,
}

/// A message from the sidecar to the test.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// A guard was taken over, with this postmaster.
    Adopted { postmaster: u32 },
    /// The tree is proven empty.
    Emptied { killed: usize },
    /// An event from the guard.
    Event(Event),
    /// A request failed.
    Failed(String),
    /// A guard was started.
    Guard { pid: u32 },
    /// The deadline is set.
    Set { kill_at: Mono },
    /// The guard counts as stalled.
    Stalled { stamp_age_us: u64 },
}

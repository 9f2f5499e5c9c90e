//! Operations that operators request: how they are recorded, followed and described, and manual
//! switchover and failover.

pub mod commit;
pub mod describe;
pub mod explain;
pub mod follow;
pub mod local_operations;
pub mod primary_change;
pub mod summary;
mod switchover;
pub mod task;
pub mod unrecorded;

use pgha_core::operation::{Change, Operation};
use pgha_core::steps::Requested;

use crate::context::wall_clock;

const BY_CHARS_MAX: usize = 100;

/// Creates an operation. `by` is the requester, as stated by the client.
pub fn new_operation(by: &str, change: Change) -> Operation {
    Operation {
        by: sanitize_requester(by),
        at: wall_clock(),
        change,
    }
}

/// Gives a request its id.
pub fn requested(by: &str) -> Requested {
    Requested {
        id: format!("{:08x}", rand::random::<u32>()).into(),
        by: sanitize_requester(by),
        at: wall_clock(),
    }
}

/// Shortens the requester's name to one printable line.
pub fn sanitize_requester(by: &str) -> String {
    let by = by.chars().filter(|c| !c.is_control()).take(BY_CHARS_MAX);
    by.collect()
}

/// An operation's timeout in milliseconds. The client sends 0 for the default.
pub fn timeout_or_default_ms(given: u64) -> u64 {
    const DEFAULT_MS: u64 = 60_000;
    if given == 0 { DEFAULT_MS } else { given }
}

//! Keeps a client's PostgreSQL session across a change of server, for `pgha proxy --keep-sessions`.
//!
//! [`Session`] is a state machine without sockets or a clock: bytes and events go in, and bytes and
//! a [`Need`] come out. It upholds guarantee P16:
//!
//! - A write is never committed twice.
//! - A transaction is replayed only if its answered statements have neither written nor locked a
//!   row, and continues only if the client would have received the same results.
//! - The outcome of a commit is reported only if it is certain.
//! - A session continues only with all of its state, on a server that has everything that the
//!   session wrote or read.

mod batch;
mod functions;
mod history;
mod login;
mod reach;
mod reason;
mod recording;
mod relay;
mod scram;
mod session;
mod sql;
mod state;
mod wire;

pub use batch::Row;
pub use functions::Functions;
pub use history::History;
pub use login::Encryption;
pub use reason::{EndReason, KeepReason, ReplayOutcome};
pub use session::{Event, Leave, Need, Options, Session};

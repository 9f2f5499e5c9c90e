//! The member tracker of `pgha proxy`, and for `--keep-sessions` the sockets and timers around the
//! state machine in [`pgha_session`].

#![allow(
    missing_docs,
    reason = "only the pgha binary uses this crate, and most names explain themselves"
)]

mod accept;
mod config;
mod driver;
mod members;
mod metrics;
mod placement;
mod poll;
mod registry;
mod shared;
mod sockets;
mod takeover;
mod tracker;
mod upstream;

pub use accept::{Proxy, abort_on_panic_outside_sessions};
pub use config::{Config, MemberAddress, Tls};
pub use metrics::Metrics;
pub use takeover::Listeners;
pub use tracker::Tracker;

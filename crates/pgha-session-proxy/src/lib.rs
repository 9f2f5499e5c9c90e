//! `pgha proxy --keep-sessions`: the sockets, timers and polling around the state machine in
//! [`pgha_session`].

#![allow(
    missing_docs,
    reason = "only the pgha binary uses this crate, and most names explain themselves"
)]

mod accept;
mod config;
mod driver;
mod metrics;
mod poll;
mod registry;
mod shared;
mod sockets;
mod takeover;
mod upstream;
mod view;

pub use accept::{Proxy, abort_on_panic_outside_sessions};
pub use config::{Config, MemberAddress, Tls};
pub use metrics::Metrics;
pub use takeover::Listeners;

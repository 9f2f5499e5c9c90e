//! The runtime environment of a pgha process: logging, timers, file watches, user scripts, memory
//! locking and re-exec.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

pub mod environment;
pub mod live;
pub mod logging;
pub mod net;
pub mod resident;
pub mod restart;
pub mod scripts;
pub mod socket_owner;
pub mod tick;
pub mod watched_files;

//! The TCP proxy for applications: the read-write and read-only ports, the gate, the hold
//! queue and the login queue.
//!
//! A port hands its client's socket to the local PostgreSQL, whose backend then checks the [`Gate`]
//! before each `send` and `recv` (invariant P1). Other members relay a client to the port of that
//! member, never to its PostgreSQL, and send a [`Preamble`] first.
//!
//! The crate decides nothing: [`Routes`], the [`Gate`] and [`ReadOnlyAdmission`] control it.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

mod accept;
mod admission;
mod balance;
mod gate;
mod handshake;
mod held;
mod limits;
mod local_sessions;
mod login_queue;
mod pooler_fence;
mod port_test;
mod ports;
mod postmaster;
mod preamble;
mod protocol;
mod relay;
mod resolve;
mod routes;
mod runtime;
mod shared;
mod socket;
mod stats;
mod unreachable;

pub use admission::{AdmissionRefused, ReadOnlyAdmission};
pub use gate::{BootClock, Clock, Gate, GateRefused};
pub use handshake::proxy_header::write as proxy_header;
pub use limits::{Limits, raise_file_limit};
pub use pooler_fence::PoolerFence;
pub use port_test::test_port;
pub use ports::{BindError, Listen, Ports, RunError};
pub use postmaster::Postmaster;
pub use preamble::{ClusterTag, OriginKey, Origins, PortKind, Preamble};
pub use protocol::{FirstPacket, ProtocolError, error_response, parse_first_packet};
pub use routes::{ReadOnlyAddress, ReadOnlyTarget, Route, Routes};
pub use shared::Wiring;
pub use socket::{connect_member, listen};
pub use stats::Stats;

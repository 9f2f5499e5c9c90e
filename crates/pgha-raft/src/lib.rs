//! The Raft group of the sidecars: log and state on disk, messages over gRPC, elections,
//! membership. The only crate that knows openraft and sled.
//!
//! openraft keeps the log and counts votes. Around it: [`Store`] makes durable what must not be
//! lost, `network` checks the sender of each message, `election` decides when this member stands
//! for election, and [`RaftNode`] refuses commands that openraft would accept without a quorum.
//! Timeouts (`pace`) follow the fsync times of the store and the round trips that `ping` measures.

mod clock;
mod core;
mod election;
mod encoding;
mod membership;
mod network;
mod node;
mod pace;
mod ping;
mod role;
mod service;
mod state_machine;
mod store;
mod transfer;
mod types;

#[cfg(test)]
mod tests;

pub use core::{Leader, ProposeError};
pub use encoding::{Outdated, StateError};
pub use membership::{MembershipChange, MembershipError};
pub use network::identity::IdentityError;
pub use node::{InitializeError, LogExtent, RaftNode, RecoverError, StartError};
pub use role::{RaftFailure, RoleView};
pub use service::RaftService;
pub use state_machine::StateView;
pub use store::{LogMembership, RecordError, Store, StoreError, StoreFailure};
pub use transfer::TransferError;
pub use types::{Binding, FormedMember, Peer};

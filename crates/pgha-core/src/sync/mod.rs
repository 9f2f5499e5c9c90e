//! Synchronous replication: which standbys a commit waits for, and which member may be promoted so
//! that no acknowledged commit is lost (P2).
//!
//! The Raft leader changes the sets step by step, the primary applies them, and elections respect
//! them. The model check verifies the rules against every mixture of configurations.
//!
//! See "Synchronous Replication" and `synchronous_standby_names` in PostgreSQL's manual. Each
//! walsender reloads the configuration independently, and sets its own standby's priority from it.
//! On each confirmation it applies its own count and method to the priorities that all walsenders
//! have set, to decide up to which LSN waiting commits are released ([`released_by`]). So during a
//! change, mixtures of the old and new configuration release commits, and a promotion must be safe
//! for each of them ([`InForce`]).

mod in_force;
mod loaded;
mod promotion;
mod set;
mod steps;
#[cfg(test)]
mod tests;
mod walsender;

pub use in_force::{InForce, NotOneStep};
pub use loaded::{LoadedSet, WalsenderStatus, effective_set};
pub use promotion::{PromotionRefused, SyncReport, may_promote};
pub use set::{Method, SyncSet, SyncSetError};
pub use steps::next_step;
pub use walsender::{Walsender, may_open, released_by};

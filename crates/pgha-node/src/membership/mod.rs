//! Membership changes in a running cluster: reconciles the Raft membership with the replicated
//! state, and admits members that are new, have lost their store or have changed addresses.

pub mod admission;
mod reconcile;

pub use reconcile::{hand_over_leadership, reconcile_membership};

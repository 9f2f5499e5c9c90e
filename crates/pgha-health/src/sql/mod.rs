//! The queries of the health checks.

pub(crate) mod archiver;
pub mod drill;
pub mod durability;
pub mod horizon;
pub mod inventory;
pub mod lock_queues;
pub mod precheck;
pub mod relations;

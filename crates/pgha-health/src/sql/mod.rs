//! The queries of the health checks.

pub mod durability;
pub mod glance;
pub mod horizon;
pub mod inventory;
pub mod lock_queues;
pub mod relations;
pub mod survey;

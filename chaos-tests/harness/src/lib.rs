//! Chaos test harness: starts real pgha clusters on real PostgreSQL, injects faults, and checks
//! what clients observed.
//!
//! The harness only uses what an operator has: the documented flags, `pgha-ctl`, the ports, signals
//! and the file system. A cluster's final state is verified against PostgreSQL itself, never
//! against pgha alone.

pub mod account;
pub mod binaries;
pub mod busy;
pub mod cgroup;
pub mod checker;
pub mod client_group;
pub mod cluster;
pub mod continuity;
pub mod ctl;
pub mod end_state;
pub mod fencing;
pub mod hiccup;
pub mod http;
pub mod interface;
pub mod load;
pub mod loop_disk;
pub mod manual;
pub mod member;
pub mod mix;
pub mod nemesis;
pub mod netns;
pub mod options;
pub mod pgbench;
pub mod plain;
pub mod process;
pub mod reader;
pub mod registers;
pub mod results;
pub mod round;
pub mod sampler;
pub mod scratch;
pub mod secret_leaks;
pub mod series;
pub mod skip;
pub mod sql;
pub mod startup_failure;
pub mod status;
mod sweep;
mod tracer;
pub mod trial;
pub mod wait;

pub use cluster::Cluster;
pub use load::Load;
pub use member::Member;
pub use options::ClusterOptions;

//! The kinds of fault, and the fault plan of a run.

pub mod fault;
pub mod link_cases;
pub mod profile;
pub mod session_proxies;

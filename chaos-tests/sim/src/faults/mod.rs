//! What can break in a run, and what is planned to break in it.

pub mod fault;
pub mod profile;

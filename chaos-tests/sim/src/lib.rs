//! A deterministic simulator: real deciders over a model of everything else. One number determines
//! a run.

pub mod chronicle;
pub mod faults;
pub mod judges;
pub(crate) mod kinds;
pub mod model;
pub mod mutant;
pub mod run;
pub mod script;
pub mod shrink;
pub mod time;

//! A deterministic simulator that runs the real decision logic against a model of everything else.
//! A seed determines a run.

pub mod checkers;
pub mod faults;
pub(crate) mod kinds;
pub mod model;
pub mod mutant;
pub mod run;
pub mod script;
pub mod shrink;
pub mod time;
pub mod transcript;

//! Runs the real binary against scripted fake members. All tests share one test binary, to save
//! link time.

mod bundle;
mod endpoints;
mod exit_codes;
mod fake;
mod live;
mod output;
mod quorum;

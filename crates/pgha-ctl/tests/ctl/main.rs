//! The real program against members that answer by script. One test program, as each is linked anew.

mod bundle;
mod endpoints;
mod exit_codes;
mod fake;
mod live;
mod output;
mod quorum;

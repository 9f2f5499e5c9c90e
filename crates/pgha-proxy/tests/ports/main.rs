//! The ports as clients see them. A single test binary, to save link time.

mod commit_wait;
mod common;
mod forward;
mod gate;
mod handover;
mod hold;
mod login_queue;
mod pooler;
mod postgres;
mod proxy_header;
mod read_only;
mod real;
mod standalone;

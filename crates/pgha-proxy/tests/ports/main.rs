//! The ports as clients see them. One test program, as each is linked anew.

mod common;
mod forward;
mod gate;
mod handover;
mod hold;
mod outside;
mod postgres;
mod read_only;

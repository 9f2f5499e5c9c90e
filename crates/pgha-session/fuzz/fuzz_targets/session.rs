//! The libFuzzer entry point for the harness that `tests/session/offline.rs` runs in CI.

#![no_main]

#[path = "../../tests/session/harness.rs"]
mod harness;
#[path = "../../tests/session/mock.rs"]
mod mock;
#[path = "../../tests/session/wire.rs"]
mod wire;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    harness::run(input);
});

//! Tests of the session state machine through its public API.

mod harness;
mod login;
mod mock;
mod offline;
mod postgres;
mod wire;

use proptest::test_runner::{Config, RngSeed, TestRunner};

/// Runs the same cases every time. With `PROPTEST_CASES`, it runs that many random ones.
fn runner(cases: u32) -> TestRunner {
    let mut config = Config {
        failure_persistence: None,
        max_shrink_iters: 500,
        ..Config::default()
    };
    if std::env::var_os("PROPTEST_CASES").is_none() {
        (config.cases, config.rng_seed) = (cases, RngSeed::Fixed(1));
    }
    TestRunner::new(config)
}

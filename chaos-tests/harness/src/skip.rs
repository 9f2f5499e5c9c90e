//! Reports a test that cannot run on this machine.

use std::fmt::Display;
use std::io::Write;

/// Prints the line that `scripts/test.sh` searches for, bypassing the capture of `cargo test`. In
/// CI that line fails the run.
pub fn report(test: &str, reason: impl Display) {
    let mut terminal = std::io::stderr();
    let _closed = writeln!(terminal, "SKIPPED {test}: {reason}");
}

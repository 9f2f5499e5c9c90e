//! Acknowledged writes must survive a power loss. Killing a process never reveals a missing fsync,
//! because the kernel keeps its writes. So the test traces a process, and rebuilds the directory
//! from the trace with only what had been synced.

mod child;
mod disk;
mod trace;

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use rand::RngExt;
use rand::rngs::StdRng;

use super::CHILD_DIR;
use super::corruption::seeded_rng;
use crate::store::{Store, StoreError};
use disk::{ModelDisk, Unsynced};
use trace::{Call, TraceEvent};

/// The member's directory, followed by the store's inside it. Neither exists at first.
const MEMBER: &str = "member";
const STORE: &str = "raft";

/// What the child has printed about the store, up to some point in the trace.
#[derive(Default)]
struct ChildOutput {
    /// The requested states, numbered from 1.
    states: Vec<String>,
    acked: usize,
}

impl ChildOutput {
    fn record(&mut self, step: &TraceEvent) {
        let TraceEvent::Begins(_, Call::Write { bytes, .. }) = step else {
            return;
        };
        let text = String::from_utf8_lossy(bytes);
        if let Some(state) = text.strip_prefix("\nstate ") {
            let (number, state) = state.trim_end().split_once(' ').unwrap();
            assert_eq!(number, (self.states.len() + 1).to_string());
            self.states.push(state.to_owned());
        } else if let Some(number) = text.strip_prefix("\nacked ") {
            self.acked = number.trim_end().parse().unwrap();
        }
    }
}

/// Whether strace runs on this host. If not, reports the test as skipped.
pub(super) fn can_trace() -> bool {
    let probe = "-f -y -xx -o /dev/null -e trace=fsync true";
    let reason = match Command::new("strace").args(probe.split(' ')).output() {
        Ok(output) if output.status.success() => return true,
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => format!("strace: {error}"),
    };
    // Bypass output capture, which hides what a passing test prints.
    let _closed = writeln!(
        std::io::stderr(),
        "SKIPPED because strace does not run: {reason}"
    );
    false
}

fn run_traced(dir: &Path, trace: &Path, entry_bytes: usize) -> Vec<TraceEvent> {
    let name = module_path!().split_once("::").unwrap().1;
    let output = Command::new("strace")
        .args(["-f", "-y", "-xx", "-s", "10000000", "-e"])
        .arg(format!("trace={}", trace::TRACED))
        .arg("-o")
        .arg(trace)
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "--ignored", "--nocapture"])
        .arg(format!("{name}::child::child"))
        .env(CHILD_DIR, dir.join(MEMBER).join(STORE))
        .env(child::ENTRY_BYTES, entry_bytes.to_string())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    let steps = trace::read(&std::fs::read_to_string(trace).unwrap());
    std::fs::remove_file(trace).unwrap();
    steps
}

/// Opens the store after a power loss. Returns true if it is intact, and false if it was
/// quarantined.
fn check(dir: &Path, reported: &ChildOutput, all: &[String], what: &str) -> bool {
    match Store::open(&dir.join(MEMBER).join(STORE)) {
        Ok(store) => {
            let found = child::digest(&store);
            // The store may be in the last requested state, or in the next one that was not printed
            // yet.
            let upto = (reported.states.len() + 1).min(all.len());
            let possible = &all[reported.acked.saturating_sub(1)..upto];
            assert!(
                reported.acked == 0 || possible.contains(&found),
                "{what}: found\n  {found}\nwhere {} was acknowledged and possible is\n  {}",
                reported.acked,
                possible.join("\n  ")
            );
            true
        }
        Err(StoreError::Quarantined { found, .. }) => {
            println!("{what}: moved aside, {found}");
            false
        }
        Err(other) => panic!("{what}: {other}"),
    }
}

/// Counts the outcomes of the simulated power losses.
#[derive(Default, Debug)]
struct Tally {
    /// Power losses that dropped all unsynced data.
    lost: usize,
    /// Power losses that kept some unsynced data.
    torn: usize,
    /// How many of the `torn` stores were quarantined.
    quarantined: usize,
}

/// Simulates a power loss after each acknowledgement, and `torn` more at random points with some
/// unsynced data kept. Leaves the final state in `next`.
fn simulate_power_losses(
    dir: &Path,
    next: &Path,
    (entry_bytes, torn): (usize, usize),
    random: &mut StdRng,
    tally: &mut Tally,
) {
    let mut disk = ModelDisk::new(dir);
    let steps = run_traced(dir, &dir.with_extension("trace"), entry_bytes);
    let mut all = ChildOutput::default();
    steps.iter().for_each(|step| all.record(step));
    assert!(all.acked > 60, "the child hardly ran: {}", all.acked);

    let torn_at: Vec<usize> = (0..torn)
        .map(|_| random.random_range(0..steps.len()))
        .collect();
    let left = dir.with_extension("cut");
    let mut reported = ChildOutput::default();
    for (at, step) in steps.iter().enumerate() {
        let acked = reported.acked;
        reported.record(step);
        disk.apply_event(step);
        let label = format!("step {at} of {}, entries of {entry_bytes}", steps.len());
        // Check at each acknowledgement: what is synced by then must be enough.
        if reported.acked > acked {
            disk.write_out(&left, &mut Unsynced::Lost);
            assert!(check(&left, &reported, &all.states, &label), "moved aside");
            tally.lost += 1;
            std::fs::remove_dir_all(&left).unwrap();
        }
        for _ in torn_at.iter().filter(|torn| **torn == at) {
            disk.write_out(&left, &mut Unsynced::Some(random));
            tally.quarantined += usize::from(!check(&left, &reported, &all.states, &label));
            tally.torn += 1;
            std::fs::remove_dir_all(&left).unwrap();
        }
    }
    disk.write_out(next, &mut Unsynced::Some(random));
    let large = dir.join(MEMBER).join(STORE).join("store/log/blobs");
    let large: Vec<_> = std::fs::read_dir(large).unwrap().collect();
    assert!(large.is_empty(), "sled never syncs these: {large:?}");
}

#[test]
fn nothing_acknowledged_is_lost_on_power_loss() {
    if !can_trace() {
        return;
    }
    let torn = std::env::var("PGHA_TEST_POWER_TORN").map_or(40, |text| text.parse().unwrap());
    let mut random = seeded_rng();
    let dir = tempfile::tempdir().unwrap();
    let mut tally = Tally::default();
    for (round, entry_bytes) in [0, 0, 40_000].into_iter().enumerate() {
        let here = dir.path().join(format!("round-{round}"));
        let next = dir.path().join(format!("round-{}", round + 1));
        std::fs::create_dir_all(&here).unwrap();
        simulate_power_losses(&here, &next, (entry_bytes, torn), &mut random, &mut tally);
        println!("{tally:?}");
    }
    // A write torn across two sled segments may appear to be corruption. It was never acknowledged,
    // so the member only has to rejoin, but this must still be rare.
    assert!(tally.quarantined * 50 <= tally.torn, "{tally:?}");
}

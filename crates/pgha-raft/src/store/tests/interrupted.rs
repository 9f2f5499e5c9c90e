//! An opening that is killed, or fails, at any of its writes leaves the store intact.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::corruption::{Content, build_dependent_on_index, build_with_broken_index, check};
use super::power::can_trace;
use super::{CHILD_DIR, temp_store_path};
use crate::store::Store;
use crate::tests::copy;

/// The calls that change or sync files. `?` lets strace skip one that this architecture lacks.
const WRITES: &str = "write pwrite64 copy_file_range ftruncate ?mkdir mkdirat ?rename ?renameat renameat2 \
    ?unlink unlinkat fsync fdatasync";
/// As many attempts as lead to a quarantine if each of them panics.
const ATTEMPTS: usize = 3;

#[test]
#[ignore = "child process of the test of interrupted openings"]
fn child() {
    let _result = Store::open(Path::new(&std::env::var(CHILD_DIR).unwrap()));
}

/// Opens the store in a process that gets this fault. Returns false if it made too few calls for that.
fn open_with_fault(path: &Path, call: &str, fault: &str) -> bool {
    let (child, trace) = (
        crate::tests::child(module_path!()),
        path.with_extension("trace"),
    );
    Command::new("strace")
        .args([
            "-f",
            "-e",
            &format!("trace={call}"),
            "-e",
            &format!("inject={call}:{fault}"),
            "-o",
        ])
        .arg(&trace)
        .arg(child.get_program())
        .args(child.get_args())
        // strace counts by thread, so the test has to run in the one that prints.
        .arg("--test-threads=1")
        .env(CHILD_DIR, path)
        .output()
        .unwrap();
    let trace = fs::read_to_string(trace).unwrap();
    trace.contains("(INJECTED)") || trace.contains("killed by SIGKILL")
}

/// Injects `fault`, in which `N` stands for the number of the call, at each write of an opening.
fn interrupt_each_write(original: &Path, expected: &Content, fault: &str) {
    let mut interrupted = 0;
    for call in WRITES.split_whitespace() {
        for number in 1.. {
            let (_dir, path) = temp_store_path();
            let fault = fault.replace("=N", &format!("={number}"));
            copy(original, &path);
            let hit = (0..ATTEMPTS)
                .take_while(|_| open_with_fault(&path, call, &fault))
                .count();
            let what = format!("{call}:{fault}");
            assert!(Store::quarantined_dirs(&path).is_empty(), "{what}");
            assert!(check(&path, expected, &what), "{what}");
            if hit == 0 {
                break;
            }
            interrupted += 1;
        }
    }
    assert!(interrupted >= 12, "{interrupted}");
}

async fn interrupt_openings(fault: &str) {
    if !can_trace() {
        return;
    }
    let (_dir, path) = temp_store_path();
    interrupt_each_write(&path, &build_dependent_on_index(&path).await, fault);
    let (_dir, path) = temp_store_path();
    interrupt_each_write(&path, &build_with_broken_index(&path).await, fault);
}

#[tokio::test]
async fn a_store_survives_being_killed_while_opening() {
    interrupt_openings("signal=KILL:when=N").await;
}

#[tokio::test]
async fn a_store_survives_a_full_disk_while_opening() {
    interrupt_openings("error=ENOSPC:when=N+").await;
}

#[tokio::test]
async fn a_store_survives_io_errors_while_opening() {
    interrupt_openings("error=EIO:when=N").await;
}

//! Cluster tests over real gRPC on loopback. Members run in this process with a runtime each, or in
//! child processes.

#[path = "../../../../fixtures/compare.rs"]
pub(crate) mod compare;

mod elections;
mod forming;
mod harness;
mod identities;
mod largest;
mod members;
mod process;
mod recovery;
mod slow;
mod transfers;
mod wire;

use std::fs;
use std::path::Path;
use std::process::Command;

/// Copies a directory recursively. The copies are writable even if the originals are not.
pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::write(&target, fs::read(&path).unwrap()).unwrap();
        }
    }
}

/// Runs the test `child` of a module in a process of its own.
pub(crate) fn child(module: &str) -> Command {
    let name = module.split_once("::").unwrap().1;
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "--ignored", "--nocapture"]);
    command.arg(format!("{name}::child"));
    command
}

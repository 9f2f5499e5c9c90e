//! Cleans up the members, networks and mounts that a killed harness left behind.
//!
//! Each resource has the harness's pid in its name. Resources of a live harness are left alone, and
//! so are directories: some were kept after a failure, and a developer may have started a server
//! there.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Once;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::process::{self, Process};

/// Name prefix of a harness's directories and namespaces, followed by its pid.
const PREFIX: &str = "pgha";
/// `ip netns add NAME` makes `NAME` in this directory.
pub(crate) const NAMESPACES: &str = "/run/netns";
/// `ip netns exec NAME` puts the files in this directory's `NAME` over those in `/etc`.
pub(crate) const NETNS_ETC: &str = "/etc/netns";
/// Where cgroup v2 may be mounted.
pub(crate) const UNIFIED_CGROUPS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
/// The `cpu` controller of cgroup v1.
pub(crate) const CPU_CGROUPS: &str = "/sys/fs/cgroup/cpu";
/// Marker file in a directory that was kept for debugging.
pub(crate) const KEEP_MARKER: &str = "kept";
/// Only these binaries are killed, since an editor's command line may name a test directory too.
const BINARIES: [&str; 2] = ["pgha", "postgres"];

/// Where the directories of clusters lie: `PGHA_TEST_DIR`, or `/tmp`. `TMPDIR` may be closed to the
/// daemons' account, or too long for a unix socket's path of 107 bytes.
pub(crate) fn home() -> PathBuf {
    std::env::var_os("PGHA_TEST_DIR").map_or_else(|| "/tmp".into(), PathBuf::from)
}

/// Returns the name prefix of everything that this process creates.
pub(crate) fn prefix() -> String {
    format!("{PREFIX}{}x", std::process::id())
}

/// Runs the cleanup once per process, when it first creates a resource.
pub(crate) fn once() {
    static SWEPT: Once = Once::new();
    SWEPT.call_once(sweep);
}

/// Whether the name is one of a harness that no longer runs.
fn is_orphaned(name: &str) -> bool {
    let pid = name
        .strip_prefix(PREFIX)
        .and_then(|rest| rest.split_once('x'))
        .and_then(|(pid, _)| pid.parse().ok());
    pid.is_some_and(|pid| {
        // A harness that cannot be inspected counts as alive; otherwise its members would be
        // killed.
        let is_gone = kill(Pid::from_raw(pid), None) == Err(Errno::ESRCH);
        is_gone || Process::of(pid).is_some_and(|process| process.is_zombie())
    })
}

/// Returns true if the path is inside a dead harness's directory.
fn is_in_orphaned_directory(path: &str) -> bool {
    let inside = Path::new(path).strip_prefix(home()).ok();
    let name = inside.and_then(|inside| inside.iter().next()?.to_str());
    name.is_some_and(|name| is_orphaned(name) && !home().join(name).join(KEEP_MARKER).exists())
}

/// Returns the entries of a directory that belong to a dead harness.
fn orphans_in(directory: &str) -> Vec<String> {
    std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| is_orphaned(name))
        .collect()
}

/// Best effort, as another harness may be sweeping at the same time.
fn sweep() {
    let namespaces = orphans_in(NAMESPACES);
    // Processes first: a running one could start others or keep a mount busy.
    for process in orphaned_processes()
        .into_iter()
        .chain(processes_in_namespaces(&namespaces))
    {
        eprintln!("left by a harness that was killed: {}", process.command);
        process::signal(process.pid, Signal::SIGKILL);
    }
    for name in &namespaces {
        let _gone = Command::new("ip").args(["netns", "del", name]).output();
        let _gone = std::fs::remove_dir_all(Path::new(NETNS_ETC).join(name));
    }
    for path in orphaned_mounts() {
        let _not_frozen = Command::new("fsfreeze").args(["-u", &path]).output();
        let _gone = Command::new("umount").args(["--lazy", &path]).output();
    }
    for root in UNIFIED_CGROUPS.into_iter().chain([CPU_CGROUPS]) {
        for name in orphans_in(root) {
            let _still_in_use = std::fs::remove_dir(Path::new(root).join(name));
        }
    }
}

/// The processes of members, and whatever they started.
fn orphaned_processes() -> Vec<Process> {
    let is_program = |process: &Process| {
        let program = std::fs::read_link(format!("/proc/{}/exe", process.pid));
        let program = program.unwrap_or_default();
        // A binary that was rebuilt meanwhile appears as `pgha (deleted)`.
        let name = program.file_name().unwrap_or_default().to_string_lossy();
        BINARIES.contains(&name.trim_end_matches(" (deleted)"))
    };
    let is_within = |process: &Process| {
        let directory = process.directory.as_deref().and_then(Path::to_str);
        directory.is_some_and(is_in_orphaned_directory)
            || process.command.split(' ').any(is_in_orphaned_directory)
    };
    let roots: Vec<i32> = process::running()
        .iter()
        .filter(|process| is_within(process) && is_program(process))
        .map(|process| process.pid)
        .collect();
    process::with_descendants(&roots)
}

fn processes_in_namespaces(namespaces: &[String]) -> Vec<Process> {
    let listed = namespaces.iter().filter_map(|name| {
        let output = Command::new("ip").args(["netns", "pids", name]).output();
        Some(String::from_utf8_lossy(&output.ok()?.stdout).into_owned())
    });
    let pids: BTreeSet<i32> = listed
        .flat_map(|text| {
            let pids = text.split_whitespace().map(str::parse);
            pids.flatten().collect::<Vec<_>>()
        })
        .collect();
    pids.into_iter().filter_map(Process::of).collect()
}

/// Returns the mounts of dead harnesses, newest first.
fn orphaned_mounts() -> Vec<String> {
    let text = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let targets = text.lines().filter_map(|line| line.split(' ').nth(1));
    let left = targets.filter(|path| is_in_orphaned_directory(path));
    left.map(str::to_owned).rev().collect()
}

#[cfg(test)]
mod tests;

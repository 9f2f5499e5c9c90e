//! Stops the processes of a shadow instance or a clone, before their directory is changed.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getsid};
use pgha_data::shadow_directory;
use tokio::time::{Instant, sleep};

const KILL_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Kills, as a crash would, the PostgreSQL processes running in the shadow directories of
/// `data_dir`.
pub async fn kill_processes(data_dir: &Path) -> io::Result<()> {
    kill_processes_in(&shadow_directory::directories(data_dir)).await
}

/// Kills the PostgreSQL and pgBackRest processes that work on these directories.
pub async fn kill_processes_in(directories: &[PathBuf]) -> io::Result<()> {
    let began = Instant::now();
    loop {
        let found = processes(directories);
        let Some((first, _)) = found.first() else {
            reap_orphans();
            return Ok(());
        };
        if began.elapsed() > KILL_TIMEOUT {
            let why = format!(
                "process {first} in {} did not exit: it is stuck in the kernel",
                directories[0].display()
            );
            return Err(io::Error::other(why));
        }
        // After SIGQUIT a postmaster still removes its shared memory and its lock files.
        let is_late = began.elapsed() > KILL_TIMEOUT / 10;
        for (pid, signal) in found {
            let _ended = kill(pid, if is_late { Signal::SIGKILL } else { signal });
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reaps the postmasters of `pg_upgrade` and the prefetching processes of pgBackRest, which start
/// their own sessions and get reparented to the sidecar.
pub fn reap_orphans() {
    let threads = fs::read_dir("/proc/self/task")
        .into_iter()
        .flatten()
        .flatten();
    let children: String = threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok())
        .collect();
    for pid in children
        .split_whitespace()
        .filter_map(|pid| pid.parse().ok())
        .map(Pid::from_raw)
    {
        let is_dead = fs::read_to_string(format!("/proc/{pid}/stat"))
            .is_ok_and(|stat| stat.contains(" (postgres) Z ") || stat.contains(" (pgbackrest) Z "));
        if is_dead && getsid(Some(pid)) != getsid(None) {
            let _reaped = waitpid(pid, Some(WaitPidFlag::WNOHANG));
        }
    }
}

/// The processes, each with the signal that stops it at once.
fn processes(directories: &[PathBuf]) -> Vec<(Pid, Signal)> {
    if directories.is_empty() {
        return Vec::new();
    }
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let found = entries.filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
        let name = fs::read_to_string(entry.path().join("comm")).ok()?;
        // In another container, the same path is another directory.
        let is_shared = |directory: &Path| {
            let id = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
            let relative = directory.strip_prefix("/").unwrap_or(directory);
            id(&entry.path().join("root").join(relative)) == id(directory)
        };
        if name.trim() == "pgbackrest" {
            let command = fs::read_to_string(entry.path().join("cmdline")).ok()?;
            let path = command
                .split('\0')
                .find_map(|it| it.strip_prefix("--pg1-path="))?;
            return directories
                .iter()
                .any(|it| it == Path::new(path) && is_shared(it))
                .then_some((pid, Signal::SIGKILL));
        }
        let at = fs::read_link(entry.path().join("cwd")).ok()?;
        directories.iter().find(|directory| {
            at.starts_with(directory.canonicalize().as_ref().unwrap_or(directory))
                && is_shared(directory)
        })?;
        // An operator's shell may be there too.
        let is_meant = ["postgres", "pg_", "initdb", "vacuumdb"]
            .iter()
            .any(|start| name.starts_with(start));
        is_meant.then_some((pid, Signal::SIGQUIT))
    });
    found.collect()
}

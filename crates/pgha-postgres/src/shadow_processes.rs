//! Stops the processes of a shadow instance, before its directory is swapped or removed.

use std::path::Path;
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
    let began = Instant::now();
    loop {
        let found = processes(data_dir);
        let Some(first) = found.first() else {
            reap_orphans();
            return Ok(());
        };
        if began.elapsed() > KILL_TIMEOUT {
            let shadow = shadow_directory::directory(data_dir);
            let why = format!(
                "process {first} in {} did not exit: it is stuck in the kernel",
                shadow.display()
            );
            return Err(io::Error::other(why));
        }
        // After SIGQUIT a postmaster still removes its shared memory and its lock files.
        let is_late = began.elapsed() > KILL_TIMEOUT / 10;
        for pid in found {
            let _ended = kill(
                pid,
                if is_late {
                    Signal::SIGKILL
                } else {
                    Signal::SIGQUIT
                },
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reaps postmasters started by `pg_upgrade`, which are session leaders and get reparented to the
/// sidecar.
fn reap_orphans() {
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
            .is_ok_and(|stat| stat.contains(" (postgres) Z "));
        if is_dead && getsid(Some(pid)) == Ok(pid) {
            let _reaped = waitpid(pid, Some(WaitPidFlag::WNOHANG));
        }
    }
}

fn processes(data_dir: &Path) -> Vec<Pid> {
    let directories = shadow_directory::directories(data_dir);
    if directories.is_empty() {
        return Vec::new();
    }
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let found = entries.filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let at = fs::read_link(entry.path().join("cwd")).ok()?;
        directories
            .iter()
            .find(|directory| at.starts_with(directory))?;
        // An operator's shell may be there too.
        let name = fs::read_to_string(entry.path().join("comm")).ok()?;
        let is_meant = ["postgres", "pg_", "initdb", "vacuumdb"]
            .iter()
            .any(|start| name.starts_with(start));
        is_meant.then(|| Pid::from_raw(pid))
    });
    found.collect()
}

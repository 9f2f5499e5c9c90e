//! The programs that work on a twin, and their end.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pgha_data::{Installation, twin};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::TwinError;

/// Variables that the programs get from the sidecar's environment. Those of libpq could redirect a connection.
const ENV_KEPT: [&str; 6] = [
    "LD_LIBRARY_PATH",
    "LOCALE_ARCHIVE",
    "LOCPATH",
    "PATH",
    "TMPDIR",
    "TZ",
];
const ENDS_WITHIN: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(5);

/// One of PostgreSQL's programs. It runs in a directory of the twin, by which [`end_processes`] finds it.
pub(super) fn program(programs: &Installation, name: &str, directory: &Path) -> Command {
    let mut command = Command::new(programs.program(name));
    let kept = ENV_KEPT
        .iter()
        .filter_map(|name| Some((name, std::env::var_os(name)?)));
    command.env_clear().envs(kept).env("LC_ALL", "C.UTF-8");
    // A Ctrl-C for the sidecar is not meant for it.
    command
        .current_dir(directory)
        .stdin(Stdio::null())
        .process_group(0);
    command
}

/// Ends the PostgreSQL programs that work in the directories of this data's twin, as a crash would.
pub async fn end_processes(data_dir: &Path) -> Result<(), TwinError> {
    let began = Instant::now();
    loop {
        let found = processes(data_dir);
        let Some(first) = found.first() else {
            return Ok(());
        };
        if began.elapsed() > ENDS_WITHIN {
            let twin = twin::directory(data_dir);
            let why = format!(
                "process {first} in {} does not end: it is stuck in the kernel",
                twin.display()
            );
            return Err(TwinError::Failed(why));
        }
        // After SIGQUIT a postmaster still removes its shared memory and its lock files.
        let is_late = began.elapsed() > ENDS_WITHIN / 10;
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
        sleep(LOOK).await;
    }
}

fn processes(data_dir: &Path) -> Vec<Pid> {
    let directories = twin::directories(data_dir);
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

//! The programs that work on a twin, and their end.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getsid};
use pgha_data::files::{At as _, names_in};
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
/// Of what a program says, and of each file that it names.
const LINES_MAX: usize = 12;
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
            reap_orphans();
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

/// The postmasters that `pg_upgrade` starts lead sessions of their own, and become children of the sidecar.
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

/// The error has what the program said last, and what it wrote into these directories: they are deleted next.
pub(super) async fn run(
    name: &str,
    mut command: Command,
    reports: Option<[&Path; 2]>,
) -> Result<(), TwinError> {
    let output = command.kill_on_drop(true).output().await;
    let output = output.at("run", Path::new(command.as_std().get_program()))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let since = said.rfind(" ok\n").map_or(0, |at| at + 4);
    let is_noise = |line: &&str| {
        line.contains("pg_upgrade_output.d")
            || line.starts_with(['-', '*'])
            || *line == "Failure, exiting"
    };
    let lines = said[since..]
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !is_noise(line));
    let mut words: Vec<String> = lines.take(LINES_MAX).map(str::to_owned).collect();
    reports
        .into_iter()
        .flatten()
        .for_each(|directory| findings(directory, &mut words));
    let words = words.join(" ");
    Err(TwinError::Failed(format!(
        "{name}: {}",
        words.split_whitespace().collect::<Vec<_>>().join(" ")
    )))
}

/// The lists of objects that `pg_upgrade` refuses, and the errors in its logs.
fn findings(path: &Path, words: &mut Vec<String>) {
    for name in names_in(path).unwrap_or_default() {
        findings(&path.join(name), words);
    }
    let is_list = path.extension().is_some_and(|it| it == "txt");
    if is_list || path.extension().is_some_and(|it| it == "log") {
        let text = String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        let is_error = |line: &str| {
            line.contains("ERROR: ") || line.contains("FATAL: ") && !line.contains("is starting up")
        };
        let lines = text.lines().filter(|line| is_list || is_error(line));
        words.extend(
            lines
                .take(LINES_MAX)
                .map(|line| format!("{};", line.trim())),
        );
    }
}

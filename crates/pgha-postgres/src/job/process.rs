//! Runs a PostgreSQL binary. It starts only after the marker records its pid, runs in its own
//! process group, is monitored for progress, and never outlives the task that waits for it.
//!
//! A parent-death signal would not do: it fires when the runtime's spawning thread ends, not when
//! the process does. If the sidecar dies, the marker still names the process, and the next sidecar
//! kills it.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use pgha_data::files::At as _;
use pgha_data::process_group::ProcessGroup;
use pgha_data::{IGNORED_PID, Installation, MarkerGuard};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::JobControl;
use super::error::{JobError, classify};
use super::output::{Tail, parse_progress};
use crate::CHECKPOINT_TIMEOUT;

/// The number of lines that may wait in the queue.
const LINES_MAX: usize = 64;
/// How long to keep reading output after the process exits: a grandchild may hold the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const REAP_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Flushing or recovering a large data directory takes as long as the disk needs. If pgha killed it
/// midway, the next attempt would start over and fail the same way.
const LOCAL_IO_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

/// Returns the stall timeout to use if this line announces a long, silent step (PostgreSQL 14 to
/// 18, messages in the C locale).
fn stall_timeout_after(line: &str) -> Option<Duration> {
    const STEPS: [(&str, Duration); 3] = [
        ("waiting for checkpoint to complete", CHECKPOINT_TIMEOUT),
        ("syncing target data directory", LOCAL_IO_TIMEOUT),
        ("to complete crash recovery", LOCAL_IO_TIMEOUT),
    ];
    let step = STEPS.iter().find(|(step, _)| line.contains(step));
    step.map(|(_, limit)| *limit)
}

/// One invocation of a binary.
pub(crate) struct Invocation<'a> {
    pub(crate) installation: &'a Installation,
    pub(crate) binary: PathBuf,
    pub(crate) args: Vec<String>,
    /// Variables added to this process's environment. `None` means a clean environment.
    pub(crate) env: Option<Vec<(&'static str, OsString)>>,
    /// A pid that `postgres`, if the binary runs it, must not mistake for a live postmaster.
    pub(crate) ignored_pid: Option<u32>,
    /// pgha kills the process after this long without a line of output.
    pub(crate) stall_timeout: Duration,
    pub(crate) control: &'a JobControl,
}

impl<'a> Invocation<'a> {
    /// Takes the name of a PostgreSQL binary, or an absolute path.
    pub(crate) fn new(
        installation: &'a Installation,
        binary: &str,
        args: Vec<String>,
        stall_timeout: Duration,
        control: &'a JobControl,
    ) -> Self {
        Self {
            installation,
            binary: installation.binary(binary),
            args,
            env: None,
            ignored_pid: None,
            stall_timeout,
            control,
        }
    }
}

/// Runs the binary to completion and passes every output line to `on_line`.
pub(crate) async fn run(
    run: Invocation<'_>,
    marker: &mut MarkerGuard,
    mut on_line: impl FnMut(&str),
) -> Result<(), JobError> {
    let kind = marker.kind();
    let (mut child, group) = spawn_held(&run).at("run", &run.binary)?;
    marker.record_process(group.0)?;
    let mut lines = read_lines(&mut child);
    let released = release(&mut child).await;
    let mut tail = Tail::default();
    let mut note = |line: String| {
        match parse_progress(&line) {
            Some(now) => {
                run.control.progress.send_replace(now);
            }
            None => tail.push(&line),
        }
        on_line(&line);
    };
    let mut limit = run.stall_timeout;
    let mut stalled_at = Instant::now() + limit;
    let status = loop {
        tokio::select! {
            Some(line) = lines.recv() => {
                limit = stall_timeout_after(&line).unwrap_or(run.stall_timeout);
                note(line);
                stalled_at = Instant::now() + limit;
            }
            status = child.wait() => break status,
            () = run.control.cancel.cancelled() => {
                kill_and_reap(&mut child, &group).await;
                // The last output shows whether the process has modified the directory.
                drain(&mut lines, &mut note).await;
                return Err(JobError::Cancelled { kind });
            }
            () = sleep_until(stalled_at) => {
                kill_and_reap(&mut child, &group).await;
                drain(&mut lines, &mut note).await;
                return Err(JobError::Stalled { kind, limit, tail: tail.text() });
            }
        }
    };
    drain(&mut lines, &mut note).await;
    let status = status.and_then(|status| released.map(|()| status));
    let status = status.at("run", &run.binary)?;
    match status.success() {
        true => Ok(()),
        false => Err(classify(kind, status.to_string(), tail.text())),
    }
}

/// Spawns a shell that waits for a line of input and then execs the binary, so nothing runs before
/// the marker records the pid. If the sidecar dies first, the pipe closes and the shell exits.
fn spawn_held(run: &Invocation<'_>) -> io::Result<(Child, ProcessGroup)> {
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", "read -r word && exec \"$@\" </dev/null", "pgha-job"])
        .arg(&run.binary)
        .args(&run.args)
        .process_group(0)
        .kill_on_drop(true)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    match &run.env {
        Some(more) => drop(command.envs(more.iter().map(|(name, value)| (name, value)))),
        None => clean_environment(&mut command),
    }
    command.env("PATH", search_path(run.installation));
    if let Some(pid) = run.ignored_pid {
        command.env(IGNORED_PID, pid.to_string());
    }
    let child = command.spawn()?;
    pgha_data::environment::reset_oom_score(child.id());
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
    let pid = pid.ok_or_else(|| io::Error::other("the process exited immediately"))?;
    Ok((child, ProcessGroup(pid)))
}

/// Clears the environment and forces English messages, which pgha parses. libpq variables could
/// redirect the connection, and HOME may belong to the user who switched to this one.
fn clean_environment(command: &mut Command) {
    command.env_clear().env("LC_ALL", "C");
    for name in ["TZ", "TMPDIR"] {
        if let Some(value) = std::env::var_os(name) {
            command.env(name, value);
        }
    }
}

/// The `PATH` for a job: this installation's binaries, then the system's.
fn search_path(installation: &Installation) -> OsString {
    const SYSTEM: &str = "/usr/local/bin:/usr/bin:/bin";
    let mut path = installation.bin_dir.clone().into_os_string();
    path.push(":");
    path.push(SYSTEM);
    path
}

async fn release(child: &mut Child) -> io::Result<()> {
    match child.stdin.take() {
        Some(mut stdin) => stdin.write_all(b"go\n").await,
        None => Ok(()),
    }
}

async fn kill_and_reap(child: &mut Child, group: &ProcessGroup) {
    group.kill();
    // After SIGKILL a process exits as soon as the kernel releases it. One that is stuck in the
    // kernel must not block the job forever; the marker still records it.
    let ended = async {
        let _status = child.wait().await;
        // As a subreaper, this process must reap the job's children: `postmaster.pid` may name one,
        // and PostgreSQL would not start while it exists.
        while waitpid(Pid::from_raw(-group.0), Some(WaitPidFlag::WNOHANG)).is_ok() {
            tokio::time::sleep(REAP_POLL_INTERVAL).await;
        }
    };
    let ended = tokio::time::timeout(super::KILL_TIMEOUT, ended).await;
    if ended.is_err() {
        let pid = group.0;
        tracing::warn!(
            pid,
            "job did not exit after being killed: the process is stuck in the kernel"
        );
    }
}

fn read_lines(child: &mut Child) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(LINES_MAX);
    if let Some(stdout) = child.stdout.take() {
        tokio::spawn(forward(stdout, sender.clone()));
    }
    if let Some(stderr) = child.stderr.take() {
        tokio::spawn(forward(stderr, sender));
    }
    receiver
}

async fn forward(pipe: impl AsyncRead + Unpin, lines: mpsc::Sender<String>) {
    let mut chunks = BufReader::new(pipe).split(b'\n');
    while let Ok(Some(chunk)) = chunks.next_segment().await {
        let text = String::from_utf8_lossy(&chunk);
        // On a terminal, a progress line overwrites the one before.
        for line in text
            .split('\r')
            .map(str::trim_end)
            .filter(|line| !line.is_empty())
        {
            if lines.send(line.to_owned()).await.is_err() {
                return;
            }
        }
    }
}

async fn drain(lines: &mut mpsc::Receiver<String>, note: &mut impl FnMut(String)) {
    let all = async {
        while let Some(line) = lines.recv().await {
            note(line);
        }
    };
    // If the pipes do not close in time, only the last output may be missing.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, all).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_silent_steps_extend_stall_timeout() {
        for (line, expected) in [
            (
                "pg_basebackup: initiating base backup, waiting for checkpoint to complete",
                Some(CHECKPOINT_TIMEOUT),
            ),
            (
                "pg_rewind: syncing target data directory",
                Some(LOCAL_IO_TIMEOUT),
            ),
            (
                "pg_rewind: executing \"postgres\" for target server to complete crash recovery",
                Some(LOCAL_IO_TIMEOUT),
            ),
            ("pg_basebackup: checkpoint completed", None),
            ("30/100 kB (30%), 0/1 tablespace", None),
        ] {
            assert_eq!(stall_timeout_after(line), expected, "{line}");
        }
    }
}

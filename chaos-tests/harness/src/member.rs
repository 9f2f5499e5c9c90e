//! One member: its sidecar, guard and PostgreSQL as processes, its directory, its log.

use std::fs::OpenOptions;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::Signal;

use crate::account::Account;
use crate::netns::Namespace;
use crate::options::Addresses;
use crate::process;
use crate::wait;

mod processes;

pub use processes::{Component, NoSuchProcess};

/// A member and what the test did to it.
#[derive(Debug)]
pub struct Member {
    /// `--name`.
    pub name: String,
    /// `--data-dir`.
    pub directory: PathBuf,
    /// Where it listens.
    pub addresses: Addresses,
    /// Every flag after `pgha run`.
    pub flags: Vec<String>,
    /// The network namespace that it runs in.
    pub namespace: Option<Namespace>,
    /// Additional environment variables for the sidecar.
    pub environment: Vec<(String, String)>,
    /// A directory, and the path at which only this member sees it (needs root and a namespace).
    pub private_mount: Option<(PathBuf, PathBuf)>,
    /// The stderr of its successive sidecars.
    pub log: PathBuf,
    binary: PathBuf,
    account: Account,
    sidecar: Option<Child>,
    /// Exit statuses of sidecars that the test neither stopped nor waited for.
    pub unexpected_exits: Vec<ExitStatus>,
}

impl Member {
    /// A member that was not started yet. Its directory exists and belongs to the account.
    pub fn new(
        name: &str,
        directory: PathBuf,
        addresses: Addresses,
        flags: Vec<String>,
        binary: &Path,
        account: &Account,
        namespace: Option<Namespace>,
    ) -> Self {
        Self {
            name: name.to_owned(),
            log: directory.with_extension("log"),
            directory,
            addresses,
            flags,
            namespace,
            environment: Vec::new(),
            private_mount: None,
            binary: binary.to_owned(),
            account: account.clone(),
            sidecar: None,
            unexpected_exits: Vec::new(),
        }
    }

    /// Starts the sidecar, as a service manager would.
    pub fn start(&mut self) -> anyhow::Result<()> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)?;
        let mut command = if self.environment.is_empty() {
            self.account.command(&self.binary, self.namespace.as_ref())
        } else {
            // Set the variables after switching user and namespace, so that they do not affect the
            // tools that do so.
            let mut command = self.account.command("env", self.namespace.as_ref());
            let set = self
                .environment
                .iter()
                .map(|(name, value)| format!("{name}={value}"));
            command.args(set).arg(&self.binary);
            command
        };
        if let Some((source, target)) = &self.private_mount {
            command = with_private_mount(&command, source, target);
        }
        // Members on hosts of their own need a secret or this. Unlike the flag, older releases
        // ignore it.
        if self.namespace.is_some() && !self.flags.iter().any(|it| it == "--secret-file") {
            command.env("PGHA_INSECURE", "true");
        }
        command.arg("run").args(&self.flags).current_dir("/");
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child = command
            .spawn()
            .with_context(|| format!("cannot start {command:?}"))?;
        if let Some(mut former) = self.sidecar.replace(child) {
            self.unexpected_exits
                .extend(former.try_wait().ok().flatten());
        }
        Ok(())
    }

    /// Sets the binary for the next start. Directory, flags and ports stay the same.
    pub fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// Sets or adds a flag for the next start.
    pub fn set_flag(&mut self, flag: &str, value: &str) {
        set_flag(&mut self.flags, flag, value);
    }

    /// The data directory of PostgreSQL.
    pub fn postgres_directory(&self) -> PathBuf {
        let given = self.flags.iter().position(|flag| flag == "--pg-data-dir");
        let given = given.and_then(|at| self.flags.get(at + 1));
        given.map_or_else(|| self.directory.join("postgres"), PathBuf::from)
    }

    /// The directory of the Raft store.
    pub fn raft_directory(&self) -> PathBuf {
        self.directory.join("raft")
    }

    /// True while the sidecar that this harness started runs.
    pub fn is_up(&mut self) -> bool {
        self.sidecar
            .as_mut()
            .is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// The sidecar's process id.
    pub fn sidecar_pid(&self) -> anyhow::Result<i32> {
        let child = self.sidecar.as_ref();
        let child = child.with_context(|| format!("{} was not started", self.name))?;
        Ok(i32::try_from(child.id())?)
    }

    /// The guard's process id, as the guard wrote it.
    pub fn guard_pid(&self) -> anyhow::Result<i32> {
        first_number(&self.directory.join("run/guard.pid"))
    }

    /// The postmaster's process id, as PostgreSQL wrote it.
    pub fn postmaster_pid(&self) -> anyhow::Result<i32> {
        first_number(&self.postgres_directory().join("postmaster.pid"))
    }

    /// Collects the status of a sidecar that was killed.
    fn reap(&mut self) {
        if let Some(mut child) = self.sidecar.take() {
            let _ended = child.wait();
        }
    }

    /// Waits until the sidecar exits on its own.
    pub async fn wait_for_exit(&mut self, within: Duration) -> anyhow::Result<ExitStatus> {
        let mut child = self.sidecar.take().context("the sidecar was not started")?;
        let ended = wait::until(&format!("{} to exit", self.name), within, || {
            let status = child.try_wait();
            async move { status?.context("it still runs") }
        })
        .await;
        if ended.is_err() {
            self.sidecar = Some(child);
        }
        ended
    }

    /// Sends SIGTERM and waits for the sidecar to exit.
    pub async fn stop(&mut self, within: Duration) -> anyhow::Result<ExitStatus> {
        process::signal(self.sidecar_pid()?, Signal::SIGTERM);
        self.wait_for_exit(within).await
    }

    /// Removes PostgreSQL's data directory like an operator's `rm -rf`, even while it is in use.
    pub fn remove_postgres_directory(&self) -> anyhow::Result<()> {
        remove_dir_with_retry(&self.postgres_directory())
    }

    /// Removes the Raft store.
    pub fn remove_raft_directory(&self) -> anyhow::Result<()> {
        remove_dir_with_retry(&self.raft_directory())
    }

    /// The log so far.
    pub fn log_text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// What PostgreSQL has logged so far.
    pub fn postgres_log_text(&self) -> String {
        let path = self.directory.join("run/postgres.log");
        String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
    }

    /// The last lines of the log.
    pub fn log_tail(&self, lines: usize) -> String {
        let text = self.log_text();
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }

    /// The last log lines for a failure report. They are few and short so that the failure itself
    /// is not truncated.
    pub fn log_excerpt(&self) -> String {
        const LINES: usize = 10;
        const LENGTH: usize = 240;
        let text = self.log_text();
        let relevant = text.lines().rev().filter(|line| !line.contains(" TRACE "));
        let mut last: Vec<String> = relevant
            .take(LINES)
            .map(|line| line.chars().take(LENGTH).collect())
            .collect();
        last.reverse();
        last.join("\n")
    }

    /// Kills every process of the member.
    pub fn destroy(&mut self) {
        // Twice, because the first scan can miss a process that is being forked.
        for _ in 0..2 {
            process::signal_all(&self.processes(), Signal::SIGKILL);
            self.reap();
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.destroy();
    }
}

/// Wraps a command in a mount namespace. Each step execs, so the child's pid stays the daemon's.
fn with_private_mount(inner: &Command, source: &Path, target: &Path) -> Command {
    const SCRIPT: &str = r#"mount --bind "$1" "$2" && shift 2 && exec "$@""#;
    let variables = inner.get_envs();
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "--propagation=slave", "sh", "-c", SCRIPT, "sh"])
        .args([source, target])
        .arg(inner.get_program())
        .args(inner.get_args())
        .env_clear()
        .envs(variables.filter_map(|(name, value)| Some((name, value?))));
    command
}

/// Gives a flag another value, or adds it.
pub(crate) fn set_flag(flags: &mut Vec<String>, flag: &str, value: &str) {
    let given = flags.iter().position(|known| known == flag);
    match given.and_then(|at| flags.get_mut(at + 1)) {
        Some(old) => value.clone_into(old),
        None => flags.extend([flag.to_owned(), value.to_owned()]),
    }
}

/// Formats an exit status as its code or signal.
pub fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "no status".to_owned(),
    }
}

/// The number in the first line of a file, such as `postmaster.pid`.
pub fn first_number(path: &Path) -> anyhow::Result<i32> {
    let text = std::fs::read_to_string(path).with_context(|| format!("no {}", path.display()))?;
    let word = text.split_whitespace().next().unwrap_or_default();
    word.parse()
        .with_context(|| format!("{} holds no number: `{word}`", path.display()))
}

/// Removes a directory with retries, because a writer may add a file between listing and removal.
fn remove_dir_with_retry(path: &Path) -> anyhow::Result<()> {
    let mut last = None;
    for _ in 0..20 {
        match std::fs::remove_dir_all(path) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(error) => last = Some(error),
        }
    }
    anyhow::bail!("cannot remove {}: {last:?}", path.display())
}

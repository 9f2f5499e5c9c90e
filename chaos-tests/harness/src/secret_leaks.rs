//! Searches for leaked secrets in command lines, environments, logs and API responses.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, rlim_t};

use crate::cluster::Cluster;
use crate::http;
use crate::options::ClusterOptions;
use crate::process::{self, Process, Watch};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The file with the replication role's password, readable only by the member's account.
const PASSFILE: &str = "conf/replication.pgpass";

/// A text that must not have the secret in it.
#[derive(Debug)]
pub struct ExposedText {
    /// Where the text came from.
    pub name: String,
    /// The complete text.
    pub text: String,
    /// A string that must be present, to prove that the search could have found a secret.
    pub marker: String,
}

impl ExposedText {
    /// Creates a text with its required marker.
    pub fn new(name: impl Into<String>, text: String, marker: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            text,
            marker: marker.into(),
        }
    }

    /// Fails if the text contains the secret or lacks the marker.
    pub fn assert_no_leak(&self, secret: &str) -> anyhow::Result<()> {
        let has = |word: &str| !word.is_empty() && self.text.contains(word);
        anyhow::ensure!(!has(secret), "the secret is in {}", self.name);
        let (name, marker) = (&self.name, &self.marker);
        anyhow::ensure!(has(marker), "no `{marker}` in {name}: {}", self.text);
        Ok(())
    }
}

/// What a process exposed at one poll.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessInfo {
    /// Its command line.
    pub command: String,
    /// Its environment.
    pub environment: String,
}

/// Watches all processes that have the directory in their command line or as their working
/// directory.
pub fn watch(directory: &Path) -> Watch<BTreeSet<ProcessInfo>> {
    let directory = directory.to_owned();
    Watch::start(POLL_INTERVAL, move |shown: &mut BTreeSet<ProcessInfo>| {
        shown.extend(scan_processes(&directory));
    })
}

fn scan_processes(directory: &Path) -> impl Iterator<Item = ProcessInfo> {
    let name = directory.display().to_string();
    let belongs = move |process: &Process| {
        let at = process.directory.as_ref();
        process.command.contains(&name) || at.is_some_and(|at| at.starts_with(&name))
    };
    process::running()
        .into_iter()
        .filter(belongs)
        .map(|process| ProcessInfo {
            environment: process.environment(),
            command: process.command,
        })
}

/// Enables the most verbose logging in PostgreSQL and the sidecars.
pub fn with_verbose_logging(options: ClusterOptions) -> ClusterOptions {
    options
        .initial("postgres.parameters.log_statement", "all")
        .flag("--log-level", "trace")
}

/// A sidecar that crashes leaves no core dump, which would have its secrets in it. PostgreSQL keeps
/// the limit that its user gave.
pub fn assert_only_postgres_dumps_core(cluster: &Cluster) -> anyhow::Result<()> {
    let (given, most) = getrlimit(Resource::RLIMIT_CORE)?;
    for member in &cluster.members {
        let (sidecar, postgres) = (member.sidecar_pid()?, member.postmaster_pid()?);
        for (pid, expected) in [(sidecar, most.min(1)), (postgres, given)] {
            let limit = core_limit(pid)?;
            anyhow::ensure!(
                limit == expected,
                "process {pid} of {} may dump {limit} bytes instead of {expected}",
                member.name
            );
        }
    }
    Ok(())
}

/// How many bytes a core dump of a process may have.
fn core_limit(pid: i32) -> anyhow::Result<rlim_t> {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits"))?;
    let limit = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max core file size"));
    match limit.and_then(|limit| limit.split_whitespace().next()) {
        Some("unlimited") => Ok(RLIM_INFINITY),
        limit => Ok(limit.context("no limit")?.parse()?),
    }
}

/// Returns the replication password, which is generated at cluster formation and must be the same
/// on all members.
pub fn replication_secret(cluster: &Cluster) -> anyhow::Result<String> {
    let mut secrets = BTreeSet::new();
    for member in &cluster.members {
        let path = member.directory.join(PASSFILE);
        let mode = std::fs::metadata(&path)?.permissions().mode() & 0o777;
        anyhow::ensure!(mode == 0o600, "{} has mode {mode:o}", path.display());
        let line = std::fs::read_to_string(&path)?;
        let secret = line.trim_end().rsplit(':').next().unwrap_or_default();
        secrets.insert(secret.to_owned());
    }
    let secret = secrets.pop_first().context("members")?;
    anyhow::ensure!(secrets.is_empty() && secret.len() >= 32, "{secret:?}");
    Ok(secret)
}

/// Collects all texts that must not contain a secret: logs, settings, responses, and what processes
/// exposed since the watch started.
pub async fn exposed_texts(
    cluster: &Cluster,
    processes: Watch<BTreeSet<ProcessInfo>>,
) -> anyhow::Result<Vec<ExposedText>> {
    let mut texts = api_responses(cluster).await?;
    texts.extend(logs_and_settings(cluster).await?);
    texts.extend(group_by_binary(&processes.stop()?));
    Ok(texts)
}

/// What sidecar, guard and PostgreSQL wrote, and what PostgreSQL shows of its settings and roles.
async fn logs_and_settings(cluster: &Cluster) -> anyhow::Result<Vec<ExposedText>> {
    let mut texts = Vec::new();
    for member in &cluster.members {
        let session = cluster.direct(&member.name)?;
        let session = session.connect(CONNECT_TIMEOUT).await?;
        let settings = "SELECT string_agg(name || '=' || setting, chr(10)) FROM pg_settings";
        let roles = "SELECT string_agg(rolname || ' ' || rolpassword, chr(10)) FROM pg_authid";
        for (what, text, marker) in [
            ("log", member.log_text(), "TRACE"),
            (
                "PostgreSQL's log",
                member.postgres_log_text(),
                "LOG:  execute ",
            ),
            ("settings", session.value(settings).await?, "work_mem="),
            ("roles", session.value(roles).await?, "SCRAM-SHA-256$"),
        ] {
            texts.push(ExposedText::new(
                format!("{what} of {}", member.name),
                text,
                marker,
            ));
        }
    }
    Ok(texts)
}

/// What `pgha-ctl` and the sidecars answer.
async fn api_responses(cluster: &Cluster) -> anyhow::Result<Vec<ExposedText>> {
    let primary = cluster.primary().await?;
    let mut texts = Vec::new();
    for (command, marker) in [
        (&["status"][..], primary.as_str()),
        (&["history"], &primary),
        (&["explain"], &primary),
        (&["settings", "show"], "log_statement"),
        (&["doctor"], "ok"),
    ] {
        for output in ["table", "json", "yaml"] {
            let arguments = [&["--output", output], command].concat();
            let answer = cluster.ctl().run_ok(&arguments).await?;
            let name = format!("pgha-ctl {command:?} as {output}");
            let text = answer.stdout + &answer.stderr;
            texts.push(ExposedText::new(name, text, marker));
        }
    }
    for member in &cluster.members {
        for (path, marker) in [("/metrics", "pgha_epoch"), ("/health", "lag_bytes")] {
            let answer = http::get(member.addresses.http, path).await?;
            let name = format!("{path} of {}", member.name);
            texts.push(ExposedText::new(name, answer.body, marker));
        }
    }
    Ok(texts)
}

/// Groups the observations by binary. `pg_basebackup`, which is given the secret, must be among
/// them.
fn group_by_binary(shown: &BTreeSet<ProcessInfo>) -> Vec<ExposedText> {
    let programs = [
        ("pgha run", "--data-dir", "PATH="),
        ("pgha guard", "guard", "PATH="),
        ("bin/postgres", "-D", "PATH="),
        ("pg_basebackup", "replication.pgpass", "LC_ALL=C"),
        ("", "pgha", "PATH="),
    ];
    let of = |program: &str, what: fn(&ProcessInfo) -> &String| -> String {
        let shown = shown.iter().filter(|one| one.command.contains(program));
        shown.map(what).cloned().collect::<Vec<_>>().join("\n")
    };
    let mut texts = Vec::new();
    for (program, command, environment) in programs {
        let commands = of(program, |shown| &shown.command);
        let name = format!("command lines of {program}");
        texts.push(ExposedText::new(name, commands, command));
        let environments = of(program, |shown| &shown.environment);
        let name = format!("environments of {program}");
        texts.push(ExposedText::new(name, environments, environment));
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leak_or_a_missing_marker_fails() {
        let place = |text: &str| ExposedText::new("a log", text.to_owned(), "started");
        assert!(
            place("started with s3cret")
                .assert_no_leak("s3cret")
                .is_err()
        );
        assert!(place("").assert_no_leak("s3cret").is_err());
        assert!(place("started").assert_no_leak("s3cret").is_ok());
    }

    #[test]
    fn command_lines_and_environments_are_seen() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let watch = watch(directory.path());
        let mut child = std::process::Command::new("sh")
            .args(["-c", "read line", "s3cret"])
            .env("GIVEN", "s4cret")
            .current_dir(directory.path())
            .stdin(std::process::Stdio::piped())
            .spawn()?;
        let shown = watch.stop();
        drop(child.stdin.take());
        child.wait()?;
        let shown = shown?;
        let given =
            |s: &ProcessInfo| s.command.contains("s3cret") && s.environment.contains("s4cret");
        assert!(shown.iter().any(given), "{shown:?}");
        Ok(())
    }
}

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

const LOOK_EVERY: Duration = Duration::from_millis(20);
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// The file with the replication role's password, readable only by the member's account.
const PASSFILE: &str = "conf/replication.pgpass";

/// A text that must not have the secret in it.
#[derive(Debug)]
pub struct Place {
    /// Where the text came from.
    pub name: String,
    /// The complete text.
    pub text: String,
    /// A string that must be present, to prove that the search could have found a secret.
    pub sign: String,
}

impl Place {
    /// Creates a text with its required marker.
    pub fn new(name: impl Into<String>, text: String, sign: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            text,
            sign: sign.into(),
        }
    }

    /// Fails if the text contains the secret or lacks the marker.
    pub fn lacks(&self, secret: &str) -> anyhow::Result<()> {
        let has = |word: &str| !word.is_empty() && self.text.contains(word);
        anyhow::ensure!(!has(secret), "the secret is in {}", self.name);
        let (name, sign) = (&self.name, &self.sign);
        anyhow::ensure!(has(sign), "no `{sign}` in {name}: {}", self.text);
        Ok(())
    }
}

/// What a process exposed at one poll.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shown {
    /// Its command line.
    pub command: String,
    /// Its environment.
    pub environment: String,
}

/// Watches all processes that have the directory in their command line or as their working
/// directory.
pub fn watch(directory: &Path) -> Watch<BTreeSet<Shown>> {
    let directory = directory.to_owned();
    Watch::begin(LOOK_EVERY, move |shown: &mut BTreeSet<Shown>| {
        shown.extend(look(&directory));
    })
}

fn look(directory: &Path) -> impl Iterator<Item = Shown> {
    let name = directory.display().to_string();
    let belongs = move |process: &Process| {
        let at = process.directory.as_ref();
        process.command.contains(&name) || at.is_some_and(|at| at.starts_with(&name))
    };
    process::running()
        .into_iter()
        .filter(belongs)
        .map(|process| Shown {
            environment: process.environment(),
            command: process.command,
        })
}

/// Enables the most verbose logging in PostgreSQL and the sidecars.
pub fn talkative(options: ClusterOptions) -> ClusterOptions {
    options
        .initial("postgres.parameters.log_statement", "all")
        .flag("--log-level", "trace")
}

/// A sidecar that crashes leaves no core dump, which would have its secrets in it. PostgreSQL keeps
/// the limit that its user gave.
pub fn only_postgresql_dumps_core(cluster: &Cluster) -> anyhow::Result<()> {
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
pub async fn places(
    cluster: &Cluster,
    processes: Watch<BTreeSet<Shown>>,
) -> anyhow::Result<Vec<Place>> {
    let mut places = answers(cluster).await?;
    places.extend(logs_and_settings(cluster).await?);
    places.extend(by_program(&processes.end()?));
    Ok(places)
}

/// What sidecar, guard and PostgreSQL wrote, and what PostgreSQL shows of its settings and roles.
async fn logs_and_settings(cluster: &Cluster) -> anyhow::Result<Vec<Place>> {
    let mut places = Vec::new();
    for member in &cluster.members {
        let session = cluster.direct(&member.name)?;
        let session = session.connect(CONNECT_WITHIN).await?;
        let settings = "SELECT string_agg(name || '=' || setting, chr(10)) FROM pg_settings";
        let roles = "SELECT string_agg(rolname || ' ' || rolpassword, chr(10)) FROM pg_authid";
        for (what, text, sign) in [
            ("log", member.log_text(), "TRACE"),
            (
                "PostgreSQL's log",
                member.postgres_log_text(),
                "LOG:  execute ",
            ),
            ("settings", session.value(settings).await?, "work_mem="),
            ("roles", session.value(roles).await?, "SCRAM-SHA-256$"),
        ] {
            places.push(Place::new(format!("{what} of {}", member.name), text, sign));
        }
    }
    Ok(places)
}

/// What `pgha-ctl` and the sidecars answer.
async fn answers(cluster: &Cluster) -> anyhow::Result<Vec<Place>> {
    let primary = cluster.primary().await?;
    let mut places = Vec::new();
    for (command, sign) in [
        (&["status"][..], primary.as_str()),
        (&["history"], &primary),
        (&["explain"], &primary),
        (&["settings", "show"], "log_statement"),
        (&["doctor"], "ok"),
    ] {
        for output in ["table", "json", "yaml"] {
            let arguments = [&["--output", output], command].concat();
            let answer = cluster.ctl().done(&arguments).await?;
            let name = format!("pgha-ctl {command:?} as {output}");
            let text = answer.stdout + &answer.stderr;
            places.push(Place::new(name, text, sign));
        }
    }
    for member in &cluster.members {
        for (path, sign) in [("/metrics", "pgha_epoch"), ("/health", "lag_bytes")] {
            let answer = http::get(member.addresses.http, path).await?;
            let name = format!("{path} of {}", member.name);
            places.push(Place::new(name, answer.body, sign));
        }
    }
    Ok(places)
}

/// Groups the observations by binary. `pg_basebackup`, which is given the secret, must be among
/// them.
fn by_program(shown: &BTreeSet<Shown>) -> Vec<Place> {
    let programs = [
        ("pgha run", "--data-dir", "PATH="),
        ("pgha guard", "guard", "PATH="),
        ("bin/postgres", "-D", "PATH="),
        ("pg_basebackup", "replication.pgpass", "LC_ALL=C"),
        ("", "pgha", "PATH="),
    ];
    let of = |program: &str, what: fn(&Shown) -> &String| -> String {
        let shown = shown.iter().filter(|one| one.command.contains(program));
        shown.map(what).cloned().collect::<Vec<_>>().join("\n")
    };
    let mut places = Vec::new();
    for (program, command, environment) in programs {
        let commands = of(program, |shown| &shown.command);
        let name = format!("command lines of {program}");
        places.push(Place::new(name, commands, command));
        let environments = of(program, |shown| &shown.environment);
        let name = format!("environments of {program}");
        places.push(Place::new(name, environments, environment));
    }
    places
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_seen_and_so_is_a_look_at_nothing() {
        let place = |text: &str| Place::new("a log", text.to_owned(), "started");
        assert!(place("started with s3cret").lacks("s3cret").is_err());
        assert!(place("").lacks("s3cret").is_err());
        assert!(place("started").lacks("s3cret").is_ok());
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
        let shown = watch.end();
        drop(child.stdin.take());
        child.wait()?;
        let shown = shown?;
        let given = |s: &Shown| s.command.contains("s3cret") && s.environment.contains("s4cret");
        assert!(shown.iter().any(given), "{shown:?}");
        Ok(())
    }
}

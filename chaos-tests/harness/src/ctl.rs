//! Runs `pgha-ctl`, and fills the Raft log quickly through direct gRPC calls.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use hyper_util::rt::TokioIo;
use pgha_proto::v1;
use pgha_proto::v1::admin_client::AdminClient;
use serde::de::DeserializeOwned;
use tonic::Code;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::netns::Namespace;
use crate::options::PASSWORD;
use crate::sql::Target;

/// Longer than any command's default deadline, so that the command times out first.
const RUN_TIMEOUT: Duration = Duration::from_secs(90);
/// A Raft leader takes a snapshot after every 500 entries and keeps 200 behind it: a member that
/// lacks more than both has to be sent the snapshot.
const ENTRIES_TO_FORCE_SNAPSHOT: usize = 701;
/// Sequential changes would wait 701 times for the disks of two members.
const CONCURRENCY: usize = 32;

/// `pgha-ctl` with the endpoints of a cluster.
#[derive(Debug, Clone)]
pub struct Ctl {
    /// Path of the binary.
    pub binary: PathBuf,
    /// `--endpoint`.
    pub endpoints: Vec<String>,
    /// The network namespace that it runs in.
    pub namespace: Option<Namespace>,
    /// The file with the cluster's secret.
    pub secret: Option<PathBuf>,
}

/// Exit code and output of a command.
#[derive(Debug, Clone)]
pub struct CommandOutput {
    /// Exit code, or -1 if it was killed by a signal.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Ctl {
    /// Returns a client that uses only this endpoint.
    pub fn with_endpoint(&self, endpoint: &str) -> Self {
        Self {
            endpoints: vec![endpoint.to_owned()],
            ..self.clone()
        }
    }

    /// Builds a command, for callers that supervise the process themselves.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Namespace::command(self.namespace.as_ref(), &self.binary);
        command
            .arg("--endpoint")
            .arg(self.endpoints.join(","))
            .args(arguments)
            // For `psql`, which it starts.
            .env("PGPASSWORD", PASSWORD)
            .envs(self.secret.iter().map(|file| ("PGHA_SECRET_FILE", file)));
        command
    }

    /// Runs a command without a terminal.
    pub async fn run(&self, arguments: &[&str]) -> anyhow::Result<CommandOutput> {
        let mut command = tokio::process::Command::from(self.command(arguments));
        command.stdin(Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(RUN_TIMEOUT, command.output())
            .await
            .with_context(|| format!("pgha-ctl {arguments:?} still runs after {RUN_TIMEOUT:?}"))?
            .with_context(|| format!("cannot run {}", self.binary.display()))?;
        Ok(output.into())
    }

    /// Runs a command that must succeed.
    pub async fn run_ok(&self, arguments: &[&str]) -> anyhow::Result<CommandOutput> {
        let answer = self.run(arguments).await?;
        anyhow::ensure!(answer.code == 0, "pgha-ctl {arguments:?}: {answer:?}");
        Ok(answer)
    }

    /// Runs a command with `--output json` and reads the answer.
    pub async fn json<T: DeserializeOwned>(&self, arguments: &[&str]) -> anyhow::Result<T> {
        let arguments = [&["--output", "json"], arguments].concat();
        let answer = self.run_ok(&arguments).await?;
        serde_json::from_str(&answer.stdout)
            .with_context(|| format!("pgha-ctl {arguments:?} printed: {}", answer.stdout))
    }
}

impl From<std::process::Output> for CommandOutput {
    fn from(output: std::process::Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        }
    }
}

impl CommandOutput {
    /// Fails unless the code is `code` and stderr is one line that holds all of `words`.
    pub fn assert_refused(&self, code: i32, words: &[&str]) -> anyhow::Result<()> {
        anyhow::ensure!(self.code == code, "expected exit {code}: {self:?}");
        assert_one_line(&self.stderr, words)
    }

    /// Like `refused`, for a daemon that had started logging: the last line must be the reason, and
    /// the only error.
    pub fn assert_fatal_error(&self, code: i32, words: &[&str]) -> anyhow::Result<()> {
        anyhow::ensure!(self.code == code, "expected exit {code}: {self:?}");
        let mut lines: Vec<&str> = self.stderr.trim().lines().collect();
        assert_one_line(lines.pop().unwrap_or_default(), words)?;
        let harmless = |line: &&str| line.contains(" INFO ") || line.contains(" WARN ");
        anyhow::ensure!(lines.iter().all(harmless), "more than one reason: {self:?}");
        Ok(())
    }
}

/// Fails unless `text` is one line that holds all of `words`.
pub fn assert_one_line(text: &str, words: &[&str]) -> anyhow::Result<()> {
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim().is_empty())
        .collect();
    anyhow::ensure!(
        lines.len() == 1,
        "expected one line, got {}: {text}",
        lines.len()
    );
    for word in words {
        anyhow::ensure!(text.contains(word), "`{word}` is not in: {text}");
    }
    Ok(())
}

/// Changes a setting through this member until an absent member can only catch up by snapshot.
pub async fn force_raft_snapshot(member: &Target, within: Duration) -> anyhow::Result<()> {
    let (to, from) = (member.address, member.clone());
    // A member in a network namespace is only reachable from inside it.
    let connector = tower::service_fn(move |_: Uri| {
        let from = from.clone();
        async move { from.stream(within).await.map(TokioIo::new) }
    });
    let endpoint = Endpoint::from_shared(format!("http://{to}"))?;
    let client = AdminClient::new(endpoint.connect_with_connector(connector).await?);
    let started = Instant::now();
    let mut entries = 0;
    while entries < ENTRIES_TO_FORCE_SNAPSHOT {
        anyhow::ensure!(started.elapsed() < within, "only {entries} in {within:?}");
        let changes = (entries..ENTRIES_TO_FORCE_SNAPSHOT)
            .map(|number| try_append_entry(client.clone(), number));
        let changes = stream::iter(changes).buffer_unordered(CONCURRENCY);
        let made: Vec<bool> = changes.try_collect().await?;
        entries += made.into_iter().filter(|made| *made).count();
    }
    Ok(())
}

/// Submits a settings change, and returns true if it was appended to the log.
async fn try_append_entry(mut client: AdminClient<Channel>, number: usize) -> anyhow::Result<bool> {
    let request = v1::SetSettingsRequest {
        values: [("proxy.hold_ms".to_owned(), (10_000 + number).to_string())].into(),
        ..v1::SetSettingsRequest::default()
    };
    match client.set_settings(request).await.map_err(|s| s.code()) {
        // The first of several concurrent changes wins. The others are rejected, but only after
        // they are in the log.
        Ok(_) | Err(Code::InvalidArgument) => Ok(true),
        // The Raft leader changed, so the entry was not appended or its outcome is unknown. Or the
        // quorum was briefly unresponsive, as on a busy machine.
        Err(Code::Unavailable | Code::Unknown | Code::FailedPrecondition) => Ok(false),
        Err(code) => anyhow::bail!("a change of settings ended with {code:?}"),
    }
}

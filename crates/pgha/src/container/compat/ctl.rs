//! Runs `pgha-ctl` for the tools in this container.

use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};

use serde::Deserialize;

const PROGRAM: &str = "pgha-ctl";
/// Timeout of one request.
const ANSWER_SECONDS: &str = "5";

/// The endpoint and credentials for `pgha-ctl`.
pub(super) struct Ctl {
    endpoint: String,
    /// Not needed for the local sidecar, which recognises its own user.
    secret_file: Option<PathBuf>,
}

impl Ctl {
    /// The sidecar of this container.
    pub(super) fn own(port: u16) -> Self {
        Self {
            endpoint: format!("127.0.0.1:{port}"),
            secret_file: None,
        }
    }

    pub(super) fn at(endpoint: String, secret_file: PathBuf) -> Self {
        Self {
            endpoint,
            secret_file: Some(secret_file),
        }
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(PROGRAM);
        for name in ["PGHA_ENDPOINTS", "PGHA_SECRET_FILE", "PGHA_IDENTITY"] {
            command.env_remove(name);
        }
        command.args(["--endpoint", &self.endpoint]);
        if let Some(file) = &self.secret_file {
            command.arg("--secret-file").arg(file);
        }
        command.args(words).stdin(Stdio::null());
        command
    }

    /// Runs a command. Returns its stdout, or its stderr on failure.
    pub(super) fn ask(&self, words: &[&str]) -> Result<String, String> {
        let done = self.command(words).output();
        let done = done.map_err(|error| format!("{PROGRAM}: {error}"))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        match done.status.success() {
            true => Ok(text(&done.stdout)),
            false => Err(text(&done.stderr)),
        }
    }

    /// Runs a command with its output on this terminal.
    pub(super) fn show(&self, words: &[&str]) -> std::io::Result<ExitStatus> {
        self.command(words).status()
    }

    /// Returns the cluster status, or `None` if no member answers.
    pub(super) fn status(&self) -> Option<Status> {
        let words = ["--timeout", ANSWER_SECONDS, "--output", "json", "status"];
        let text = self.ask(&words).ok()?;
        serde_json::from_str(&text).ok()
    }
}

/// What one member knows of the cluster: a part of what `pgha-ctl status --output json` prints.
#[derive(Deserialize)]
pub(super) struct Status {
    /// The member that answered.
    pub(super) answered_by: String,
    pub(super) cluster_id: Option<String>,
    pub(super) primary: Option<String>,
    pub(super) quorum: bool,
    /// Names under which a new member may join.
    pub(super) admitted: Vec<String>,
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    name: String,
    kind: String,
    state: String,
}

impl Status {
    /// Returns a member's state, such as `running` or `streaming`; `None` for an unknown member.
    pub(super) fn state(&self, name: &str) -> Option<&str> {
        let member = self.members.iter().find(|member| member.name == name)?;
        Some(&member.state)
    }

    /// Number of servers that can serve reads.
    pub(super) fn serving(&self) -> usize {
        let data = self.members.iter().filter(|member| member.kind == "data");
        let serves = |member: &&Member| matches!(&*member.state, "running" | "streaming");
        data.filter(serves).count()
    }
}

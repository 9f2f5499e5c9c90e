//! Runs `pgha-ctl` for the tools in this container.

use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};

use serde::Deserialize;

const BINARY: &str = "pgha-ctl";
/// Timeout of one request.
const TIMEOUT_SECONDS: &str = "5";

/// The endpoint and credentials for `pgha-ctl`.
pub(super) struct Ctl {
    endpoint: String,
    /// Not needed for the local sidecar, which recognises its own user.
    secret_file: Option<PathBuf>,
}

impl Ctl {
    /// The sidecar of this container.
    pub(super) fn local(port: u16) -> Self {
        Self {
            endpoint: format!("127.0.0.1:{port}"),
            secret_file: None,
        }
    }

    pub(super) fn remote(endpoint: String, secret_file: PathBuf) -> Self {
        Self {
            endpoint,
            secret_file: Some(secret_file),
        }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(BINARY);
        for name in ["PGHA_ENDPOINTS", "PGHA_SECRET_FILE", "PGHA_IDENTITY"] {
            command.env_remove(name);
        }
        command.args(["--endpoint", &self.endpoint]);
        if let Some(file) = &self.secret_file {
            command.arg("--secret-file").arg(file);
        }
        command.args(args).stdin(Stdio::null());
        command
    }

    /// Runs a command. Returns its stdout, or its stderr on failure.
    pub(super) fn capture(&self, args: &[&str]) -> Result<String, String> {
        let output = self.command(args).output();
        let output = output.map_err(|error| format!("{BINARY}: {error}"))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(text(&output.stderr)),
        }
    }

    /// Runs a command with its output on this terminal.
    pub(super) fn run(&self, args: &[&str]) -> std::io::Result<ExitStatus> {
        self.command(args).status()
    }

    /// Returns the cluster status, or `None` if no member answers.
    pub(super) fn status(&self) -> Option<Status> {
        let args = ["--timeout", TIMEOUT_SECONDS, "--output", "json", "status"];
        let text = self.capture(&args).ok()?;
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
    pub(super) fn serving_count(&self) -> usize {
        let data = self.members.iter().filter(|member| member.kind == "data");
        let serves = |member: &&Member| matches!(&*member.state, "running" | "streaming");
        data.filter(serves).count()
    }
}

//! Runs pgBackRest.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use pgha_data::process_group::ProcessGroup;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::conf::file_in;
use crate::failure::{Failure, is_wrong_cipher_key, parse_failure};

/// pgBackRest's exit code for a WAL file that is not in the repository.
const MISSING: i32 = 1;
const STDERR_BYTES_MAX: u64 = 16 << 10;
/// pgha's own files and timeline history files have a few KiB.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// `info` needs about 1 KiB for each backup.
const ANSWER_BYTES_MAX: u64 = 256 << 20;
const DIRECTORIES: [&str; 3] = ["/usr/bin", "/usr/local/bin", "/opt/pgbackrest/bin"];
/// The `PATH` for pgBackRest, whose environment is otherwise cleared.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Finds the pgBackRest binary.
pub fn find_binary() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let places = std::env::split_paths(&path).chain(DIRECTORIES.map(PathBuf::from));
    places
        .map(|directory| directory.join("pgbackrest"))
        .find(|binary| binary.is_file())
}

/// One line of output from a running command.
#[derive(Clone, Debug, PartialEq)]
pub enum ToolOutput {
    /// Copy progress, in percent.
    Copied(f64),
    /// Anything else.
    Line(String),
}

/// A file in the repository. Both fields are 0 for a directory.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// In bytes.
    pub size: u64,
    /// When it was written, in Unix seconds.
    pub time: i64,
}

/// pgBackRest with the configuration that pgha has written.
#[derive(Clone, Debug)]
pub struct Pgbackrest {
    /// The pgBackRest binary.
    pub binary: PathBuf,
    /// Where its configuration is.
    pub directory: PathBuf,
    /// The cluster's name.
    pub stanza: String,
    /// Sees the repository as it was under an earlier major version of PostgreSQL: see
    /// [`crate::Stanza::former`].
    pub former: Option<u64>,
}

impl Pgbackrest {
    fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        let mut config = OsString::from("--config=");
        config.push(file_in(&self.directory));
        // pgBackRest's environment variables would override the file.
        command.env_clear().env("PATH", PATH).arg(config);
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Whether this version of pgBackRest has an option.
    pub async fn has_option(&self, command: &str, option: &str, timeout: Duration) -> bool {
        let help = self.capture(&["help", command, option], timeout).await;
        help.is_ok()
    }

    /// Lists a directory of the repository, by name.
    pub async fn list(
        &self,
        directory: &str,
        timeout: Duration,
    ) -> Result<BTreeMap<String, Entry>, Failure> {
        let arguments = ["--output=json", "repo-ls", directory];
        let (text, _) = self.capture(&arguments, timeout).await?;
        serde_json::from_str(&text)
            .map_err(|error| Failure::new(format!("could not parse pgBackRest output: {error}")))
    }

    /// Reads a small file from the repository, if it exists.
    pub async fn read(&self, path: &str, timeout: Duration) -> Result<Option<String>, Failure> {
        let arguments = ["--ignore-missing", "repo-get", path];
        match self
            .capture_up_to(FILE_BYTES_MAX, &arguments, timeout)
            .await
        {
            Ok((text, _)) => Ok(Some(text)),
            Err(failure) if failure.code == Some(MISSING) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Deletes a directory of the repository, with its contents.
    pub async fn remove(&self, directory: &str, timeout: Duration) -> Result<(), Failure> {
        let arguments = ["--recurse", "repo-rm", directory];
        self.capture(&arguments, timeout).await.map(drop)
    }

    /// Stores a file that is no WAL segment beside the timeline history files, replacing any of its name.
    pub async fn push(&self, file: &Path, timeout: Duration) -> Result<(), Failure> {
        let arguments = [
            "--no-archive-async",
            "--reset-archive-push-queue-max",
            "archive-push",
            &file.to_string_lossy(),
        ];
        self.capture(&arguments, timeout).await.map(drop)
    }

    /// Fetches a WAL file for the cluster in `data_dir`. Returns false if the repository lacks it.
    pub async fn fetch_wal(
        &self,
        name: &str,
        data_dir: &Path,
        to: &Path,
        timeout: Duration,
    ) -> Result<bool, Failure> {
        let of = format!("--pg1-path={}", data_dir.display());
        let to = to.display().to_string();
        // Users may have enabled prefetching, which suits only a server that replays every file.
        let arguments = [&of, "--no-archive-async", "archive-get", name, &to];
        match self.capture(&arguments, timeout).await {
            Ok(_) => Ok(true),
            Err(failure) if failure.code == Some(MISSING) => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Runs a command and returns its standard output and its warnings.
    pub(crate) async fn capture(
        &self,
        arguments: &[&str],
        timeout: Duration,
    ) -> Result<(String, String), Failure> {
        self.capture_up_to(ANSWER_BYTES_MAX, arguments, timeout)
            .await
    }

    async fn capture_up_to(
        &self,
        bytes_max: u64,
        arguments: &[&str],
        timeout: Duration,
    ) -> Result<(String, String), Failure> {
        let mut command = self.command();
        command.args(["--log-level-console=off", "--log-level-stderr=warn"]);
        command
            .arg(format!("--stanza={}", self.stanza))
            .args(arguments);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut running = command.spawn().map_err(|error| spawn_failure(&error))?;
        let output = async {
            let (mut answer, stdout) = (Vec::new(), running.stdout.take());
            // The end of the pipe stops a pgBackRest that has more to write.
            let read = async {
                match stdout {
                    Some(stdout) => stdout.take(bytes_max + 1).read_to_end(&mut answer).await,
                    None => Ok(0),
                }
            };
            let (_, output) = tokio::try_join!(read, running.wait_with_output())?;
            Ok((answer, output))
        };
        let output = tokio::time::timeout(timeout, output).await;
        let output = output.map_err(|_| {
            Failure::new(format!(
                "pgBackRest timed out after {} s",
                timeout.as_secs()
            ))
        })?;
        let (answer, output) = output.map_err(|error| spawn_failure(&error))?;
        if answer.len() as u64 > bytes_max {
            let (what, mib) = (arguments.last().unwrap_or(&""), bytes_max >> 20);
            return Err(Failure::corruption(format!(
                "{what} in the repository exceeds the limit of {mib} MiB"
            )));
        }
        let log = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            return Err(parse_failure(&log, output.status.code()));
        }
        Ok((
            String::from_utf8_lossy(&answer).into_owned(),
            log.into_owned(),
        ))
    }

    /// Runs a command to completion, passing its output to the callback.
    pub async fn run(
        &self,
        command: &str,
        arguments: &[String],
        mut on_output: impl FnMut(ToolOutput),
    ) -> Result<(), Failure> {
        let mut running = self.command();
        running.args([
            "--log-level-console=detail",
            "--log-level-stderr=off",
            "--log-timestamp=n",
        ]);
        running.arg(format!("--stanza={}", self.stanza));
        running.args(arguments).arg(command);
        running.stdout(Stdio::piped()).stderr(Stdio::piped());
        running.process_group(0);
        let mut running = running.spawn().map_err(|error| spawn_failure(&error))?;
        pgha_data::environment::reset_oom_score(running.id());
        // Its workers hold its lock and its output until they have finished their files.
        let workers = running.id().map(|pid| ProcessGroup(pid.cast_signed()));
        let (mut errors, stdout) = (String::new(), running.stdout.take());
        let exit = async {
            let status = running.wait().await;
            drop(workers);
            status
        };
        let read = async {
            let Some(output) = stdout else { return };
            // pgBackRest may quote a corrupt file, so the output need not be UTF-8.
            let mut lines = BufReader::new(output).split(b'\n');
            while let Ok(Some(line)) = lines.next_segment().await {
                let line = String::from_utf8_lossy(&line);
                let is_continuation = !errors.is_empty() && line.starts_with("   ");
                if is_continuation || line.contains("ERROR: [") || is_wrong_cipher_key(&line) {
                    errors.push_str(&line);
                    errors.push('\n');
                } else {
                    on_output(parse_log_line(&line));
                }
            }
        };
        let (status, ()) = tokio::join!(exit, read);
        // Standard error only has errors about invalid options, printed before logging is set up.
        if let Some(output) = running.stderr.take() {
            let _ = output
                .take(STDERR_BYTES_MAX)
                .read_to_string(&mut errors)
                .await;
        }
        let status = status.map_err(|error| spawn_failure(&error))?;
        match status.success() {
            true => Ok(()),
            false => Err(parse_failure(&errors, status.code())),
        }
    }

    /// Runs the remote side of another member's command with this member's configuration. The
    /// caller connects its input and output to that member.
    pub fn serve_remote(&self, arguments: &[String]) -> Result<Child, Failure> {
        let Some((role, options)) = arguments
            .split_last()
            .filter(|(role, _)| role.ends_with(":remote"))
        else {
            return Err(Failure::new(
                "another member requested a pgBackRest command that is not a remote command",
            ));
        };
        let forwarded = options.iter().filter(|option| !is_host_specific(option));
        let mut command = self.command();
        command.args(forwarded).arg(role);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        command.spawn().map_err(|error| spawn_failure(&error))
    }
}

/// Whether an option refers to the calling member's files, which this member has elsewhere.
fn is_host_specific(option: &str) -> bool {
    const OWN: [&str; 9] = [
        "--cmd=",
        "--cmd-ssh=",
        "--config",
        "--lock-path=",
        "--log-path=",
        "--pg1-",
        "--repo1-path=",
        "--repo1-type=",
        "--spool-path=",
    ];
    OWN.iter().any(|own| option.starts_with(own))
}

fn spawn_failure(error: &std::io::Error) -> Failure {
    Failure::new(match error.kind() {
        std::io::ErrorKind::NotFound => {
            "pgBackRest is not installed: install the pgbackrest package".to_owned()
        }
        _ => format!("could not run pgbackrest: {error}"),
    })
}

/// Reads a line of the log, such as
/// `P01 DETAIL: backup file /data/base/1/1255 (640KB, 61.18%) checksum 5ab1`.
fn parse_log_line(line: &str) -> ToolOutput {
    let copied = line.split_once("%)").and_then(|(before, _)| {
        let (_, percent) = before.rsplit_once(", ")?;
        percent.parse().ok()
    });
    if let Some(percent) = copied {
        return ToolOutput::Copied(percent);
    }
    let text = line
        .split_once(": ")
        .filter(|(head, _)| head.starts_with('P'));
    ToolOutput::Line(text.map_or(line, |(_, text)| text).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_read() {
        let line = "P01 DETAIL: backup file /data/base/5/1255 (640KB, 61.18%) checksum 5ab1";
        assert_eq!(parse_log_line(line), ToolOutput::Copied(61.18));
        let label = "new backup label = 20261223-101010F";
        let line = format!("P00   INFO: {label}");
        assert_eq!(parse_log_line(&line), ToolOutput::Line(label.to_owned()));
    }

    #[tokio::test]
    async fn workers_do_not_outlive_a_canceled_command() {
        let directory = tempfile::tempdir().unwrap();
        let binary = directory.path().join("pgbackrest");
        // Written by another process, as an inherited descriptor would make it busy.
        let script = "printf '#!/bin/sh\\nsleep 60 & echo $!; wait' >\"$0\"; chmod +x \"$0\"";
        let mut write = Command::new("/bin/sh");
        write
            .args(["-c", script])
            .arg(&binary)
            .status()
            .await
            .unwrap();
        let tool = Pgbackrest {
            former: None,
            binary,
            directory: "/conf".into(),
            stanza: "main".to_owned(),
        };
        let (sender, mut lines) = tokio::sync::mpsc::unbounded_channel();
        let worker = tokio::select! {
            ended = tool.run("backup", &[], |line| drop(sender.send(line))) => panic!("{ended:?}"),
            Some(ToolOutput::Line(pid)) = lines.recv() => format!("/proc/{pid}/exe"),
        };
        let exits = async {
            while Path::new(&worker).exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), exits)
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn other_members_can_run_only_remote_commands() {
        let tool = Pgbackrest {
            former: None,
            binary: "/bin/echo".into(),
            directory: "/conf".into(),
            stanza: "main".to_owned(),
        };
        let run = |arguments: &[&str]| {
            let arguments: Vec<String> = arguments.iter().map(|text| (*text).to_owned()).collect();
            tool.serve_remote(&arguments)
        };
        assert!(run(&["--stanza=main", "expire"]).is_err());
        let child = run(&["--pg1-path=/there", "--stanza=main", "backup:remote"]).expect("started");
        let output = child.wait_with_output().await.expect("ended");
        let log = String::from_utf8_lossy(&output.stdout);
        assert_eq!(
            log.trim(),
            "--config=/conf/pgbackrest.conf --stanza=main backup:remote"
        );
    }
}

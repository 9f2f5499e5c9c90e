//! Trial starts: test in advance whether PostgreSQL would start on this node and could take over,
//! and diagnose failed starts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pgha_core::ClusterState;
use pgha_core::report::RejectedParameter;
use pgha_data::config::{CheckError, ManagedSettings, Trial, UserParameters, try_start};
use pgha_data::files::blocking_io;
use pgha_data::postmaster::has_reached_data;
use pgha_data::{Layout, ScratchDir};
use pgha_postgres::Session;

use super::settings::Startable;
use super::{ExclusiveSession, LocalPostgres};

/// Timeout for everything before recovery, including loading users' libraries.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Total timeout for the trials that find the parameters preventing a start. The next start waits
/// for them.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(30);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How much of the log a message about a failed start quotes.
const TAIL_LINES: usize = 3;
const TAIL_BYTES_MAX: u64 = 16 * 1024;
/// Appears in PostgreSQL's first log line of each start.
const START_LOG_MARKER: &str = "LOG:  starting PostgreSQL";
/// Appears in PostgreSQL's error for clients that connect too early.
const NOT_READY_LOG_MARKER: &str = "FATAL:  the database system is ";

/// The cause of a failed start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartDiagnosis {
    /// The data is the cause: the failed start and a trial both got as far as reading it.
    CausedByData,
    /// PostgreSQL fails for this reason before it reads its data.
    Prevented(String),
    /// These parameters are the cause: without them, PostgreSQL gets as far as reading its data.
    LeftOut(BTreeMap<String, RejectedParameter>),
}

impl LocalPostgres {
    /// Runs a trial start of PostgreSQL without data.
    pub async fn try_start(
        &self,
        parameters: &UserParameters,
        trial: Trial,
    ) -> Result<(), CheckError> {
        self.try_start_in(&self.layout, parameters, trial).await
    }

    /// Runs a trial start with the access rules of `state`, which PostgreSQL does not have yet.
    pub async fn try_start_with_rules(
        &self,
        state: &ClusterState,
        parameters: &UserParameters,
        trial: Trial,
    ) -> Result<(), CheckError> {
        let cannot = |error: anyhow::Error| CheckError::CannotRun {
            program: self.installation().binary("postgres"),
            reason: format!("{error:#}"),
        };
        let rules_dir = ScratchDir::new(&self.layout.run_dir, "trial-rules-")
            .map_err(|error| cannot(error.into()))?;
        let layout = blocking_io(|| self.trial_layout(state, rules_dir.path())).map_err(cannot)?;
        self.try_start_in(&layout, parameters, trial).await
    }

    async fn try_start_in(
        &self,
        layout: &Layout,
        parameters: &UserParameters,
        trial: Trial,
    ) -> Result<(), CheckError> {
        let options = self.start_options(None, parameters.clone());
        let settings = ManagedSettings {
            parameters: self.with_implied_ssl(parameters),
            certificate: blocking_io(|| self.certificate()),
            ..ManagedSettings::default()
        };
        let installation = &self.installation();
        try_start(
            installation,
            layout,
            &options,
            &settings,
            trial,
            TRIAL_TIMEOUT,
        )
        .await
    }

    /// Which of the differing parameters and of `others` take effect only after a restart. Requires
    /// a running PostgreSQL.
    pub async fn parameters_needing_restart(
        &self,
        current: &UserParameters,
        wanted: &UserParameters,
        others: &BTreeSet<String>,
    ) -> Vec<String> {
        let differs = |name: &&str| current.get(name) != wanted.get(name);
        let names = current.iter().chain(wanted.iter()).map(|(name, _)| name);
        let names = names
            .filter(differs)
            .chain(others.iter().map(String::as_str));
        let names: Vec<&str> = names.collect();
        let Ok(session) = Session::connect(&self.session_options(), LOGIN_TIMEOUT).await else {
            return Vec::new();
        };
        session
            .restart_only_parameters(&names, LOGIN_TIMEOUT)
            .await
            .unwrap_or_default()
    }

    /// Returns what would keep this member from taking over, and the error if no trial start could
    /// be run.
    pub async fn obstacles(&self, parameters: &UserParameters) -> (Vec<String>, Option<String>) {
        let (mut found, mut untried) = (Vec::new(), None);
        let beside = Trial::Concurrent { memory: false };
        match self.try_start(parameters, beside).await {
            Ok(()) => {}
            Err(CheckError::Refused(why)) => {
                found.push(format!("PostgreSQL would fail to restart: {why}"));
            }
            Err(error @ CheckError::CannotRun { .. }) => untried = Some(error.to_string()),
        }
        // What prevented the trial may prevent the login too.
        if untried.is_none()
            && let Err(error) = Session::connect(&self.session_options(), LOGIN_TIMEOUT).await
        {
            found.push(format!("pgha cannot log in: {error}"));
        }
        (found, untried)
    }

    /// Where PostgreSQL's output goes.
    pub fn log_path(&self) -> PathBuf {
        self.layout.run_dir.join("postgres.log")
    }

    /// The end of what PostgreSQL has logged in this run, for messages about a start that failed.
    pub fn log_tail(&self) -> String {
        let tail = || -> std::io::Result<String> {
            let mut file = File::open(self.log_path())?;
            let length = file.metadata()?.len();
            // A log that has become shorter was rotated.
            let start = Some(self.run.lock().log_start).filter(|start| *start <= length);
            let from = length.saturating_sub(TAIL_BYTES_MAX);
            file.seek(SeekFrom::Start(from.max(start.unwrap_or(0))))?;
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)?;
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        failure_reason(&tail().unwrap_or_default())
    }
}

/// Free bytes on the directory's file system.
pub fn free_space(directory: &Path) -> Option<u64> {
    pgha_data::free_space::free_bytes(directory)
}

impl ExclusiveSession {
    /// Finds the cause of a failed start, and leaves out the parameters that prevent one. Call this
    /// only while no PostgreSQL runs and no other task starts one.
    pub async fn diagnose_start(&mut self) -> StartDiagnosis {
        let wanted = self.checked_parameters.clone();
        let wanted = wanted.unwrap_or_else(|| self.settings.parameters.clone());
        let Err(CheckError::Refused(why)) = self.server.try_start(&wanted, Trial::InPlace).await
        else {
            // A trial differs from the real start, as in where it logs.
            return blocking_io(|| match has_reached_data(&self.server.layout.data_dir) {
                true => StartDiagnosis::CausedByData,
                false => StartDiagnosis::Prevented(self.server.log_tail()),
            });
        };
        let startable = self.find_startable(&wanted, Some(Trial::InPlace));
        match tokio::time::timeout(DIAGNOSIS_TIMEOUT, startable)
            .await
            .ok()
            .flatten()
        {
            Some(Startable { accepted, left_out }) if accepted != wanted => {
                self.settings.parameters = accepted;
                self.checked_parameters = Some(wanted);
                self.left_out.clone_from(&left_out);
                self.record_unusable();
                StartDiagnosis::LeftOut(left_out)
            }
            Some(_) | None => StartDiagnosis::Prevented(self.explain_failure(&wanted, why).await),
        }
    }

    /// Restores the left-out parameters if PostgreSQL now starts with them. Returns whether it
    /// does.
    pub async fn retry_left_out(&mut self) -> bool {
        let Some(wanted) = &self.checked_parameters else {
            return false;
        };
        let tried = self
            .server
            .try_start(wanted, Trial::Concurrent { memory: true });
        let starts = tried.await.is_ok();
        if starts {
            self.left_out.clear();
            self.checked_parameters = None;
        }
        starts
    }

    /// Extends `why` with this member's parameters that are never left out, if they are what
    /// prevents the start.
    async fn explain_failure(&self, wanted: &UserParameters, why: String) -> String {
        let (code, others) = wanted.split_code();
        let code: Vec<String> = code
            .redacted()
            .iter()
            .map(|(name, value)| format!("{name} = {value}"))
            .collect();
        if code.is_empty()
            || self
                .server
                .try_start(&others, Trial::InPlace)
                .await
                .is_err()
        {
            return why;
        }
        format!(
            "startup fails with {}, set in postgres.parameters in this member's configuration: {why}",
            code.join(", ")
        )
    }
}

/// The error that ended the last start, with the lines that PostgreSQL adds to it; the last lines
/// if there is no error.
fn failure_reason(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let start = lines
        .iter()
        .rposition(|line| line.contains(START_LOG_MARKER));
    let lines = &lines[start.unwrap_or(0)..];
    let is_cause = |line: &&str| {
        let is_fatal = line.contains("FATAL:  ") || line.contains("PANIC:  ");
        is_fatal && !line.contains(NOT_READY_LOG_MARKER)
    };
    let cause = lines.iter().position(is_cause);
    let from = cause.unwrap_or_else(|| lines.len().saturating_sub(TAIL_LINES));
    let quoted: Vec<&str> = lines[from..].iter().take(TAIL_LINES).copied().collect();
    quoted.join(" | ")
}

/// The tablespace directory that a replica lacks, if that made the start fail.
pub fn missing_tablespace_dir(reason: &str) -> Option<PathBuf> {
    let (_, rest) = reason.split_once("FATAL:  directory \"")?;
    let (folder, rest) = rest.split_once("\" does not exist")?;
    rest.contains("for the tablespace").then(|| folder.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_tablespace_directory_is_parsed_from_the_log() {
        let log = "[1] LOG:  starting PostgreSQL 15.1\n\
                   [4] FATAL:  directory \"/data/fast disk\" does not exist\n\
                   [4] HINT:  Create this directory for the tablespace before restarting the server.\n\
                   [4] CONTEXT:  WAL redo at 0/4000060 for Tablespace/CREATE: 16384 \"/data/fast disk\"\n";
        let folder = missing_tablespace_dir(&failure_reason(log));
        assert_eq!(folder.as_deref(), Some("/data/fast disk".as_ref()));
        assert_eq!(
            missing_tablespace_dir("FATAL:  directory \"/x\" does not exist"),
            None
        );
    }

    #[test]
    fn failed_start_quotes_its_error() {
        let log = "[1] FATAL:  an earlier one\n\
                   [2] LOG:  starting PostgreSQL 15.1\n\
                   [3] FATAL:  the database system is starting up\n\
                   [4] FATAL:  recovery aborted because of insufficient parameter settings\n\
                   [4] DETAIL:  max_connections = 64 is a lower setting than on the primary server\n\
                   [4] HINT:  Restart\n\
                   [2] LOG:  startup process (PID 4) exited with exit code 1\n\
                   [2] LOG:  database system is shut down\n";
        let quoted = failure_reason(log);
        assert!(
            quoted.starts_with("[4] FATAL:  recovery aborted"),
            "{quoted}"
        );
        assert!(quoted.ends_with("[4] HINT:  Restart"), "{quoted}");
    }

    #[test]
    fn without_an_error_the_last_lines_are_quoted() {
        assert_eq!(failure_reason("a\nb\nc\nd\n"), "b | c | d");
        assert_eq!(failure_reason(""), "");
    }
}

//! Recovery from a backup: its purpose, where replay stops, and the PostgreSQL instance that runs
//! it. Restores, test restores and clones share it.

mod fetch;
mod replay;
mod restore_command;
pub(crate) mod start;
pub(crate) mod tablespaces;
pub(crate) mod target;

use std::fs;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use jiff::Timestamp;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use pgha_config::BackupConfig;
use pgha_core::Lsn;
use pgha_data::Installation;
use pgha_node::postgres::LocalPostgres;
use pgha_pgbackrest::Pgbackrest;
use pgha_postgres::session::SIDECAR_ROLE;
use pgha_postgres::{Session, SessionError, SessionOptions};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use crate::Backups;
use crate::repository::cluster_file::{LIBRARIES, configured_libraries};

/// Interval between progress messages.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A recovery from a backup into one directory.
#[derive(Clone)]
pub(crate) struct Recovery {
    pub(crate) tool: Pgbackrest,
    pub(crate) installation: Installation,
    pub(crate) data_dir: PathBuf,
    pub(crate) socket_dir: PathBuf,
    pub(crate) superuser: String,
    pub(crate) purpose: Purpose,
    /// The data directory of this host's live PostgreSQL, if there is one.
    pub(crate) beside: Option<PathBuf>,
    /// A directory with WAL that the repository may lack.
    pub(crate) more_wal: Option<PathBuf>,
    /// Replaces the `shared_preload_libraries` in the backup, some of which may have been retired.
    pub(crate) libraries: Option<String>,
    /// The option for the parallelism of a clone, unless the user has set it.
    pub(crate) process_max: Option<String>,
    /// The label of the backup that is in the data directory.
    pub(crate) copied: Arc<Mutex<Option<String>>>,
}

impl Recovery {
    /// Creates a recovery that leaves this host's live data directory untouched.
    pub(crate) fn beside(
        server: &LocalPostgres,
        backups: &Backups,
        data_dir: PathBuf,
        purpose: Purpose,
    ) -> Self {
        Self {
            tool: backups.tool.clone(),
            installation: server.installation(),
            data_dir,
            socket_dir: server.layout.run_dir.clone(),
            superuser: server.config.postgres.superuser.clone(),
            purpose,
            beside: Some(server.layout.data_dir.clone()),
            more_wal: None,
            libraries: configured_libraries(server),
            process_max: default_process_max(&backups.config),
            copied: Arc::default(),
        }
    }
}

/// A cloning member's PostgreSQL is stopped, so all of its cores are free.
fn default_process_max(config: &BackupConfig) -> Option<String> {
    let names = config.options.keys().chain(config.credentials.keys());
    let mut names = names.filter_map(|name| name.rsplit('/').next());
    let is_given = names.any(|name| ["process-max", "restore:process-max"].contains(&name));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (!is_given).then(|| format!("--process-max={}", cores.clamp(2, 16)))
}

/// What the data is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A restore test. The data is discarded, and must not touch the real tablespaces.
    RestoreTest,
    /// The initial data of a new cluster.
    NewCluster,
    /// Operators inspect the data before it replaces a member's.
    Preview,
    /// A replica's clone.
    Clone,
    /// A replica's existing data, which lacks WAL.
    CatchUp,
}

impl Purpose {
    /// Names the instance's socket, which is next to that of the live PostgreSQL. A preview keeps
    /// running during clones and restore tests.
    pub(crate) const fn port(self) -> u16 {
        match self {
            Self::Preview | Self::NewCluster => 1,
            Self::Clone | Self::CatchUp => 2,
            Self::RestoreTest => 3,
        }
    }
}

/// Where replay stops.
#[derive(Clone, Debug)]
pub(crate) enum StopPoint {
    /// At the end of the WAL.
    Never,
    /// At the end of the backup.
    Consistent,
    /// After the record that begins at this LSN.
    After(Lsn),
    /// Before the record that begins at this LSN.
    Before(Lsn),
    /// Before the first transaction that ended later.
    Time(Timestamp),
}

impl StopPoint {
    pub(crate) fn settings(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Never => Vec::new(),
            Self::Consistent => vec![("recovery_target", "immediate".to_owned())],
            Self::After(lsn) => vec![("recovery_target_lsn", lsn.to_string())],
            Self::Before(lsn) => vec![
                ("recovery_target_lsn", lsn.to_string()),
                ("recovery_target_inclusive", "off".to_owned()),
            ],
            Self::Time(time) => {
                let time = time.strftime("%Y-%m-%d %H:%M:%S%.6f+00").to_string();
                vec![("recovery_target_time", time)]
            }
        }
    }
}

pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
/// pgBackRest writes long errors into the same log.
const TAIL_BYTES: i64 = 32 << 10;
/// The settings of the sessions that read restored data, each with the first version that has it.
const SESSION_OPTIONS: [(u32, &str); 7] = [
    (13, "default_transaction_read_only=off"),
    (13, "session_replication_role=replica"),
    (13, "statement_timeout=0"),
    (13, "lock_timeout=0"),
    (13, "idle_in_transaction_session_timeout=0"),
    (14, "idle_session_timeout=0"),
    (17, "transaction_timeout=0"),
];

/// A PostgreSQL instance running on the recovered data.
pub(crate) struct RecoveryInstance {
    pub(crate) recovery: Recovery,
    pub(crate) server: Child,
    /// Where replay has paused for a preview.
    pub(crate) end: Option<ReplayEnd>,
}

/// The position at which replay stopped.
#[derive(Clone, Debug)]
pub(crate) struct ReplayEnd {
    pub(crate) lsn: Lsn,
    /// The time of the last replayed commit, if any.
    pub(crate) until: Option<String>,
    /// Whether a table is unreadable because an open transaction has locked it.
    pub(crate) is_locked: bool,
}

impl RecoveryInstance {
    /// Opens a session. PostgreSQL accepts one only a moment after its control file shows the end of recovery.
    pub(crate) async fn connect(&self) -> Result<Session> {
        let until = Instant::now() + STOP_TIMEOUT;
        loop {
            match Session::connect(&self.recovery.session_options(), QUERY_TIMEOUT).await {
                Err(SessionError::Starting(_)) if Instant::now() < until => {
                    sleep(Duration::from_millis(100)).await;
                }
                result => {
                    return result.context("could not connect to the restored data");
                }
            }
        }
    }

    /// Reads every table and index.
    pub(crate) async fn read_all(&self) -> Result<()> {
        self.connect().await?;
        let check = self.recovery.installation.binary("pg_amcheck");
        let lacks = ["amcheck.control", "\"amcheck\" is not available"];
        if check.exists() {
            let checked = self
                .run_client(&check, &["--all", "--install-missing"])
                .await;
            match checked {
                Err(why) if lacks.iter().any(|text| why.to_string().contains(text)) => {}
                checked => return checked,
            }
        }
        let dump = self.recovery.installation.binary("pg_dumpall");
        // PostgreSQL 13 would fail to fsync `/dev/null`.
        self.run_client(&dump, &["--file=/dev/null", "--no-sync"])
            .await
    }

    async fn run_client(&self, binary: &Path, arguments: &[&str]) -> Result<()> {
        let name = binary.file_name().unwrap_or_default().display();
        let mut command = Command::new(binary);
        command
            .args(arguments)
            .arg("--host")
            .arg(&self.recovery.socket_dir);
        let user = self.recovery.find_superuser().await;
        command.args([
            "--port",
            &self.recovery.purpose.port().to_string(),
            "--username",
            &user,
        ]);
        // Restrictive session defaults set by users must not make a good backup appear broken.
        let options = SESSION_OPTIONS
            .iter()
            .filter(|(since, _)| self.recovery.installation.version.major >= *since);
        let options: String = options.map(|(_, option)| format!("-c {option} ")).collect();
        command
            .env("PGOPTIONS", options)
            .env("LC_ALL", "C")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let output = command.output().await;
        let output = output.with_context(|| format!("could not run {name}"))?;
        if output.status.success() {
            return Ok(());
        }
        // pg_amcheck prints its findings to standard output.
        let messages = [output.stderr, output.stdout].concat();
        let messages = String::from_utf8_lossy(&messages);
        let lines = messages.lines().filter(|line| !line.trim().is_empty());
        let first: Vec<&str> = lines.take(3).collect();
        bail!("{name}: {}", first.join("; "))
    }

    pub(crate) async fn stop(mut self) -> Result<()> {
        match self.shut_down().await {
            true => Ok(()),
            false => bail!(self.recovery.exit_reason()),
        }
    }

    /// Requests a fast shutdown. Returns true if PostgreSQL exited cleanly.
    pub(crate) async fn shut_down(&mut self) -> bool {
        if let Some(pid) = self.server.id().and_then(|pid| i32::try_from(pid).ok()) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGINT);
        }
        let ended = tokio::time::timeout(STOP_TIMEOUT, self.server.wait()).await;
        matches!(ended, Ok(Ok(status)) if status.success())
    }
}

impl Recovery {
    /// Finds a superuser that can log in to the recovery instance. Operators may have locked or
    /// renamed the configured one.
    pub(crate) async fn find_superuser(&self) -> String {
        let session = Session::connect(&self.session_options(), QUERY_TIMEOUT).await;
        let Ok(session) = session else {
            return self.superuser.clone();
        };
        let found = session.superuser(&self.superuser, QUERY_TIMEOUT).await;
        found
            .ok()
            .flatten()
            .unwrap_or_else(|| SIDECAR_ROLE.to_owned())
    }

    pub(crate) fn session_options(&self) -> SessionOptions {
        SessionOptions {
            socket_dir: self.socket_dir.clone(),
            port: self.purpose.port(),
            superuser: self.superuser.clone(),
            major: self.installation.version.major,
            postgres: self.installation.binary("postgres"),
            ..SessionOptions::default()
        }
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.socket_dir.join("restore.log")
    }

    pub(crate) fn log_tail(&self) -> String {
        let read = || -> std::io::Result<Vec<u8>> {
            let mut file = fs::File::open(self.log_path())?;
            let length = i64::try_from(file.metadata()?.len()).unwrap_or(i64::MAX);
            file.seek(SeekFrom::End(-length.min(TAIL_BYTES)))?;
            let mut text = Vec::new();
            file.read_to_end(&mut text)?;
            Ok(text)
        };
        String::from_utf8_lossy(&read().unwrap_or_default()).into_owned()
    }

    pub(crate) fn replay_progress(&self) -> String {
        match self.last_restored_file() {
            Some(file) => format!("replaying WAL: {file}"),
            None => "replaying WAL".to_owned(),
        }
    }

    /// The WAL file that PostgreSQL restored last.
    pub(crate) fn last_restored_file(&self) -> Option<String> {
        let tail = self.log_tail();
        let mut files = tail.lines().filter_map(|line| {
            let (_, rest) = line.split_once("restored log file \"")?;
            rest.split_once('"')
        });
        let segment = files.rfind(|(file, _)| !file.ends_with(".history"));
        segment.map(|(file, _)| file.to_owned())
    }

    /// Why PostgreSQL exited, according to its log.
    pub(crate) fn exit_reason(&self) -> String {
        let tail = self.log_tail();
        let mut fatal = tail.lines().filter_map(|line| line.split_once("FATAL:  "));
        let fatal = fatal.next_back();
        let why = fatal.map_or("no reason was logged", |(_, why)| why);
        if why.contains("before configured recovery target") {
            let file = self.last_restored_file();
            return format!(
                "the recovery target was not reached: the repository has no WAL that continues after {}",
                file.as_deref().unwrap_or("the backup")
            );
        }
        if why.starts_with("could not access file") {
            return format!(
                "a preloaded library is missing ({why}): install it, or set {LIBRARIES} without it"
            );
        }
        format!(
            "PostgreSQL exited during recovery: {why}; see {}",
            self.log_path().display()
        )
    }
}

//! The postmaster of a shadow instance. It has no TCP port, archives nothing, and accepts writes
//! only from pgha.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pgha_core::Lsn;
use pgha_data::config::{Conninfo, quote_literal};
use pgha_data::files::{At as _, blocking_io};
use pgha_data::private_postmaster::PrivatePostmaster;
use pgha_data::{
    ControlData, IGNORED_PID, Installation, prepare_primary, prepare_standby, segment_name,
    stale_postmaster_pid, tablespaces, write_atomically,
};
use pgha_postgres::session::logical::LONG_TIMEOUT;
use pgha_postgres::{Session, SessionError, SessionOptions};
use tokio::process::Child;
use tokio::time::sleep;

use super::ShadowError;
use super::processes::{pg_command, run};
use crate::sql::{self, worker_errors};

/// Only determines the name of the Unix socket.
pub(crate) const PORT: u16 = 1;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The log is emptied when it has grown to this size.
const LOG_BYTES_MAX: u64 = 8 << 20;

/// Settings that override the data directory's configuration files.
const FORCED_SETTINGS: [(&str, &str); 12] = [
    ("restore_command", ""),
    ("recovery_target_timeline", "latest"),
    ("external_pid_file", ""),
    ("log_line_prefix", "%m [%p] %b: "),
    ("log_statement", "none"),
    // It must fit in memory next to the live PostgreSQL, and a shutdown writes it all out while
    // clients wait.
    ("shared_buffers", "128MB"),
    ("hot_standby", "on"),
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("wal_log_hints", "on"),
    ("cron.launch_active_jobs", "off"),
    ("unix_socket_group", ""),
];

/// Further forced settings, which do not apply under `pg_upgrade`.
const RUNTIME_SETTINGS: [(&str, &str); 6] = [
    // Background jobs of extensions must not write data that the primary lacks.
    ("default_transaction_read_only", "on"),
    ("wal_level", "logical"),
    // A subscriber confirms what it has flushed, and the primary waits for that when it stops.
    ("wal_writer_delay", "10ms"),
    // A source is silent while it decodes a large transaction.
    ("wal_receiver_timeout", "10min"),
    ("wal_receiver_status_interval", "1s"),
    ("wal_retrieve_retry_interval", "100ms"),
];

/// The directory with a shadow instance's socket and log. Only pgha's OS user can access it, so no
/// password is required.
#[derive(Clone, Debug)]
pub(crate) struct RuntimeDir {
    /// The directory.
    pub run_dir: PathBuf,
    /// See [`SessionOptions::superuser`].
    pub superuser: String,
}

impl RuntimeDir {
    /// Creates the directory.
    pub(crate) fn create(&self) -> Result<(), ShadowError> {
        let made = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.run_dir);
        Ok(made.at("create", &self.run_dir)?)
    }

    /// Writes the authentication files, and returns the parameters that apply to every postmaster
    /// here.
    pub(super) fn prepare(&self) -> Result<PrivatePostmaster, ShadowError> {
        self.create()?;
        let ident_file = self.run_dir.join("ident");
        write_atomically(&ident_file, b"")?;
        let mut postmaster = PrivatePostmaster::default();
        postmaster
            .listen_privately(&self.run_dir, &self.run_dir.join("hba"))?
            .set("ident_file", ident_file.display())
            .detach_from_cluster()
            .supervise()
            .set_all(FORCED_SETTINGS);
        Ok(postmaster)
    }

    /// The log file of PostgreSQL and its tools.
    pub(crate) fn log(&self) -> PathBuf {
        self.run_dir.join("log")
    }
}

/// The role in which a shadow instance starts.
#[derive(Clone, Debug)]
pub(crate) enum ShadowRole {
    /// A primary on its own timeline that runs this many subscriptions.
    Subscriber(usize),
    /// A standby that replays its local WAL, then streams from the given server and slot.
    Standby(Option<(Conninfo, Option<String>)>),
}

/// A running shadow instance. Dropping it leaves it running: see
/// [`pgha_postgres::private_processes::kill_processes`].
pub(crate) struct Shadow {
    postmaster: Child,
    options: SessionOptions,
    log: PathBuf,
}

impl Shadow {
    /// Starts the instance with at least these limits, and waits until it accepts connections.
    pub(crate) async fn start(
        installation: &Installation,
        (directory, runtime): (&Path, &RuntimeDir),
        role: &ShadowRole,
        limits: &BTreeMap<String, u32>,
    ) -> Result<Self, ShadowError> {
        let settings = blocking_io(|| settings(installation, (directory, runtime), role, limits))?;
        let log = runtime.log();
        let mut command = pg_command(installation, "postgres", directory);
        let socket_lock = runtime.run_dir.join(format!(".s.PGSQL.{PORT}.lock"));
        if let Some(pid) = stale_postmaster_pid(directory, Some(&socket_lock)) {
            command.env(IGNORED_PID, pid.to_string());
        } else {
            // The lock file may name the exited postmaster of another directory.
            let _absent = fs::remove_file(&socket_lock);
        }
        let mut shadow = Self {
            postmaster: settings.spawn(&mut command, directory, &log)?,
            options: SessionOptions {
                socket_dir: runtime.run_dir.clone(),
                port: PORT,
                superuser: runtime.superuser.clone(),
                major: installation.version.major,
                postgres: installation.binary("postgres"),
                ..SessionOptions::default()
            },
            log,
        };
        let mut pause = POLL_INTERVAL;
        loop {
            match shadow.session().await {
                Err(
                    SessionError::Refused(_) | SessionError::Starting(_) | SessionError::Closed(_),
                ) => shadow.check_running()?,
                answered => return Ok(answered.map(|_| shadow)?),
            }
            sleep(pause).await;
            pause = (pause * 2).min(POLL_INTERVAL * 40);
        }
    }

    /// The connection options.
    pub(crate) const fn options(&self) -> &SessionOptions {
        &self.options
    }

    /// A new session.
    pub(crate) async fn session(&self) -> Result<Session, SessionError> {
        Session::connect(&self.options, QUERY_TIMEOUT).await
    }

    /// Fails with PostgreSQL's last fatal log message if it has exited.
    pub(crate) fn check_running(&mut self) -> Result<(), ShadowError> {
        if matches!(self.postmaster.try_wait(), Ok(None)) {
            return Ok(());
        }
        let messages = self.log_messages(|line| {
            line.contains(" FATAL: ") || line.contains(" PANIC: ") || line.contains("terminated by")
        });
        let why = messages
            .last()
            .map_or("no reason was logged", String::as_str);
        let (major, log) = (self.options.major, self.log.display());
        Err(ShadowError::Failed(format!(
            "the PostgreSQL {major} shadow instance exited: {why}; see {log}"
        )))
    }

    /// Returns the subscription errors in the log, except transient ones such as an unreachable
    /// source.
    pub(crate) fn subscription_errors(&self) -> Vec<String> {
        let transient_errors = [
            "could not connect",
            "could not receive",
            "could not send",
            "is active for PID",
            "terminating",
            "deadlock detected",
        ];
        let log = blocking_io(|| fs::read(&self.log)).unwrap_or_default();
        let mut messages = worker_errors(&String::from_utf8_lossy(&log));
        messages.retain(|error| {
            !transient_errors
                .iter()
                .any(|pattern| error.contains(pattern))
        });
        if fs::metadata(&self.log).is_ok_and(|log| log.len() > LOG_BYTES_MAX) {
            let _stays = fs::write(&self.log, "");
        }
        messages
    }

    fn log_messages(&self, filter: impl Fn(&str) -> bool) -> Vec<String> {
        let text = blocking_io(|| fs::read(&self.log)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines = text.lines().filter(|line| filter(line));
        let message = |line: &str| {
            line.split_once(":  ")
                .map_or(line, |(_, rest)| rest)
                .to_owned()
        };
        lines.map(message).collect()
    }

    /// Promotes a clone and prepares it for `pg_upgrade`. Returns where replay ended: the clone has
    /// exactly the source's commits before that position.
    pub(crate) async fn promote(&self) -> Result<Lsn, ShadowError> {
        let session = self.session().await?;
        session
            .query("SELECT pg_promote(true, 86400)", LONG_TIMEOUT)
            .await?;
        let end = session
            .rows("SELECT pg_last_wal_replay_lsn() AS lsn", QUERY_TIMEOUT)
            .await?;
        let end = end.one()?.required("lsn")?;
        // Logical replication sends a prepared transaction in full when it commits.
        for row in session
            .rows("SELECT gid, database FROM pg_prepared_xacts", QUERY_TIMEOUT)
            .await?
            .iter()
        {
            let db_session = session
                .connect_to_database(&row.required::<String>("database")?, QUERY_TIMEOUT)
                .await?;
            let name = quote_literal(&row.required::<String>("gid")?)?;
            db_session
                .query(&format!("ROLLBACK PREPARED {name}"), QUERY_TIMEOUT)
                .await?;
        }
        Ok(end)
    }

    /// Stops the instance, then advances its WAL to `position` and sets its transaction ID epoch.
    /// The 32-bit counter, which rows store, is unchanged. All earlier WAL is lost, so its slots
    /// are dropped.
    pub(crate) async fn stop_and_reset_wal(
        mut self,
        installation: &Installation,
        directory: &Path,
        (position, epoch): (Lsn, u64),
    ) -> Result<(), ShadowError> {
        sql::publish::drop_slots_matching(&self.session().await?, |_| true).await?;
        self.stop().await?;
        let control = ControlData::read(installation, directory)?;
        let mut reset = pg_command(installation, "pg_resetwal", directory);
        reset
            .arg(format!("--epoch={epoch}"))
            .arg("--next-wal-file")
            .arg(segment_name(
                control.timeline,
                position,
                control.wal_segment_bytes,
            ))
            .arg(directory);
        run("pg_resetwal", reset, None).await
    }

    /// Stops the instance cleanly. Its standbys receive all of its WAL first.
    pub(crate) async fn stop(&mut self) -> Result<(), ShadowError> {
        if let Some(pid) = self.postmaster.id().and_then(|pid| i32::try_from(pid).ok()) {
            let _ended = kill(Pid::from_raw(pid), Signal::SIGINT);
        }
        match self.postmaster.wait().await {
            Ok(status) if status.success() => Ok(()),
            _ => self.check_running(),
        }
    }
}

fn settings(
    installation: &Installation,
    (directory, runtime): (&Path, &RuntimeDir),
    role: &ShadowRole,
    limits: &BTreeMap<String, u32>,
) -> Result<PrivatePostmaster, ShadowError> {
    let mut settings = runtime.prepare()?;
    settings.set_all(limits);
    settings.raise_standby_limits(installation, directory)?;
    let (upstream, workers) = match role {
        ShadowRole::Subscriber(count) => {
            prepare_primary(directory)?;
            (None, u32::try_from(*count).unwrap_or(u32::MAX))
        }
        ShadowRole::Standby(upstream) => {
            prepare_standby(directory)?;
            // A clone is promoted for `pg_upgrade`, and every file that changes then must be sent
            // to the other members.
            settings.set("autovacuum", "off");
            (upstream.as_ref(), 0)
        }
    };
    // The launcher, and workers of extensions.
    settings.raise("max_worker_processes", workers + 4);
    let slot = upstream.and_then(|(_, slot)| slot.clone());
    settings.set_all([
        ("port", PORT.to_string()),
        // With no workers, a clone cannot consume changes meant for the users' subscriptions.
        ("max_logical_replication_workers", workers.to_string()),
        (
            "primary_conninfo",
            upstream.map(|(to, _)| to.to_string()).unwrap_or_default(),
        ),
        ("primary_slot_name", slot.unwrap_or_default()),
    ]);
    if tablespaces::has_in_place(directory) {
        settings.set(tablespaces::ALLOW_IN_PLACE, "on");
    }
    if installation.version.major >= 17 {
        settings.set_all([
            ("sync_replication_slots", "off"),
            ("synchronized_standby_slots", ""),
        ]);
    }
    settings.set_all(RUNTIME_SETTINGS);
    Ok(settings)
}

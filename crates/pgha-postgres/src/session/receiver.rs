//! Controls the WAL receiver: sets its upstream, stops it for a failover, and finds the end of the
//! received WAL.

use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pgha_core::{Lsn, TimelineId};
use tokio::time::Instant;

use super::probe::timeline_of_walfile;
use super::reload::ReloadError;
use super::{Session, SessionError};
use pgha_core::lineage::HistoryEnd;
use pgha_data::config::{ManagedSettings, Upstream};
use pgha_data::files::blocking_io;
use pgha_data::postmaster::is_sleeping;
use pgha_data::timeline::install_history;

const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// How long one call waits for the receiver to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// A startup process that needs longer to find a history file is still replaying.
const RESCAN_TIMEOUT: Duration = Duration::from_millis(100);
/// How many consecutive polls must find no receiver while the startup process is busy.
const QUIET_POLLS: u32 = 4;

/// The receiver was not stopped, so the member must not report the end of its WAL.
#[derive(Debug, thiserror::Error)]
pub enum StopReceiverError {
    /// The empty `primary_conninfo` had no effect.
    #[error(transparent)]
    Reload(#[from] ReloadError),
    /// PostgreSQL did not answer.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The receiver is still alive.
    #[error("the WAL receiver did not stop within {waited:?}: {last}")]
    StillRunning {
        /// How long pgha waited.
        waited: Duration,
        /// What was last seen.
        last: String,
    },
}

/// Where the WAL of a standby without a receiver ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndOfWal {
    /// The WAL ends here.
    Known(Lsn),
    /// Replay has not reached the end of `pg_wal` yet.
    Replaying {
        /// How far replay is.
        at: Lsn,
        /// The wait event of the startup process; `None` while it is working.
        waits_for: Option<String>,
    },
}

/// A snapshot of the state of recovery.
pub(super) struct RecoveryStatus {
    receivers: Vec<i32>,
    receive: Option<Lsn>,
    pub(super) replay: Option<Lsn>,
    /// The wait event of the startup process; `None` while it is working.
    pub(super) wait: Option<String>,
    /// The startup process reads, writes or flushes a file.
    pub(super) does_io: bool,
    /// The id of the startup process, while there is one.
    pub(super) startup: Option<i32>,
    /// The primary's timeline, set once recovery has finished.
    pub(super) timeline: Option<TimelineId>,
}

impl RecoveryStatus {
    /// During this sleep the startup process has found nothing more in `pg_wal`, and it handles
    /// a reload before it requests a new receiver.
    fn has_read_all(&self) -> bool {
        self.wait.as_deref() == Some("RecoveryRetrieveRetryInterval")
    }

    /// The startup process waits for a stream: a receiver may be about to start that is not in the
    /// process list yet.
    fn expects_stream(&self) -> bool {
        self.wait.as_deref() == Some("RecoveryWalStream")
    }
}

impl Session {
    /// Points the standby to another upstream, or to none. `settings` is changed accordingly.
    pub async fn set_upstream(
        &self,
        data_dir: &Path,
        settings: &mut ManagedSettings,
        upstream: Option<Upstream>,
        limit: Duration,
    ) -> Result<(), ReloadError> {
        settings.upstream = upstream;
        self.apply_quickly(data_dir, settings, limit).await
    }

    /// Gives a standby without a receiver the history file of the next timeline. Its next receiver then
    /// asks for that timeline at once, and not first for the rest of the old one, which would send
    /// the last segment twice.
    pub async fn install_history(
        &self,
        data_dir: &Path,
        end: &HistoryEnd,
        limit: Duration,
    ) -> Result<(), SessionError> {
        let mode = self.value("SHOW archive_mode", limit).await?;
        let archives = mode.as_deref() == Some("always");
        if let Err(error) = blocking_io(|| install_history(data_dir, end, archives)) {
            tracing::warn!(%error, "could not store the primary's timeline history file");
            return Ok(());
        }
        // The startup process looks for history files before it sleeps again, unless it has an upstream.
        if let Some(startup) = self.recovery_status(limit).await?.startup {
            signal(startup, Signal::SIGHUP)?;
            let deadline = Instant::now() + RESCAN_TIMEOUT;
            while !is_sleeping(startup) && Instant::now() < deadline {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        Ok(())
    }

    /// Reliably stops the WAL receiver: writes an empty `primary_conninfo`, reloads, then sends
    /// SIGTERM until no receiver is left. The reload alone does not stop it while replay waits for
    /// a reader, so it would keep acknowledging WAL to the old primary. SQL cannot stop it either:
    /// `pg_terminate_backend` does not accept receivers.
    pub async fn stop_receiver(
        &self,
        data_dir: &Path,
        settings: &mut ManagedSettings,
        limit: Duration,
    ) -> Result<(), StopReceiverError> {
        self.set_upstream(data_dir, settings, None, limit).await?;
        self.reload_startup(limit).await?;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        let mut quiet_polls = 0;
        loop {
            let status = self.recovery_status(limit).await?;
            if status.receivers.is_empty() && status.has_read_all() {
                return Ok(());
            }
            quiet_polls = if status.receivers.is_empty() && !status.expects_stream() {
                quiet_polls + 1
            } else {
                0
            };
            if quiet_polls >= QUIET_POLLS {
                return Ok(());
            }
            for pid in &status.receivers {
                signal(*pid, Signal::SIGTERM)?;
            }
            if quiet_polls == 0 && Instant::now() >= deadline {
                let last = format!(
                    "PIDs {:?}, startup process wait event: {}",
                    status.receivers,
                    status.wait.as_deref().unwrap_or("none")
                );
                return Err(StopReceiverError::StillRunning {
                    waited: EXIT_TIMEOUT,
                    last,
                });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends SIGHUP directly to the startup process. The postmaster forwards a reload to one
    /// process at a time, and until the startup process gets it, it may request a receiver for the
    /// old upstream, even after a period without one.
    pub(super) async fn reload_startup(&self, limit: Duration) -> Result<(), SessionError> {
        if let Some(pid) = self.recovery_status(limit).await?.startup {
            signal(pid, Signal::SIGHUP)?;
        }
        Ok(())
    }

    /// Where the WAL of this standby ends. Only meaningful after `stop_receiver`. If the standby
    /// received WAL in this run, the end is known at once; after a restart it is known once replay
    /// has read all of `pg_wal`.
    pub async fn end_of_wal(&self, limit: Duration) -> Result<EndOfWal, SessionError> {
        let status = self.recovery_status(limit).await?;
        let at = status.receive.max(status.replay).unwrap_or(Lsn::ZERO);
        if status.receive.is_some() || status.has_read_all() {
            return Ok(EndOfWal::Known(at));
        }
        Ok(EndOfWal::Replaying {
            at,
            waits_for: status.wait,
        })
    }

    pub(super) async fn recovery_status(
        &self,
        limit: Duration,
    ) -> Result<RecoveryStatus, SessionError> {
        let sql = "SELECT pg_catalog.pg_last_wal_receive_lsn() AS receive, \
             pg_catalog.pg_last_wal_replay_lsn() AS replay, \
             receivers, wait, does_io, startup, \
             CASE WHEN NOT r THEN pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_flush_lsn()) END AS walfile \
             FROM (SELECT pg_catalog.pg_is_in_recovery() AS r OFFSET 0) AS recovery, (SELECT \
               pg_catalog.string_agg(pid::text, ' ') FILTER (WHERE backend_type = 'walreceiver') AS receivers, \
               pg_catalog.min(wait_event) FILTER (WHERE backend_type = 'startup') AS wait, \
               pg_catalog.bool_or(wait_event_type = 'IO') FILTER (WHERE backend_type = 'startup') AS does_io, \
               pg_catalog.min(pid) FILTER (WHERE backend_type = 'startup') AS startup \
               FROM pg_catalog.pg_stat_get_activity(NULL)) AS activity";
        let rows = self.prepared_rows(("pgha_look", sql), limit).await?;
        let row = rows.one()?;
        let receivers = row.text("receivers").unwrap_or_default();
        let receivers: Result<_, _> = receivers.split_whitespace().map(str::parse).collect();
        Ok(RecoveryStatus {
            receivers: receivers
                .map_err(|_| SessionError::unexpected("invalid WAL receiver PID"))?,
            receive: row.optional("receive")?,
            replay: row.optional("replay")?,
            wait: row.text("wait").map(str::to_owned),
            does_io: row.flag("does_io"),
            startup: row.optional("startup")?,
            timeline: row.text("walfile").map(timeline_of_walfile).transpose()?,
        })
    }
}

/// Signals a process of PostgreSQL, if it is still there.
pub(super) fn signal(pid: i32, signal: Signal) -> Result<(), SessionError> {
    match kill(Pid::from_raw(pid), signal) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(error) => Err(SessionError::unexpected(format!(
            "could not signal process {pid}: {error}"
        ))),
    }
}

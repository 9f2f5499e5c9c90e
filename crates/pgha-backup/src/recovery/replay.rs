//! Replays WAL up to the recovery target in a private PostgreSQL instance that only this OS user
//! can reach.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use pgha_core::Lsn;
use pgha_data::control::ClusterState;
use pgha_data::private_postmaster::PrivatePostmaster;
use pgha_data::timeline::{correct_history, history_path, parse_history};
use pgha_data::{ControlData, FileError, remove_lock_records, segment_number, tablespaces};
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::Session;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::message;
use crate::recovery::start::RestoreStart;
use crate::recovery::target::{ResolvedTarget, gap_error};
use crate::recovery::{
    PROGRESS_INTERVAL, Purpose, QUERY_TIMEOUT, Recovery, RecoveryInstance, ReplayEnd, StopPoint,
};
use crate::repository::cluster_file::LIBRARIES;
use crate::repository::timeline::TimelineHistory;
use crate::repository::wal::Wal as _;
use crate::sql;

const HBA_FILE: &str = "restore.hba";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The options that the recovery instance is started with.
#[derive(Clone, Debug, Default)]
struct StartOptions {
    /// The highest limits that the WAL has required so far.
    limits: PrivatePostmaster,
    /// Whether all WAL is in the data directory, with its lock records removed.
    is_unlocked: bool,
}

impl StartOptions {
    /// Raises the limits to those in the control file. Returns true if any increased.
    fn raise_limits(&mut self, recovery: &Recovery) -> bool {
        self.limits
            .raise_standby_limits(&recovery.installation, &recovery.data_dir)
            .unwrap_or(false)
    }
}

/// The location of a tablespace whose creation could not be replayed.
fn missing_directory(exit_reason: &str) -> Option<String> {
    let (_, rest) = exit_reason.split_once(": directory \"/")?;
    Some(format!("/{}", rest.split_once("\" does not exist")?.0))
}

impl Recovery {
    /// Starts PostgreSQL and replays WAL up to the target.
    pub(crate) async fn recover(
        &self,
        start: &RestoreStart,
        point: &ResolvedTarget,
        on_progress: &ProgressFn<'_>,
    ) -> Result<RecoveryInstance> {
        let (history, stop) = (&start.history, &point.stop);
        let (mut options, mut until) = (StartOptions::default(), None);
        options.raise_limits(self);
        self.prepare_tablespaces(start, point, false, on_progress)
            .await?;
        let mut missing = BTreeSet::new();
        loop {
            let mut server = self.start(history, stop, &options)?;
            let arrived = self.wait_for_target(&mut server, on_progress).await;
            let running = |end| RecoveryInstance {
                recovery: self.clone(),
                server,
                end,
            };
            // A standby also pauses or exits where the cluster's limits were raised. That is not
            // the target.
            if (self.purpose == Purpose::Preview || arrived.is_err()) && options.raise_limits(self)
            {
                let text = "the cluster's limits were raised at this point in the WAL: restarting \
                            PostgreSQL with the higher values";
                on_progress(text.to_owned());
                running(None).shut_down().await;
                continue;
            }
            let mut end = match arrived {
                Ok(Some(end)) => end,
                Ok(None) => return Ok(running(None)),
                Err(why) => {
                    let why = message(why);
                    let directory = missing_directory(&why).filter(|it| missing.insert(it.clone()));
                    match directory {
                        None => bail!(self.explain(start, why).await),
                        // A tablespace that the primary has not noticed.
                        Some(_) if self.beside.is_some() => {
                            self.prepare_tablespaces(start, point, true, on_progress)
                                .await?;
                        }
                        Some(path) => fs::create_dir_all(&path).with_context(|| {
                            format!("could not create the tablespace directory {path}")
                        })?,
                    }
                    continue;
                }
            };
            // The WAL replayed after a restart may contain no commit.
            until = end.until.take().or(until);
            if end.is_locked && !options.is_unlocked {
                running(None).stop().await?;
                self.unlock(end.lsn)?;
                options.is_unlocked = true;
                continue;
            }
            if let StopPoint::After(lsn) = stop
                && end.lsn <= *lsn
            {
                bail!("WAL replay stopped at {}, before reaching {lsn}", end.lsn);
            }
            end.until = until;
            return Ok(running(Some(end)));
        }
    }

    /// Replaces the reason for an early end of replay if the next WAL file is corrupt.
    async fn explain(&self, start: &RestoreStart, why: String) -> String {
        let Ok(mut wal) = self.open_wal(start, &|_| {}).await else {
            return why;
        };
        let bytes = wal.segment_bytes;
        let last = self
            .last_restored_file()
            .and_then(|it| segment_number(&it, bytes));
        let next = last.map_or(start.backup.start.0 / bytes, |it| it + 1);
        match wal.read_segment(next).await {
            Ok(None) if wal.is_corrupt(next) => gap_error(&mut wal, start, next).await,
            _ => why,
        }
    }

    /// Starts the recovery instance without waiting for replay.
    pub(crate) fn spawn_instance(
        self,
        history: &TimelineHistory,
        stop: &StopPoint,
    ) -> Result<RecoveryInstance> {
        let mut options = StartOptions::default();
        options.raise_limits(&self);
        Ok(RecoveryInstance {
            server: self.start(history, stop, &options)?,
            recovery: self,
            end: None,
        })
    }

    fn start(
        &self,
        history: &TimelineHistory,
        stop: &StopPoint,
        options: &StartOptions,
    ) -> Result<Child> {
        let mut postmaster = self.postmaster(history, options)?;
        if matches!(self.purpose, Purpose::Clone | Purpose::CatchUp) {
            // The member's log settings may hide the progress.
            postmaster.set("shared_buffers", "128MB").supervise();
            // By restart_after_crash and data_sync_retry the next sidecar recognises this server as
            // pgha's, and stops it.
            postmaster.set_all([("data_sync_retry", "off"), ("fsync", "on")]);
            if tablespaces::has_in_place(&self.data_dir) {
                postmaster.set(tablespaces::ALLOW_IN_PLACE, "on");
            }
        }
        postmaster.set_all(stop.settings());
        let mut command = Command::new(self.installation.binary("postgres"));
        command
            .env("LC_ALL", "C")
            .current_dir("/")
            .kill_on_drop(true);
        Ok(postmaster.spawn(&mut command, &self.data_dir, &self.log_path())?)
    }

    /// Waits until replay has paused or finished. Returns the position only if it paused.
    async fn wait_for_target(
        &self,
        server: &mut Child,
        on_progress: &ProgressFn<'_>,
    ) -> Result<Option<ReplayEnd>> {
        let mut last_progress = Instant::now();
        loop {
            if let Ok(Some(_)) = server.try_wait() {
                bail!(self.exit_reason());
            }
            match self.purpose {
                Purpose::Preview => {
                    if let Some(end) = self.paused_position().await? {
                        return Ok(Some(end));
                    }
                }
                Purpose::RestoreTest | Purpose::NewCluster if self.has_recovered() => {
                    return Ok(None);
                }
                _ => {}
            }
            if last_progress.elapsed() > PROGRESS_INTERVAL {
                last_progress = Instant::now();
                on_progress(self.replay_progress());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes lock records from the WAL. A table that is being dropped at the target would stay
    /// locked, because its transaction never ends.
    fn unlock(&self, end: Lsn) -> Result<()> {
        let control = ControlData::read(&self.installation, &self.data_dir)?;
        Ok(remove_lock_records(&self.data_dir, control.redo, end)?)
    }

    /// The position at which replay has paused, or `None` until it has.
    async fn paused_position(&self) -> Result<Option<ReplayEnd>> {
        let Ok(mut session) = Session::connect(&self.session_options(), QUERY_TIMEOUT).await else {
            return Ok(None);
        };
        let Ok(probe) = session.probe(QUERY_TIMEOUT).await else {
            return Ok(None);
        };
        if !probe.in_recovery {
            bail!(
                "PostgreSQL cannot open the data for inspection, because a transaction with many \
                 savepoints was open at the recovery target: choose a different time, or run \
                 `pgha restore` on another host"
            );
        }
        let Some(lsn) = probe.replay.filter(|_| probe.replay_paused) else {
            return Ok(None);
        };
        let until = sql::last_replay_timestamp(&session, QUERY_TIMEOUT).await;
        let is_locked = sql::has_locked_tables(&session, QUERY_TIMEOUT).await;
        match (until, is_locked) {
            (Ok(until), Ok(is_locked)) => Ok(Some(ReplayEnd {
                lsn,
                until,
                is_locked,
            })),
            _ => Ok(None),
        }
    }

    /// The parameters that override the restored configuration files.
    fn postmaster(
        &self,
        history: &TimelineHistory,
        options: &StartOptions,
    ) -> Result<PrivatePostmaster, FileError> {
        let mut postmaster = options.limits.clone();
        postmaster
            .listen_privately(&self.socket_dir, &self.socket_dir.join(HBA_FILE))?
            .detach_from_cluster()
            .log_to_stderr()
            .set("port", self.purpose.port())
            .set_all([
                ("unix_socket_permissions", "0700"),
                ("ident_file", "/dev/null"),
                ("archive_command", ""),
                ("primary_conninfo", ""),
                ("primary_slot_name", ""),
                ("shared_buffers", "32MB"),
                ("autovacuum", "off"),
                ("session_preload_libraries", ""),
                ("local_preload_libraries", ""),
            ])
            .set_all(self.libraries.iter().map(|list| (LIBRARIES, list)));
        // With `latest` PostgreSQL tries number after number, and stops at the first one that has
        // no history file.
        postmaster.set("recovery_target_timeline", history.timeline);
        if self.purpose == Purpose::NewCluster {
            // WAL that a new cluster writes now has to be archived once the cluster runs.
            // PostgreSQL retains it until then.
            postmaster.set("archive_mode", "on");
        }
        match options.is_unlocked {
            true => postmaster.set("restore_command", "false"),
            false => postmaster.set("restore_command", self.restore_command(history)),
        };
        // A preview is read during recovery.
        let (hot_standby, action) = match self.purpose {
            Purpose::Preview => ("on", "pause"),
            Purpose::RestoreTest | Purpose::NewCluster => ("off", "promote"),
            Purpose::Clone | Purpose::CatchUp => ("off", "shutdown"),
        };
        postmaster.set("hot_standby", hot_standby);
        postmaster.set("recovery_target_action", action);
        if self.purpose != Purpose::Preview {
            // Jobs and subscriptions in the data must not run: they would take changes from the
            // real publishers.
            postmaster.set("max_worker_processes", "0");
        }
        Ok(postmaster)
    }

    /// Whether recovery has finished. A backup's control file already shows the server in
    /// production, but only the end of recovery removes the signal file.
    fn has_recovered(&self) -> bool {
        let signals = ["recovery.signal", "backup_label"];
        let recovers = signals.iter().any(|name| self.data_dir.join(name).exists());
        let control = ControlData::read(&self.installation, &self.data_dir);
        !recovers && control.is_ok_and(|control| control.state == ClusterState::InProduction)
    }

    /// Corrects the history file, because the target may precede the last timeline switch in the
    /// repository.
    pub(crate) fn correct_history(&self) -> Result<()> {
        let timeline = ControlData::read(&self.installation, &self.data_dir)?.timeline;
        Ok(correct_history(&self.data_dir, timeline)?)
    }

    /// Fails unless replay got past `lsn`. PostgreSQL treats a corrupt WAL file as the end of the
    /// WAL.
    pub(crate) async fn ensure_reached(&self, start: &RestoreStart, lsn: Lsn) -> Result<()> {
        let end = || -> Option<Lsn> {
            let control = ControlData::read(&self.installation, &self.data_dir).ok()?;
            let history =
                fs::read_to_string(history_path(&self.data_dir, control.timeline)).ok()?;
            let ancestors = parse_history(control.timeline, &history).ok()?;
            Some(ancestors.last()?.switch)
        };
        match end() {
            Some(end) if end > lsn => Ok(()),
            _ => {
                let tail = self.log_tail();
                let last = tail.split_once("last completed transaction was at log time ");
                let last = last.and_then(|(_, rest)| rest.lines().next());
                let why = format!(
                    "WAL replay stopped after {}, but the repository has later WAL: the next file \
                     is missing or corrupt. To recover the earlier data, restore into an empty \
                     directory with `--to` set to a time before {}",
                    self.last_restored_file()
                        .unwrap_or_else(|| "the backup".to_owned()),
                    last.unwrap_or("that point")
                );
                bail!(self.explain(start, why).await)
            }
        }
    }
}

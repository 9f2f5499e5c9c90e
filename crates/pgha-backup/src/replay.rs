//! Replays WAL up to the recovery target in a private PostgreSQL instance that only this OS user
//! can reach.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use pgha_core::Lsn;
use pgha_data::control::ClusterState;
use pgha_data::private_postmaster::PrivatePostmaster;
use pgha_data::timeline::{block_timelines, correct_history, history_path, parse_history};
use pgha_data::{ControlData, FileError, remove_lock_records, tablespaces};
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::Session;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::history::Line;
use crate::recovery::{ANSWER_MAX, End, PORT, Purpose, Recovery, Running, Stop, TELL};
use crate::sql;

const HBA_FILE: &str = "restore.hba";
const LOOK: Duration = Duration::from_millis(200);

/// The options that the recovery instance is started with.
#[derive(Clone, Debug, Default)]
struct Terms {
    /// Limits such as `max_connections`. Replay pauses or fails if they are lower than they were in
    /// the cluster.
    limits: BTreeMap<&'static str, u32>,
    /// Whether all WAL is in the data directory, with its lock records removed.
    is_unlocked: bool,
}

impl Terms {
    /// Raises the limits to those in the control file. Returns true if any increased.
    fn raise(&mut self, recovery: &Recovery) -> bool {
        let control = ControlData::read(&recovery.installation, &recovery.data_dir);
        let found = control.map(|control| control.standby_minimums.limits());
        let mut has_more = false;
        for (name, least) in found.into_iter().flatten() {
            let limit = self.limits.entry(name).or_default();
            has_more |= least > *limit;
            *limit = least.max(*limit);
        }
        has_more
    }
}

impl Recovery {
    /// Starts PostgreSQL and replays WAL up to `stop`.
    pub(crate) async fn recover(
        &self,
        line: &Line,
        stop: &Stop,
        tell: &ProgressFn<'_>,
    ) -> Result<Running, String> {
        if self.purpose == Purpose::New {
            // PostgreSQL would pick the next timeline without a history file, which files in the
            // repository may already use.
            let blocked = block_timelines(&self.data_dir, line.timeline, line.highest.next());
            blocked.map_err(|error| error.to_string())?;
        }
        let (mut terms, mut until) = (Terms::default(), None);
        terms.raise(self);
        loop {
            let mut server = self.start(line, stop, &terms)?;
            let arrived = self.arrive(&mut server, tell).await;
            let running = |end| Running {
                of: self.clone(),
                server,
                end,
            };
            // A standby also pauses or exits where the cluster's limits were raised. That is not
            // the target.
            if (self.purpose == Purpose::Look || arrived.is_err()) && terms.raise(self) {
                let text =
                    "the cluster got larger limits there, and PostgreSQL starts again with them";
                tell(text.to_owned());
                running(None).end_it().await;
                continue;
            }
            let Some(mut end) = arrived? else {
                return Ok(running(None));
            };
            // The WAL replayed after a restart may contain no commit.
            until = end.until.take().or(until);
            if end.is_locked && !terms.is_unlocked {
                running(None).stop().await?;
                self.unlock(end.lsn)?;
                terms.is_unlocked = true;
                continue;
            }
            if let Stop::After(lsn) = stop
                && end.lsn <= *lsn
            {
                return Err(format!("replay has stopped at {}, before {lsn}", end.lsn));
            }
            end.until = until;
            return Ok(running(Some(end)));
        }
    }

    /// Starts the recovery instance without waiting for replay.
    pub(crate) fn begin(self, line: &Line, stop: &Stop) -> Result<Running, String> {
        let mut terms = Terms::default();
        terms.raise(&self);
        Ok(Running {
            server: self.start(line, stop, &terms)?,
            of: self,
            end: None,
        })
    }

    fn start(&self, line: &Line, stop: &Stop, terms: &Terms) -> Result<Child, String> {
        let mut postmaster = self
            .postmaster(line, terms)
            .map_err(|error| error.to_string())?;
        if self.purpose == Purpose::CatchUp {
            // pgBackRest has not written a restore_command, and the member's log settings may hide
            // the progress.
            postmaster
                .set("restore_command", self.archive_get()?)
                .supervise();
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
        let server = postmaster.spawn(&mut command, &self.data_dir, &self.log());
        server.map_err(|error| error.to_string())
    }

    /// Waits until replay has paused or finished. Returns the position only if it paused.
    async fn arrive(
        &self,
        server: &mut Child,
        tell: &ProgressFn<'_>,
    ) -> Result<Option<End>, String> {
        let mut told = Instant::now();
        loop {
            if let Ok(Some(status)) = server.try_wait() {
                return match status.success() && self.purpose == Purpose::Copy {
                    true => Ok(None),
                    false => Err(self.last_words()),
                };
            }
            match self.purpose {
                Purpose::Look => {
                    if let Some(end) = self.end().await? {
                        return Ok(Some(end));
                    }
                }
                Purpose::Trial | Purpose::New if self.has_recovered() => return Ok(None),
                // For a clone, PostgreSQL shuts down at the target.
                _ => {}
            }
            if told.elapsed() > TELL {
                told = Instant::now();
                tell(self.replayed());
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Removes lock records from the WAL. A table that is being dropped at the target would stay
    /// locked, because its transaction never ends.
    fn unlock(&self, end: Lsn) -> Result<(), String> {
        let control = ControlData::read(&self.installation, &self.data_dir);
        let control = control.map_err(|error| error.to_string())?;
        let unlocked = remove_lock_records(&self.data_dir, control.redo, end);
        unlocked.map_err(|error| error.to_string())
    }

    /// The position at which replay has paused, or `None` until it has.
    async fn end(&self) -> Result<Option<End>, String> {
        let Ok(mut session) = Session::connect(&self.session_options(), ANSWER_MAX).await else {
            return Ok(None);
        };
        let Ok(probe) = session.probe(ANSWER_MAX).await else {
            return Ok(None);
        };
        if !probe.in_recovery {
            return Err(
                "a transaction with many savepoints was open then, so that PostgreSQL cannot show the data as it was: take \
                 another time, or restore on another host by `pgha restore`"
                    .to_owned(),
            );
        }
        let Some(lsn) = probe.replay.filter(|_| probe.replay_paused) else {
            return Ok(None);
        };
        let until = sql::last_replayed(&session, ANSWER_MAX).await;
        let is_locked = sql::has_locked_tables(&session, ANSWER_MAX).await;
        match (until, is_locked) {
            (Ok(until), Ok(is_locked)) => Ok(Some(End {
                lsn,
                until,
                is_locked,
            })),
            _ => Ok(None),
        }
    }

    /// The parameters that override the restored configuration files.
    fn postmaster(&self, line: &Line, terms: &Terms) -> Result<PrivatePostmaster, FileError> {
        let mut postmaster = PrivatePostmaster::default();
        postmaster
            .listen_privately(&self.socket_dir, &self.socket_dir.join(HBA_FILE))?
            .detach_from_cluster()
            .log_to_stderr()
            .set("port", PORT)
            .set_all([
                ("unix_socket_permissions", "0700"),
                ("ident_file", "/dev/null"),
                ("archive_command", ""),
                ("primary_conninfo", ""),
                ("primary_slot_name", ""),
                ("shared_buffers", "32MB"),
                ("autovacuum", "off"),
            ])
            .set_all(&terms.limits);
        // With `latest` PostgreSQL tries number after number, and stops at the first one that has
        // no history file.
        postmaster.set("recovery_target_timeline", line.timeline);
        if self.purpose == Purpose::New {
            // WAL that a new cluster writes now has to be archived once the cluster runs.
            // PostgreSQL retains it until then.
            postmaster.set("archive_mode", "on");
        }
        if terms.is_unlocked {
            postmaster.set("restore_command", "false");
        }
        // A preview is read during recovery.
        let (hot_standby, action) = match self.purpose {
            Purpose::Look => ("on", "pause"),
            Purpose::Trial | Purpose::New => ("off", "promote"),
            Purpose::Copy | Purpose::CatchUp => ("off", "shutdown"),
        };
        postmaster.set("hot_standby", hot_standby);
        postmaster.set("recovery_target_action", action);
        if self.purpose != Purpose::Look {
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
    pub(crate) fn correct_history(&self) -> Result<(), String> {
        let control = ControlData::read(&self.installation, &self.data_dir);
        let timeline = control.map_err(|error| error.to_string())?.timeline;
        correct_history(&self.data_dir, timeline).map_err(|error| error.to_string())
    }

    /// Fails unless replay got past `lsn`. PostgreSQL treats a corrupt WAL file as the end of the
    /// WAL.
    pub(crate) fn must_have_reached(&self, lsn: Lsn) -> Result<(), String> {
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
                let tail = self.tail();
                let last = tail.split_once("last completed transaction was at log time ");
                let last = last.and_then(|(_, rest)| rest.lines().next());
                Err(format!(
                    "replay has ended with {}, and the repository has later WAL: the next file is missing or damaged. What came \
                     before can be brought back by a time, into an empty directory: `--to` a time before {}",
                    self.last_file().unwrap_or_else(|| "the backup".to_owned()),
                    last.unwrap_or("that")
                ))
            }
        }
    }
}

//! Has a PostgreSQL that only this user can reach replay WAL until the data is as it was at the target.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use pgha_core::Lsn;
use pgha_postgres::control::ClusterState;
use pgha_postgres::timeline::{block_timelines, correct_history, history_path, parse_history};
use pgha_postgres::{ControlData, Session, forget_locks, tablespaces};
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::line::Line;
use crate::recovery::{ANSWER_MAX, End, PORT, Purpose, Recovery, Running, Stop, TELL};
use crate::{Say, sql};

const HBA_FILE: &str = "restore.hba";
const LOOK: Duration = Duration::from_millis(200);

/// What PostgreSQL is started with.
#[derive(Clone, Debug, Default)]
struct Terms {
    /// At least as large as they were in the cluster: else replay pauses or ends there.
    limits: BTreeMap<&'static str, u32>,
    /// All WAL is in the data directory, without the locks.
    is_unlocked: bool,
}

impl Terms {
    /// Takes over what replay has found to be needed. True if that is more than before.
    fn raise(&mut self, recovery: &Recovery) -> bool {
        let control = ControlData::read(&recovery.installation, &recovery.data_dir);
        let found = control.map(|control| control.floor.limits());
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
    /// Has PostgreSQL replay WAL up to there.
    pub(crate) async fn recover(
        &self,
        line: &Line,
        stop: &Stop,
        tell: &Say<'_>,
    ) -> Result<Running, String> {
        if self.purpose == Purpose::New {
            // It would take the next number that has no history, which may be that of files in the repository.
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
            // A standby pauses or ends where the cluster got larger limits, which is no target.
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
            // What is replayed again may hold no commit.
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

    /// Starts that PostgreSQL, and leaves the rest to the caller.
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
        let hba = self.socket_dir.join(HBA_FILE);
        let written = fs::write(&hba, "local all all trust\n");
        written.map_err(|error| format!("{}: {error}", hba.display()))?;
        let log = fs::File::create(self.log());
        let log = log.map_err(|error| format!("{}: {error}", self.log().display()))?;
        let mut command = Command::new(self.installation.program("postgres"));
        command.arg("-D").arg(&self.data_dir);
        let mut settings = self.settings(&hba, line, terms);
        if self.purpose == Purpose::CatchUp {
            // pgBackRest has not written it, and the member's own log settings may hide the progress.
            settings.extend([
                ("restore_command", self.archive_get()?),
                ("lc_messages", "C".to_owned()),
                // By these two the next sidecar knows this PostgreSQL as pgha's, and ends it.
                ("restart_after_crash", "off".to_owned()),
                ("data_sync_retry", "off".to_owned()),
                ("fsync", "on".to_owned()),
                ("log_min_messages", "warning".to_owned()),
            ]);
            if tablespaces::are_inside(&self.data_dir) {
                settings.push((tablespaces::INSIDE, "on".to_owned()));
            }
        }
        for (name, value) in settings.into_iter().chain(stop.settings()) {
            command.arg("-c").arg(format!("{name}={value}"));
        }
        command.env("LC_ALL", "C").current_dir("/");
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .kill_on_drop(true);
        let server = command.spawn();
        server.map_err(|error| format!("PostgreSQL cannot be run: {error}"))
    }

    /// Waits until replay has paused or ended. Only a paused one tells where.
    async fn arrive(&self, server: &mut Child, tell: &Say<'_>) -> Result<Option<End>, String> {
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
                // A copy ends by itself.
                _ => {}
            }
            if told.elapsed() > TELL {
                told = Instant::now();
                tell(self.replayed());
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// A table that is being dropped at the target is locked there until the transaction ends, which it never does.
    fn unlock(&self, end: Lsn) -> Result<(), String> {
        let control = ControlData::read(&self.installation, &self.data_dir);
        let control = control.map_err(|error| error.to_string())?;
        let unlocked = forget_locks(&self.data_dir, control.redo, end);
        unlocked.map_err(|error| error.to_string())
    }

    /// Where the replay was paused, once it was.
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

    /// These go before every file of the data.
    fn settings(&self, hba: &Path, line: &Line, terms: &Terms) -> Vec<(&'static str, String)> {
        let text = |path: &Path| path.display().to_string();
        // What a new cluster writes now has to reach the repository once it runs. Until then PostgreSQL keeps it.
        let archive_mode = match self.purpose {
            Purpose::New => "on",
            Purpose::Trial | Purpose::Look | Purpose::Copy | Purpose::CatchUp => "off",
        };
        let each = [
            ("listen_addresses", String::new()),
            ("port", PORT.to_string()),
            ("unix_socket_directories", text(&self.socket_dir)),
            ("unix_socket_permissions", "0700".to_owned()),
            ("hba_file", text(hba)),
            ("ident_file", "/dev/null".to_owned()),
            ("ssl", "off".to_owned()),
            ("archive_mode", archive_mode.to_owned()),
            ("archive_command", String::new()),
            ("primary_conninfo", String::new()),
            ("primary_slot_name", String::new()),
            ("recovery_min_apply_delay", "0".to_owned()),
            // With `latest` PostgreSQL tries number after number, and stops at the first one that has no history file.
            ("recovery_target_timeline", line.timeline.to_string()),
            ("synchronous_standby_names", String::new()),
            ("shared_buffers", "32MB".to_owned()),
            ("huge_pages", "off".to_owned()),
            ("logging_collector", "off".to_owned()),
            ("log_destination", "stderr".to_owned()),
            ("autovacuum", "off".to_owned()),
        ];
        let mut each = Vec::from(each);
        let limits = terms.limits.iter();
        each.extend(limits.map(|(name, least)| (*name, least.to_string())));
        if terms.is_unlocked {
            each.push(("restore_command", "false".to_owned()));
        }
        // People read while it recovers.
        let (hot_standby, action) = match self.purpose {
            Purpose::Look => ("on", "pause"),
            Purpose::Trial | Purpose::New => ("off", "promote"),
            Purpose::Copy | Purpose::CatchUp => ("off", "shutdown"),
        };
        each.push(("hot_standby", hot_standby.to_owned()));
        each.push(("recovery_target_action", action.to_owned()));
        if self.purpose != Purpose::Look {
            // Jobs and subscriptions in the data must not run: they would take changes from the real publishers.
            each.push(("max_worker_processes", "0".to_owned()));
        }
        each
    }

    /// The control file of a backup says that its server runs. Only the end of recovery removes the signal file.
    fn has_recovered(&self) -> bool {
        let signals = ["recovery.signal", "backup_label"];
        let recovers = signals.iter().any(|name| self.data_dir.join(name).exists());
        let control = ControlData::read(&self.installation, &self.data_dir);
        !recovers && control.is_ok_and(|control| control.state == ClusterState::InProduction)
    }

    /// The target may be older than the last change of timeline in the repository.
    pub(crate) fn correct_history(&self) -> Result<(), String> {
        let control = ControlData::read(&self.installation, &self.data_dir);
        let timeline = control.map_err(|error| error.to_string())?.timeline;
        correct_history(&self.data_dir, timeline).map_err(|error| error.to_string())
    }

    /// WAL that ends at a damaged file looks like WAL that ends.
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

//! Runs `archive_command` for the WAL that this member had not archived when it stopped being the
//! primary. PostgreSQL's shutdown does not wait for the archive, and with `archive_mode=on`
//! PostgreSQL never archives that WAL later: neither here nor on the new primary.

use std::time::Duration;

use anyhow::{Context as _, Result};
use pgha_core::ClusterState;
use pgha_core::redact;
use pgha_data::config::{check_no_unfinished_job, setting_in_files};
use pgha_data::control::ClusterState as ControlState;
use pgha_data::environment::postgres_environment;
use pgha_data::files::blocking_io;
use pgha_data::{ControlData, unarchived};
use pgha_runtime::scripts::run_command;
use tokio::process::Command;
use tokio::time::{Instant, timeout_at};

use super::{LocalPostgres, STATEMENT_TIMEOUT};

/// How long archiving may delay a rewind or re-clone. Commits may be waiting for this replica.
const REPLACE_DELAY_MAX: Duration = Duration::from_secs(60);
/// How long one file may take after a shutdown, which delays the sidecar's exit.
const SHUTDOWN_FILE_TIMEOUT: Duration = Duration::from_secs(20);

impl LocalPostgres {
    /// Archives the WAL that a primary has left at its shutdown, as a plain server would have.
    pub async fn archive_after_shutdown(&self, state: &ClusterState) -> Result<()> {
        static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _turn = ONE_AT_A_TIME.lock().await;
        let files = self.files_left_at_shutdown(state).await?;
        if !files.is_empty() {
            tracing::info!(files = files.len(), "archiving the remaining WAL");
        }
        for name in files {
            // PostgreSQL was started again, and archives the rest.
            if self.is_started() {
                break;
            }
            let deadline = Instant::now() + SHUTDOWN_FILE_TIMEOUT;
            self.archive(&name, deadline).await.with_context(|| {
                format!("the archive lacks the last commits: could not archive {name}")
            })?;
        }
        Ok(())
    }

    async fn files_left_at_shutdown(&self, state: &ClusterState) -> Result<Vec<String>> {
        let data_dir = &self.layout.data_dir;
        let path = state.lineage.path_to(state.lineage.head);
        let timelines = path.into_iter().flatten().collect();
        let files = blocking_io(|| unarchived::find(data_dir, &timelines))?;
        if files.is_empty() || check_no_unfinished_job(&self.layout).is_err() {
            return Ok(Vec::new());
        }
        let control = ControlData::read(&self.installation(), data_dir)?;
        if control.state != ControlState::ShutDown
            || Some(control.system_identifier) != state.system_identifier
        {
            return Ok(Vec::new());
        }
        if self.setting("archive_mode").await? != "always" {
            return self.unarchived_files(state).await;
        }
        // Each replica has kept these files, and the next primary archives them.
        let next = state.primary().filter(|it| it.node != self.config.name);
        Ok(match next.is_some_and(|it| it.opened) {
            true => Vec::new(),
            false => files,
        })
    }

    /// The files that only this member can still archive.
    pub async fn unarchived_files(&self, state: &ClusterState) -> Result<Vec<String>> {
        let (data_dir, timelines) = (&self.layout.data_dir, state.timelines_of(&self.config.name));
        let files = blocking_io(|| unarchived::find(data_dir, &timelines))?;
        // An interrupted rewind may have left a file half copied.
        let are_wanted = !files.is_empty()
            && check_no_unfinished_job(&self.layout).is_ok()
            && self.setting("archive_mode").await? == "on"
            && Some(ControlData::read(&self.installation(), data_dir)?.system_identifier)
                == state.system_identifier;
        Ok(if are_wanted { files } else { Vec::new() })
    }

    /// Archives a waiting file, and marks it as done.
    pub async fn archive(&self, name: &str, deadline: Instant) -> Result<()> {
        self.run_archive_command("pg_wal", name, deadline).await?;
        blocking_io(|| unarchived::mark_done(&self.layout.data_dir, name))?;
        self.missing_in_archive.lock().remove(name);
        tracing::info!(
            file = name,
            "archived WAL that this member wrote as the primary"
        );
        Ok(())
    }

    /// Runs `archive_command` for a file in a subdirectory of the data directory, as PostgreSQL would.
    pub(crate) async fn run_archive_command(
        &self,
        directory: &str,
        name: &str,
        deadline: Instant,
    ) -> Result<()> {
        let (data_dir, script) = (
            &self.layout.data_dir,
            self.setting("archive_command").await?,
        );
        // The shell would report success for an empty command.
        anyhow::ensure!(!script.is_empty(), "archive_command is not set");
        let mut command = Command::new("/bin/sh");
        // With PostgreSQL's umask, and out of sight of `ps`.
        command
            .args([
                "-c",
                r#"umask 077; eval "unset PGHA_COMMAND; $PGHA_COMMAND""#,
            ])
            .current_dir(data_dir)
            .env_clear()
            .envs(postgres_environment(data_dir))
            // WAL-G would also upload the next waiting files, which may have diverged.
            .env("TOTAL_BG_UPLOADED_LIMIT", "1")
            .env("PGHA_COMMAND", unarchived::expand(&script, directory, name));
        if self.config.backup.is_some() && !self.is_started() {
            command.env(unarchived::AFTER_SHUTDOWN, "1");
        }
        let ended = timeout_at(deadline, run_command(command, None)).await;
        let ended = ended.context("archive_command timed out")?;
        ended.map_err(|error| anyhow::anyhow!(redact::without(&format!("{error:#}"), &script)))
    }

    /// Archives what it can before the data is replaced, and remembers the rest as missing.
    pub(super) async fn archive_before_replacing(
        &self,
        state: &ClusterState,
        progress: impl Fn(String),
    ) {
        let deadline = Instant::now() + REPLACE_DELAY_MAX;
        // The data may be unreadable, which must not prevent its repair.
        for name in self.unarchived_files(state).await.unwrap_or_default() {
            if Instant::now() < deadline {
                progress(format!("archiving {name}"));
                let Err(error) = self.archive(&name, deadline).await else {
                    continue;
                };
                tracing::warn!(file = name, "could not archive WAL: {error:#}");
            }
            self.missing_in_archive.lock().insert(name);
        }
    }

    fn is_started(&self) -> bool {
        blocking_io(|| self.layout.data_dir.join("postmaster.pid").exists())
    }

    async fn setting(&self, name: &str) -> Result<String> {
        let (installation, data_dir) = (self.installation(), &self.layout.data_dir);
        let value = setting_in_files(&installation, data_dir, name, STATEMENT_TIMEOUT).await;
        value.with_context(|| format!("could not read {name} from PostgreSQL's configuration"))
    }
}

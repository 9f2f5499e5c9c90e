//! Runs the user's `archive_command` for the WAL that this member had not archived when it stopped
//! being the primary. With `archive_mode=on`, PostgreSQL never does: neither here nor on the new
//! primary.

use std::time::Duration;

use anyhow::{Context as _, Result};
use pgha_core::ClusterState;
use pgha_data::config::{check_no_unfinished_job, setting_in_files};
use pgha_data::environment::postgres_environment;
use pgha_data::files::blocking_io;
use pgha_data::{ControlData, unarchived};
use pgha_runtime::scripts::run_command;
use tokio::process::Command;
use tokio::time::{Instant, timeout_at};

use super::{LocalPostgres, STATEMENT_TIMEOUT};

/// How long archiving may delay a rewind or re-clone. Commits may be waiting for this replica.
const REPLACE_DELAY_MAX: Duration = Duration::from_secs(60);

impl LocalPostgres {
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

    /// Archives one of [`Self::unarchived_files`].
    pub async fn archive(&self, name: &str, deadline: Instant) -> Result<()> {
        let (data_dir, script) = (
            &self.layout.data_dir,
            self.setting("archive_command").await?,
        );
        // The shell would report success for an empty command.
        anyhow::ensure!(!script.is_empty(), "archive_command is not set");
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", &unarchived::expand(&script, name)])
            .current_dir(data_dir)
            .env_clear()
            .envs(postgres_environment(data_dir));
        let ended = timeout_at(deadline, run_command(command, None)).await;
        ended.context("archive_command timed out")??;
        blocking_io(|| unarchived::mark_done(data_dir, name))?;
        self.missing_in_archive.lock().remove(name);
        tracing::info!(
            file = name,
            "archived WAL that this member wrote as the primary"
        );
        Ok(())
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

    async fn setting(&self, name: &str) -> Result<String> {
        let (installation, data_dir) = (self.installation(), &self.layout.data_dir);
        let value = setting_in_files(&installation, data_dir, name, STATEMENT_TIMEOUT).await;
        value.with_context(|| format!("could not read {name} from PostgreSQL's configuration"))
    }
}

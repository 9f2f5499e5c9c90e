//! Replays WAL from the user's own archive with `restore_command`, as far as that has any.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pgha_core::TimelineId;
use pgha_data::ControlData;
use pgha_data::config::RESTORE_COMMAND;
use pgha_data::config::conf_text;
use pgha_data::environment::postgres_environment;
use pgha_data::existing::read_conf;
use pgha_data::files::{names_in, remove_durably};
use pgha_data::private_postmaster::PrivatePostmaster;
use pgha_node::postgres::{JobContext, LocalPostgres};
use pgha_postgres::private_processes::kill_processes_in;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::replayed;
use super::wal::unless_cancelled;
use crate::POLL_INTERVAL;
use crate::recovery::Purpose;

/// PostgreSQL asks for a missing file once a second. After this many failures the archive has
/// ended, or is down.
const FAILURES_MAX: usize = 5;
/// For one call of the command, and the replay of its file.
const FILE_TIMEOUT: Duration = Duration::from_secs(300);
const STOP_TIMEOUT: Duration = Duration::from_secs(600);

/// The command in the member's configuration, or else in its `postgresql.conf`.
pub(super) fn restore_command(server: &LocalPostgres) -> Option<String> {
    server.config.postgres.restore_command.get().or_else(|| {
        let entries = read_conf(&server.layout.data_dir.join("postgresql.conf")).ok()?;
        // pgha's own include comes last, and clears it.
        let mut entries = entries.into_iter();
        let given = entries.rfind(|it| it.name == RESTORE_COMMAND && !it.value.is_empty())?;
        Some(given.value)
    })
}

/// Fails unless the data has advanced, so that an archive with a gap leads to a re-clone.
pub(super) async fn replay(job: &JobContext, command: &str) -> Result<()> {
    tracing::info!("this replica is only missing WAL: trying restore_command before re-cloning");
    let server = job.worker.server();
    let (data_dir, run_dir) = (&server.layout.data_dir, &server.layout.run_dir);
    let control = || ControlData::read(&server.installation(), data_dir);
    let (before, log) = (control()?, run_dir.join("restore.log"));
    let timeline = job
        .state
        .followed_timeline()
        .context("there is no primary")?;
    let calls = run_dir.join("restore.calls");
    fs::write(&calls, "").with_context(|| calls.display().to_string())?;
    let mut postmaster = PrivatePostmaster::default();
    postmaster.raise_standby_limits(&server.installation(), data_dir)?;
    let line = conf_text([(RESTORE_COMMAND, &*recording(command, &calls))]);
    let line = line.context(RESTORE_COMMAND)?;
    postmaster
        .configure_privately(data_dir, &run_dir.join("restore.conf"), &line)
        .and_then(|it| it.listen_privately(run_dir, &run_dir.join("restore.hba")))?
        .detach_from_cluster()
        .supervise()
        .set("port", Purpose::CatchUp.port())
        // Other servers may have archived timelines of their own.
        .set("recovery_target_timeline", timeline)
        .set_all([
            ("hot_standby", "off"),
            ("primary_conninfo", ""),
            ("wal_retrieve_retry_interval", "1s"),
        ]);
    let mut postgres = Command::new(server.installation().binary("postgres"));
    postgres.env_clear().envs(postgres_environment(data_dir));
    let mut postgres = postmaster.spawn(postgres.kill_on_drop(true), data_dir, &log)?;
    let ended = unless_cancelled(job, watch(job, &mut postgres, &calls)).await;
    if let Some(pid) = postgres.id().and_then(|pid| i32::try_from(pid).ok()) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGINT);
        // Killing it only costs a repetition of the replay.
        let _ = job
            .cancel
            .run_until_cancelled(timeout(STOP_TIMEOUT, postgres.wait()))
            .await;
    }
    kill_processes_in(std::slice::from_ref(data_dir)).await?;
    let after = control()?;
    remove_later_timelines(data_dir, after.newest_timeline())?;
    let known = job
        .settled
        .as_ref()
        .map_or_else(|| replayed(&before), |it| it.end);
    match ended {
        Ok(()) if replayed(&after) > known => {
            tracing::info!(end = %replayed(&after), "replayed the WAL that restore_command provided");
            Ok(())
        }
        Ok(()) => bail!(
            "restore_command provided no WAL after {known}: see {}",
            log.display()
        ),
        Err(why) => bail!("{why:#}: see {}", log.display()),
    }
}

/// Wraps the command so that it appends each file's name and its exit status to `calls`.
fn recording(command: &str, calls: &Path) -> String {
    // Not `shlex`, which may change quotes anywhere: PostgreSQL must still find `%f` and `%p`.
    let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    let calls = quoted(&calls.display().to_string().replace('%', "%%"));
    format!(
        "sh -c {}; s=$?; echo %f $s >>{calls}; exit $s",
        quoted(command)
    )
}

/// Returns once the archive has no more WAL.
async fn watch(job: &JobContext, postgres: &mut Child, calls: &Path) -> Result<()> {
    let mut last = (0, Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        if let Ok(Some(status)) = postgres.try_wait() {
            bail!("PostgreSQL stopped replaying ({status})");
        }
        let text = fs::read_to_string(calls).unwrap_or_default();
        if text.len() > last.0 {
            last = (text.len(), Instant::now());
            if let Some(file) = text.lines().rev().find_map(|it| it.strip_suffix(" 0")) {
                (job.progress)(format!("replaying WAL with restore_command: {file}"));
            }
        }
        if is_exhausted(&text) || last.1.elapsed() > FILE_TIMEOUT {
            return Ok(());
        }
    }
}

/// Whether PostgreSQL keeps asking for one segment, because it is missing or invalid.
fn is_exhausted(calls: &str) -> bool {
    let segments = calls.lines().rev().filter(|it| !it.contains(".history"));
    // It tries the segment's name on each timeline.
    let recent: Vec<&str> = segments.take(100 * FAILURES_MAX).collect();
    let repeats = |call: &&str| recent.iter().filter(|it| *it == call).count();
    recent
        .first()
        .is_some_and(|call| repeats(call) >= FAILURES_MAX)
}

/// Removes files of timelines that the data has not reached. The cluster has not verified them (P7),
/// and a standby would prefer them to those of its upstream.
fn remove_later_timelines(
    data_dir: &Path,
    reached: TimelineId,
) -> Result<(), pgha_data::FileError> {
    let wal_dir = data_dir.join("pg_wal");
    for name in names_in(&wal_dir)? {
        let timeline = name
            .to_str()
            .and_then(|it| u32::from_str_radix(it.get(..8)?, 16).ok());
        if timeline > Some(reached.0) {
            remove_durably(&wal_dir.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_segment_that_is_asked_for_repeatedly_ends_the_replay() {
        let round =
            |segment| format!("00000002.history 0\n00000002{segment} 1\n00000001{segment} 0\n");
        let advancing: String = (0..9).map(round).collect();
        assert!(!is_exhausted("") && !is_exhausted(&advancing));
        assert!(!is_exhausted(&round(9).repeat(FAILURES_MAX - 1)));
        assert!(is_exhausted(&(advancing + &round(9).repeat(FAILURES_MAX))));
    }
}

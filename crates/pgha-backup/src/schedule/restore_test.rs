//! Restore tests: restores the last backup into a scratch directory, replays the WAL up to the
//! present, reads all data, and removes it. Only a restore shows that a backup is usable.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use pgha_core::report::{MemberReport, RestoreTest};
use pgha_core::{Lsn, TimelineId};
use pgha_node::context::Node;
use pgha_pgbackrest::{Backup, CLOCK_SKEW_SECONDS, Target};
use pgha_proto::v1;
use pgha_proto::v1::run_backup_request::What;
use tokio::time::Instant;

use crate::recovery::start::RestoreStart;
use crate::recovery::{Purpose, Recovery};
use crate::requests::{archive_all, run_on};
use crate::schedule::create;
use crate::{BackupJob, Backups, BoxedProgressFn, now};

const FILE: &str = "proof.json";

/// The result of the last restore test on this member, including one from before a restart.
pub(crate) fn load_last_result(directory: &Path) -> Option<RestoreTest> {
    let text = std::fs::read(directory.join(FILE)).ok()?;
    serde_json::from_slice(&text).ok()
}

/// Whether a restore test is due, based on the latest one of any member. The first is scheduled
/// from the first backup.
pub(crate) fn is_due(backups: &Backups, kept: &[Backup], reports: &[&MemberReport]) -> bool {
    let tests = reports
        .iter()
        .filter_map(|report| report.backup.as_ref()?.restore_test.as_ref());
    let times = tests.filter_map(|test| i64::try_from(test.at).ok());
    let last = times.filter(|at| *at <= now() + CLOCK_SKEW_SECONDS).max();
    let Some(since) = last.or_else(|| kept.iter().map(|backup| backup.ended).min()) else {
        return false;
    };
    let next = backups.config.restore_test.get().next_after(since);
    next.is_some_and(|next| next <= now())
}

/// Runs a restore test on an eligible replica, or else on this member.
pub(crate) async fn run_on_best_member(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    on_progress: BoxedProgressFn,
) -> Result<String> {
    if let Some(name) = create::eligible_replica(node) {
        let request = v1::RunBackupRequest {
            what: What::Proof.into(),
            ..v1::RunBackupRequest::default()
        };
        let result = run_on(node, &name, request, &on_progress).await;
        return result.with_context(|| name.to_string());
    }
    run_restore_test(node, backups, on_progress).await
}

/// Runs a restore test on this member and records the outcome.
pub(crate) async fn run_restore_test(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    on_progress: BoxedProgressFn,
) -> Result<String> {
    let job = backups.begin_job("a test restore is running")?;
    let stanza = backups.query_repository(crate::REPOSITORY_TIMEOUT).await?;
    if stanza.backups.is_empty() {
        bail!("there is no backup yet: take one with `pgha-ctl backup now`");
    }
    let present = archive_present(node).await?;
    let start = RestoreStart::find(
        &backups.tool,
        &Target::Latest,
        present.map(|(timeline, _)| timeline),
        None,
    )
    .await?;
    let target = present.map_or(Target::Latest, |(_, lsn)| {
        Target::Lsn(lsn.max(start.backup.end))
    });
    let label = start.backup.label.clone();
    let began = Instant::now();
    let outcome = restore_and_verify(node, backups, start, &target, &job, &on_progress).await;
    let seconds = began.elapsed().as_secs();
    let test = RestoreTest {
        at: u64::try_from(now()).unwrap_or_default(),
        seconds,
        failed: outcome.as_ref().err().map(|why| format!("{why:#}")),
    };
    let written = serde_json::to_vec(&test).map_err(std::io::Error::other);
    let written =
        written.and_then(|text| std::fs::write(backups.config.directory.join(FILE), text));
    if let Err(error) = written {
        tracing::warn!(%error, "could not record the result of the test restore; it will run again after a restart");
    }
    backups.state().restore_test = Some(test);
    match outcome {
        Ok(()) => {
            let name = &node.config.name;
            let text = format!(
                "backup {label} was restored on {name}, replayed to {target} and verified in {seconds} s"
            );
            tracing::info!("{text}");
            Ok(text)
        }
        Err(why) => {
            tracing::error!(
                why = format!("{why:#}"),
                "test restore of backup {label} failed"
            );
            Err(why)
        }
    }
}

/// Archives the primary's WAL, and returns its position. `None` without a primary.
async fn archive_present(node: &Node) -> Result<Option<(TimelineId, Lsn)>> {
    let joined = node
        .joined()
        .context("this member has not joined a cluster")?;
    let Some(primary) = joined.raft.state().borrow().state.primary().cloned() else {
        return Ok(None);
    };
    let end = joined
        .latest_reports()
        .report(&primary.node)
        .and_then(|it| it.received)
        .context("the primary's WAL position is unknown")?;
    archive_all(node, &primary.node).await?;
    Ok(Some((primary.timeline, end)))
}

async fn restore_and_verify(
    node: &Node,
    backups: &Backups,
    start: RestoreStart,
    target: &Target,
    job: &BackupJob,
    on_progress: &BoxedProgressFn,
) -> Result<()> {
    let server = node.server.as_ref();
    let server = server.context("a witness has no PostgreSQL")?;
    let directory = backups.config.directory.join("proof");
    let recovery = Recovery::beside(server, backups, directory, Purpose::RestoreTest);
    let report_progress = |text: &str| {
        on_progress(text.to_owned());
        job.set_progress(format!("a test restore is running: {text}"));
    };
    let forward_progress = |text: String| report_progress(&text);
    let tried = async {
        let (start, point) = recovery.resolve(target, start, &forward_progress).await?;
        recovery.restore(&start, &forward_progress).await?;
        let running = recovery.recover(&start, &point, &forward_progress).await?;
        if let Some(lsn) = point.must_reach {
            recovery.correct_history()?;
            recovery.ensure_reached(&start, lsn).await?;
        }
        report_progress("reading all restored data");
        running.read_all().await?;
        running.stop().await
    };
    let tried = tried.await;
    recovery.remove().await?;
    tried
}

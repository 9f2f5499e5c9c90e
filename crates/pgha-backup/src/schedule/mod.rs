//! The backup scheduler. The primary's sidecar starts the jobs that are due, and every member
//! reports its backup state.

pub(crate) mod create;
pub(crate) mod restore_test;

use std::sync::Arc;
use std::time::Duration;

use pgha_core::journal::Cause;
use pgha_core::report::MemberReport;
use pgha_core::{ClusterState, TimelineId};
use pgha_data::config::INCLUDE_FILE;
use pgha_node::context::{Event, Joined, Node};
use pgha_pgbackrest::archive::{last_archived, record_archived, record_no_archive};
use pgha_pgbackrest::{Backup, Kind};
use pgha_runtime::tick;
use tokio::time::Instant;

use crate::repository::ownership::Archiving;
use crate::restore::preview;
use crate::{BACKUP_RUNNING, Backups, findings, message, now, tasks};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed backup, or a restore test that could not start.
const RETRY_DELAY: Duration = Duration::from_secs(600);
/// A busy primary fills a segment in this time. A replica's `archive_command` waits four times as
/// long.
const FIRST_SEGMENT_DELAY: Duration = Duration::from_secs(15);

pub(crate) async fn run(node: Arc<Node>, backups: Arc<Backups>) {
    let mut reported = None;
    loop {
        if let Some(joined) = node.joined() {
            let report = backups.report(poll(&node, joined, &backups));
            findings::publish_warning(&node, &backups);
            if reported.as_ref() != Some(&report)
                && node.send(Event::Backup(Box::new(report.clone())))
            {
                findings::publish(&node, reported.as_ref(), &report.findings);
                reported = Some(report);
            }
        }
        tokio::select! {
            () = tick::next(POLL_INTERVAL) => {}
            () = backups.report_changed.notified() => {}
        }
    }
}

/// Starts due jobs on the primary, and records archiving progress on a replica. Returns true on the
/// primary.
fn poll(node: &Arc<Node>, joined: &Joined, backups: &Arc<Backups>) -> bool {
    let latest = joined.latest_reports();
    let view = joined.raft.state().borrow().clone();
    backups.set_cluster(&view.state);
    backups.learn_tokens(node, joined);
    preview::tidy(node, backups);
    let primary = latest.primary(&view);
    let is_primary = primary.as_ref() == Some(&node.config.name);
    if std::mem::replace(&mut backups.state().is_primary, is_primary) != is_primary {
        // A replica's cached list may be ten minutes old, so a backup taken since would appear to
        // be due.
        backups.state().stanza = None;
        // Another primary may have made the backup that failed here.
        backups.state().last_failure = None;
        backups.state().unverified_backups = 0;
        backups.repository_changed.notify_one();
        backups.claim_due.notify_one();
    }
    if is_primary {
        // The stored libraries come from the first, which is written some time after the settings change.
        let modified = |name| {
            node.config
                .postgres
                .data_dir
                .join(name)
                .metadata()
                .ok()?
                .modified()
                .ok()
        };
        let written = modified(INCLUDE_FILE).max(modified("pg_tblspc"));
        let configuration = (view.state.settings.version, written);
        let mut known = backups.state();
        if let Archiving::On(timeline) = known.archiving
            && known.timeline.replace(timeline) != Some(timeline)
        {
            tasks::spawn(archive_first_segment(Arc::clone(backups), timeline));
        }
        if std::mem::replace(&mut known.configuration, configuration) != configuration {
            backups.scan_due.notify_one();
        }
        drop(known);
        let reports = view
            .state
            .members
            .keys()
            .filter_map(|name| latest.report(name));
        start_due_job(node, backups, &view.state, &reports.collect::<Vec<_>>());
        let restored = backups.state().restored.clone();
        if restored.is_some_and(|restored| restored.is_placed) {
            preview::clear_record(backups);
        }
        return true;
    }
    if view.state.source.is_some() {
        // The source cluster does the archiving. Here, WAL files would accumulate until the disk is
        // full.
        record_no_archive(&backups.config.directory);
        return false;
    }
    let archived = primary.and_then(|name| latest.report(&name)?.backup.as_ref()?.archived.clone());
    let directory = &backups.config.directory;
    let is_new = |new: &String| last_archived(directory).is_none_or(|(old, _)| old != *new);
    if let Some(archived) = archived.filter(is_new) {
        // The local archiver waits for this before it releases a file.
        record_archived(directory, &archived);
    }
    false
}

/// Replicas keep the history file and the old timeline's last segment until a segment of the new
/// timeline is archived. On an idle primary that takes so long that their `archive_command` fails.
async fn archive_first_segment(backups: Arc<Backups>, timeline: TimelineId) {
    tokio::time::sleep(FIRST_SEGMENT_DELAY).await;
    let prefix = format!("{:08X}", timeline.0);
    let archived = last_archived(&backups.config.directory);
    let is_behind = archived.is_some_and(|(name, _)| name < prefix);
    let is_primary = backups.state().is_primary;
    if is_behind
        && is_primary
        && let Err(failure) = backups.tool.run("check", &[], |_| {}).await
    {
        tracing::warn!(
            why = failure.text,
            "could not archive WAL on the new timeline"
        );
    }
}

fn start_due_job(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    state: &ClusterState,
    reports: &[&MemberReport],
) {
    let is_archiving = matches!(backups.state().archiving, Archiving::On(_));
    let Some(kept) = backups.backups().filter(|_| is_archiving) else {
        return;
    };
    let (is_busy, failed, restore_test_failed) = {
        let known = backups.state();
        let is_recent = |at: &Instant| at.elapsed() < RETRY_DELAY;
        let failed = known
            .last_failure
            .as_ref()
            .is_some_and(|(_, at)| at.elapsed() < retry_delay(known.unverified_backups));
        let restore_test_failed = known.restore_test_failed_at.as_ref().is_some_and(is_recent);
        (known.running_job.is_some(), failed, restore_test_failed)
    };
    // A replica may still be running a backup that the former primary started.
    let has_running_job = |report: &&MemberReport| {
        let backup = report.backup.as_ref();
        backup.is_some_and(|backup| backup.runs.is_some())
    };
    // A backup would fail before PostgreSQL archives, and the next try would come ten minutes
    // later.
    let awaits_restart = |report: &&MemberReport| {
        let mut pending = report.restart_pending.iter();
        report.name == node.config.name && pending.any(|name| name == "archive_mode")
    };
    if is_busy
        || reports
            .iter()
            .any(|it| has_running_job(it) || awaits_restart(it))
    {
        return;
    }
    if let Some(kind) = due_backup_kind(backups, state, &kept).filter(|_| !failed) {
        let Ok(job) = backups.begin_job(BACKUP_RUNNING) else {
            return;
        };
        let (node, backups) = (Arc::clone(node), Arc::clone(backups));
        tasks::spawn(async move {
            // The outcome is logged and reported to all members.
            let _ = create::take_backup(&node, &backups, job, Some(kind), Box::new(|_| {})).await;
        });
    } else if !restore_test_failed && restore_test::is_due(backups, &kept, reports) {
        let (node, backups) = (Arc::clone(node), Arc::clone(backups));
        tasks::spawn(async move {
            // A failed restore test is recorded, and the next one follows the schedule.
            if let Err(why) =
                restore_test::run_on_best_member(&node, &backups, Box::new(|_| {})).await
            {
                tracing::warn!(why = message(why), "test restore failed");
                backups.state().restore_test_failed_at = Some(Instant::now());
            }
        });
    }
}

/// Completed backups that do not help would fill the repository, so the delay doubles with each,
/// up to almost a day.
fn retry_delay(unverified_backups: u32) -> Duration {
    RETRY_DELAY * (1 << unverified_backups.saturating_sub(1).min(7))
}

fn due_backup_kind(backups: &Backups, state: &ClusterState, kept: &[Backup]) -> Option<Kind> {
    // WAL written while the data directory was a shadow instance was never archived.
    let mut changes = state
        .journal
        .iter()
        .filter(|entry| matches!(entry.cause, Cause::VersionChanged { .. }));
    let is_outdated = changes.next_back().is_some_and(|entry| {
        kept.iter()
            .all(|backup| Some(backup.timeline) < entry.timeline)
    });
    let gap = (is_outdated || create::needs_full_backup(backups)).then_some(Kind::Full);
    gap.or_else(|| Some(backups.config.schedule.get().due(now(), kept)?.0))
}

//! Detects a user's `archive_command` or `archive_library` that fails or hangs.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pgha_core::report::Finding;
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::{Session, SessionError};
use pgha_runtime::tick;
use tokio::time::Instant;

use crate::sql::archiver::Waiting;
use crate::{HealthMonitor, sql};

const NAME: &str = "WAL archiving";
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// After three failures, PostgreSQL tries again within a minute. One bad moment is no problem.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(70);

pub(super) async fn watch(monitor: &HealthMonitor, session: &Session) -> Result<!, SessionError> {
    let mut stalled: Option<(u64, Instant)> = None;
    loop {
        tick::next(POLL_INTERVAL).await;
        let waiting = sql::archiver::waiting(session, STATEMENT_TIMEOUT).await?;
        let seconds = waiting.as_ref().map_or(0, |it| it.seconds);
        monitor.checks.archive_wait.store(seconds, Relaxed);
        // The backup repository has findings of its own.
        let waiting = waiting.filter(|_| monitor.node.config.backup.is_none());
        stalled = waiting.as_ref().map(|now| {
            let same = stalled.filter(|(archived, _)| *archived == now.archived);
            same.unwrap_or_else(|| (now.archived, Instant::now()))
        });
        let is_overdue = stalled.is_some_and(|(_, since)| since.elapsed() >= STALL_TIMEOUT);
        let finding = waiting
            .filter(|_| is_overdue)
            .map(|it| describe(monitor, &it));
        monitor.node.findings.set(NAME, finding);
    }
}

pub(super) fn clear(monitor: &HealthMonitor) {
    monitor.checks.archive_wait.store(0, Relaxed);
    monitor.node.findings.set(NAME, None);
}

fn describe(monitor: &HealthMonitor, waiting: &Waiting) -> Finding {
    let what = match waiting.has_failed {
        true => "fails",
        false => "makes no progress",
    };
    Finding {
        text: format!(
            "archive_command {what} on {}: later changes cannot be restored from the archive, and WAL accumulates",
            waiting.file
        ),
        hint: format!(
            "see PostgreSQL's log (by default {}) for the error; variables that the command needs belong in pgha's environment",
            monitor.node.config.run_dir().join("postgres.log").display()
        ),
    }
}

//! Detects lock queues: a schema change that waits for a table lock blocks every later statement on
//! that table. `lock_queue_max` cancels it.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pgha_core::report::Finding;
use pgha_core::text::single_line;
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::{Session, SessionError};
use tokio::time::Instant;

use super::record_event;
use crate::sql::lock_queues::LockQueue;
use crate::{HealthMonitor, sql};

const NAME: &str = "locks";
/// Shorter waits are normal for any schema change.
const REPORT_DELAY: Duration = Duration::from_secs(2);
/// Resolving the table name must not delay the cancellation.
const NAME_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

struct TrackedQueue {
    queue: LockQueue,
    /// When the queue was first seen. PostgreSQL 13 does not record when a wait began, and no
    /// version records when others queued behind it.
    since: Instant,
    /// Describes the wait. Computed once, because every change of the text is logged.
    text: String,
}

/// The lock queues at the last poll, oldest first.
#[derive(Default)]
pub(super) struct LockQueues(Vec<TrackedQueue>);

impl LockQueues {
    pub(super) async fn poll(
        &mut self,
        monitor: &HealthMonitor,
        session: &Session,
        max: Option<Duration>,
    ) -> Result<(), SessionError> {
        let before = std::mem::take(&mut self.0);
        for queue in sql::lock_queues::lock_queues(session, STATEMENT_TIMEOUT).await? {
            let (since, text) = match before.iter().find(|tracked| tracked.queue.is_same(&queue)) {
                Some(tracked) => (tracked.since, tracked.text.clone()),
                None => (Instant::now(), describe(session, &queue).await),
            };
            let tracked = TrackedQueue { queue, since, text };
            match max.filter(|max| since.elapsed() >= *max) {
                Some(max) => cancel(monitor, session, &tracked, max).await?,
                None => self.0.push(tracked),
            }
        }
        self.report(monitor);
        Ok(())
    }

    pub(super) fn report(&self, monitor: &HealthMonitor) {
        let behind = self.0.iter().map(|tracked| tracked.queue.behind).sum();
        monitor.checks.lock_queue.store(behind, Relaxed);
        let persistent = self
            .0
            .iter()
            .find(|tracked| tracked.since.elapsed() >= REPORT_DELAY);
        let finding = persistent.map(|tracked| Finding {
            text: format!(
                "sessions are blocked behind a statement that is waiting for a lock: {}",
                tracked.text
            ),
            hint: format!(
                "run `SELECT pg_cancel_backend({})` to unblock them; to cancel such statements \
                 automatically, run `pgha-ctl settings set lock_queue_max=2s`",
                tracked.queue.pid
            ),
        });
        monitor.node.findings.set(NAME, finding);
    }
}

async fn describe(session: &Session, queue: &LockQueue) -> String {
    let LockQueue {
        pid,
        user,
        mode,
        holders,
        ..
    } = queue;
    let table = sql::lock_queues::awaited_relation(session, queue, NAME_LOOKUP_TIMEOUT).await;
    format!("process {pid} (user {user}) is waiting for {mode} on {table}, blocked by {holders}")
}

async fn cancel(
    monitor: &HealthMonitor,
    session: &Session,
    tracked: &TrackedQueue,
    max: Duration,
) -> Result<(), SessionError> {
    let why = format!(
        "lock_queue_max ({max:?}) exceeded: cancelled a statement that was blocking {} sessions: {}",
        tracked.queue.behind, tracked.text
    );
    let why = single_line(&why);
    if sql::lock_queues::cancel_head(session, &tracked.queue, &why, STATEMENT_TIMEOUT).await? {
        monitor.checks.queue_heads_cancelled.fetch_add(1, Relaxed);
        record_event(&monitor.node, "lock_queue", &why).await;
    }
    Ok(())
}

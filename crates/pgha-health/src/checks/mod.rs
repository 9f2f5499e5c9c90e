//! Health checks for problems that later return wrong rows or block clients: collation mismatches,
//! corrupt pages, vacuum blockers (wraparound) and lock queues (decision 0043).

mod archiver;
mod collation;
mod commit_status;
mod external_replication;
mod locks;
mod replay;
mod replication_limits;
mod scrub;
mod unarchived;
mod wraparound;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pgha_core::Settings;
use pgha_core::report::Finding;
pub(crate) use pgha_node::operations::local_operations::record_event;
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::{Session, SessionError};
use pgha_runtime::tick;
use tokio::time::Instant;

use crate::{HealthMonitor, sql};

pub use collation::accept as accept_collation;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Used while `lock_queue_max` is set. A cancellation is late by at most two intervals.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(200);
const VACUUM_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How many objects a warning names.
const NAMED_MAX: usize = 10;

/// Starts the checks that need no shared session, which run until the process exits.
pub(crate) fn start(monitor: &Arc<HealthMonitor>) {
    if let Some(server) = &monitor.node.server {
        monitor.node.supervise(
            "collations",
            collation::watch(Arc::clone(monitor), Arc::clone(server)),
        );
        monitor.node.supervise(
            "WAL of a stopped primary",
            unarchived::watch_stops(Arc::clone(monitor), Arc::clone(server)),
        );
        scrub::start(monitor, server);
    }
}

/// Runs the checks that share a session. Returns when the session fails.
pub(crate) async fn watch_sessions(monitor: &HealthMonitor, session: &Session) {
    let failing = session.database_error().map(|error| Finding {
        text: format!("PostgreSQL answers with an error in {error}"),
        hint:
            "after a package upgrade, run `ALTER EXTENSION ... UPDATE` as the first statement of a \
               session in each database; otherwise see PostgreSQL's log"
                .to_owned(),
    });
    monitor.node.findings.set("databases", failing);
    let Err(error) = tokio::select! {
        failed = poll_sessions(monitor, session) => failed,
        failed = external_replication::watch(monitor, session) => failed,
        failed = commit_status::watch(monitor, session) => failed,
        failed = archiver::watch(monitor, session) => failed,
        failed = replay::watch(monitor, session) => failed,
        never = unarchived::watch(monitor) => Ok(never),
    };
    // The member's state explains a closed session.
    let unexplained = (!session.is_closed()).then_some(&error);
    (monitor.node.findings).attempted_minor("run the health checks", unexplained);
    if error.is_corruption() {
        // PostgreSQL's own counter may be unreadable now.
        monitor.checks.checksum_failures.fetch_add(1, Relaxed);
    }
    locks::LockQueues::default().report(monitor);
    wraparound::report(monitor, &[], None);
    replication_limits::report(monitor, None);
    external_replication::clear(monitor);
    commit_status::clear(monitor);
    archiver::clear(monitor);
    replay::clear(monitor);
    unarchived::clear(monitor);
}

async fn poll_sessions(monitor: &HealthMonitor, session: &Session) -> Result<!, SessionError> {
    let mut queues = locks::LockQueues::default();
    let mut vacuum_due = Instant::now();
    loop {
        let snapshot = sql::precheck::precheck(session, STATEMENT_TIMEOUT).await?;
        let checks = &monitor.checks;
        checks
            .checksum_failures
            .store(snapshot.checksum_failures, Relaxed);
        if *checks.collations.borrow() != snapshot.collations {
            checks.collations.send_replace(snapshot.collations.clone());
        }
        replication_limits::report(monitor, Some(&snapshot));
        let settings = settings(monitor);
        if Instant::now() >= vacuum_due {
            wraparound::check(monitor, session, &snapshot, &settings).await?;
            vacuum_due = Instant::now() + VACUUM_POLL_INTERVAL;
        }
        if snapshot.in_recovery {
            tick::next(POLL_INTERVAL).await;
            continue;
        }
        let max =
            Some(Duration::from_millis(settings.lock_queue_max_ms)).filter(|max| !max.is_zero());
        let next_poll = Instant::now() + tick::until_next(POLL_INTERVAL);
        while Instant::now() < next_poll {
            queues.poll(monitor, session, max).await?;
            tick::next(max.map_or(POLL_INTERVAL, |_| LOCK_POLL_INTERVAL)).await;
        }
    }
}

fn settings(monitor: &HealthMonitor) -> Settings {
    let joined = monitor.node.joined();
    joined.map_or_else(Settings::default, |it| {
        it.raft.state().borrow().state.settings.clone()
    })
}

/// The first `most` of `items`, and how many more there are.
pub(crate) fn join_truncated(
    items: impl ExactSizeIterator<Item = String>,
    most: usize,
    separator: &str,
) -> String {
    let more = items.len().checked_sub(most).filter(|more| *more > 0);
    let shown = items
        .take(most)
        .chain(more.map(|more| format!("and {more} more")));
    shown.collect::<Vec<_>>().join(separator)
}

/// A warning that lists `names` after `text`, unless there are none.
fn warning_about(names: impl Iterator<Item = String>, text: &str, hint: &str) -> Option<Finding> {
    let names: Vec<_> = names.collect();
    (!names.is_empty()).then(|| Finding {
        text: format!(
            "{text}: {}",
            join_truncated(names.into_iter(), NAMED_MAX, ", ")
        ),
        hint: hint.to_owned(),
    })
}

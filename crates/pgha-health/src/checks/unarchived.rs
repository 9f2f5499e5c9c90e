//! Has a former primary archive the WAL that its archiver left, and reports what is missing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::Reason;
use pgha_core::report::{Finding, MemberState};
use pgha_data::unarchived::{is_done, ready_path};
use pgha_node::context::{Joined, Published};
use pgha_node::postgres::LocalPostgres;
use tokio::time::{Instant, sleep};

use super::archiver::STALL_TIMEOUT;
use super::{POLL_INTERVAL, record_event};
use crate::HealthMonitor;

const NAME: &str = "unarchived WAL";
const STOPPED_NAME: &str = "WAL of a stopped primary";
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Once for each run of PostgreSQL is enough, because a primary restarts to become a replica.
pub(super) async fn watch(monitor: &HealthMonitor) -> ! {
    if let Some((joined, server)) = monitor.node.joined().zip(monitor.node.server.as_deref()) {
        // By then, the cluster has recorded where this member's timeline ends.
        while !is_streaming(joined) {
            pgha_runtime::tick::next(POLL_INTERVAL).await;
        }
        archive_all(monitor, joined, server).await;
        clear(monitor);
        let missing = std::mem::take(&mut *server.missing_in_archive.lock());
        if let Some((first, last)) = missing.first().zip(missing.last()) {
            let text = format!(
                "the archive may have a gap: {} removed {} WAL files ({first} to {last}) that archive_command had not stored; take a new base backup",
                monitor.node.config.name,
                missing.len()
            );
            record_event(&monitor.node, "archive_gap", &text).await;
        }
    }
    std::future::pending().await
}

/// Archives the last WAL of a primary that an operator has stopped.
pub(super) async fn watch_stops(monitor: Arc<HealthMonitor>, server: Arc<LocalPostgres>) {
    let Some(joined) = monitor.node.joined() else {
        return;
    };
    let is_stopped = |now: &Arc<Published>| {
        now.why.state == MemberState::Stopped && now.why.reason == Some(Reason::StoppedByOperator)
    };
    let mut published = joined.published.clone();
    while published.wait_for(is_stopped).await.is_ok() {
        let archive = async {
            loop {
                let state = Arc::clone(&joined.raft.state().borrow().state);
                let failure = server.archive_after_shutdown(&state).await.err();
                let finding = failure.map(|error| Finding {
                    text: format!("{error:#}"),
                    hint:
                        "repair the archive, or start this member again; until then, keep its data"
                            .to_owned(),
                });
                let is_done = finding.is_none();
                monitor.node.findings.set(STOPPED_NAME, finding);
                if is_done {
                    std::future::pending::<()>().await;
                }
                sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            () = archive => {}
            _ = published.wait_for(|now| !is_stopped(now)) => {}
        }
        monitor.node.findings.set(STOPPED_NAME, None);
    }
}

pub(super) fn clear(monitor: &HealthMonitor) {
    monitor.node.findings.set(NAME, None);
}

fn is_streaming(joined: &Joined) -> bool {
    joined.published.borrow().why.state == MemberState::Streaming
}

async fn archive_all(monitor: &HealthMonitor, joined: &Joined, server: &LocalPostgres) {
    let data_dir = &server.layout.data_dir;
    let mut files = loop {
        let view = joined.raft.state().borrow().clone();
        match server.unarchived_files(&view.state).await {
            Ok(files) => break VecDeque::from(files),
            Err(error) => tracing::warn!("could not look for unarchived WAL: {error:#}"),
        }
        sleep(STALL_TIMEOUT).await;
    };
    let mut progress_at = Instant::now();
    while let Some(name) = files.pop_front() {
        if !ready_path(data_dir, &name).exists() {
            // A restartpoint removes old WAL, whether it is archived or not.
            if !is_done(data_dir, &name) {
                server.missing_in_archive.lock().insert(name);
            }
            continue;
        }
        // After a promotion, PostgreSQL archives the files itself.
        if is_streaming(joined) {
            let Err(error) = server.archive(&name, Instant::now() + STALL_TIMEOUT).await else {
                progress_at = Instant::now();
                continue;
            };
            tracing::warn!(file = name, "could not archive WAL: {error:#}");
        }
        if progress_at.elapsed() >= STALL_TIMEOUT {
            let finding = Finding {
                text: format!(
                    "archive_command has not stored {name}, which this member wrote as the primary: the archive has a gap"
                ),
                hint: format!(
                    "see pgha's log for the error; if the archive has the file, rename {} to end in .done",
                    ready_path(data_dir, &name).display()
                ),
            };
            monitor.node.findings.set(NAME, Some(finding));
        }
        // One file that keeps failing must not hold back the others.
        files.push_back(name);
        sleep(RETRY_DELAY).await;
    }
}

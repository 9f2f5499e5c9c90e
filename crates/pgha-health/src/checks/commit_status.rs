//! Warns of databases whose `pgha_commits.status()` ignores `sync.mode`.
//!
//! The sidecar does not replace the function: it runs with its owner's rights, in a schema that the
//! owner controls.

use std::time::Duration;

use pgha_node::postgres::{STATEMENT_TIMEOUT, opened_timeline};
use pgha_postgres::{Session, SessionError};
use pgha_runtime::tick;
use tokio::time::Instant;

use super::{NAMED_MAX, warning_about};
use crate::rotation::Rotation;
use crate::{HealthMonitor, sql};

const NAME: &str = "commit status";
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A scan connects to several databases, so the time between scans doubles up to this.
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(600);

pub(super) async fn watch(monitor: &HealthMonitor, session: &Session) -> Result<!, SessionError> {
    let (mut interval, mut next_scan) = (POLL_INTERVAL, Instant::now());
    let (mut rotation, mut suspects) = (Rotation::default(), Vec::new());
    loop {
        tick::next(POLL_INTERVAL).await;
        if !is_synchronous_primary(monitor) {
            (interval, next_scan) = (POLL_INTERVAL, Instant::now());
            clear(monitor);
            continue;
        }
        let is_scan = Instant::now() >= next_scan;
        if !is_scan && suspects.is_empty() {
            continue;
        }
        let mut databases = sql::database_names(session).await?;
        let due = match is_scan {
            true => rotation.next(&databases),
            false => Vec::new(),
        };
        databases.retain(|name| due.contains(name) || suspects.contains(name));
        suspects.clear();
        let (mut listed, mut unchecked) = (Vec::new(), Vec::new());
        for name in databases {
            // Between scans, only as many suspects are checked again as the warning names.
            let is_outdated = match due.contains(&name)
                || listed.len() + unchecked.len() < NAMED_MAX
            {
                true => {
                    sql::durability::has_outdated_commit_status(session, &name, STATEMENT_TIMEOUT)
                        .await
                }
                false => {
                    suspects.push(name);
                    continue;
                }
            };
            match is_outdated {
                Ok(false) => continue,
                Ok(true) => listed.push(name.clone()),
                Err(error) => unchecked.push(format!("{name} ({error})")),
            }
            suspects.push(name);
        }
        if is_scan {
            next_scan = Instant::now() + interval;
            interval = (interval * 2).min(SCAN_INTERVAL_MAX);
        }
        let warning = warning_about(
            listed.into_iter(),
            "pgha_commits.status() is outdated and can return `committed` before a replica has \
             the commit; affected databases",
            "run `pgha-ctl commit-status-sql | psql DATABASE` as the owner of each database",
        );
        let unknown = || {
            warning_about(
                unchecked.into_iter(),
                "could not check whether pgha_commits.status() is installed and current; databases",
                "check that a superuser can connect to each database",
            )
        };
        monitor.node.findings.warn(NAME, warning.or_else(unknown));
    }
}

pub(super) fn clear(monitor: &HealthMonitor) {
    monitor.node.findings.warn(NAME, None);
}

fn is_synchronous_primary(monitor: &HealthMonitor) -> bool {
    monitor.node.joined().is_some_and(|joined| {
        let view = joined.raft.state();
        let state = &view.borrow().state;
        state.synchronous.is_some() && opened_timeline(state, &monitor.node.config.name).is_some()
    })
}

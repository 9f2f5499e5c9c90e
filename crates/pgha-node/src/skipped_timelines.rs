//! Gets a history file for each skipped timeline into the archive, without which a restore stops
//! before the gap, and keeps such files away from PostgreSQL's archiver. The archive may have the real
//! file of a failed promotion, and most commands then fail, which would block all later WAL.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use pgha_core::{ClusterState, TimelineId};
use pgha_data::files::{blocking_io, read_if_present};
use pgha_data::timeline::{Ancestor, history_name, placeholder_history, skipped_numbers};
use pgha_data::{unarchived, write_atomically};
use pgha_postgres::session::forks_in_history;
use pgha_runtime::tick;
use tokio::time::Instant;

use crate::context::Node;
use crate::postgres::{LocalPostgres, opened_timeline};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// A file that the archive has refused this often is taken to be there already.
const ATTEMPTS: usize = 3;
/// Where the files are while they are archived. Commands expect a path in the data directory.
const DIRECTORY: &str = "pg_wal/pgha_skipped";
/// In the run directory: the last timeline as whose primary this member has done its part.
const DONE_FILE: &str = "skipped_timelines";

/// Works until the process exits.
pub async fn run(node: Arc<Node>) {
    let (Some(server), Some(joined)) = (&node.server, node.joined()) else {
        return;
    };
    let mut known: Option<(TimelineId, Vec<TimelineId>)> = None;
    let mut offered = None;
    loop {
        tick::next(POLL_INTERVAL).await;
        let view = joined.raft.state().borrow().clone();
        let (state, data_dir) = (&view.state, &server.layout.data_dir);
        let Some(timeline) = state.followed_timeline().filter(|_| node.is_serving()) else {
            continue;
        };
        if known.as_ref().is_none_or(|(of, _)| *of != timeline) {
            // A standby may not have the history file yet.
            let skipped = blocking_io(|| skipped_numbers(data_dir, timeline)).ok();
            known = skipped.map(|skipped| (timeline, skipped));
        }
        let Some((_, skipped)) = &known else {
            continue;
        };
        let is_primary = opened_timeline(state, &node.config.name) == Some(timeline);
        let mut outcome = blocking_io(|| withdraw(server, state, timeline, skipped, is_primary));
        // The timeline's own file shows that the archive works.
        if is_primary
            && offered != Some(timeline)
            && !skipped.is_empty()
            && blocking_io(|| unarchived::is_done(data_dir, &history_name(timeline)))
        {
            outcome = offer(server, state, timeline, skipped).await;
            offered = outcome.is_ok().then_some(timeline);
        }
        let step = "archive the history files of skipped timelines";
        node.findings.attempted_minor(step, outcome.err());
    }
}

/// Marks those history files as archived that a WAL receiver has queued, and that may differ from the
/// archive's: placeholders, and a file to which the primary has added its fork id.
fn withdraw(
    server: &LocalPostgres,
    state: &ClusterState,
    timeline: TimelineId,
    skipped: &[TimelineId],
    is_primary: bool,
) -> Result<()> {
    let data_dir = &server.layout.data_dir;
    let is_waiting =
        |it: &&TimelineId| unarchived::ready_path(data_dir, &history_name(**it)).exists();
    let is_extended = |own: &&TimelineId| {
        let forks = forks_in_history(data_dir, **own, &state.lineage);
        !is_primary && forks.iter().any(|(of, _)| of == *own)
    };
    let own = Some(&timeline).filter(is_waiting).filter(is_extended);
    for waiting in skipped.iter().filter(is_waiting).chain(own) {
        unarchived::mark_done(data_dir, &history_name(*waiting))?;
    }
    Ok(())
}

/// Archives a history for each placeholder for which this member has not done so before.
async fn offer(
    server: &LocalPostgres,
    state: &ClusterState,
    timeline: TimelineId,
    skipped: &[TimelineId],
) -> Result<()> {
    let data_dir = &server.layout.data_dir;
    let done_file = server.layout.run_dir.join(DONE_FILE);
    let done = blocking_io(|| read_if_present(&done_file))?.and_then(|it| it.parse().ok());
    // A higher one is from before a restore or a major upgrade.
    let done = done.map(TimelineId).filter(|done| *done <= timeline);
    for number in skipped.iter().filter(|it| Some(**it) > done) {
        let fork = state.lineage.forks.get(number).map(|fork| Ancestor {
            timeline: fork.parent,
            switch: fork.fork_lsn,
        });
        let text = blocking_io(|| placeholder_history(data_dir, timeline, *number, fork))?;
        let Some(text) = text else { continue };
        let name = history_name(*number);
        let file = data_dir.join(DIRECTORY).join(&name);
        blocking_io(|| std::fs::create_dir_all(data_dir.join(DIRECTORY)))?;
        blocking_io(|| write_atomically(&file, text.as_bytes()))?;
        for attempt in 1..=ATTEMPTS {
            match server
                .run_archive_command(DIRECTORY, &name, Instant::now() + ARCHIVE_TIMEOUT)
                .await
            {
                Ok(()) => break,
                Err(error) if attempt == ATTEMPTS => tracing::warn!(
                    "could not archive {name}: {error:#}; unless the archive has that file, a restore \
                     needs recovery_target_timeline = {timeline} or a new base backup"
                ),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
    let _absent = blocking_io(|| std::fs::remove_dir_all(data_dir.join(DIRECTORY)));
    let text = timeline.to_string();
    Ok(write_atomically(&done_file, text.as_bytes())?)
}

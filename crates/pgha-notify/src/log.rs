//! Logs each failover and switchover in one line, on every member.

use std::sync::Arc;

use pgha_node::operations::summary::{Summary, wait_for_downtime};
use pgha_raft::StateView;
use tokio::sync::watch;

/// Runs until Raft stops. Changes that this member had applied before its start are not logged
/// again.
pub async fn log_primary_changes(mut state: watch::Receiver<Arc<StateView>>) {
    let mut logged = None;
    loop {
        let view = wait_for_downtime(&mut state).await;
        let journal = &view.state.journal;
        let mut opened = journal.iter().filter(|entry| entry.opened);
        for entry in opened
            .clone()
            .filter(|it| logged.is_some_and(|old| old < it.epoch))
        {
            let summary = Summary::new(journal, entry);
            match summary.is_planned() {
                true => tracing::info!(epoch = %entry.epoch, at = entry.at, "{summary}"),
                false => tracing::warn!(epoch = %entry.epoch, at = entry.at, "{summary}"),
            }
        }
        logged = opened.next_back().map(|entry| entry.epoch);
        if state.changed().await.is_err() {
            return;
        }
    }
}

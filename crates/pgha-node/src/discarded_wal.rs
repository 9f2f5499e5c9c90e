//! Reports the WAL that this member has discarded to the cluster, and removes old copies of it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use pgha_core::ClusterState;
use pgha_core::discarded::DiscardedWal;
use pgha_core::operation::Change;
use pgha_data::discarded_wal::{BYTES_MAX, list, prune};
use pgha_data::files::blocking_io;
use tokio::time::{sleep, timeout};

use crate::context::Node;
use crate::operations::commit::commit_own;
use crate::postgres::read_summary;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);

pub async fn run(node: Arc<Node>) {
    let Some(server) = &node.server else { return };
    let (root, mut unreported) = (server.discarded_wal_dir(), server.discarded.subscribe());
    // An earlier sidecar may have exited before its report.
    let mut queue = Vec::from_iter(blocking_io(|| read_summary(&list(&root).first()?.1)));
    loop {
        for wal in queue {
            report(&node, wal).await;
        }
        for path in blocking_io(|| prune(&root, BYTES_MAX, SystemTime::now())) {
            tracing::info!(path = %path.display(), "removed saved WAL that exceeded the limit on size or age");
        }
        drop(timeout(PRUNE_INTERVAL, unreported.wait_for(|it| !it.is_empty())).await);
        queue = server.discarded.send_replace(Vec::new());
    }
}

async fn report(node: &Node, wal: DiscardedWal) {
    // A job that is repeated fails to save the same WAL again.
    let has_it = |state: &ClusterState| {
        state
            .discarded
            .iter()
            .any(|it| (&it.member, &it.ranges, &it.path) == (&wal.member, &wal.ranges, &wal.path))
    };
    while !node
        .joined()
        .is_some_and(|it| has_it(&it.raft.state().borrow().state))
        && commit_own(node, Change::WalDiscarded(Box::new(wal.clone())))
            .await
            .is_err()
    {
        sleep(RETRY_INTERVAL).await;
    }
}

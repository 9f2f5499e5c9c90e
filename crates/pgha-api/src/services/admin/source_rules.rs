//! Copies the authentication rules of a source to its standby cluster, which has the same roles and
//! data.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::{ClusterState, Source};
use pgha_node::context::{Joined, Node};
use pgha_node::postgres::probe_source_addresses;
use tonic::Status;

use super::deferred::change;

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Works until the process exits, while this member is the Raft leader of a standby cluster.
pub async fn copy_source_rules(node: Arc<Node>) {
    let Some(joined) = node.joined() else {
        return;
    };
    let (mut views, mut role) = (joined.raft.state(), joined.raft.role());
    // Without delay, so that the rules are there before the first clone is.
    while views.wait_for(|it| it.state.source.is_some()).await.is_ok()
        && role.wait_for(|it| it.is_leader).await.is_ok()
    {
        let view = views.borrow().clone();
        if let Some(source) = &view.state.source {
            let failure = copy(joined, &view.state, source).await.err();
            let step = "copy the source's authentication rules";
            (node.findings).attempted(step, failure.as_ref().map(Status::message));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// An unreachable source is reported elsewhere, and a plain server publishes nothing.
async fn copy(joined: &Joined, state: &ClusterState, source: &Source) -> Result<(), Status> {
    let answers = probe_source_addresses(source).await.into_iter();
    let published = answers
        .filter_map(|(_, answer)| answer.ok())
        .filter(|it| it.history.system_identifier == source.system_identifier)
        .max_by_key(|it| it.is_writable)
        .and_then(|it| serde_json::from_str(&it.settings?).ok());
    let changed = published.map(|lines| state.settings.with_source_lines(&lines));
    if let Some(changed) = changed.filter(|it| *it != state.settings) {
        change(joined, state, &changed).await?;
    }
    Ok(())
}

//! Settings that make a cluster safer, and that pgha turns on as soon as they lock nobody out.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::settings::SyncMode;
use pgha_core::{ClusterState, Settings};
use pgha_node::access;
use pgha_node::context::{Joined, Node};
use tonic::Status;

use super::settings;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Sets `require_secret` once every member has the secret, and `strict` mode once a restored cluster
/// has its standbys. Returns when neither is pending, so an operator who then turns off
/// `require_secret`, in order to remove the secret, is not overruled.
pub async fn apply_deferred_settings(node: Arc<Node>) {
    let Some(joined) = node.joined() else {
        return;
    };
    let mut is_open = node.access.has_secret();
    loop {
        let view = joined.raft.state().borrow().clone();
        let (state, settings) = (&view.state, &view.state.settings);
        is_open &= !settings.require_secret;
        if state.is_created() && !is_open && !settings.returns_to_strict {
            return;
        }
        if state.is_created() && joined.raft.role().borrow().is_leader {
            let mut changed = settings.clone();
            changed.require_secret |= is_open
                && access::require_secret::check(&node.access, state)
                    .await
                    .is_ok();
            if changed.returns_to_strict && has_standbys(state) {
                (changed.sync_mode, changed.returns_to_strict) = (SyncMode::Strict, false);
            }
            if changed != *settings
                && let Err(status) = change(joined, state, &changed).await
            {
                tracing::debug!(why = status.message(), "could not change the settings yet");
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn has_standbys(state: &ClusterState) -> bool {
    let count = state.guaranteed_sets().map_or(0, |sets| sets.count());
    count as u64 >= state.settings.sync_count && state.standby_shortage().is_none()
}

/// Changes the settings in pgha's own name. Returns false if this member is not the Raft leader.
pub(super) async fn change(
    joined: &Joined,
    state: &ClusterState,
    to: &Settings,
) -> Result<bool, Status> {
    let (command, _) = settings::command(state, to, "pgha")?;
    settings::propose(&joined.raft, command, true).await
}

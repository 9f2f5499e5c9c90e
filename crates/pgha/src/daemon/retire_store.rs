//! Retires an invalid Raft store: moves it aside and restarts the member without it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::Generation;
use pgha_node::context::Context;
use pgha_node::formation::{MemberStartup, Outcome};
use pgha_node::lease::HolderHandle;
use pgha_node::store_rollback::StoreRollback;
use pgha_raft::{RaftNode, Store};
use pgha_runtime::restart;
use tokio::sync::watch;

use super::shutdown;

/// Timeout for moving the store while PostgreSQL may be running: a slow disk must not keep it
/// alive.
const RUNNING_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for moving the store during startup. It is generous, because the next process would find
/// the disk just as slow.
pub(super) const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Retires the store of a member that may be serving. Closes the gate before any disk IO. The guard
/// stops PostgreSQL when this process exits.
async fn fence_and_retire(why: Outcome, context: &Context, lease: &HolderHandle) {
    context.gate.close();
    lease.drop_lease();
    keep_or_retire(why, context.node.config.raft_dir(), RUNNING_TIMEOUT).await;
}

/// Returns the member's entry if it may keep its store. Otherwise logs why, moves the store aside
/// and restarts. On failure the process exits, and the next one decides about the same store again.
pub(super) async fn keep_or_retire(
    outcome: Outcome,
    raft_dir: PathBuf,
    within: Duration,
) -> MemberStartup {
    let mut ruled_out = None;
    match outcome {
        Outcome::Member(entry) => return entry,
        Outcome::Superseded(newer) => {
            tracing::error!(
                generation = %newer,
                "quorum was lost and recovered without this member: stopping, moving the Raft \
                 store aside and rejoining with a new Raft ID"
            );
            ruled_out = Some(newer);
        }
        // The next process requests admission again, and logs what an operator must do to allow it.
        Outcome::Removed(was) => tracing::error!(
            %was,
            "this member was removed from the cluster: stopping PostgreSQL and leaving its data in place"
        ),
        Outcome::RolledBack(StoreRollback { reported, actual }) => tracing::error!(
            told = reported,
            is = actual,
            "the Raft store is older than this member previously reported: an old copy was \
             restored, or the disk lost acknowledged writes. Moving the store aside and rejoining \
             with a new Raft ID"
        ),
        // No other member calls it by the old id any more.
        Outcome::Replaced { was, by } => tracing::error!(
            %was,
            %by,
            "the Raft store belongs to a previous Raft ID of this member: an old copy was \
             restored. Moving the store aside and rejoining with a new Raft ID"
        ),
    }
    let aside = move || match ruled_out {
        Some(newer) => Store::rule_out(&raft_dir, newer),
        None => Store::quarantine(&raft_dir),
    };
    match tokio::time::timeout(within, tokio::task::spawn_blocking(aside)).await {
        Ok(Ok(Ok(moved_to))) => {
            let moved_to = moved_to.display();
            tracing::warn!("moved the Raft store to {moved_to}; nothing was deleted");
            if shutdown::is_shutdown_requested() {
                restart::exit(0);
            }
            restart::reexec();
        }
        Ok(Ok(Err(error))) => tracing::error!(%error, "could not move the Raft store aside"),
        Ok(Err(error)) => tracing::error!(%error, "could not move the Raft store aside"),
        Err(_) => tracing::error!("could not move the Raft store aside within {within:?}"),
    }
    restart::exit(1);
}

/// Interval between requests to the other members, which may all be down.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a quorum after which the member counts as partitioned. Longer than an election.
const PARTITION_DELAY: Duration = Duration::from_secs(5);

/// Retires a store that was rolled back to an old copy. The member has forgotten its promises and
/// votes since then, so it rejoins as if it had lost its store (P9). Waits indefinitely for another
/// member's proof: those that remember a later state may have been unreachable at startup.
pub(super) async fn retire_when_rolled_back(
    mut proof: watch::Receiver<Option<StoreRollback>>,
    context: Arc<Context>,
    lease: HolderHandle,
) {
    if let Ok(Some(proof)) = proof.wait_for(Option::is_some).await.map(|proof| *proof) {
        fence_and_retire(Outcome::RolledBack(proof), &context, &lease).await;
    }
}

/// Polls the other members until one confirms this member's Raft id, and again after any long loss
/// of quorum. If the id was replaced, or the member was removed while partitioned, it would not
/// find out otherwise, because no member contacts the old id.
pub(super) async fn retire_when_replaced(
    raft: Arc<RaftNode>,
    context: Arc<Context>,
    lease: HolderHandle,
    mut is_known: bool,
) {
    let mut role = raft.role();
    let outcome = loop {
        if is_known {
            if role.wait_for(|role| !role.quorum_fresh).await.is_err() {
                return;
            }
            tokio::time::sleep(PARTITION_DELAY).await;
            if role.borrow().quorum_fresh {
                continue;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match context.formation.resume().await {
            Outcome::Member(entry) => is_known |= entry.is_known,
            other => break other,
        }
    };
    fence_and_retire(outcome, &context, &lease).await;
}

/// Retires the store once another member reports a later generation. The quorum was then recovered
/// without this member, and anything it does in the old generation happens outside the cluster.
pub(super) async fn retire_when_superseded(
    raft: Arc<RaftNode>,
    mine: Generation,
    context: Arc<Context>,
    lease: HolderHandle,
) {
    let mut seen = raft.generation_seen();
    if let Ok(newer) = seen.wait_for(|seen| *seen > mine).await.map(|seen| *seen) {
        fence_and_retire(Outcome::Superseded(newer), &context, &lease).await;
    }
}

//! Creates the other members' replication slots while PostgreSQL is promoted. Each takes 11 flushes,
//! and a slot permits no write, so the promotion need not wait.

use std::sync::Arc;

use pgha_core::ClusterState;
use pgha_core::decide::slot_name;
use pgha_core::state::PrimaryRecord;
use pgha_postgres::{Session, SessionError};
use tokio::sync::oneshot;

use super::PROMOTE_TIMEOUT;
use crate::postgres::worker::slot_specs;
use crate::postgres::{STATEMENT_TIMEOUT, Worker};

/// The slots of the new timeline. The former primary's comes last, because commits wait for the others.
pub(super) fn names(state: &ClusterState, record: &PrimaryRecord) -> Vec<String> {
    let former = state.last_primary.as_ref().map(|it| &it.node);
    let names = state.data_members().map(|(name, _)| name);
    let mut others = Vec::from_iter(names.filter(|name| **name != record.node));
    others.sort_by_key(|name| Some(*name) == former);
    Vec::from_iter(
        others
            .into_iter()
            .map(|name| slot_name(record.timeline, name)),
    )
}

/// Starts to create the slots in a session of their own. The result completes once the first exists.
/// Fails if PostgreSQL admits no further session.
pub(super) async fn create_in_background(
    worker: &Worker,
    names: Vec<String>,
) -> Result<oneshot::Receiver<()>, SessionError> {
    let session = Session::connect(&worker.server().session_options(), STATEMENT_TIMEOUT).await?;
    let creating = Arc::clone(&worker.slot_changes).lock_owned().await;
    let (first_exists, first) = oneshot::channel();
    tokio::spawn(async move {
        if let Err(error) = create(&session, &names, first_exists).await {
            tracing::warn!(%error, "could not create the members' replication slots; retrying after the promotion");
        }
        drop(creating);
    });
    Ok(first)
}

/// The first slot reserves the WAL since the last restartpoint. The others copy its position: the
/// checkpoint that follows the promotion may have begun by then, and a new slot would start there.
async fn create(
    session: &Session,
    names: &[String],
    first_exists: oneshot::Sender<()>,
) -> Result<(), SessionError> {
    let first = slot_specs(names.iter().take(1).cloned());
    session
        .ensure_slots_evicting_stale(&first, PROMOTE_TIMEOUT)
        .await?;
    let _ = first_exists.send(());
    for (from, to) in names.iter().zip(names.iter().skip(1)) {
        session.copy_slot(from, to, names, PROMOTE_TIMEOUT).await?;
    }
    Ok(())
}

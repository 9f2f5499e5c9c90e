//! Quorum recovery: continues the cluster with one member after the quorum is permanently lost.

use std::time::Duration;

use openraft::EntryPayload;
use pgha_core::command::Recover;
use pgha_core::{ClusterState, Command, Epoch, Lsn};

use super::RaftNode;
use crate::core::Core;
use crate::store::StoreError;
use crate::types::Peer;

/// The extent of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogExtent {
    /// Index of the last entry; 0 for none.
    pub last: u64,
    /// Index of the last one that is known to be committed; 0 for none.
    pub committed: u64,
}

/// Why the cluster was not recovered, or why the outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The log does not allow it; nothing was changed.
    #[error(transparent)]
    Refused(#[from] pgha_core::Refusal),
    /// Raft did not stop. Nothing was changed; the process has to exit.
    #[error("nothing was changed: {0}")]
    StillRunning(String),
    /// The store reported a failed write. The next start shows whether the recovery was written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The disk takes too long. The next start shows whether the recovery was written; the process
    /// has to exit.
    #[error(
        "timed out after {0:?}; the next start will show whether the quorum recovery succeeded"
    )]
    TimedOut(Duration),
}

impl RecoverError {
    /// Returns true if nothing was changed and the member keeps running.
    pub const fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_))
    }
}

impl RaftNode {
    /// Recovers from a permanent loss of the quorum: stops Raft here and durably makes this member
    /// the only voter of the cluster's next generation. A refusal changes nothing. After any other
    /// outcome the process must exit, and the next one starts in the generation that is on disk.
    /// `at` is the wall-clock time in RFC 3339; `reported` is the flushed WAL position that the
    /// last primary reported to this member.
    pub async fn recover(
        &self,
        by: String,
        at: String,
        reported: Option<Lsn>,
    ) -> Result<Recover, RecoverError> {
        let me = local_peer(&self.core);
        let store = &self.core.store;
        // Do a dry run, so that a refusal comes before Raft is stopped.
        let state = replay_whole_log(&self.core);
        let begin = |state: &ClusterState, adopted: Epoch| Recover {
            generation: state.generation.next(),
            epoch: state.epoch.max(adopted).next(),
            survivor: me.name.clone(),
            reported_flush: reported,
            at: at.clone(),
            by: by.clone(),
        };
        let tried = begin(&state, store.adopted_epoch());
        state.clone().apply(u64::MAX, &Command::Recover(tried))?;

        self.try_shutdown()
            .await
            .map_err(RecoverError::StillRunning)?;
        let state = replay_whole_log(&self.core);
        let begun = |adopted| begin(&state, adopted);
        Ok(store.recover(me.clone(), begun).await?)
    }

    /// The extent of this member's log, for the decision on a recovery.
    pub fn log_extent(&self) -> LogExtent {
        let store = &self.core.store;
        LogExtent {
            last: store.log_bounds().1.map_or(0, |last| last.index),
            committed: store.committed().map_or(0, |committed| committed.index),
        }
    }
}

/// Returns the state after applying the whole log. An entry not known to be committed may still
/// have been, and the members that would know are gone. An epoch or timeline that it assigned must
/// not be reused.
fn replay_whole_log(core: &Core) -> ClusterState {
    let view = core.state.borrow().clone();
    let mut state = ClusterState::clone(&view.state);
    let (_, last) = core.store.log_bounds();
    let first = view.applied.map_or(0, |applied| applied.index + 1);
    let end = last.map_or(0, |last| last.index);
    for entry in core.store.entries(first..=end) {
        if let EntryPayload::Normal(command) = &entry.payload {
            // The other members would have refused the same command, so the state stays as it is.
            let _ = state.apply(entry.log_id.index, command);
        }
    }
    state
}

/// This member, as recorded in its own log.
fn local_peer(core: &Core) -> Peer {
    let server = core.server_metrics();
    let known = server
        .membership_config
        .membership()
        .get_node(&core.my_id());
    let formed = || {
        let binding = core.store.binding()?;
        let mine = binding.members.iter();
        mine.filter(|member| member.raft_id == binding.raft_id)
            .map(Peer::from)
            .next()
    };
    known.cloned().or_else(formed).unwrap_or_default()
}

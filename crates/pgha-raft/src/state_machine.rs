//! The Raft state machine. It is held in memory, rebuilt at each start from the snapshot and the
//! log after it, and published after every change.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use pgha_core::{Applied, ClusterState, Epoch, RaftId};
use pgha_proto::v1;
use tokio::sync::watch;
use tokio_stream::{Stream, StreamExt as _};

use crate::encoding::{self, StateError};
use crate::store::{SnapshotFile, Store};
use crate::types::{
    Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, log_id_to_proto, voter_sets,
};

/// The replicated state after some entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StateView {
    /// The state itself. It grows with the cluster's age, so tasks share it.
    pub state: Arc<ClusterState>,
    /// The last entry that was applied to it; `None` before the first one.
    pub applied: Option<v1::LogId>,
    /// The membership entry that was applied last, which is committed.
    pub membership: Option<v1::LogId>,
    /// The voters of that membership: one set, or two during joint consensus.
    pub voters: Vec<BTreeSet<RaftId>>,
    /// The latest epoch before the membership entry, or the epoch of the snapshot that contains the
    /// entry.
    pub epoch_before_membership: Epoch,
}

impl StateView {
    /// Index of the last entry that was applied to the state; 0 before the first one.
    pub fn applied_index(&self) -> u64 {
        self.applied.map_or(0, |applied| applied.index)
    }
}

/// openraft's state machine. Snapshots (Raft paper, section 7) are built from a clone, so entries
/// applied meanwhile do not affect them.
#[derive(Clone)]
pub(crate) struct StateMachine {
    store: Store,
    state: ClusterState,
    applied: Option<LogId>,
    membership: StoredMembership,
    epoch_before_membership: Epoch,
    view: watch::Sender<Arc<StateView>>,
}

impl StateMachine {
    /// Restores the state from the snapshot file; openraft then applies the remaining log.
    pub(crate) fn restore(
        store: Store,
    ) -> Result<(Self, watch::Receiver<Arc<StateView>>), StateError> {
        let (view, receiver) = watch::channel(Arc::default());
        let mut machine = Self {
            state: ClusterState::default(),
            applied: None,
            membership: StoredMembership::default(),
            epoch_before_membership: Epoch::NONE,
            view,
            store,
        };
        if let Some(snapshot) = machine.store.snapshot() {
            machine.replace(&snapshot.meta, &snapshot.state)?;
        }
        Ok((machine, receiver))
    }

    fn replace(&mut self, meta: &SnapshotMeta, state: &[u8]) -> Result<(), StateError> {
        self.state = encoding::decode(state)?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.epoch_before_membership = self.state.epoch;
        self.publish();
        Ok(())
    }

    fn apply_one(&mut self, entry: Entry) -> Applied {
        self.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => Ok(()),
            EntryPayload::Normal(command) => self.state.apply(entry.log_id.index, &command),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                self.epoch_before_membership = self.state.epoch;
                Ok(())
            }
        }
    }

    fn publish(&self) {
        self.view.send_replace(Arc::new(StateView {
            state: Arc::new(self.state.clone()),
            applied: self.applied.as_ref().map(log_id_to_proto),
            membership: self.membership.log_id().as_ref().map(log_id_to_proto),
            voters: voter_sets(self.membership.membership()),
            epoch_before_membership: self.epoch_before_membership,
        }));
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut replies = Vec::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            let outcome = self.apply_one(entry);
            replies.extend(responder.map(|it| (it, outcome)));
        }
        // A proposer must find its command in the published state.
        self.publish();
        for (responder, outcome) in replies {
            responder.send(outcome);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, state: Vec<u8>) -> io::Result<()> {
        // Decode the snapshot before it replaces the current one, to reject snapshots from a newer
        // version.
        encoding::decode(&state).map_err(io::Error::other)?;
        let meta = meta.clone();
        let file = self
            .store
            .save_snapshot(SnapshotFile { meta, state })
            .await?;
        self.replace(&file.meta, &file.state)
            .map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.store.snapshot().map(|file| to_snapshot(&file)))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let state = encoding::encode(&self.state).map_err(io::Error::other)?;
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        };
        let file = self
            .store
            .save_snapshot(SnapshotFile { meta, state })
            .await?;
        Ok(to_snapshot(&file))
    }
}

/// Converts a snapshot file to openraft's type.
fn to_snapshot(file: &SnapshotFile) -> Snapshot {
    Snapshot {
        meta: file.meta.clone(),
        snapshot: file.state.clone(),
    }
}

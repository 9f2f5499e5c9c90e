//! Implements openraft's storage traits for the store.

use std::fmt::Debug;
use std::ops::{Bound, RangeBounds, RangeInclusive};

use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::{AnyError, OptionalSend, RaftLogReader, StorageIOError};

use super::Store;
use crate::types::{Entry, LogId, StorageError, TypeConfig, Vote};

impl RaftLogReader<TypeConfig> for Store {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
        Ok(inclusive(&range).map_or_else(Vec::new, |indexes| self.entries(indexes)))
    }
}

impl RaftLogStorage<TypeConfig> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let (last_purged_log_id, last_log_id) = self.log_bounds();
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        if vote.committed && self.vote().is_some_and(|it| it.leader_id == vote.leader_id) {
            self.save_elected(*vote);
            return Ok(());
        }
        Self::save_vote(self, *vote)
            .await
            .map_err(|error| StorageIOError::write_vote(AnyError::new(&error)).into())
    }

    /// openraft resumes leadership immediately if the stored vote shows that this member was the
    /// last leader. With a stale store it would then write new entries under log ids that other
    /// members already have. So return the vote as uncommitted, which forces a new election.
    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        let me = self.binding().map(|binding| binding.raft_id.0);
        Ok(self.vote().map(|vote| Vote {
            committed: vote.committed && Some(vote.leader_id.node_id) != me,
            ..vote
        }))
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        Self::save_committed(self, committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        Ok(self.committed())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        Self::append(
            self,
            entries.into_iter().collect(),
            Box::new(|outcome| callback.log_io_completed(outcome.map_err(Into::into))),
        );
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        Self::truncate(self, log_id.index)
            .await
            .map_err(|error| StorageIOError::write_logs(AnyError::new(&error)).into())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        Self::purge(self, log_id)
            .await
            .map_err(|error| StorageIOError::write_logs(AnyError::new(&error)).into())
    }
}

fn inclusive(range: &impl RangeBounds<u64>) -> Option<RangeInclusive<u64>> {
    let first = match range.start_bound() {
        Bound::Included(&first) => first,
        Bound::Excluded(&before) => before.checked_add(1)?,
        Bound::Unbounded => 0,
    };
    let last = match range.end_bound() {
        Bound::Included(&last) => last,
        Bound::Excluded(&behind) => behind.checked_sub(1)?,
        Bound::Unbounded => u64::MAX,
    };
    (first <= last).then_some(first..=last)
}

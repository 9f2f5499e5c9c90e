//! Implements openraft's storage traits for the store.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{LogIdOptionExt as _, OptionalSend, RaftLogReader};
use tokio::sync::oneshot;

use super::Store;
use crate::types::{Entry, LogId, TypeConfig, Vote};

impl RaftLogReader<TypeConfig> for Store {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        Ok(inclusive(&range).map_or_else(Vec::new, |indexes| self.entries(indexes)))
    }

    /// openraft campaigns at once if the stored vote shows that this member was the last leader,
    /// although its store may be stale. So return the vote as uncommitted.
    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let me = self.binding().map(|binding| binding.raft_id.0);
        Ok(self.vote().map(|vote| Vote {
            committed: vote.committed && Some(vote.leader_id.node_id) != me,
            ..vote
        }))
    }
}

impl RaftLogStorage<TypeConfig> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (last_purged_log_id, last_log_id) = self.log_bounds();
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        if vote.committed && self.vote().is_some_and(|it| it.leader_id == vote.leader_id) {
            self.save_elected(*vote);
            return Ok(());
        }
        Self::save_vote(self, *vote).await.map_err(io::Error::other)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        Self::save_committed(self, committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.committed())
    }

    /// Blocks openraft until the entries are durable. A leader whose disk hangs then sends no
    /// heartbeats, and is replaced.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (done, written) = oneshot::channel();
        let done = Box::new(|outcome| drop(done.send(outcome)));
        Self::append(self, entries.into_iter().collect(), done);
        written.await.map_err(io::Error::other)??;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let truncated = self.truncate(last.next_index()).await;
        truncated.map_err(io::Error::other)
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        Self::purge(self, log_id).await.map_err(io::Error::other)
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

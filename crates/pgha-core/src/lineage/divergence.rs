//! The WAL that a member has and the cluster's timeline history lacks.

use serde::{Deserialize, Serialize};

use super::{Lineage, Position, Verdict, end_on};
use crate::{Lsn, TimelineId};

/// A stretch of WAL on one timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalRange {
    /// The timeline.
    pub timeline: TimelineId,
    /// Its first record.
    pub from: Lsn,
    /// The end of its last record.
    pub to: Lsn,
}

impl Lineage {
    /// What a rewind or re-clone drops from data at `position`, oldest first. Unlike
    /// [`Self::discarded_wal`], this includes timelines that the cluster never assigned.
    pub fn diverged_wal(&self, position: &Position) -> Vec<WalRange> {
        let path = self.path_to(self.head).unwrap_or_default();
        if self.check(position, self.head) == Verdict::OnHistory {
            return Vec::new();
        }
        let mut own = position.left.clone();
        if own.is_empty() {
            let assigned = self.path_to(position.timeline).into_iter().flatten();
            own.extend(assigned.filter_map(|(timeline, end)| Some((timeline, end?))));
        }
        own.insert(position.timeline, position.end);
        let (mut ranges, mut began) = (Vec::new(), Lsn::ZERO);
        for (&timeline, &to) in own.range(self.root.min(position.timeline)..) {
            let is_same = self.forks.get(&timeline).is_none_or(|fork| {
                match position.fork_ids.get(&timeline) {
                    Some(id) => *id == fork.fork_id,
                    None => timeline != position.timeline || fork.fork_id.as_str().is_empty(),
                }
            });
            let shared = end_on(&path, timeline).filter(|_| is_same && ranges.is_empty());
            let from = shared.map_or(began, |end| end.unwrap_or(to));
            if from < to {
                ranges.push(WalRange { timeline, from, to });
            }
            began = to;
        }
        ranges
    }
}

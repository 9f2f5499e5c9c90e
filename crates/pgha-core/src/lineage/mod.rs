//! Whether a data directory is on the cluster's line, and what it gives up to come back there.
//!
//! PostgreSQL alone does not show it: two promotions from one point give the same timeline number and byte-identical
//! history files, and a replica of one streams from the other where record boundaries agree. So pgha assigns the
//! timelines, each promotion stores a fork id of its own in the database, and both are compared before a receiver
//! attaches (P7).

mod judge;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::journal::LostRange;
use crate::{Epoch, ForkId, Lsn, MemberName, TimelineId};

pub use judge::{Position, Verdict};

/// One assigned timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The epoch whose promotion it was assigned for.
    pub epoch: Epoch,
    /// The member that it was assigned to. It is never assigned to another.
    #[serde(default)]
    pub node: Option<MemberName>,
    /// The timeline that it leaves.
    pub parent: TimelineId,
    /// Where it leaves its parent: what the candidate reported, then what its history file says.
    pub fork_lsn: Lsn,
    /// Stored in the promoted PostgreSQL by its first transaction.
    pub fork_id: ForkId,
    /// End of the record that stored it; absent until the gate opened.
    pub fork_row_lsn: Option<Lsn>,
}

/// Every timeline ever assigned, and the one that is the cluster's line.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lineage {
    /// The root timeline: of `initdb`, or of an adopted directory.
    pub root: TimelineId,
    /// The timeline whose primary opened last: the end of the line.
    pub head: TimelineId,
    /// Assigned timelines. The root has no entry.
    pub forks: BTreeMap<TimelineId, Fork>,
    /// The highest number ever assigned or seen.
    pub highest: TimelineId,
}

impl Lineage {
    /// A line with its root only.
    pub const fn new(root: TimelineId) -> Self {
        Self {
            root,
            head: root,
            forks: BTreeMap::new(),
            highest: root,
        }
    }

    /// The timelines from the root to `timeline`, root first, each with where it ends (none for
    /// `timeline` itself). `None` where `timeline` was never assigned.
    pub fn path_to(&self, timeline: TimelineId) -> Option<Vec<(TimelineId, Option<Lsn>)>> {
        let mut path = vec![(timeline, None)];
        let mut at = timeline;
        while at != self.root {
            let fork = self.forks.get(&at)?;
            // Numbers grow along a line; anything else would loop.
            if fork.parent >= at {
                return None;
            }
            path.push((fork.parent, Some(fork.fork_lsn)));
            at = fork.parent;
        }
        path.reverse();
        Some(path)
    }

    /// The next timeline to assign: one more than any that was assigned, or seen on a member, which may have been
    /// promoted by hand.
    pub fn next(&self, seen: impl IntoIterator<Item = TimelineId>) -> TimelineId {
        seen.into_iter().fold(self.highest, TimelineId::max).next()
    }
}

impl Lineage {
    /// The WAL that a position has beyond the line that ends in `target`, and the epoch with which the line left it.
    /// The member reports both before it gives that WAL up.
    pub fn given_up(&self, position: &Position, target: TimelineId) -> Option<(Epoch, LostRange)> {
        let at = match self.judge(position, target) {
            Verdict::OnLine => return None,
            Verdict::Diverged { at } if self.path_to(position.timeline).is_some() => at,
            Verdict::Diverged { .. } | Verdict::Impostor { .. } => {
                let (before, is_exact) = self.before(position)?;
                let (epoch, range) = self.given_up(&before, target)?;
                let is_final = range.is_final && is_exact;
                return Some((epoch, LostRange { is_final, ..range }));
            }
        };
        let path = self.path_to(target)?;
        let own = self.path_to(position.timeline)?;
        let on_path = |timeline: &TimelineId| path.iter().any(|(t, _)| t == timeline);
        let common = own.iter().rev().map(|(t, _)| *t).find(on_path)?;
        // An operator may have gone back to a line that was left before this timeline began. The epoch that left it
        // then did not give up this WAL.
        let began = self.forks.get(&position.timeline).map(|fork| fork.epoch);
        let forks = path.iter().filter(|(timeline, _)| *timeline > common);
        let mut epochs = forks.filter_map(|(timeline, _)| Some(self.forks.get(timeline)?.epoch));
        let epoch = epochs.find(|epoch| began.is_none_or(|began| *epoch > began))?;
        let range = LostRange {
            from: at,
            to: position.end,
            is_final: true,
        };
        (range.bytes() > 0).then_some((epoch, range))
    }

    /// The position before a promotion that cannot prove itself. It was made by hand, perhaps to the very number that
    /// was assigned to another member meanwhile, or the member died before the row with the fork id was stored. The
    /// member was no primary there, and what it had as one is on the parent timeline. Only its own history file says
    /// where it left that. If the file does not, or ends before a timeline whose row is in the data, as half a file
    /// does, the member may have left anywhere until its end: report too much rather than nothing.
    fn before(&self, position: &Position) -> Option<(Position, bool)> {
        let proven = self.proven_before(position);
        let mut left = position.left.clone();
        let known = left.pop_last().filter(|(parent, _)| *parent >= proven);
        let (timeline, end) = known.unwrap_or((proven, position.end));
        let mut fork_ids = position.fork_ids.clone();
        fork_ids.split_off(&position.timeline);
        let before = Position {
            timeline,
            end,
            fork_ids,
            left,
        };
        (timeline < position.timeline).then_some((before, known.is_some()))
    }

    /// The last assigned timeline before its own whose row a position has. A member that served writes on a timeline
    /// has its row.
    fn proven_before(&self, position: &Position) -> TimelineId {
        let earlier = position.fork_ids.range(..position.timeline).rev();
        let committed = |timeline| Some(&self.forks.get(timeline)?.fork_id);
        let mut proven = earlier.filter(|(timeline, id)| committed(*timeline) == Some(*id));
        proven.next().map_or(self.root, |(timeline, _)| *timeline)
    }
}

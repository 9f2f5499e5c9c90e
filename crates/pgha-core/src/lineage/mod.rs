//! Timeline divergence: whether a data directory is on the cluster's history, and what it must
//! discard to rejoin it.
//!
//! PostgreSQL alone does not show it: two promotions from one point give the same timeline number
//! and byte-identical history files, and a replica of one streams from the other where record
//! boundaries agree. So pgha assigns the timelines, each promotion stores a fork id of its own in
//! the database, and both are compared before a receiver attaches (P7).

mod check;
mod divergence;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::journal::LostRange;
use crate::{Epoch, ForkId, Lsn, MemberName, TimelineId};

pub use check::{Position, Verdict};
pub use divergence::WalRange;

/// The most timelines that a cluster is supported with. Each leaves a replication origin, of which
/// PostgreSQL allows 65,534, and a history file that lists all earlier ones.
pub const TIMELINES_MAX: usize = 10_000;

/// What a timeline's history file adds to that of its parent, the timeline before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryEnd {
    /// The timeline.
    pub timeline: TimelineId,
    /// The CRC-32 of the parent's file.
    pub prefix: u32,
    /// The added text.
    pub text: String,
}

/// One assigned timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The epoch whose promotion it was assigned for.
    pub epoch: Epoch,
    /// The member that it was assigned to. It is never assigned to another.
    #[serde(default)]
    pub node: Option<MemberName>,
    /// The timeline that it forks from.
    pub parent: TimelineId,
    /// The fork point: first as the candidate reported it, later from its history file.
    pub fork_lsn: Lsn,
    /// Stored in the promoted PostgreSQL by its first transaction.
    pub fork_id: ForkId,
    /// End of the record that stored the fork id. Absent until the gate has opened.
    pub fork_row_lsn: Option<Lsn>,
}

impl Fork {
    /// Whether `position` has this timeline's switch point, and ends before its fork row.
    pub fn ends_before_row(&self, position: &Position) -> bool {
        position.left.last_key_value() == Some((&self.parent, &self.fork_lsn))
            && self.fork_row_lsn.is_none_or(|row| position.end < row)
    }
}

/// Every timeline ever assigned, and the head of the cluster's history.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lineage {
    /// The root timeline: of `initdb`, or of an adopted directory.
    pub root: TimelineId,
    /// The timeline whose primary opened last.
    pub head: TimelineId,
    /// Assigned timelines. The root has no entry.
    pub forks: BTreeMap<TimelineId, Fork>,
    /// The highest number ever assigned or seen.
    pub highest: TimelineId,
}

impl Lineage {
    /// A history with only its root timeline.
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
        // Timeline ids grow along a history, so one pass finds all ancestors.
        let mut earlier = self.forks.range(..=timeline).rev();
        while at != self.root {
            let (_, fork) = earlier.find(|(it, _)| **it == at)?;
            path.push((fork.parent, Some(fork.fork_lsn)));
            at = fork.parent;
        }
        path.reverse();
        Some(path)
    }

    /// Builds a position on the cluster's own timeline with this id.
    pub fn position_at(&self, timeline: TimelineId, end: Lsn) -> Position {
        let path = self.path_to(timeline).unwrap_or_default();
        let fork_id = |t| Some((t, self.forks.get(&t)?.fork_id.clone()));
        Position {
            timeline,
            end,
            fork_ids: path.iter().filter_map(|(t, _)| fork_id(*t)).collect(),
            left: BTreeMap::new(),
        }
    }

    /// The next timeline to assign: one more than any that was assigned, or seen on a member, which
    /// may have been promoted manually.
    pub fn next_timeline(&self, seen: impl IntoIterator<Item = TimelineId>) -> TimelineId {
        seen.into_iter().fold(self.highest, TimelineId::max).next()
    }
}

impl Lineage {
    /// The WAL that a position has beyond the history ending in `target`, and the epoch in which
    /// that history diverged from it. The member reports both before it discards the WAL.
    pub fn discarded_wal(
        &self,
        position: &Position,
        target: TimelineId,
    ) -> Option<(Epoch, LostRange)> {
        let at = match self.check(position, target) {
            Verdict::OnHistory => return None,
            Verdict::Diverged { at } if self.path_to(position.timeline).is_some() => at,
            Verdict::Diverged { .. } | Verdict::Impostor { .. } => {
                let (before, is_exact) = self.position_before_promotion(position)?;
                let (epoch, range) = self.discarded_wal(&before, target)?;
                let is_final = range.is_final && is_exact;
                return Some((epoch, LostRange { is_final, ..range }));
            }
        };
        let path = self.path_to(target)?;
        let own = self.path_to(position.timeline)?;
        let on_path = |timeline: &TimelineId| end_on(&path, *timeline).is_some();
        let common = own.iter().rev().map(|(t, _)| *t).find(on_path)?;
        // An operator may have returned to a history that was abandoned before this timeline began.
        // The epoch that forked then did not lose this WAL.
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

    /// The position before an unproven promotion: a manual one, perhaps to a timeline id since
    /// assigned to another member, or one that crashed before its fork id was stored. The member
    /// never served there, so its writes as primary are on the parent timeline. Only its own
    /// history file has the fork point. If that is missing, or the file is truncated before a
    /// timeline whose row is in the data, the fork may be anywhere up to the end of WAL, so the
    /// loss is overestimated rather than omitted.
    fn position_before_promotion(&self, position: &Position) -> Option<(Position, bool)> {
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

    /// The last assigned timeline before the position's own whose fork row it has. A member that
    /// served writes on a timeline has that row.
    fn proven_before(&self, position: &Position) -> TimelineId {
        let earlier = position.fork_ids.range(..position.timeline).rev();
        let committed = |timeline| Some(&self.forks.get(timeline)?.fork_id);
        let mut proven = earlier.filter(|(timeline, id)| committed(*timeline) == Some(*id));
        proven.next().map_or(self.root, |(timeline, _)| *timeline)
    }
}

/// Where `timeline` ends on a path from [`Lineage::path_to`], if it is on that path.
fn end_on(path: &[(TimelineId, Option<Lsn>)], timeline: TimelineId) -> Option<&Option<Lsn>> {
    let index = path.binary_search_by_key(&timeline, |(it, _)| *it).ok()?;
    Some(&path[index].1)
}

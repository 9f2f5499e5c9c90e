//! Compares a position with the cluster's timeline history.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::{Lineage, end_on};
use crate::{ForkId, Lsn, TimelineId};

/// What a data directory holds, as PostgreSQL shows it once it has replayed all its WAL.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Position {
    /// The timeline of its last record.
    pub timeline: TimelineId,
    /// End of its WAL.
    pub end: Lsn,
    /// Fork ids found in the database, and that of a timeline whose beginning was streamed from a
    /// verified server.
    #[serde(deserialize_with = "by_timeline")]
    pub fork_ids: BTreeMap<TimelineId, ForkId>,
    /// The switch point of each earlier timeline, from its own history file. Empty if there is none
    /// or the file is corrupt, and in the reports of other members, because only the member itself
    /// reports what it discards.
    #[serde(skip)]
    pub left: BTreeMap<TimelineId, Lsn>,
}

/// JSON keys are strings, which serde does not convert to numbers in a value that it has buffered.
fn by_timeline<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<TimelineId, ForkId>, D::Error> {
    let ids = BTreeMap::<String, ForkId>::deserialize(from)?.into_iter();
    ids.map(|(key, id)| Ok((TimelineId(key.parse().map_err(D::Error::custom)?), id)))
        .collect()
}

/// The verdict on a position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// On the target's history, so it may follow or be promoted.
    OnHistory,
    /// Diverged at this point, and can be rewound to it.
    Diverged {
        /// The last common position.
        at: Lsn,
    },
    /// It claims an assigned timeline and cannot prove it. Only a clone helps: `pg_rewind` compares
    /// timeline numbers, and would find nothing to rewind.
    Impostor {
        /// What did not match.
        why: String,
    },
}

impl Lineage {
    /// Checks a position against the history that ends in `target`.
    pub fn check(&self, position: &Position, target: TimelineId) -> Verdict {
        if let Some(why) = self.fork_id_mismatch(position) {
            return Verdict::Impostor { why };
        }
        let Some(path) = self.path_to(target) else {
            return Verdict::Impostor {
                why: format!("timeline {target} was never assigned"),
            };
        };
        if let Some(end) = end_on(&path, position.timeline) {
            return match end {
                Some(end) if position.end > *end => Verdict::Diverged { at: *end },
                Some(_) | None => Verdict::OnHistory,
            };
        }
        Verdict::Diverged {
            at: self.last_common(position.timeline, &path),
        }
    }

    /// Like [`Self::check`], for data that is about to follow the primary of `target`. An unproven
    /// timeline that is not in the target's history needs no proof: `pg_rewind` discards all of it,
    /// so only the timelines before it must match.
    pub fn check_follower(&self, position: &Position, target: TimelineId) -> Verdict {
        let verdict = self.check(position, target);
        let is_discarded = self
            .path_to(target)
            .is_some_and(|path| path.iter().all(|(it, _)| *it != position.timeline));
        if !is_discarded || !matches!(verdict, Verdict::Impostor { .. }) {
            return verdict;
        }
        match self.position_before_promotion(position) {
            Some((before, true)) if self.path_to(before.timeline).is_some() => {
                match self.check_follower(&before, target) {
                    Verdict::OnHistory => Verdict::Diverged { at: before.end },
                    other => other,
                }
            }
            Some(_) | None => verdict,
        }
    }

    /// Checks whether a replica at `position` may be promoted: it must be on the head's history, or
    /// on a timeline assigned after the head opened. Such a timeline was a committed decision. It
    /// may have forked from an ancestor of the head, if no member had more, and may have served
    /// although the log does not record it.
    pub fn check_promotable(&self, position: &Position) -> Verdict {
        let newer = position.timeline > self.head && self.forks.contains_key(&position.timeline);
        let target = if newer { position.timeline } else { self.head };
        self.check(position, target)
    }

    /// Whether the position's only defect is the missing fork row of its last timeline, which is
    /// not known to have opened. This is the state of a member that was promoted and crashed before
    /// the row was stored.
    pub fn lacks_only_own_row(&self, position: &Position) -> bool {
        let Some(fork) = self.forks.get(&position.timeline) else {
            return false;
        };
        let mut with_row = position.clone();
        let missing = with_row
            .fork_ids
            .insert(position.timeline, fork.fork_id.clone())
            .is_none();
        missing
            && fork.fork_row_lsn.is_none()
            && matches!(self.check_promotable(&with_row), Verdict::OnHistory)
    }

    /// Why a position cannot prove its timelines, if so. An ancestor that is not known to have
    /// opened may never have got its row, and another may have been left before its row. A timeline
    /// that grew out of either has a row of its own.
    fn fork_id_mismatch(&self, position: &Position) -> Option<String> {
        let path = self.path_to(position.timeline)?;
        path.iter()
            .filter_map(|(timeline, left)| Some((timeline, left, self.forks.get(timeline)?)))
            .filter(|(timeline, left, fork)| {
                left.is_none_or(|left| fork.fork_row_lsn.is_some_and(|row| row <= left))
                    || position.fork_ids.contains_key(timeline)
            })
            .find_map(
                |(timeline, _, fork)| match position.fork_ids.get(timeline) {
                    Some(found) if *found == fork.fork_id => None,
                    // The timeline of a plain server that the cluster followed.
                    None if fork.fork_id.as_str().is_empty() => None,
                    Some(found) => Some(format!(
                        "timeline {timeline} has fork id {found}, but the cluster recorded {}",
                        fork.fork_id
                    )),
                    None => Some(format!(
                        "timeline {timeline} is missing fork id {}",
                        fork.fork_id
                    )),
                },
            )
    }

    /// How much of the history ending in `timeline` a position has: its end, or the point of
    /// divergence.
    pub fn shared_lsn(&self, position: &Position, timeline: TimelineId) -> Lsn {
        let paths = self.path_to(timeline).zip(self.path_to(position.timeline));
        let parted = paths.and_then(|(path, own)| {
            own.iter().rev().find_map(|(candidate, left)| {
                let ours = end_on(&path, *candidate)?;
                Some(left.iter().chain(ours).copied().min())
            })
        });
        let parted = parted.flatten();
        parted.map_or(position.end, |parted| parted.min(position.end))
    }

    fn last_common(&self, timeline: TimelineId, path: &[(TimelineId, Option<Lsn>)]) -> Lsn {
        let Some(own) = self.path_to(timeline) else {
            // The timeline comes from a manual promotion. Its fork point is in its own history
            // file, which `pg_rewind` reads.
            return Lsn::ZERO;
        };
        own.iter()
            .rev()
            .find_map(|(candidate, left)| {
                let ours = end_on(path, *candidate)?;
                Some(match (left, ours) {
                    (Some(left), Some(ours)) => *left.min(ours),
                    (Some(one), None) | (None, Some(one)) => *one,
                    (None, None) => Lsn::ZERO,
                })
            })
            .unwrap_or(Lsn::ZERO)
    }
}

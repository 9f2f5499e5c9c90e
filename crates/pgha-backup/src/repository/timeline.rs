//! A timeline and its ancestors.
//!
//! A failover or restore forks a new timeline from an earlier point. Anything that the repository
//! has of the old timeline beyond that point is unusable, however recent: PostgreSQL refuses to
//! recover a backup taken there.

use std::collections::BTreeSet;

use pgha_core::{Lsn, TimelineId};
use pgha_data::segment_name;
use pgha_data::timeline::Ancestor;
use pgha_pgbackrest::Backup;

#[derive(Clone, Debug)]
pub(crate) struct TimelineHistory {
    pub(crate) timeline: TimelineId,
    ancestors: Vec<Ancestor>,
    /// The repository has another history under the numbers of earlier timelines.
    first: TimelineId,
}

impl TimelineHistory {
    pub(crate) const fn new(timeline: TimelineId, ancestors: Vec<Ancestor>) -> Self {
        Self {
            timeline,
            ancestors,
            first: TimelineId(0),
        }
    }

    /// Leaves out the backups of other histories. `starts` has the first timeline of each history.
    pub(crate) fn separated(self, starts: &BTreeSet<TimelineId>) -> Self {
        let first = starts
            .range(..=self.timeline)
            .next_back()
            .copied()
            .unwrap_or_default();
        Self { first, ..self }
    }

    /// Where the history leaves an ancestor.
    pub(crate) fn end_of(&self, timeline: TimelineId) -> Option<Lsn> {
        Some(
            self.ancestors
                .iter()
                .find(|it| it.timeline == timeline)?
                .switch,
        )
    }

    /// The file that has all of this history's WAL in a segment.
    pub(crate) fn segment_name(&self, number: u64, bytes: u64) -> String {
        segment_name(
            self.timeline_at(Lsn((number + 1) * bytes)),
            Lsn(number * bytes),
            bytes,
        )
    }

    /// The timeline of data replayed up to `end`. PostgreSQL itself reports the timeline of its
    /// last checkpoint.
    pub(crate) fn timeline_at(&self, end: Lsn) -> TimelineId {
        let left = self
            .ancestors
            .iter()
            .find(|ancestor| end <= ancestor.switch);
        left.map_or(self.timeline, |ancestor| ancestor.timeline)
    }

    /// The timelines that have WAL between two positions, newest first.
    pub(crate) fn timelines_between(&self, begin: Lsn, end: Lsn) -> Vec<TimelineId> {
        let mut found = Vec::new();
        let mut began = Lsn::default();
        let last = (self.timeline, Lsn(u64::MAX));
        let former = self.ancestors.iter();
        let each = former.map(|ancestor| (ancestor.timeline, ancestor.switch));
        for (timeline, left) in each.chain([last]) {
            if began < end && begin <= left {
                found.push(timeline);
            }
            began = left;
        }
        found.reverse();
        found
    }

    /// Whether recovery can reach this timeline from the backup.
    pub(crate) fn contains_backup(&self, backup: &Backup) -> bool {
        let left = |ancestor: &Ancestor| {
            ancestor.timeline == backup.timeline && backup.end <= ancestor.switch
        };
        backup.timeline >= self.first
            && (backup.timeline == self.timeline || self.ancestors.iter().any(left))
    }
}

//! A timeline and its ancestors.
//!
//! A failover or restore forks a new timeline from an earlier point. Anything that the repository
//! has of the old timeline beyond that point is unusable, however recent: PostgreSQL refuses to
//! recover a backup taken there.

use pgha_core::{Lsn, TimelineId};
use pgha_data::segment_name;
use pgha_data::timeline::Ancestor;
use pgha_pgbackrest::Backup;
use pgha_pgbackrest::archive::RENAMED;

use crate::repository::owner_file::OwnerRecord;

/// The timeline with which the name of a segment or a directory begins.
pub(crate) fn timeline_in(name: &str) -> Option<TimelineId> {
    u32::from_str_radix(name.get(..8)?, 16).ok().map(TimelineId)
}

#[derive(Clone, Debug)]
pub(crate) struct TimelineHistory {
    pub(crate) timeline: TimelineId,
    ancestors: Vec<Ancestor>,
    foreign: Vec<ForeignWal>,
}

/// The names between two bounds, under which the repository has another history's segments.
#[derive(Clone, Debug)]
struct ForeignWal {
    after: String,
    before: String,
    /// What this history's segments have after their names, if they were archived.
    suffix: Option<String>,
}

impl TimelineHistory {
    pub(crate) const fn new(timeline: TimelineId, ancestors: Vec<Ancestor>) -> Self {
        Self {
            timeline,
            ancestors,
            foreign: Vec::new(),
        }
    }

    /// Leaves out the WAL and the backups of other histories.
    pub(crate) fn separated(mut self, owner: &OwnerRecord) -> Self {
        let mut limit = self.timeline;
        for start in owner.starts.iter().rev() {
            if *start > limit {
                continue;
            }
            let branch = owner.branches.get(start);
            // The name comes from the repository, and goes into a shell command.
            let branch = branch.filter(|it| it.shared.bytes().all(|it| it.is_ascii_hexdigit()));
            let after = branch.map(|it| it.shared.clone()).unwrap_or_default();
            limit = timeline_in(&after).unwrap_or_default();
            let before = format!("{:08X}", start.0);
            // A restore may have forked from either history in between.
            let is_own = branch.is_some_and(|it| {
                it.timeline == self.timeline || self.end_of(it.timeline).is_some()
            });
            let suffix = is_own.then(|| format!("{RENAMED}{before}"));
            self.foreign.push(ForeignWal {
                after,
                before,
                suffix,
            });
        }
        self
    }

    /// The name of one of this history's segments in the repository. `None` if it cannot be there.
    pub(crate) fn stored_name(&self, segment: &str) -> Option<String> {
        let covers = |it: &&ForeignWal| *it.after < *segment && *segment < *it.before;
        match self.foreign.iter().find(covers) {
            Some(foreign) => Some(format!("{segment}{}", foreign.suffix.as_ref()?)),
            None => Some(segment.to_owned()),
        }
    }

    /// [`Self::stored_name`] for a `restore_command`: shell code that changes the variable `f`.
    pub(crate) fn stored_name_script(&self) -> String {
        let case = |ForeignWal {
                        after,
                        before,
                        suffix,
                    }: &ForeignWal| {
            let suffix = suffix.as_deref().unwrap_or(".none");
            format!("[ %f '>' '{after}' -a %f '<' {before} ] && f=%f{suffix}; ")
        };
        self.foreign.iter().map(case).collect()
    }

    /// Where the last timeline begins.
    pub(crate) fn last_fork(&self) -> Lsn {
        self.ancestors
            .last()
            .map(|it| it.switch)
            .unwrap_or_default()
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
        self.stored_name(&backup.last_wal_file).as_ref() == Some(&backup.last_wal_file)
            && (backup.timeline == self.timeline || self.ancestors.iter().any(left))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::repository::owner_file::Branch;

    fn name(timeline: u32, number: u32) -> String {
        format!("{timeline:08X}00000000{number:08X}")
    }

    /// The suffix of each segment in the repository, according to both pgha and the shell.
    fn suffixes(timelines: &[u32], owner: &OwnerRecord, segments: &[(u32, u32)]) -> Vec<String> {
        let (own, earlier) = timelines.split_last().unwrap();
        let ancestor = |it: &u32| Ancestor {
            timeline: TimelineId(*it),
            switch: Lsn(1),
        };
        let history =
            TimelineHistory::new(TimelineId(*own), earlier.iter().map(ancestor).collect())
                .separated(owner);
        let suffix = |(timeline, number): &(u32, u32)| {
            let name = name(*timeline, *number);
            let stored = history
                .stored_name(&name)
                .unwrap_or_else(|| format!("{name}.none"));
            let script = format!("f=%f; {}printf $f", history.stored_name_script());
            let shell = Command::new("sh")
                .args(["-c", &script.replace("%f", &name)])
                .output();
            assert_eq!(shell.unwrap().stdout, stored.as_bytes());
            stored.replace(&name, "")
        };
        segments.iter().map(suffix).collect()
    }

    #[test]
    fn a_history_uses_only_its_own_wal_after_a_revert() {
        let branch = |start, shared| {
            let timeline = TimelineId(start);
            (
                timeline,
                Branch {
                    shared,
                    shared_at: 0,
                    timeline,
                },
            )
        };
        let mut owner = OwnerRecord {
            starts: [5, 7, 9].map(TimelineId).into(),
            branches: [
                branch(5, name(1, 4)),
                branch(7, name(1, 2)),
                branch(9, name(5, 8)),
            ]
            .into(),
            ..OwnerRecord::default()
        };
        let (five, seven, nine) = (".pgha-00000005", ".pgha-00000007", ".pgha-00000009");
        let early = [(1, 2), (1, 4), (1, 5), (2, 6)];
        assert_eq!(suffixes(&[1, 2], &owner, &early), ["", "", "", ""]);
        assert_eq!(suffixes(&[1, 2, 5], &owner, &early), ["", "", five, five]);
        assert_eq!(
            suffixes(&[1, 2, 7], &owner, &early),
            ["", seven, seven, seven]
        );
        let late = [(1, 4), (1, 5), (5, 8), (5, 9), (9, 9)];
        assert_eq!(
            suffixes(&[1, 5, 9], &owner, &late),
            ["", five, "", nine, ""]
        );
        // A restore to a time in between, and a start that release 0.5.0 recorded.
        assert_eq!(suffixes(&[1, 6], &owner, &early[1..3]), ["", ".none"]);
        owner.branches.clear();
        assert_eq!(suffixes(&[1, 5], &owner, &[(1, 2), (5, 6)]), [".none", ""]);
    }
}

//! Selects the backup that a restore starts from, and the timeline history that it follows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use pgha_core::{Lsn, TimelineId};
use pgha_data::timeline::{history_name, parse_history, timeline_of};
use pgha_pgbackrest::{Backup, Pgbackrest, Target};

use crate::repository::archive::{Archive, Listing};
use crate::repository::damage::Damage;
use crate::repository::owner_file::{FILE, OwnerRecord};
use crate::repository::timeline::TimelineHistory;
use crate::time;

const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(60);
/// How many of the highest timelines are searched for the most recent WAL.
const RECENT_TIMELINES: usize = 8;
/// A former primary may finish archiving a file this long after a failover.
const LATE_PUSH_SECONDS: i64 = 5;

/// Extra free space needed for WAL during replay.
const WAL_HEADROOM_BYTES: u64 = 1 << 30;

/// The backup to restore, and the timeline history to replay from it.
#[derive(Clone, Debug)]
pub(crate) struct RestoreStart {
    pub(crate) archive: Archive,
    pub(crate) backup: Backup,
    /// The other backups from which the target could be reached, newest first.
    older: Vec<Backup>,
    pub(crate) history: TimelineHistory,
    /// The highest timeline in the repository. A new timeline has to be higher.
    pub(crate) highest: TimelineId,
    /// The end of the oldest backup in this history.
    pub(crate) oldest_backup_end: Lsn,
    /// The newest archived WAL file of the history's last timeline.
    pub(crate) newest_wal_file: Option<String>,
    pub(crate) damage: Damage,
    /// What operators should know about this choice.
    pub(crate) warnings: Vec<String>,
}

impl RestoreStart {
    /// Finds the last backup before the target in the history of `timeline`. The default is the
    /// newest timeline, even if it exists only in the directory `more_wal`.
    pub(crate) async fn find(
        tool: &Pgbackrest,
        target: &Target,
        timeline: Option<TimelineId>,
        more_wal: Option<&Path>,
    ) -> Result<Self> {
        if let Target::Time(time) = target
            && *time > jiff::Timestamp::now()
        {
            bail!("recovery target {time} is in the future");
        }
        let stanza = tool.info(REPOSITORY_TIMEOUT).await?;
        if let Some(finding) = &stanza.error {
            bail!("cannot use the backup repository: {finding}");
        }
        if stanza.backups.is_empty() {
            bail!(
                "the repository has no backup of a cluster named {} (with `pgha restore`, use \
                 --of to specify a different cluster name)",
                tool.stanza
            );
        }
        let timeline = match target {
            Target::Backup(label) => {
                let named = stanza.backups.iter().find(|backup| backup.label == *label);
                let named = named.with_context(|| format!("backup {label} does not exist"))?;
                Some(named.timeline)
            }
            _ => timeline,
        };

        let archive = Archive::new(tool, &stanza)?;
        let listing = archive.list().await?;
        let (owner, warning): (OwnerRecord, _) = archive.load_or_default(FILE).await?;
        let more = more_wal.and_then(|directory| fs::read_dir(directory).ok());
        let mut known = listing.timelines();
        known.extend(
            more.into_iter()
                .flatten()
                .flatten()
                .filter_map(|file| timeline_of(file.file_name().to_str()?)),
        );
        known.extend(stanza.backups.iter().map(|backup| backup.timeline));
        let highest = known.last().copied().unwrap_or_default();
        let wanted = timeline.unwrap_or(highest);
        if !known.contains(&wanted) {
            bail!(
                "the repository has no timeline {wanted}: list the timelines with `pgha-ctl history`"
            );
        }
        let history = match more_wal
            .and_then(|more| fs::read_to_string(more.join(history_name(wanted))).ok())
        {
            Some(text) => TimelineHistory::new(wanted, parse_history(wanted, &text)?),
            None => archive.history(wanted).await?,
        };
        let history = history.separated(&owner);
        let in_history = || {
            stanza
                .backups
                .iter()
                .filter(|backup| history.contains_backup(backup))
        };
        let backup = last_before(in_history(), target);
        let mut warnings = Vec::from_iter(warning);
        if timeline.is_none() {
            warnings.extend(other_history_warning(&owner, wanted));
            let written = last_written(&archive, &listing, &owner).await?;
            let candidates = candidates(&owner, &written, highest, target, backup.is_some());
            if !candidates.is_empty() {
                bail!(ambiguity_error(&candidates, &written));
            }
        }
        let backup = backup
            .with_context(|| target_too_early_error(in_history().next(), &history))?
            .clone();
        let is_older = |it: &&Backup| it.end < backup.end && !matches!(target, Target::Backup(_));
        Ok(Self {
            older: in_history().rev().filter(is_older).cloned().collect(),
            oldest_backup_end: in_history()
                .map(|backup| backup.end)
                .min()
                .unwrap_or(backup.end),
            newest_wal_file: archive
                .last_segment(&listing, wanted)
                .await?
                .map(|(name, _)| name),
            highest: highest.max(owner.start()).max(owner.timeline),
            damage: Damage::load(&archive).await?,
            archive,
            backup,
            history,
            warnings,
        })
    }

    /// The free space that a restore needs, in bytes.
    pub(crate) const fn space_needed(&self) -> u64 {
        self.backup.bytes.saturating_add(WAL_HEADROOM_BYTES)
    }

    /// This start and those from older backups, best first: not damaged, no corrupt pages, newest.
    pub(crate) fn alternatives(&self) -> impl Iterator<Item = Self> {
        let mut backups = Vec::from_iter([&self.backup].into_iter().chain(&self.older));
        backups.sort_by_key(|it| (self.damage.affects(&it.label), it.has_errors));
        backups.into_iter().map(|backup| Self {
            backup: backup.clone(),
            ..self.clone()
        })
    }
}

/// When the timelines that may end a history were last written to.
async fn last_written(
    archive: &Archive,
    listing: &Listing,
    owner: &OwnerRecord,
) -> Result<BTreeMap<TimelineId, i64>> {
    let (all, mut written) = (listing.timelines(), BTreeMap::new());
    let ends = owner
        .starts
        .iter()
        .filter_map(|start| all.range(..start).next_back());
    let timelines: BTreeSet<_> = all
        .iter()
        .rev()
        .take(RECENT_TIMELINES)
        .chain(ends)
        .copied()
        .collect();
    for timeline in timelines {
        let segment = archive
            .last_segment(listing, timeline)
            .await?
            .map(|(_, at)| at);
        written.extend(
            segment
                .or_else(|| listing.histories.get(&timeline).copied())
                .map(|at| (timeline, at)),
        );
    }
    Ok(written)
}

/// The timelines between which an operator has to choose. Empty if the target can only mean `highest`.
fn candidates(
    owner: &OwnerRecord,
    written: &BTreeMap<TimelineId, i64>,
    highest: TimelineId,
    target: &Target,
    has_backup: bool,
) -> BTreeSet<TimelineId> {
    let mut found = BTreeSet::new();
    // Each history reuses the positions of the one before. If both are live, either may be the latest.
    let overlaps =
        owner.keeps_other_history && (owner.answer.is_some() || matches!(target, Target::Lsn(_)));
    for start in &owner.starts {
        let Some((other, last)) = written.range(..start).next_back() else {
            continue;
        };
        let shared_at = owner
            .branches
            .get(start)
            .map_or(i64::MIN, |it| it.shared_at);
        let both_have = shared_at..=last + LATE_PUSH_SECONDS;
        let is_in_both =
            matches!(target, Target::Time(time) if both_have.contains(&time.as_second()));
        if overlaps || is_in_both || !has_backup || highest < owner.start() {
            found.insert(*other);
        }
    }
    // A server that was restored for a test may have left a higher timeline behind.
    if let Some(last) = written.get(&highest).filter(|_| owner.timeline < highest) {
        found.extend(
            written
                .iter()
                .filter(|(_, at)| **at > last + LATE_PUSH_SECONDS)
                .map(|(timeline, _)| *timeline),
        );
    }
    if owner.timeline < highest && written.contains_key(&owner.timeline) {
        found.insert(owner.timeline);
    }
    if !found.is_empty() {
        found.insert(highest.max(owner.start()));
    }
    found
}

/// A clone may have become the owner while the original was off, and only an operator can tell.
fn other_history_warning(owner: &OwnerRecord, timeline: TimelineId) -> Option<String> {
    let other = match (owner.keeps_other_history, owner.answer) {
        (true, _) => {
            "the repository also has an earlier history of this cluster, which --timeline selects"
        }
        (false, Some(_)) => {
            "another cluster with the same data has been running, whose changes were not archived"
        }
        (false, None) => return None,
    };
    Some(format!(
        "{other}; this restore follows timeline {timeline}, written by {}",
        owner.primary
    ))
}

fn ambiguity_error(
    candidates: &BTreeSet<TimelineId>,
    written: &BTreeMap<TimelineId, i64>,
) -> String {
    let describe = |timeline| match written.get(timeline) {
        Some(at) => format!("timeline {timeline} (last written at {})", time(*at)),
        None => format!("timeline {timeline} (nothing archived yet)"),
    };
    let candidates: Vec<_> = candidates.iter().map(describe).collect();
    format!(
        "the repository has more than one history of this cluster: {}. Choose one with --timeline",
        candidates.join(", ")
    )
}

pub(crate) fn last_before<'a>(
    mut backups: impl DoubleEndedIterator<Item = &'a Backup>,
    target: &Target,
) -> Option<&'a Backup> {
    backups.rfind(|backup| match target {
        Target::Backup(label) => backup.label == *label,
        // A backup's end time has a resolution of one second.
        Target::Time(time) => backup.ended < time.as_second(),
        Target::Lsn(lsn) => backup.end <= *lsn,
        Target::Latest | Target::Name(_) => true,
    })
}

fn target_too_early_error(oldest: Option<&Backup>, history: &TimelineHistory) -> String {
    let oldest = oldest.and_then(|backup| jiff::Timestamp::from_second(backup.ended + 1).ok());
    match oldest {
        Some(oldest) => {
            format!(
                "no backup is old enough for that recovery target: the earliest recoverable time is {oldest}"
            )
        }
        None => format!(
            "no backup is in the history of timeline {}",
            history.timeline
        ),
    }
}

#[cfg(test)]
mod tests {
    use pgha_data::timeline::Ancestor;

    use super::*;
    use crate::repository::owner_file::Branch;

    fn backup(label: &str, timeline: u32, end: u64) -> Backup {
        Backup {
            label: label.to_owned(),
            timeline: TimelineId(timeline),
            last_wal_file: format!("{timeline:08X}{end:016X}"),
            start: Lsn(end - 1),
            end: Lsn(end),
            ended: i64::try_from(end).expect("small"),
            ..Backup::default()
        }
    }

    fn choice(
        owner: &OwnerRecord,
        written: &[(u32, i64)],
        target: &Target,
        has_backup: bool,
    ) -> Vec<u32> {
        let written: BTreeMap<_, _> = written
            .iter()
            .map(|(it, at)| (TimelineId(*it), *at))
            .collect();
        let highest = *written.keys().next_back().expect("a timeline");
        candidates(owner, &written, highest, target, has_backup)
            .iter()
            .map(|it| it.0)
            .collect()
    }

    #[test]
    fn a_stray_timeline_requires_a_choice() {
        let none = OwnerRecord::default();
        assert_eq!(
            choice(&none, &[(1, 900), (2, 100)], &Target::Latest, true),
            [1, 2]
        );
        assert!(choice(&none, &[(1, 102), (2, 100)], &Target::Latest, true).is_empty());
        let owner = OwnerRecord {
            timeline: TimelineId(1),
            ..none
        };
        assert_eq!(
            choice(&owner, &[(1, 100), (2, 900)], &Target::Latest, true),
            [1, 2]
        );
    }

    #[test]
    fn after_a_revert_only_the_new_history_needs_no_choice() {
        let mut owner = OwnerRecord {
            timeline: TimelineId(4),
            starts: [TimelineId(4)].into(),
            keeps_other_history: true,
            ..OwnerRecord::default()
        };
        let written = [(1, 10), (3, 20), (4, 30)];
        assert!(choice(&owner, &written, &Target::Latest, true).is_empty());
        assert_eq!(choice(&owner, &written[..2], &Target::Latest, true), [3, 4]);
        assert_eq!(choice(&owner, &written, &Target::Latest, false), [3, 4]);
        assert_eq!(choice(&owner, &written, &Target::Lsn(Lsn(8)), true), [3, 4]);
        owner.branches.insert(
            TimelineId(4),
            Branch {
                shared_at: 8,
                ..Branch::default()
            },
        );
        for (second, expected) in [(7, &[][..]), (15, &[3, 4]), (28, &[])] {
            let time = Target::Time(time(second));
            assert_eq!(choice(&owner, &written, &time, true), expected, "{second}");
        }
        owner.answer = Some(7);
        assert_eq!(choice(&owner, &written, &Target::Latest, true), [3, 4]);
    }

    /// Timeline 3 forked from timeline 1 at LSN 20.
    #[test]
    fn a_backup_beyond_the_fork_is_skipped() {
        let history = |timeline, ancestors| TimelineHistory::new(TimelineId(timeline), ancestors);
        let left = Ancestor {
            timeline: TimelineId(1),
            switch: Lsn(20),
        };
        let (new, old) = (history(3, vec![left]), history(1, Vec::new()));
        let backups = [
            backup("first", 1, 10),
            backup("lost", 1, 30),
            backup("of 2", 2, 40),
        ];
        let last = |history: &TimelineHistory, target: &Target| {
            let in_history = backups
                .iter()
                .filter(|backup| history.contains_backup(backup));
            last_before(in_history, target).map(|backup| backup.label.clone())
        };
        assert_eq!(last(&new, &Target::Latest).as_deref(), Some("first"));
        assert_eq!(last(&old, &Target::Latest).as_deref(), Some("lost"));
        let at = |second| Target::Time(jiff::Timestamp::from_second(second).expect("a time"));
        assert_eq!(last(&old, &at(30)).as_deref(), Some("first"));
        assert_eq!(last(&old, &at(10)), None);
        assert_eq!(
            [20, 21].map(|end| new.timeline_at(Lsn(end))),
            [1, 3].map(TimelineId)
        );
        let between = |begin, end| new.timelines_between(Lsn(begin), Lsn(end));
        assert_eq!(between(10, 20), [TimelineId(1)]);
        assert_eq!(between(16, 24), [TimelineId(3), TimelineId(1)]);
        assert_eq!(between(24, 32), [TimelineId(3)]);
        let mut owner = OwnerRecord {
            starts: [TimelineId(3)].into(),
            ..OwnerRecord::default()
        };
        assert_eq!(last(&new.clone().separated(&owner), &Target::Latest), None);
        let shared = backups[0].last_wal_file.clone();
        owner.branches.insert(
            TimelineId(3),
            Branch {
                shared,
                ..Branch::default()
            },
        );
        assert_eq!(
            last(&new.separated(&owner), &Target::Latest).as_deref(),
            Some("first")
        );
        let position = Target::Lsn(Lsn(30));
        assert_eq!(last(&old, &position).as_deref(), Some("lost"));
    }
}

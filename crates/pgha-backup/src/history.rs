//! Selects the backup that a restore starts from, and the timeline history that it follows.
//!
//! A failover or restore forks a new timeline from an earlier point. Anything that the repository
//! has of the old timeline beyond that point is unusable, however recent: PostgreSQL refuses to
//! recover a backup taken there.

use std::fs;
use std::path::Path;
use std::time::Duration;

use pgha_core::{Lsn, TimelineId};
use pgha_data::timeline::{Ancestor, history_name, parse_history, timeline_of};
use pgha_pgbackrest::{Backup, Pgbackrest, Stanza, Target};

const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(60);

/// A timeline and its ancestors.
#[derive(Clone, Debug)]
pub(crate) struct TimelineHistory {
    pub(crate) timeline: TimelineId,
    ancestors: Vec<Ancestor>,
    /// The highest timeline in the repository. A new timeline has to be higher.
    pub(crate) highest: TimelineId,
}

/// The backup to restore, and the timeline history to replay from it.
#[derive(Clone, Debug)]
pub(crate) struct RestoreStart {
    pub(crate) backup: Backup,
    pub(crate) history: TimelineHistory,
    /// The end of the oldest backup in this history.
    pub(crate) oldest_backup_end: Lsn,
    /// The newest archived WAL file. `None` if that file is on another timeline.
    pub(crate) newest_wal_file: Option<String>,
}

impl RestoreStart {
    /// Finds the last backup before the target in the history of `timeline`. The default is the
    /// newest timeline, even if it exists only in the directory `more_wal`.
    pub(crate) async fn find(
        tool: &Pgbackrest,
        target: &Target,
        timeline: Option<TimelineId>,
        more_wal: Option<&Path>,
    ) -> Result<Self, String> {
        if let Target::Time(time) = target
            && *time > jiff::Timestamp::now()
        {
            return Err(format!("recovery target {time} is in the future"));
        }
        let stanza = tool
            .info(REPOSITORY_TIMEOUT)
            .await
            .map_err(|failure| failure.text)?;
        if let Some(finding) = &stanza.error {
            return Err(format!("cannot use the backup repository: {finding}"));
        }
        if stanza.backups.is_empty() {
            return Err(format!(
                "the repository has no backup of a cluster named {} (with `pgha restore`, use \
                 --of to specify a different cluster name)",
                tool.stanza
            ));
        }
        let timeline = match target {
            Target::Backup(label) => {
                let named = stanza.backups.iter().find(|backup| backup.label == *label);
                let named = named.ok_or_else(|| format!("backup {label} does not exist"))?;
                Some(named.timeline)
            }
            _ => timeline,
        };
        let history = TimelineHistory::find(tool, &stanza, timeline, more_wal).await?;
        let in_history = || {
            stanza
                .backups
                .iter()
                .filter(|backup| history.contains_backup(backup))
        };
        let backup = match last_before(in_history(), target) {
            Some(backup) => backup.clone(),
            None => return Err(target_too_early_error(in_history().next(), &history)),
        };
        let oldest = in_history().map(|backup| backup.end).min();
        let timeline = format!("{:08X}", history.timeline.0);
        let newest = stanza.archived.clone();
        Ok(Self {
            oldest_backup_end: oldest.unwrap_or(backup.end),
            backup,
            newest_wal_file: newest.filter(|name| name.starts_with(&timeline)),
            history,
        })
    }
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

impl TimelineHistory {
    async fn find(
        tool: &Pgbackrest,
        stanza: &Stanza,
        wanted: Option<TimelineId>,
        more_wal: Option<&Path>,
    ) -> Result<Self, String> {
        let archive = stanza.archive.as_deref().unwrap_or_default();
        let directory = format!("archive/{}/{archive}", tool.stanza);
        let names = tool.list(&directory, REPOSITORY_TIMEOUT).await;
        let names = names.map_err(|failure| failure.text)?;
        let more = more_wal.and_then(|directory| fs::read_dir(directory).ok());
        let more = more.into_iter().flatten().flatten();
        let more = more.filter_map(|file| file.file_name().into_string().ok());
        let names = names.into_iter().chain(more);
        let with_history: Vec<_> = names.filter_map(|name| timeline_of(&name)).collect();
        let others = stanza.backups.iter().map(|backup| backup.timeline);
        let known = || with_history.iter().copied().chain(others.clone());
        let highest = known().max().unwrap_or(TimelineId(1));
        let timeline = wanted.unwrap_or(highest);
        if !known().any(|known| known == timeline) {
            return Err(format!(
                "the repository has no timeline {timeline}: list the timelines with `pgha-ctl history`"
            ));
        }
        // The first timeline has no history file.
        let ancestors = match with_history.contains(&timeline) {
            false => Vec::new(),
            true => {
                let name = history_name(timeline);
                let beside = more_wal.and_then(|more| fs::read_to_string(more.join(&name)).ok());
                let text = match beside {
                    Some(text) => Ok(text),
                    None => {
                        tool.read(&format!("{directory}/{name}"), REPOSITORY_TIMEOUT)
                            .await
                    }
                };
                let text = text.map_err(|failure| failure.text)?;
                parse_history(timeline, &text).map_err(|error| error.to_string())?
            }
        };
        Ok(Self {
            timeline,
            ancestors,
            highest,
        })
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
    fn contains_backup(&self, backup: &Backup) -> bool {
        let left = |ancestor: &Ancestor| {
            ancestor.timeline == backup.timeline && backup.end <= ancestor.switch
        };
        backup.timeline == self.timeline || self.ancestors.iter().any(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(label: &str, timeline: u32, end: u64) -> Backup {
        Backup {
            label: label.to_owned(),
            timeline: TimelineId(timeline),
            start: Lsn(end - 1),
            end: Lsn(end),
            ended: i64::try_from(end).expect("small"),
            ..Backup::default()
        }
    }

    /// Timeline 3 forked from timeline 1 at LSN 20.
    #[test]
    fn a_backup_beyond_the_fork_is_skipped() {
        let history = |timeline, ancestors| TimelineHistory {
            timeline: TimelineId(timeline),
            ancestors,
            highest: TimelineId(3),
        };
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
        let position = Target::Lsn(Lsn(30));
        assert_eq!(last(&old, &position).as_deref(), Some("lost"));
    }
}

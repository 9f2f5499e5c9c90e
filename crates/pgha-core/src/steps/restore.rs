//! The steps of `restore accept`. The cluster keeps serving until PostgreSQL runs on the restored
//! data, and the operation is done only when the cluster's history forks at the target (P19).

use super::member::unfinished;
use super::progress::{Checked, Progress, begin, fail, finish};
use super::view::View;
use crate::journal::{Cause, JournalEntry, Restore, Revoke};
use crate::lineage::{Lineage, Position};
use crate::operation::{Attempt, Change, Obstacle, Record, RefusalCode, Transition};
use crate::state::Fitness;
use crate::{Member, MemberName, Tags, TimelineId};

impl View<'_> {
    /// Accepts a member whose restored data could become the cluster's.
    pub fn check_restore_member(&self, name: &MemberName) -> Result<(), Obstacle> {
        let (state, report) = (self.state, self.reachable(name)?);
        // The restore starts stopped members.
        let started = state.members.get(name).map(|it| Member {
            tags: Tags {
                stopped: false,
                ..it.tags.clone()
            },
            ..it.clone()
        });
        let ineligible = started.and_then(|it| it.no_failover_reason().map(str::to_owned));
        let (code, text) = if state.source.is_some() {
            (RefusalCode::StandbyCluster, "a standby cluster has the data of its source: restore there, or promote this cluster first".to_owned())
        } else if state.upgrade.is_some() {
            (
                RefusalCode::Conflict,
                "a major upgrade is in progress: accept or cancel it first".to_owned(),
            )
        } else if self.primary() == Some(name) {
            (
                RefusalCode::IsPrimary,
                format!(
                    "{name} has become the primary: run `pgha-ctl switchover`, then accept the restore again"
                ),
            )
        } else if let Some(why) = ineligible.or_else(|| report.promotion_blocker()) {
            (
                RefusalCode::NotEligible,
                format!(
                    "{name} cannot be promoted because {why}: make it eligible, or restore on another member with --on"
                ),
            )
        } else {
            return Ok(());
        };
        Err(Obstacle::new(code, text))
    }

    /// Accepts restored data that the other members could follow.
    pub fn check_restored_position(
        &self,
        name: &MemberName,
        position: &Position,
    ) -> Result<(), Obstacle> {
        if matches!(self.state.fitness(name, position), Fitness::Unfit { .. }) {
            let text = format!(
                "the restored data is on a timeline ({}) that this cluster did not create: \
                copy out what you need, or build a new cluster from it with `pgha restore`",
                position.timeline
            );
            return Err(Obstacle::new(RefusalCode::NotPossible, text));
        }
        Ok(())
    }
}

pub(super) fn install(view: &View<'_>, record: &Record, restore: &Restore) -> Checked {
    let text = format!(
        "{} now has the data as of {}",
        restore.member, restore.target
    );
    when_installed(view, record, restore, |_| finish(text))
}

/// Returns `then` once PostgreSQL runs on data that ends at the target, or that an interrupted
/// promotion has forked there. No client has written to it.
fn when_installed(
    view: &View<'_>,
    record: &Record,
    restore: &Restore,
    then: impl FnOnce(&Position) -> Progress,
) -> Checked {
    let name = &restore.member;
    let (report, evidence) = view.report_since(name, record.version)?;
    let failed = |why: Obstacle| Ok(fail(why.code, why.text + &left_behind(name)));
    if let Err(why) = view.check_restore_member(name) {
        return failed(why);
    }
    let Some(position) = &evidence.restored else {
        return unfinished(report);
    };
    if forked_timeline(&view.state.lineage, position.timeline, restore).is_some() {
        return Ok(then(position));
    }
    if (position.timeline, position.end) != (restore.timeline, restore.lsn) {
        let text = format!(
            "the data on {name} ends at {} on timeline {} instead of {} on timeline {}: run `pgha-ctl restore --to` again",
            position.end, position.timeline, restore.lsn, restore.timeline
        );
        return failed(Obstacle::new(RefusalCode::Failed, text));
    }
    view.check_restored_position(name, position)
        .map_or_else(failed, |()| Ok(then(position)))
}

pub(super) fn promote(view: &View<'_>, record: &Record, restore: &Restore) -> Checked {
    let (state, name) = (view.state, &restore.member);
    if let Some(entry) = forked_at_target(view, restore) {
        let text = format!(
            "the cluster was restored to {}: timeline {} forked at {} on {name}. To recover later \
            changes, run `pgha-ctl restore --to TIME --timeline {}`",
            restore.target,
            entry.timeline.unwrap_or_default(),
            restore.lsn,
            restore.abandons
        );
        return Ok(Progress::Advance(
            Transition::Finish(text, Some(entry.epoch)),
            None,
        ));
    }
    if state
        .primary()
        .is_some_and(|it| it.node == *name && !it.opened)
    {
        return Ok(Progress::Working(format!(
            "{name} now has the data as of {}, and is being promoted",
            restore.target
        )));
    }
    match record.attempt {
        Some(Attempt::Failover(revoked))
            if state.epoch == revoked.next() && state.primary().is_none() =>
        {
            unfinished(view.reachable(name)?)
        }
        Some(_) => {
            let text = format!("the promotion of {name} failed{}", left_behind(name));
            Ok(Progress::Interrupted(Obstacle::new(
                RefusalCode::Interrupted,
                text,
            )))
        }
        None => when_installed(view, record, restore, |position| {
            // The Raft leader fills in its name and the time.
            let revoke = Revoke {
                expected: state.epoch,
                cause: Cause::Restore(Box::new(restore.ending_at(position.timeline, position.end))),
                leader: MemberName::default(),
                at: String::new(),
                steps: Vec::new(),
            };
            begin(
                Attempt::Failover(state.epoch),
                Some(Change::Failover(Box::new(revoke))),
            )
        }),
    }
}

/// The timeline on which the history of `timeline` leaves the old one at the target.
fn forked_timeline(
    lineage: &Lineage,
    timeline: TimelineId,
    restore: &Restore,
) -> Option<TimelineId> {
    let path = lineage.path_to(timeline)?;
    let fork = path
        .windows(2)
        .find(|pair| pair[0] == (restore.timeline, Some(restore.lsn)))?;
    Some(fork[1].0).filter(|it| *it > restore.abandons)
}

/// The promotion by which the cluster's present history leaves the old one at the target. The
/// position is the one that the new primary read from its history file.
fn forked_at_target<'a>(view: &View<'a>, restore: &Restore) -> Option<&'a JournalEntry> {
    let lineage = &view.state.lineage;
    let first = forked_timeline(lineage, lineage.head, restore)?;
    let is_on_fork = |timeline| forked_timeline(lineage, timeline, restore) == Some(first);
    let mut opened = view.state.journal.iter().filter(|entry| entry.opened);
    opened.find(|entry| entry.timeline.is_some_and(is_on_fork))
}

/// What remains of a failed restore, as the end of a sentence.
pub(super) fn left_behind(name: &MemberName) -> String {
    format!("; the restore is abandoned, and {name} goes back to its previous data")
}

//! Summarizes a failover or switchover in the same words for the log, notifications, `history`,
//! `explain` and the web UI.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pgha_core::journal::{Cause, JournalEntry};
use pgha_core::text::{human_bytes, human_seconds, single_line};
use pgha_core::{MemberName, StartKind};
use pgha_raft::StateView;
use tokio::sync::watch;

/// How long the report of a change waits for its downtime. A primary may wait for a synchronous
/// standby indefinitely, and operators have to hear of it.
const DOWNTIME_TIMEOUT: Duration = Duration::from_secs(5);

/// The state from which to summarize a change that has just opened: with its downtime, unless that
/// takes too long.
pub async fn wait_for_downtime(state: &mut watch::Receiver<Arc<StateView>>) -> Arc<StateView> {
    let measured = state.wait_for(|view| !view.state.awaits_writes());
    drop(tokio::time::timeout(DOWNTIME_TIMEOUT, measured).await);
    state.borrow_and_update().clone()
}

/// A change of primary as clients saw it: from the last primary that accepted writes, through any
/// failed attempts, to one journal entry.
pub struct Summary<'a> {
    old: Option<&'a MemberName>,
    /// The epochs before `last` in which no primary accepted writes.
    failed: &'a [JournalEntry],
    last: &'a JournalEntry,
    /// The old primary has been back since, and so has reported any WAL that only it had.
    has_returned: bool,
    /// See [`JournalEntry::local_commits`], for the old primary.
    local_commits: Option<&'a str>,
}

impl<'a> Summary<'a> {
    /// Summarizes the change that ends with `last`, an entry of `journal`.
    pub fn new(journal: &'a [JournalEntry], last: &'a JournalEntry) -> Self {
        let (before, since) = journal.split_at(journal.partition_point(|it| it.epoch < last.epoch));
        let served = before.iter().rposition(|entry| entry.opened);
        let failed = &before[served.map_or(0, |index| index + 1)..];
        let old = served.and_then(|index| before[index].primary.as_ref());
        let old = old.or_else(|| failed.first().unwrap_or(last).previous_primary.as_ref());
        let mut reports = since.iter().flat_map(|entry| &entry.evidence);
        Self {
            old,
            failed,
            local_commits: served.and_then(|index| before[index].local_commits.as_deref()),
            last,
            has_returned: reports.any(|it| Some(&it.member) == old && it.refused.is_none()),
        }
    }

    /// Also counts the old primary as back if it is streaming now.
    #[must_use]
    pub fn with_streaming(mut self, is_streaming: impl Fn(&MemberName) -> bool) -> Self {
        self.has_returned |= self.old.is_some_and(is_streaming);
        self
    }

    /// The entry that ended the old primary's epoch.
    pub fn first(&self) -> &'a JournalEntry {
        self.failed.first().unwrap_or(self.last)
    }

    fn entries(&self) -> impl Iterator<Item = &'a JournalEntry> + Clone {
        self.failed.iter().chain([self.last])
    }

    /// Whether the change needs no attention.
    pub fn is_planned(&self) -> bool {
        let cause = &self.first().cause;
        cause.is_manual() || *cause == Cause::Formation
    }

    /// Milliseconds from the detection of the fault until the new primary opened.
    pub fn duration_ms(&self) -> Option<u64> {
        let steps = self.last.steps.iter().filter(|_| self.last.opened);
        let own = steps.map(|step| step.ms).max()?;
        // An entry is stamped when the epoch before it is revoked, but its steps count from the fault.
        let began = |entry: &JournalEntry| {
            let revoked = entry.steps.iter().find(|step| step.name == "revoked");
            let revoked = revoked.or_else(|| entry.steps.last());
            let at = u64::try_from(entry.at.parse::<Timestamp>().ok()?.as_millisecond()).ok()?;
            at.checked_sub(revoked.map_or(0, |step| step.ms))
        };
        let earlier = began(self.last).zip(began(self.first()));
        Some(own + earlier.map_or(0, |(last, first)| last.saturating_sub(first)))
    }

    /// For how long clients could not commit. If that was not measured, the steps give a lower bound.
    pub fn downtime(&self) -> Option<String> {
        let least = self.duration_ms().filter(|_| self.old.is_some());
        let least = least.map(|ms| format!("at least {}", duration(ms)));
        self.last.downtime_ms.map(duration).or(least)
    }

    /// What happened, and how long it took.
    pub fn event(&self) -> String {
        let (old, new) = match (self.old, &self.last.primary) {
            (_, None) => return "no primary was elected".to_owned(),
            (_, Some(new)) if !self.last.opened => {
                return format!("{new} was elected, but has not accepted writes");
            }
            (None, Some(new)) => return format!("{new} is the first primary"),
            (Some(old), Some(new)) => (old, new),
        };
        let event = match self.first().cause {
            _ if self.last.completed_restore().is_some() => format!("{} on {new}", self.last.cause),
            _ if old == new && self.last.kind == Some(StartKind::Reinstatement) => {
                format!("{new} resumed as primary")
            }
            _ if old == new => format!("{new} restarted as primary"),
            Cause::Switchover => format!("switchover from {old} to {new}"),
            Cause::ClusterDemoted | Cause::ClusterPromoted | Cause::VersionChanged { .. } => {
                format!("primary changed from {old} to {new}")
            }
            _ => format!("failover from {old} to {new}"),
        };
        match self.downtime() {
            Some(downtime) => format!("{event} in {downtime}"),
            None => event,
        }
    }

    /// Why the old primary was replaced, and what an operator did about it afterwards.
    pub fn cause(&self) -> String {
        let later = self.entries().skip(1).filter(|it| it.cause.is_manual());
        let causes: Vec<_> = [self.first()].into_iter().chain(later).map(cause).collect();
        causes.join(", then ")
    }

    /// What is known about lost commits. Only a guarantee or the old primary's own WAL gives `none`.
    pub fn data_loss(&self) -> String {
        let mut named = self.entries().filter(|entry| entry.primary.is_some());
        let lossy = named
            .clone()
            .filter_map(|it| Some((it.lost?, it.lost_commits)));
        let lost = lossy.max_by_key(|(range, _)| range.bytes());
        let commits_waited = self.local_commits.is_none();
        let is_synchronous = self.last.is_synchronous && commits_waited;
        // A crash loses commits that were not flushed, and leaves no trace of them.
        let may_be_unflushed = self.local_commits == Some("off")
            && named.clone().any(|it| it.is_lossless() != Some(true));
        if let Some((range, commits)) = lost {
            let wal = human_bytes(range.bytes());
            let is_final = range.is_final && !may_be_unflushed;
            let least = if is_final { "" } else { "at least " };
            // No standby confirmed these commits, so only clients that did not wait saw them succeed.
            let kind = if is_synchronous { "unconfirmed " } else { "" };
            return match commits {
                Some(0) if is_final => format!("none ({wal} of WAL without commits)"),
                None | Some(0) => format!("{least}{wal} of {kind}WAL"),
                Some(1) => format!("{least}1 {kind}commit ({wal} of WAL)"),
                Some(commits) => format!("{least}{commits} {kind}commits ({wal} of WAL)"),
            };
        }
        let has_source = self.entries().any(|it| it.cause == Cause::ClusterPromoted);
        let is_safe = |entry: &JournalEntry| {
            entry.keeps_flushed_commits()
                || entry.is_synchronous && commits_waited
                || matches!(entry.cause, Cause::VersionChanged { .. })
        };
        match self.old {
            _ if has_source => "any WAL that the source cluster had not sent".to_owned(),
            _ if self.last.primary.is_none() => "not known yet".to_owned(),
            _ if is_synchronous && !named.clone().all(JournalEntry::keeps_flushed_commits) => {
                "none for synchronous commits".to_owned()
            }
            None => "none".to_owned(),
            Some(_) if may_be_unflushed => "unknown, because synchronous_commit was off".to_owned(),
            Some(_) if named.all(is_safe) => "none".to_owned(),
            // A replaced host returns under the same name, and has nothing to report.
            Some(old) if self.has_returned => format!("none detected, if {old} kept its data"),
            Some(old) => format!("unknown until {old} returns"),
        }
    }
}

impl fmt::Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.event(), self.cause())?;
        match self.first().cause {
            Cause::Formation => Ok(()),
            _ => write!(f, "; data loss: {}", self.data_loss()),
        }
    }
}

fn duration(ms: u64) -> String {
    match ms {
        ..1000 => format!("{ms} ms"),
        _ => human_seconds(ms),
    }
}

/// The cause that a sidecar journals when PostgreSQL exits without a request.
pub(crate) const POSTGRES_EXITED: &str = "PostgreSQL exited unexpectedly";

/// Why the epoch before `entry` ended.
pub fn cause(entry: &JournalEntry) -> String {
    let old = entry.previous_primary.as_ref();
    let old = old.map_or("the primary", MemberName::as_str);
    let by = entry.by.as_deref().filter(|by| !by.is_empty());
    let text = match (&entry.cause, by) {
        (Cause::Expired { why: None, .. }, _) => format!("{old} stopped responding"),
        (Cause::Expired { why: Some(why), .. }, _) => format!("{old} stepped down ({why})"),
        // The guard reports a code, and the sidecar a sentence.
        (Cause::Released { why }, _) => match why.as_str() {
            "postmaster_exited" | POSTGRES_EXITED => format!("PostgreSQL exited on {old}"),
            "sidecar_gone" => format!("pgha exited on {old}"),
            "retired" => format!("pgha restarted on {old}"),
            "deadline" | "escaped" => format!("{old} could not renew its lease"),
            "ordered" | "other" => format!("pgha stopped PostgreSQL on {old}"),
            why => format!("{old} stepped down ({why})"),
        },
        (Cause::Restore(_), _) if entry.opened && entry.completed_restore().is_none() => {
            format!("failed {}", entry.cause)
        }
        (Cause::HolderRestarted, _) => format!("pgha restarted on {old}"),
        (Cause::Switchover, Some(by)) => format!("requested by {by}"),
        (Cause::Switchover, None) => format!("planned shutdown of {old}"),
        (cause, Some(by)) => format!("{cause} ({by})"),
        (cause, None) => cause.to_string(),
    };
    single_line(&text)
}

#[cfg(test)]
mod tests {
    use pgha_core::journal::{Evidence, LostRange, TimedStep};
    use pgha_core::{Epoch, Lsn, TimelineId};

    use super::*;

    const SILENT: Cause = Cause::Expired {
        reporters: Vec::new(),
        why: None,
    };

    /// Changes that begin ten seconds apart and take 1.6 s each.
    fn journal(changes: &[(Cause, &str, bool)]) -> Vec<JournalEntry> {
        let formed = [(Cause::Formation, "db1", true)];
        let mut previous = None;
        let entries = formed.iter().chain(changes).zip(1..);
        let entries = entries.map(|((cause, primary, opened), epoch)| JournalEntry {
            primary: Some((*primary).into()),
            previous_primary: previous.replace((*primary).into()),
            kind: Some(StartKind::Promotion),
            opened: *opened,
            steps: [("revoked", 1100), ("routed", 1600)]
                .map(|(name, ms)| TimedStep {
                    name: name.to_owned(),
                    ms,
                })
                .into(),
            ..JournalEntry::new(
                Epoch(epoch),
                cause.clone(),
                format!("2026-12-24T18:00:{epoch}0Z"),
            )
        });
        entries.collect()
    }

    fn last(journal: &[JournalEntry]) -> Summary<'_> {
        Summary::new(journal, &journal[journal.len() - 1])
    }

    #[test]
    fn a_failover_names_both_primaries_the_cause_the_duration_and_the_loss() {
        let mut journal = journal(&[(SILENT, "db2", true)]);
        journal[1].downtime_ms = Some(2400);
        assert_eq!(last(&journal).duration_ms(), Some(1600));
        assert_eq!(
            last(&journal).to_string(),
            "failover from db1 to db2 in 2.4 s: db1 stopped responding; data loss: unknown until db1 returns"
        );
    }

    #[test]
    fn a_crash_reads_the_same_whether_the_guard_or_the_sidecar_released_the_lease() {
        for why in ["postmaster_exited", "PostgreSQL exited unexpectedly"] {
            let why = why.to_owned().into();
            let journal = journal(&[(Cause::Released { why }, "db2", true)]);
            assert_eq!(cause(&journal[1]), "PostgreSQL exited on db1");
        }
    }

    #[test]
    fn a_failed_promotion_adds_its_time_but_does_not_hide_the_first_cause() {
        let failed = Cause::PromotionFailed { why: String::new() };
        let journal = journal(&[(SILENT, "db2", false), (failed, "db3", true)]);
        assert_eq!(
            last(&journal).event(),
            "failover from db1 to db3 in at least 11.6 s"
        );
        assert_eq!(last(&journal).cause(), "db1 stopped responding");
    }

    #[test]
    fn data_loss_is_none_only_with_proof() {
        let mut journal = journal(&[(Cause::Switchover, "db2", true)]);
        assert_eq!(last(&journal).data_loss(), "unknown until db1 returns");
        let back = last(&journal).with_streaming(|name| name.as_str() == "db1");
        assert_eq!(back.data_loss(), "none detected, if db1 kept its data");
        journal[1].evidence.push(Evidence {
            member: "db1".into(),
            timeline: TimelineId(1),
            end_of_wal: Lsn(8),
            former_primary: true,
            refused: None,
        });
        for is_synchronous in [true, false] {
            journal[1].is_synchronous = is_synchronous;
            assert_eq!(last(&journal).data_loss(), "none");
        }
        journal[1].cause = SILENT;
        for (is_final, commits, expected) in [
            (false, None, "at least 16 B of WAL"),
            (true, Some(0), "none (16 B of WAL without commits)"),
            (true, Some(2), "2 commits (16 B of WAL)"),
        ] {
            let (from, to) = (Lsn(8), Lsn(24));
            journal[1].lost = Some(LostRange { from, to, is_final });
            journal[1].lost_commits = commits;
            assert_eq!(last(&journal).data_loss(), expected);
        }
        journal[1].is_synchronous = true;
        assert_eq!(
            last(&journal).data_loss(),
            "2 unconfirmed commits (16 B of WAL)"
        );
        journal[1].lost = None;
        assert_eq!(last(&journal).data_loss(), "none for synchronous commits");
        for (value, expected) in [
            ("local", "none detected, if db1 kept its data"),
            ("off", "unknown, because synchronous_commit was off"),
        ] {
            journal[0].local_commits = Some(value.to_owned());
            assert_eq!(last(&journal).data_loss(), expected);
        }
    }

    #[test]
    fn a_switchover_without_a_requester_is_a_shutdown() {
        let mut journal = journal(&[(Cause::Switchover, "db2", true)]);
        assert_eq!(last(&journal).cause(), "planned shutdown of db1");
        journal[1].by = Some("anna\nWARN forged".to_owned());
        assert_eq!(last(&journal).cause(), "requested by anna WARN forged");
    }
}

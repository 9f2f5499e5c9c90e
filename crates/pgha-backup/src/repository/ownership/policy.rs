//! Decides whether a primary may archive. Reverted hosts and cloned hosts have the same disks, and
//! differ only in whether the original is still running (P20).

use std::time::Duration;

use pgha_core::{ClusterState, Lsn, TimelineId};

use crate::repository::owner_file::OwnerRecord;

/// How often the owner looks for a question.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// An owner that has not answered for this long is gone.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// A primary's claim to the repository.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Claim {
    /// Nothing speaks against the claim, if this cluster wrote the record.
    #[default]
    Undisputed,
    /// The owner has to be asked, even if the record looks like this cluster's.
    Disputed,
    /// This question has been in the record since then.
    Asked(u64, Duration),
    /// Another cluster has answered. Only an operator makes this one ask again.
    Refused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Keep,
    Ask,
    Wait,
    TakeOver,
    Refuse,
}

impl Claim {
    /// `is_own` is whether a running member of this cluster knows the record's token.
    pub(super) fn next(self, record: &OwnerRecord, is_own: bool, now: Duration) -> Next {
        match self {
            Self::Undisputed if is_own => Next::Keep,
            // A member of this cluster has answered, which could not reach its primary then.
            Self::Refused if is_own => Next::TakeOver,
            Self::Refused => Next::Refuse,
            Self::Asked(question, _) if record.answer == Some(question) => Next::Refuse,
            Self::Asked(question, since) if record.question == Some(question) => {
                match now >= since + ANSWER_TIMEOUT {
                    true => Next::TakeOver,
                    false => Next::Wait,
                }
            }
            _ => Next::Ask,
        }
    }

    /// While the repository fails, the owner's silence proves nothing.
    pub(super) const fn after_error(self) -> Self {
        match self {
            Self::Asked(..) => Self::Disputed,
            other => other,
        }
    }
}

/// What the repository has, compared with the primary.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Contents {
    pub(super) highest: TimelineId,
    /// It has WAL of the primary's timeline that the primary has not written.
    pub(super) has_foreign_wal: bool,
    /// After a takeover: the start and end of the last segment of the former owner's timeline.
    pub(super) former_last: Option<(Lsn, Lsn)>,
}

/// The timeline on which a new history has to start, if the repository is ahead of the cluster.
pub(super) fn new_start(
    state: &ClusterState,
    record: &OwnerRecord,
    contents: Contents,
) -> Option<TimelineId> {
    let lineage = &state.lineage;
    let own = lineage
        .forks
        .get(&record.timeline)
        .map(|fork| &fork.fork_id);
    let is_ahead = match lineage.head < record.start() {
        true => contents.highest >= record.start(),
        false => {
            contents.highest > lineage.highest
                || contents.has_foreign_wal
                || own
                    .zip(record.fork_id.as_ref())
                    .is_some_and(|(own, other)| own != other)
                || contents
                    .former_last
                    .is_some_and(|last| is_beyond_fork(state, record, last))
        }
    };
    is_ahead.then(|| match lineage.head > contents.highest {
        true => lineage.head,
        false => contents.highest.max(lineage.highest).next(),
    })
}

/// Whether the cluster left the former owner's timeline before this segment ended, without knowing
/// of it. A cluster that `pgha restore` created has done so on purpose.
fn is_beyond_fork(state: &ClusterState, record: &OwnerRecord, (begin, end): (Lsn, Lsn)) -> bool {
    let path = state
        .lineage
        .path_to(state.lineage.head)
        .unwrap_or_default();
    let Some((_, Some(fork))) = path.into_iter().find(|(it, _)| *it == record.timeline) else {
        return false;
    };
    let mut changes = state
        .journal
        .iter()
        .filter(|entry| entry.fork_lsn == Some(fork));
    let is_known = changes
        .any(|it| it.completed_restore().is_some() || it.lost.is_some_and(|lost| lost.to >= begin));
    record.cluster_id == state.cluster_id && end > fork && !is_known
}

#[cfg(test)]
mod tests {
    use pgha_core::Epoch;
    use pgha_core::journal::{Cause, JournalEntry, LostRange};
    use pgha_core::lineage::{Fork, Lineage};

    use super::*;

    #[test]
    fn only_an_unanswered_question_allows_a_takeover() {
        let next = |claim: Claim, question, answer, is_own, seconds| {
            claim.next(
                &OwnerRecord {
                    question,
                    answer,
                    ..OwnerRecord::default()
                },
                is_own,
                Duration::from_secs(seconds),
            )
        };
        let asked = Claim::Asked(7, Duration::ZERO);
        assert_eq!(next(Claim::Undisputed, Some(3), None, true, 0), Next::Keep);
        assert_eq!(next(Claim::Undisputed, None, None, false, 99), Next::Ask);
        assert_eq!(next(asked, Some(7), None, true, 14), Next::Wait);
        assert_eq!(next(asked, Some(7), Some(3), false, 15), Next::TakeOver);
        assert_eq!(next(asked, None, Some(7), false, 99), Next::Refuse);
        // A former primary has written late, or a second copy is asking too.
        assert_eq!(next(asked, None, None, false, 99), Next::Ask);
        assert_eq!(next(asked, Some(8), None, false, 99), Next::Ask);
        assert_eq!(
            next(asked.after_error(), Some(7), None, true, 99),
            Next::Ask
        );
        assert_eq!(
            next(Claim::Refused.after_error(), None, None, false, 99),
            Next::Refuse
        );
        assert_eq!(next(Claim::Refused, None, Some(7), true, 0), Next::TakeOver);
    }

    /// Timeline 2 forked at 25, and segments have 10 bytes.
    fn state() -> ClusterState {
        let fork = Fork {
            epoch: Epoch(2),
            node: None,
            parent: TimelineId(1),
            fork_lsn: Lsn(25),
            fork_id: "a".into(),
            fork_row_lsn: None,
        };
        let (root, head) = (TimelineId(1), TimelineId(2));
        ClusterState {
            lineage: Lineage {
                root,
                head,
                highest: head,
                forks: [(head, fork)].into(),
            },
            ..ClusterState::default()
        }
    }

    fn record(timeline: u32, fork_id: Option<&str>) -> OwnerRecord {
        OwnerRecord {
            timeline: TimelineId(timeline),
            fork_id: fork_id.map(Into::into),
            ..OwnerRecord::default()
        }
    }

    fn up_to(timeline: u32) -> Contents {
        Contents {
            highest: TimelineId(timeline),
            ..Contents::default()
        }
    }

    #[test]
    fn a_repository_that_is_ahead_needs_an_unused_timeline() {
        let start =
            |record: &OwnerRecord, contents| new_start(&state(), record, contents).map(|it| it.0);
        let mut own = record(2, Some("a"));
        assert_eq!(start(&own, up_to(2)), None);
        assert_eq!(start(&own, up_to(5)), Some(6));
        assert_eq!(start(&record(2, Some("b")), up_to(2)), Some(3));
        assert_eq!(
            start(
                &own,
                Contents {
                    has_foreign_wal: true,
                    ..up_to(2)
                }
            ),
            Some(3)
        );
        own.starts.insert(TimelineId(6));
        assert_eq!(start(&own, up_to(5)), None, "the move is under way");
        assert_eq!(start(&own, up_to(6)), Some(7), "a second revert");
    }

    #[test]
    fn a_reported_loss_or_a_new_cluster_is_no_revert() {
        let ends_at = |end| Contents {
            former_last: Some((Lsn(end - 10), Lsn(end))),
            ..up_to(1)
        };
        let (mut state, former) = (state(), record(1, None));
        assert_eq!(new_start(&state, &former, ends_at(20)), None);
        assert_eq!(new_start(&state, &former, ends_at(30)), Some(TimelineId(2)));
        state.journal.push(JournalEntry {
            fork_lsn: Some(Lsn(25)),
            lost: Some(LostRange {
                from: Lsn(25),
                to: Lsn(28),
                is_final: false,
            }),
            ..JournalEntry::new(Epoch(2), Cause::HolderRestarted, String::new())
        });
        assert_eq!(new_start(&state, &former, ends_at(30)), None);
        assert_eq!(new_start(&state, &former, ends_at(40)), Some(TimelineId(2)));
        state.cluster_id = "restored".into();
        assert_eq!(new_start(&state, &former, ends_at(40)), None);
    }
}

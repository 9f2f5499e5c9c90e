//! What members publish so that `pgha proxy --keep-sessions` can decide whether a session may
//! continue on another server (P16).

use serde::{Deserialize, Serialize};

use crate::journal::{Cause, JournalEntry};
use crate::{ClusterState, Epoch, Lsn, StartKind};

/// A session that has missed more primary changes than this cannot continue.
pub const CHANGES_MAX: usize = 16;

/// The response to `GET /sessions`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    /// Changes whenever `server`, `drain` or `drains_idle` does.
    pub version: u64,
    /// The cluster id and generation. Epochs are comparable only while this stays the same.
    pub cluster: String,
    /// The member's PostgreSQL, while it is the primary or streams from the primary.
    pub server: Option<Server>,
    /// Set while sessions should leave this member. Identifies the request.
    pub drain: Option<u64>,
    /// Set while idle sessions should leave this member until their clients need it again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drains_idle: bool,
    /// With `drains_idle`: the CPU cores of the member's host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cores: Option<usize>,
    /// On the primary: its WAL positions, if they were read after the request arrived.
    pub wal: Option<WalSample>,
    /// On the primary: the latest primary changes. Omitted if the caller has seen this version.
    pub changes: Vec<Change>,
}

/// Identifies one run of PostgreSQL in one role. Any session can query both values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServerId {
    /// `pg_postmaster_start_time()` in microseconds since 1970.
    pub started_at: i64,
    /// The opposite of `pg_is_in_recovery()`.
    pub is_primary: bool,
}

/// A server whose data is on the timeline history of `epoch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// The server.
    pub id: ServerId,
    /// An epoch whose opening is committed.
    pub epoch: Epoch,
}

/// The WAL positions of the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalSample {
    /// The positions were read at least this long after the request arrived.
    pub after_ms: u64,
    /// Covers every visible commit, except recent ones with `synchronous_commit = off`.
    pub flush: Lsn,
    /// Covers every visible commit.
    pub insert: Lsn,
}

/// Which commits of the previous primary a new primary is known to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Retained {
    /// Only those before [`Change::wal_end`].
    Unknown,
    /// Those that the synchronous standbys confirmed.
    Synchronous,
    /// Those that the previous primary flushed.
    Flushed,
    /// All of them. No transaction ID is reused.
    All,
}

/// The state in which a primary left recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryEnd {
    /// The end of the recovered WAL.
    pub lsn: Lsn,
    /// No transaction from this ID on has committed in the recovered WAL, and no lower ID is
    /// assigned again.
    pub first_xid: u64,
}

/// The step from one primary that accepted writes to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The epoch of the previous primary.
    pub from: Epoch,
    /// The epoch of the new primary.
    pub to: Epoch,
    /// Which commits the new primary has.
    pub retained: Retained,
    /// The new primary has the previous primary's WAL up to here.
    pub wal_end: Option<Lsn>,
    /// See [`RecoveryEnd::first_xid`].
    pub first_xid: Option<u64>,
    /// False if an operator chose the data, forced the promotion or restarted the primary in place.
    #[serde(default)]
    pub allows_replay: bool,
}

/// The latest primary changes, oldest first. `recovery` belongs to the current primary.
///
/// A change that replaced the data, such as a major upgrade, is omitted, so no session continues
/// across it.
pub fn changes(state: &ClusterState, recovery: Option<RecoveryEnd>) -> Vec<Change> {
    let has_recovered =
        |entry: &&JournalEntry| entry.kind.is_some_and(|it| it != StartKind::Reinstatement);
    let recovered = state.journal.iter().rfind(has_recovered);
    let mut changes = Vec::new();
    let mut previous: Option<&JournalEntry> = None;
    for attempts in state.journal.split_inclusive(|entry| entry.opened) {
        let Some(entry) = attempts.last().filter(|entry| entry.opened) else {
            break;
        };
        let Some(previous) = previous.replace(entry) else {
            continue;
        };
        if attempts.iter().any(replaces_data) {
            continue;
        }
        let elected = || attempts.iter().filter(|entry| entry.kind.is_some());
        // A failed attempt or an abandoned timeline may have reused positions and transaction IDs.
        let is_direct = elected().count() == 1 && parent(state, entry) == previous.timeline;
        let recovery = recovery.filter(|_| recovered.is_some_and(|it| it.epoch == entry.epoch));
        let wal_end = entry.fork_lsn.or_else(|| Some(recovery?.lsn));
        changes.push(Change {
            from: previous.epoch,
            to: entry.epoch,
            retained: elected().map(retained).min().unwrap_or(Retained::Unknown),
            wal_end: wal_end.filter(|_| is_direct),
            first_xid: recovery.filter(|_| is_direct).map(|it| it.first_xid),
            allows_replay: attempts.iter().all(allows_replay),
        });
    }
    changes.split_off(changes.len().saturating_sub(CHANGES_MAX))
}

fn allows_replay(entry: &JournalEntry) -> bool {
    match entry.cause {
        Cause::Switchover => entry.kind != Some(StartKind::Restart),
        _ => !entry.cause.is_manual(),
    }
}

const fn replaces_data(entry: &JournalEntry) -> bool {
    matches!(
        entry.cause,
        Cause::Formation
            | Cause::ClusterDemoted
            | Cause::ClusterPromoted
            | Cause::VersionChanged { .. }
    )
}

/// The timeline that the entry's primary was on before it started.
fn parent(state: &ClusterState, entry: &JournalEntry) -> Option<crate::TimelineId> {
    match entry.kind? {
        StartKind::Promotion => Some(state.lineage.forks.get(&entry.timeline?)?.parent),
        StartKind::Initial | StartKind::Restart | StartKind::Reinstatement => entry.timeline,
    }
}

fn retained(entry: &JournalEntry) -> Retained {
    let was_shut_down = entry.cause == Cause::Switchover;
    if entry.kind == Some(StartKind::Reinstatement) || (entry.has_all_wal && was_shut_down) {
        Retained::All
    } else if entry.kind == Some(StartKind::Restart) || entry.has_all_wal {
        Retained::Flushed
    } else if entry.is_synchronous {
        Retained::Synchronous
    } else {
        Retained::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TimelineId;
    use crate::lineage::Fork;

    const RECOVERY: Option<RecoveryEnd> = Some(RecoveryEnd {
        lsn: Lsn(0x500),
        first_xid: 900,
    });

    fn formed() -> ClusterState {
        let mut state = ClusterState::default();
        elect(&mut state, StartKind::Initial, (1, 1));
        state
    }

    /// Appends an opened epoch that goes from the first timeline to the second.
    fn elect(
        state: &mut ClusterState,
        kind: StartKind,
        timelines: (u32, u32),
    ) -> &mut JournalEntry {
        state.epoch = state.epoch.next();
        let is_promotion = kind == StartKind::Promotion;
        if is_promotion {
            let fork = Fork {
                epoch: state.epoch,
                node: None,
                parent: TimelineId(timelines.0),
                fork_lsn: Lsn(0x400),
                fork_id: "f".into(),
                fork_row_lsn: None,
            };
            state.lineage.forks.insert(TimelineId(timelines.1), fork);
        }
        state.journal.push(JournalEntry {
            kind: Some(kind),
            timeline: Some(TimelineId(timelines.1)),
            fork_lsn: is_promotion.then_some(Lsn(0x400)),
            opened: true,
            ..JournalEntry::new(state.epoch, Cause::HolderRestarted, String::new())
        });
        state.journal.last_mut().expect("pushed")
    }

    fn summary(state: &ClusterState) -> Vec<(Retained, Option<Lsn>, Option<u64>)> {
        let changes = changes(state, RECOVERY).into_iter();
        changes
            .map(|it| (it.retained, it.wal_end, it.first_xid))
            .collect()
    }

    #[test]
    fn the_first_xid_belongs_to_the_last_recovery() {
        let mut state = formed();
        elect(&mut state, StartKind::Promotion, (1, 2)).is_synchronous = true;
        elect(&mut state, StartKind::Restart, (2, 2));
        elect(&mut state, StartKind::Reinstatement, (2, 2));
        let expected = [
            (Retained::Synchronous, Some(Lsn(0x400)), None),
            (Retained::Flushed, Some(Lsn(0x500)), Some(900)),
            (Retained::All, None, None),
        ];
        assert_eq!(summary(&state), expected);
    }

    #[test]
    fn a_failed_attempt_or_another_parent_invalidates_positions() {
        let mut state = formed();
        elect(&mut state, StartKind::Promotion, (1, 2)).opened = false;
        elect(&mut state, StartKind::Promotion, (1, 3)).has_all_wal = true;
        assert_eq!(summary(&state), [(Retained::Unknown, None, None)]);
        elect(&mut state, StartKind::Promotion, (1, 4));
        assert_eq!(summary(&state)[1], (Retained::Unknown, None, None));
    }

    #[test]
    fn a_restart_in_place_allows_no_replay() {
        let mut state = formed();
        elect(&mut state, StartKind::Promotion, (1, 2)).cause = Cause::Switchover;
        elect(&mut state, StartKind::Restart, (2, 2)).cause = Cause::Switchover;
        elect(&mut state, StartKind::Restart, (2, 2));
        let allowed = changes(&state, None).into_iter().map(|it| it.allows_replay);
        assert!(allowed.eq([true, false, true]));
    }

    #[test]
    fn a_forced_promotion_allows_no_replay() {
        let mut state = formed();
        elect(&mut state, StartKind::Promotion, (1, 2));
        assert!(changes(&state, None)[0].allows_replay);
        state.journal[1].cause = Cause::OperatorFailover {
            target: crate::MemberName::default(),
            allow_data_loss: true,
        };
        assert!(!changes(&state, None)[0].allows_replay);
    }

    #[test]
    fn a_switchover_retains_everything_only_with_all_wal() {
        let mut state = formed();
        elect(&mut state, StartKind::Promotion, (1, 2)).cause = Cause::Switchover;
        assert_eq!(summary(&state)[0].0, Retained::Unknown);
        state.journal[1].has_all_wal = true;
        assert_eq!(summary(&state)[0].0, Retained::All);
        state.journal[1].cause = Cause::VersionChanged { from: 15, to: 18 };
        assert_eq!(summary(&state), []);
    }
}

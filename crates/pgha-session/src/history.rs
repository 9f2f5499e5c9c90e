//! Collects what the members publish, and decides whether a new server has everything that a
//! session wrote or read on its old one.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use pgha_core::continuity::{CHANGES_MAX, Change, MemberStatus, Retained, Server, ServerId};
use pgha_core::{Epoch, Lsn, Mono};

const SERVERS_MAX: usize = 256;
/// Per epoch: two minutes of a busy primary.
const SAMPLES_MAX: usize = 240;
/// PostgreSQL flushes an asynchronous commit within three times `wal_writer_delay`.
const FLUSH_DELAY: Duration = Duration::from_millis(600);

#[derive(Clone, Copy, Debug)]
struct Sample {
    /// The positions were read after this time.
    at: Mono,
    flush: Lsn,
    insert: Lsn,
}

/// The recent primaries of a cluster, and what each one has of its predecessor's data.
#[derive(Debug, Default)]
pub struct History {
    cluster: String,
    primary: Option<Server>,
    /// The latest epoch of each server, least recently updated first.
    servers: VecDeque<Server>,
    /// By the epoch that they lead from.
    changes: BTreeMap<Epoch, Change>,
    samples: BTreeMap<Epoch, VecDeque<Sample>>,
}

/// What a session has seen of its old server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Exposure {
    pub(crate) server: ServerId,
    /// When the last response for the client arrived.
    pub(crate) answered_at: Mono,
    /// Its commits may not have waited for a flush or for the standbys.
    pub(crate) commits_asynchronously: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The members have not published enough yet, or the new replica has to replay more.
    Wait,
    /// The new server is not known to descend from the old one.
    Unrelated,
    Descends {
        may_have_lost: bool,
        xids: XidRange,
        allows_replay: bool,
    },
}

/// What transaction IDs of the old server mean on the new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct XidRange {
    /// Transactions from this ID on are lost.
    pub(crate) lost_from: u64,
    /// Whether all lower IDs still denote the same transactions.
    pub(crate) is_exact: bool,
}

impl History {
    /// Records the response to a poll that was sent at `asked_at`.
    pub fn record(&mut self, status: &MemberStatus, asked_at: Mono) {
        let Some(server) = status.server else { return };
        if status.cluster != self.cluster {
            if !server.id.is_primary && self.primary.is_some() {
                return;
            }
            *self = Self {
                cluster: status.cluster.clone(),
                ..Self::default()
            };
        }
        if self.epoch_of(server.id) <= Some(server.epoch) {
            self.servers.retain(|known| known.id != server.id);
            push_bounded(&mut self.servers, server, SERVERS_MAX);
        }
        if server.id.is_primary && self.primary.is_none_or(|it| it.epoch < server.epoch) {
            self.primary = Some(server);
        }
        for change in status.changes.iter().filter(|it| it.from < it.to) {
            // Only the primary that a change leads to knows all of it.
            let known = self.changes.entry(change.from).or_insert(*change);
            if change.first_xid.is_some() {
                *known = *change;
            }
        }
        if let Some(wal) = status.wal {
            let samples = self.samples.entry(server.epoch).or_default();
            // The member's clock may run slightly faster than this one.
            let at = asked_at + Duration::from_millis(wal.after_ms - wal.after_ms.div_ceil(100));
            let (flush, insert) = (wal.flush, wal.insert);
            if samples
                .back()
                .is_some_and(|it| (it.flush, it.insert) == (flush, insert))
            {
                samples.pop_back();
            }
            push_bounded(samples, Sample { at, flush, insert }, SAMPLES_MAX);
        }
        keep_latest(&mut self.changes);
        keep_latest(&mut self.samples);
    }

    /// The latest known primary. It may have failed since.
    pub fn primary(&self) -> Option<ServerId> {
        self.primary.map(|server| server.id)
    }

    /// Whether a member has published this server.
    pub fn knows(&self, server: ServerId) -> bool {
        self.epoch_of(server).is_some()
    }

    /// Whether the server was primary, and another one is by now.
    pub fn is_superseded(&self, server: ServerId) -> bool {
        server.is_primary && self.knows(server) && self.primary() != Some(server)
    }

    /// Whether the server accepted writes after `time`.
    pub fn was_primary_after(&self, server: ServerId, time: Mono) -> bool {
        let epoch = self.epoch_of(server).filter(|_| server.is_primary);
        epoch.is_some_and(|epoch| self.sample_after(epoch, time).is_some())
    }

    fn epoch_of(&self, server: ServerId) -> Option<Epoch> {
        Some(self.servers.iter().rfind(|it| it.id == server)?.epoch)
    }

    fn sample_after(&self, epoch: Epoch, time: Mono) -> Option<&Sample> {
        self.samples.get(&epoch)?.iter().find(|it| it.at >= time)
    }

    /// Compares a session's old server with `new`, which as a replica is at `replayed`.
    pub(crate) fn judge(&self, old: &Exposure, new: ServerId, replayed: Lsn) -> Verdict {
        let mut xids = XidRange {
            lost_from: u64::MAX,
            is_exact: true,
        };
        let (mut may_have_lost, mut allows_replay) = (false, true);
        if old.server == new {
            return Verdict::Descends {
                may_have_lost,
                xids,
                allows_replay,
            };
        }
        let Some(mut epoch) = self.epoch_of(old.server) else {
            return Verdict::Unrelated;
        };
        let current = self.primary.map(|primary| primary.epoch);
        let Some(current) = current.filter(|it| self.epoch_of(new) == Some(*it) && epoch <= *it)
        else {
            return Verdict::Wait;
        };
        while epoch != current {
            let Some(change) = self.changes.get(&epoch) else {
                return Verdict::Unrelated;
            };
            allows_replay &= change.allows_replay;
            may_have_lost |= !self.keeps(change, old);
            if change.retained != Retained::All {
                xids.lost_from = xids.lost_from.min(change.first_xid.unwrap_or(u64::MAX));
                xids.is_exact &= change.first_xid.is_some();
            }
            epoch = change.to;
        }
        // A replica shows only what the primary has flushed.
        let seen = |it: &Sample| {
            if old.server.is_primary {
                it.insert
            } else {
                it.flush
            }
        };
        let seen = self.sample_after(current, old.answered_at).map(seen);
        match new.is_primary || seen.is_some_and(|seen| seen <= replayed) {
            true => Verdict::Descends {
                may_have_lost,
                xids,
                allows_replay,
            },
            false => Verdict::Wait,
        }
    }

    /// Whether the change kept everything that the session wrote or read.
    fn keeps(&self, change: &Change, old: &Exposure) -> bool {
        // With the delay after which a flush position covers what the session has seen.
        let (needed, flush_delay) = match (old.server.is_primary, old.commits_asynchronously) {
            // A replica may show a commit that no synchronous standby has.
            (false, _) => (Retained::Flushed, Some(Duration::ZERO)),
            (true, false) => (Retained::Synchronous, Some(FLUSH_DELAY)),
            (true, true) => (Retained::All, None),
        };
        let sample = |delay| self.sample_after(change.from, old.answered_at + delay);
        let inserted = sample(Duration::ZERO).map(|it| it.insert);
        let flushed = flush_delay.and_then(sample).map(|it| it.flush);
        let mut bounds = inserted.into_iter().chain(flushed);
        change.retained >= needed || bounds.any(|bound| Some(bound) <= change.wal_end)
    }
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, max: usize) {
    if queue.len() == max {
        queue.pop_front();
    }
    queue.push_back(item);
}

fn keep_latest<T>(by_epoch: &mut BTreeMap<Epoch, T>) {
    while by_epoch.len() > CHANGES_MAX {
        by_epoch.pop_first();
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::continuity::WalSample;

    use super::*;

    const fn id(started_at: i64, is_primary: bool) -> ServerId {
        ServerId {
            started_at,
            is_primary,
        }
    }

    fn status(id: ServerId, epoch: u64, flush: u64) -> MemberStatus {
        let (flush, insert) = (Lsn(flush), Lsn(flush + 5));
        MemberStatus {
            server: Some(Server {
                id,
                epoch: Epoch(epoch),
            }),
            wal: id.is_primary.then_some(WalSample {
                after_ms: 0,
                flush,
                insert,
            }),
            ..MemberStatus::default()
        }
    }

    /// Server 1 flushed 100 bytes a second for 3 seconds. Server 2 took over with 200 of them.
    fn failover(retained: Retained) -> History {
        let mut history = History::default();
        history.record(&status(id(3, false), 1, 0), Mono::ZERO);
        for second in 1..=3 {
            history.record(
                &status(id(1, true), 1, second * 100),
                Mono::from_millis(second * 1000),
            );
        }
        let mut next = status(id(2, true), 2, 250);
        next.changes.push(Change {
            from: Epoch(1),
            to: Epoch(2),
            retained,
            wal_end: Some(Lsn(200)),
            first_xid: Some(70),
            allows_replay: true,
        });
        history.record(&next, Mono::from_millis(5000));
        history
    }

    fn exposure(server: ServerId, ms: u64, commits_asynchronously: bool) -> Exposure {
        Exposure {
            server,
            answered_at: Mono::from_millis(ms),
            commits_asynchronously,
        }
    }

    #[test]
    fn a_session_continues_only_if_a_later_position_or_a_guarantee_covers_it() {
        let (primary, replica) = (id(1, true), id(3, false));
        for (retained, old, expected) in [
            (Retained::Unknown, exposure(primary, 900, true), false),
            (Retained::Unknown, exposure(primary, 1300, false), false),
            (Retained::Unknown, exposure(primary, 1300, true), true),
            (Retained::Unknown, exposure(primary, 1900, false), true),
            (Retained::Unknown, exposure(replica, 1900, false), false),
            (Retained::Synchronous, exposure(primary, 3500, false), false),
            (Retained::Synchronous, exposure(replica, 3500, false), true),
            (Retained::Flushed, exposure(primary, 3500, true), true),
            (Retained::All, exposure(primary, 3500, true), false),
        ] {
            let verdict = failover(retained).judge(&old, id(2, true), Lsn::ZERO);
            let is_right = matches!(verdict, Verdict::Descends { may_have_lost, .. } if may_have_lost == expected);
            assert!(is_right, "{retained:?} {old:?}: {verdict:?}");
        }
    }

    #[test]
    fn a_reader_waits_for_a_replica_that_has_what_it_read() {
        let mut history = failover(Retained::All);
        let (old, new) = (exposure(id(3, false), 4000, false), id(4, false));
        assert_eq!(history.judge(&old, new, Lsn(250)), Verdict::Wait);
        history.record(&status(new, 2, 0), Mono::ZERO);
        assert_eq!(history.judge(&old, new, Lsn(249)), Verdict::Wait);
        assert!(matches!(
            history.judge(&old, new, Lsn(250)),
            Verdict::Descends { .. }
        ));
    }

    #[test]
    fn no_session_continues_across_a_gap_or_into_another_cluster() {
        for (cluster, epoch) in [("", 3), ("restored", 2)] {
            let mut history = failover(Retained::All);
            let next = MemberStatus {
                cluster: cluster.to_owned(),
                ..status(id(5, true), epoch, 0)
            };
            history.record(&next, Mono::ZERO);
            let verdict = history.judge(&exposure(id(2, true), 0, false), id(5, true), Lsn::ZERO);
            assert_eq!(verdict, Verdict::Unrelated);
        }
    }
}

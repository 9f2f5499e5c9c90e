//! The state of the synchronous replication model.

use std::sync::Arc;

use pgha_core::Lsn;
use pgha_core::sync::{InForce, Walsender};

use super::properties::{MEMBERS_MAX, NAMES, Set};

const RECORDS_MAX: usize = 6;
const EPOCHS_MAX: usize = 4;

/// A WAL as the epoch that wrote each record, padded with zeros. An epoch has one primary, so two
/// logs that agree at a position are equal up to there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Wal([u8; RECORDS_MAX]);

impl Wal {
    pub(super) fn end(&self) -> usize {
        self.0.iter().take_while(|epoch| **epoch > 0).count()
    }

    pub(super) fn write(&mut self, epoch: u8) {
        self.0[self.end()] = epoch;
    }

    pub(super) fn up_to(&self, end: usize) -> Self {
        let mut kept = *self;
        kept.0[end..].fill(0);
        kept
    }

    /// The length of the common prefix.
    pub(super) fn common_length(&self, other: &Self) -> usize {
        let pairs = self.0.iter().zip(&other.0);
        pairs.take_while(|(a, b)| a == b && **a > 0).count()
    }

    pub(super) fn is_prefix_of(&self, other: &Self) -> bool {
        self.common_length(other) == self.end()
    }
}

/// One walsender of a primary. It may outlive its connection, and then receives no more
/// confirmations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Sender {
    /// The set that it has loaded.
    pub(super) set: Set,
    pub(super) flushed: usize,
}

/// A PostgreSQL running as primary, possibly a former primary that is not yet fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Serving {
    pub(super) epoch: u8,
    /// The end of its WAL when it was promoted or started.
    pub(super) begun_at: usize,
    pub(super) opened: bool,
    /// The newest set of its epoch.
    pub(super) configured: Set,
    /// The set that the checkpointer has loaded, which determines whether backends wait.
    pub(super) backends: Set,
    pub(super) senders: [Option<Sender>; MEMBERS_MAX],
}

impl Serving {
    pub(super) fn senders(&self) -> Vec<Walsender<'_, u8>> {
        let all = self.senders.iter().zip(&NAMES);
        let running = all.filter_map(|(sender, standby)| {
            let sender = sender.as_ref()?;
            Some(Walsender {
                standby,
                set: &sender.set,
                flushed: Lsn(sender.flushed as u64),
            })
        });
        running.collect()
    }

    pub(super) fn is_mixed(&self) -> bool {
        let mut sets = self.senders.iter().flatten().map(|sender| sender.set);
        let first = sets.next();
        sets.any(|set| Some(set) != first)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Member {
    /// What it has on disk.
    pub(super) wal: Wal,
    pub(super) serving: Option<Serving>,
    /// Its upstream.
    pub(super) follows: Option<usize>,
    /// It has adopted the next epoch, serves no more and receives nothing more.
    pub(super) reported: bool,
    /// Tracked only for one naive rule, as it would double the number of states.
    pub(super) was_primary: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Change {
    None,
    InProgress,
    /// Every walsender was seen to act on the newest set, and then the WAL ended here.
    Acted(usize),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(super) members: [Member; MEMBERS_MAX],
    pub(super) epoch: u8,
    /// The primary of this epoch, whether or not it still runs.
    pub(super) primary: usize,
    pub(super) in_force: Arc<InForce<u8>>,
    pub(super) change: Change,
    /// The set before the last change, for the naive rules.
    pub(super) from: Set,
    /// The set after the last change.
    pub(super) newest: Set,
    pub(super) changes_left: u8,
    pub(super) commits_left: u8,
    /// The histories acknowledged to clients, omitting prefixes of others.
    acknowledged: [Wal; EPOCHS_MAX],
}

impl State {
    pub(super) fn initial(members: usize, set: Set, changes: u8, commits: u8) -> Self {
        let mut state = Self {
            members: Default::default(),
            epoch: 1,
            primary: 0,
            in_force: Arc::new(InForce::settled((*set).clone())),
            change: Change::None,
            from: set,
            newest: set,
            changes_left: changes,
            commits_left: commits,
            acknowledged: Default::default(),
        };
        state.serve(0, set);
        for standby in 1..members {
            state.connect(standby, set);
        }
        state
    }

    /// The member of the newest epoch begins to run as its primary.
    pub(super) fn serve(&mut self, index: usize, set: Set) {
        self.primary = index;
        let member = &mut self.members[index];
        member.serving = Some(Serving {
            epoch: self.epoch,
            begun_at: member.wal.end(),
            opened: false,
            configured: set,
            backends: set,
            senders: Default::default(),
        });
    }

    /// Rewinds a standby to the primary's history and starts streaming.
    pub(super) fn connect(&mut self, standby: usize, set: Set) {
        self.stop(standby);
        let history = self.members[self.primary].wal;
        let member = &mut self.members[standby];
        member.wal = history.up_to(member.wal.common_length(&history));
        member.follows = Some(self.primary);
        let flushed = member.wal.end();
        let primary = self.members[self.primary].serving.as_mut();
        let primary = primary.expect("only a primary that runs is followed");
        primary.senders[standby] = Some(Sender { set, flushed });
    }

    /// Stops the member's primary, if it runs one.
    pub(super) fn stop(&mut self, index: usize) {
        if self.members[index].serving.take().is_some() {
            let left = self.members.iter_mut();
            left.filter(|member| member.follows == Some(index))
                .for_each(|member| member.follows = None);
        }
    }

    pub(super) fn acknowledge(&mut self, acked: Wal) {
        if self.has_acknowledged(&acked) {
            return;
        }
        let known = self.acknowledged.iter_mut();
        known
            .filter(|known| known.is_prefix_of(&acked))
            .for_each(|known| *known = Wal::default());
        // The empty ones come first.
        self.acknowledged.sort_unstable();
        self.acknowledged[0] = acked;
        self.acknowledged.sort_unstable();
    }

    pub(super) fn has_acknowledged(&self, history: &Wal) -> bool {
        self.acknowledged
            .iter()
            .any(|acked| history.is_prefix_of(acked))
    }

    pub(super) fn some_acknowledged(&self) -> bool {
        self.acknowledged.iter().any(|acked| acked.end() > 0)
    }

    /// Whether this member has all WAL that the primary had before its promotion.
    pub(super) fn has_promotion_point(&self, index: usize) -> bool {
        let history = &self.members[self.primary].wal;
        let earlier = history.0.iter().filter(|it| (1..self.epoch).contains(*it));
        self.members[index].wal.common_length(history) >= earlier.count()
    }

    /// Whether this member has every acknowledged write.
    pub(super) fn is_complete(&self, index: usize) -> bool {
        let wal = &self.members[index].wal;
        self.acknowledged
            .iter()
            .all(|acked| acked.is_prefix_of(wal))
    }
}

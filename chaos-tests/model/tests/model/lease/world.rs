//! The model's state: the log, voters, holders, and messages in flight.

use std::collections::BTreeSet;
use std::sync::Arc;

use pgha_core::lease::{Deadlines, Grantor, Hold, LeaseHolder};
use pgha_core::{Epoch, Mono, Nonce, TimelineId};

/// A committed log entry. Lagging nodes apply it later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Entry {
    /// An epoch ends, this one begins.
    Revoke(Epoch),
    /// Names the epoch's primary.
    Primary(Primary),
    /// The next membership.
    Voters,
    /// `lease_ms` from here on. A repeated value lowers the ceiling to it.
    LeaseMs(u64),
}

/// The primary that the log names for an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Primary {
    pub(crate) epoch: Epoch,
    pub(crate) node: usize,
    /// The process that may hold the lease.
    pub(crate) nonce: Nonce,
    /// The timeline that its PostgreSQL is promoted to.
    pub(crate) timeline: TimelineId,
}

/// The previous epoch's PostgreSQL, which may still run after its process was named for a later
/// epoch whose lease it does not hold yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct EarlierEpoch {
    pub(crate) epoch: Epoch,
    /// When its gate closes.
    pub(crate) close: Mono,
    /// When its lease expires.
    pub(crate) end: Mono,
}

impl EarlierEpoch {
    /// Caps the deadlines at `ends`.
    pub(crate) fn until(self, ends: Option<Deadlines>) -> Self {
        let no_later = |at: Mono, end: Option<Mono>| end.map_or(at, |end| at.min(end));
        Self {
            close: no_later(self.close, ends.map(|ends| ends.close)),
            end: no_later(self.end, ends.map(|ends| ends.end)),
            ..self
        }
    }

    /// Shifts the deadlines so that `now` becomes `to`.
    pub(crate) fn rebased(&self, now: Mono, to: Mono) -> Self {
        let ahead = |at: Mono| {
            if at <= now {
                Mono::ZERO
            } else {
                to + at.since(now)
            }
        };
        Self {
            epoch: self.epoch,
            close: ahead(self.close),
            end: ahead(self.end),
        }
    }
}

/// A message that may arrive at any time, or never.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Message {
    Renewal(SentRenewal),
    Answer(Answer),
    /// The proof that nothing of an epoch is left.
    Release(usize, Epoch),
}

/// A renewal to one grantor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SentRenewal {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) epoch: Epoch,
    pub(crate) nonce: Nonce,
    pub(crate) send: RenewalRound,
}

/// The part of a renewal that is the same for every grantor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct RenewalRound {
    pub(crate) number: u64,
    pub(crate) at: Mono,
    pub(crate) membership: u64,
    /// Whether the lease was held, so that learners were asked too.
    pub(crate) held: bool,
}

impl SentRenewal {
    pub(crate) fn answer(&self) -> Answer {
        Answer {
            by: self.to,
            to: self.from,
            nonce: self.nonce,
            number: self.send.number,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Answer {
    pub(crate) by: usize,
    pub(crate) to: usize,
    pub(crate) nonce: Nonce,
    pub(crate) number: u64,
}

impl Node {
    /// What runs at `now` under a lease that this process had: the epoch that it holds or held, or
    /// the one before.
    pub(crate) fn running_epoch(&self, now: Mono) -> Option<EarlierEpoch> {
        let own = self.holder.as_ref().and_then(|holder| {
            let over = matches!(holder.clone().hold(now), Hold::Superseded | Hold::Over);
            let deadlines = holder.deadlines()?;
            Some(EarlierEpoch {
                epoch: holder.epoch(),
                close: if over { Mono::ZERO } else { deadlines.close },
                end: deadlines.end,
            })
        });
        own.or(self.earlier).filter(|runs| now < runs.end)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Node {
    /// How many entries of the log it has applied. Read again after a start.
    pub(crate) applied: usize,
    /// How many changes of the voters are in its store, the last of them perhaps not committed.
    pub(crate) membership: u64,
    /// Durable, unless the rule is broken.
    pub(crate) adopted: Epoch,
    pub(crate) nonce: Nonce,
    /// An entry named this very process.
    pub(crate) named: bool,
    pub(crate) grantor: Grantor<u64>,
    pub(crate) holder: Option<LeaseHolder<u64>>,
    pub(crate) earlier: Option<EarlierEpoch>,
    /// Its PostgreSQL is the primary of the epoch that its holder is of.
    pub(crate) promoted: bool,
    /// Its guard keeps that PostgreSQL suspended.
    pub(crate) suspended: bool,
    /// The processes of this released epoch still run, as a broken rule allows.
    pub(crate) left_running: Option<Epoch>,
    /// Its holder's renewals that may still have an effect.
    pub(crate) sends: Vec<RenewalRound>,
    /// It serves without a lease, as a broken rule allows.
    pub(crate) assumes_lease: bool,
    /// How many times its holder may still send, where that is limited.
    pub(crate) sends_left: u8,
}

/// An open gate, with its epoch and deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Gate {
    pub(crate) node: usize,
    pub(crate) epoch: Epoch,
    pub(crate) hold_at: Mono,
    pub(crate) close_at: Mono,
}

/// See [`State::violation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum PromotionViolation {
    /// The lease was not held, or a later epoch adopted.
    Start,
    /// The timeline had been assigned to another epoch.
    Timeline,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) tick: u64,
    pub(crate) log: Arc<Vec<Entry>>,
    pub(crate) nodes: Vec<Arc<Node>>,
    pub(crate) in_flight: BTreeSet<Message>,
    pub(crate) restarts_left: u8,
    /// Whether node 1 was ever named.
    pub(crate) named_one: bool,
    /// The nodes that reported a silent holder, with its epoch.
    pub(crate) silent: BTreeSet<(usize, Epoch)>,
    /// The open gates.
    pub(crate) gates: Vec<Gate>,
    /// The highest epoch ever held.
    pub(crate) highest_held: Epoch,
    /// What was wrong with a promotion, if anything was.
    pub(crate) violation: Option<PromotionViolation>,
}

impl State {
    pub(crate) fn node(&mut self, index: usize) -> &mut Node {
        Arc::make_mut(&mut self.nodes[index])
    }

    pub(crate) fn append(&mut self, entry: Entry) {
        Arc::make_mut(&mut self.log).push(entry);
    }

    /// The newest epoch of the log.
    pub(crate) fn newest_epoch(&self) -> Epoch {
        let epochs = self.log.iter().rev();
        let mut epochs = epochs.filter_map(|entry| match entry {
            Entry::Revoke(epoch) | Entry::Primary(Primary { epoch, .. }) => Some(*epoch),
            Entry::Voters | Entry::LeaseMs(_) => None,
        });
        epochs.next().unwrap_or(Epoch::NONE)
    }

    /// All primaries ever named, oldest first.
    pub(crate) fn primaries(&self) -> impl DoubleEndedIterator<Item = &Primary> {
        self.log.iter().filter_map(|entry| match entry {
            Entry::Primary(primary) => Some(primary),
            Entry::Revoke(_) | Entry::Voters | Entry::LeaseMs(_) => None,
        })
    }

    /// Whether the newest epoch has no primary yet.
    pub(crate) fn is_revoked(&self) -> bool {
        let named = self.primaries().next_back();
        named.is_none_or(|primary| primary.epoch < self.newest_epoch())
    }

    /// Counts the matching entries among the first `applied`.
    pub(crate) fn count(&self, applied: usize, wanted: impl Fn(&Entry) -> bool) -> u64 {
        let read = self.log[..applied].iter();
        read.filter(|entry| wanted(entry)).count() as u64
    }

    /// The number of committed membership changes.
    pub(crate) fn changes(&self) -> u64 {
        self.count(self.log.len(), |entry| *entry == Entry::Voters)
    }
}

//! Tracks the primary's flush position as a quorum of voters received it in renewals, whether or
//! not they still remember it. The loss bound is measured against it (P3).

use std::collections::BTreeMap;

use pgha_core::command::Primary;
use pgha_core::lease::{LeaseTiming, Quorums, Renewal};
use pgha_core::{Epoch, ForkId, Lsn, Mono, RaftId};

use crate::model::World;
use crate::time::Nanos;

/// The positions that the grantors of one epoch received.
#[derive(Default)]
struct EpochRenewals {
    timing: Option<LeaseTiming>,
    /// For each renewal that a voter may still grant: the end of the WAL in it, and when the holder
    /// had read that.
    sends: BTreeMap<u64, (Nanos, Lsn)>,
    /// For each position, when the newest renewal with it was read.
    sent: BTreeMap<Lsn, Nanos>,
    /// The newest renewal that each voter granted.
    granted: BTreeMap<RaftId, u64>,
    /// The newest renewal that a quorum granted.
    quorum: Option<QuorumPosition>,
}

/// The end of the WAL that a quorum received, and when the holder had read it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QuorumPosition {
    pub(super) at: Nanos,
    pub(super) flush_lsn: Lsn,
}

/// What was known when a promotion was proposed.
pub(super) struct Election {
    pub(super) max_lag: u64,
    /// The end of the chosen member's WAL, where its timeline forks.
    pub(super) lsn: Lsn,
    /// What a quorum had received for each epoch.
    pub(super) quorum: BTreeMap<Epoch, QuorumPosition>,
    /// What a quorum still remembered for each epoch.
    pub(super) remembered: BTreeMap<Epoch, QuorumPosition>,
}

/// The positions of all epochs.
#[derive(Default)]
pub(super) struct FlushPositions {
    /// The longest time that a voter takes to write a received position to disk.
    pub(super) slowest_write: Nanos,
    renewals: BTreeMap<Epoch, EpochRenewals>,
    elections: BTreeMap<ForkId, Election>,
    /// The fork id of the promotion that began each epoch.
    promoted: BTreeMap<Epoch, ForkId>,
}

impl FlushPositions {
    /// Records a renewal about to be sent, whose position was read at `read_at`.
    pub(super) fn note_renewal(&mut self, send: u64, read_at: Nanos, renewal: &Renewal<u64>) {
        let renewals = self.renewals.entry(renewal.epoch).or_default();
        renewals.timing = renewals.timing.max(Some(renewal.timing));
        renewals.sends.insert(send, (read_at, renewal.flush_lsn));
        renewals.sent.insert(renewal.flush_lsn, read_at);
    }

    /// Records a voter's grant of renewal number `send`. `quorums` are those that the holder needs.
    pub(super) fn note_grant(&mut self, quorums: &Quorums, by: RaftId, epoch: Epoch, send: u64) {
        let Some(renewals) = self.renewals.get_mut(&epoch) else {
            return;
        };
        let newest = renewals.granted.entry(by).or_insert(send);
        *newest = (*newest).max(send);
        let newest = |id: RaftId| {
            let send = renewals.granted.get(&id)?;
            Some(Mono::from_nanos(*send))
        };
        let Some(send) = quorums.reached_at(newest) else {
            return;
        };
        let send = send.since(Mono::ZERO).as_nanos();
        let send = u64::try_from(send).unwrap_or(u64::MAX);
        renewals.sends = renewals.sends.split_off(&send);
        let position = renewals.sends.get(&send);
        let position = position.map(|(at, flush_lsn)| QuorumPosition {
            at: *at,
            flush_lsn: *flush_lsn,
        });
        renewals.quorum = renewals.quorum.max(position);
    }

    /// Records how long a voter takes to persist a received position.
    pub(super) fn note_write(&mut self, duration: Nanos) {
        self.slowest_write = self.slowest_write.max(duration);
    }

    /// Records a promotion proposed by the Raft leader `node`, with the settings that it has
    /// applied.
    pub(super) fn note_election(
        &mut self,
        world: &World,
        node: usize,
        fork_id: &ForkId,
        primary: &Primary,
    ) {
        let state = &world.nodes[node].disk.state;
        let election = Election {
            max_lag: state.settings.max_lag_on_failover,
            lsn: primary.lsn,
            quorum: self.quorum_positions(|renewals| renewals.quorum),
            remembered: self.remembered_positions(world, node),
        };
        self.elections.insert(fork_id.clone(), election);
    }

    fn quorum_positions(
        &self,
        position: impl Fn(&EpochRenewals) -> Option<QuorumPosition>,
    ) -> BTreeMap<Epoch, QuorumPosition> {
        let epochs = self.renewals.iter();
        let position = epochs.filter_map(|(epoch, renewals)| Some((*epoch, position(renewals)?)));
        position.collect()
    }

    /// The position that a quorum of this node's voters still remembers for each epoch.
    fn remembered_positions(&self, world: &World, node: usize) -> BTreeMap<Epoch, QuorumPosition> {
        let quorums = world.electorate(node);
        let of = |id: RaftId| world.nodes.iter().position(|n| n.disk.raft_id == Some(id));
        let known = |(epoch, renewals): (&Epoch, &EpochRenewals)| {
            // No quorum can have a voter whose store is gone, so what that one knew makes no
            // difference.
            let lsn = |id: RaftId| match of(id) {
                Some(node) => world.remembered_flush_lsn(node, *epoch),
                None => Some(Lsn(u64::MAX)),
            };
            let lsn = quorums.reached_at(|id| Some(Mono::from_nanos(lsn(id)?.0)))?;
            let nanos = lsn.since(Mono::ZERO).as_nanos();
            let flush_lsn = Lsn(u64::try_from(nanos).unwrap_or(u64::MAX));
            let at = *renewals.sent.get(&flush_lsn)?;
            Some((*epoch, QuorumPosition { at, flush_lsn }))
        };
        self.renewals.iter().filter_map(known).collect()
    }

    /// What a quorum has received for this epoch until now.
    pub(super) fn quorum_of(&self, epoch: Epoch) -> Option<QuorumPosition> {
        self.renewals.get(&epoch)?.quorum
    }

    /// The longest timing by which the holder of this epoch renewed its lease, if it ever did.
    pub(super) fn timing_of(&self, epoch: Epoch) -> Option<LeaseTiming> {
        self.renewals.get(&epoch)?.timing
    }

    /// How the promotion that this epoch began with was chosen.
    pub(super) fn election_of(&self, epoch: Epoch) -> Option<&Election> {
        let fork_id = self.promoted.get(&epoch)?;
        self.elections.get(fork_id)
    }

    /// Records a committed promotion.
    pub(super) fn note_promotion(&mut self, primary: &Primary) {
        if let Some(fork_id) = &primary.fork_id {
            self.promoted.insert(primary.epoch, fork_id.clone());
        }
    }
}

//! The primary's lease, which prevents split brain. It runs on dedicated threads, because renewals
//! and grants must not wait for anything else in this process. Only the first grant of an epoch
//! touches the disk.

mod grants;
mod holder;
mod renewals;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pgha_core::lease::{Deadlines, Quorums};
use pgha_core::{Epoch, Mono, RaftId};
use pgha_guard::{LeaseBoard, clock};
use pgha_proto::v1;
use pgha_proxy::Gate;
use pgha_raft::{LogMembership, Peer, StateView, Store};
use prometheus::{Histogram, HistogramOpts};
use tokio::sync::watch;

pub use grants::Grants;
pub use holder::{HolderHandle, HolderThread};
pub use renewals::{LeaseService, LeaseSlot};

/// What the holder's thread shares with the agent.
pub struct HolderShared {
    /// The primary's flushed WAL position, which the grantors store.
    pub flush_lsn: AtomicU64,
    /// When the agent's loop last ran, in nanoseconds of the clock.
    pub agent_heartbeat: AtomicU64,
    /// PostgreSQL was declared hung.
    pub hung: AtomicBool,
    /// The guard may have suspended PostgreSQL, so silence does not mean that it is hung.
    pub suspended: AtomicBool,
    /// The epoch for which the agent has opened the gate; 0 for none.
    pub open_epoch: AtomicU64,
    /// The guard's lease board; replaced together with the guard.
    pub board: Mutex<Option<LeaseBoard>>,
    /// How long renewals take.
    pub renewal_times: Histogram,
    /// How long the primary was out of contact with a quorum.
    pub gap_times: Histogram,
}

impl Default for HolderShared {
    fn default() -> Self {
        Self {
            flush_lsn: AtomicU64::new(0),
            agent_heartbeat: AtomicU64::new(clock::now().as_nanos()),
            hung: AtomicBool::new(false),
            suspended: AtomicBool::new(false),
            open_epoch: AtomicU64::new(0),
            board: Mutex::new(None),
            renewal_times: renewal_times(),
            gap_times: gap_times(),
        }
    }
}

impl HolderShared {
    /// How long ago the agent's loop last ran.
    pub fn agent_age(&self, now: Mono) -> Duration {
        now.since(Mono::from_nanos(
            self.agent_heartbeat.load(Ordering::Acquire),
        ))
    }

    /// Moves the deadlines of guard and gate.
    pub(super) fn set_deadlines(&self, gate: &Gate, epoch: Epoch, deadlines: Deadlines) {
        let board = self.board.lock();
        let accepted = board
            .as_ref()
            .is_none_or(|board| board.set_deadlines(epoch, deadlines.into()));
        drop(board);
        if accepted && self.open_epoch.load(Ordering::Acquire) == epoch.0 {
            // Refused once the gate has closed for this epoch; the agent learns that from the
            // lease.
            let _ = gate.extend(epoch, deadlines.hold, deadlines.close);
        }
    }
}

/// A histogram of renewal round trips: how near stalls come to the lease's limits.
fn renewal_times() -> Histogram {
    let bounds = [0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0];
    let name = "pgha_lease_renewal_seconds";
    let options = HistogramOpts::new(name, "Round-trip time of lease renewals.");
    Histogram::with_opts(options.buckets(bounds.into())).expect("the bounds are sorted")
}

fn gap_times() -> Histogram {
    let bounds = [0.75, 1.0, 1.5, 2.5, 5.0, 10.0, 20.0];
    let help = "Duration of periods in which the primary could not reach a quorum and its clients had to wait.";
    let options = HistogramOpts::new("pgha_lease_gap_seconds", help);
    Histogram::with_opts(options.buckets(bounds.into())).expect("the bounds are sorted")
}

/// Identifies an effective membership by the log id of its entry.
pub(super) type MembershipId = (u64, u64, u64);

/// Converts a log id to the form that grantor and holder compare, which sorts by log position.
pub(super) fn membership_id(log_id: Option<&v1::LogId>) -> MembershipId {
    log_id.map_or((0, 0, 0), |id| (id.term, id.leader_raft_id, id.index))
}

/// Whether the applied state includes the effective membership.
fn is_settled(state: &StateView, log: &LogMembership) -> bool {
    state.membership.is_some() && state.membership == log.log_id
}

/// The members that a holder asks, and the membership with which it counts their answers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Electorate {
    /// The voter sets of the last committed and of the effective membership. A lease needs a
    /// majority of each.
    pub(super) quorums: Quorums,
    /// The effective membership.
    pub(super) membership: MembershipId,
    /// The members of the effective membership, with their addresses.
    pub(super) peers: BTreeMap<RaftId, Peer>,
}

/// The membership as the lease threads see it.
///
/// These threads read the membership from the store, not from the agent or another task, to prevent
/// split brain. The Raft leader may commit a new membership with this member's acknowledgement, and
/// the new voters may grant the next epoch one lease period later. If this member learned of the
/// membership from a loop that stalled for longer, it would keep renewing and granting under the
/// old one, together with the members that lack the entry. The store publishes a membership before
/// acknowledging the entry, so afterwards no thread counts or grants under the old one.
#[derive(Clone)]
pub struct ElectorateWatch {
    log: watch::Receiver<Arc<LogMembership>>,
    state: watch::Receiver<Arc<StateView>>,
}

impl ElectorateWatch {
    /// Watches the membership in the store's log and in the applied state.
    pub fn new(store: &Store, state: watch::Receiver<Arc<StateView>>) -> Self {
        let log = store.membership();
        Self { log, state }
    }

    /// The effective membership, once there is one.
    pub(super) fn membership(&self) -> Option<MembershipId> {
        let log = self.log.borrow();
        log.log_id.as_ref().map(|id| membership_id(Some(id)))
    }

    /// How long a member supports no new holder after it starts or its membership changes.
    pub(super) fn start_wait(&self) -> Duration {
        self.state.borrow().state.settings.start_wait()
    }

    /// Whether `id` is certainly not a member, given a holder that uses `membership`. This requires
    /// the local log to have that membership or a later one, since a missing entry could still add
    /// the member.
    pub(super) fn excludes(&self, id: RaftId, membership: MembershipId) -> bool {
        let log = self.log.borrow();
        let as_new = log.log_id.is_some() && membership_id(log.log_id.as_ref()) >= membership;
        as_new && !log.members.contains_key(&id)
    }

    /// The newest epoch before the effective membership, once that is applied. The newest applied
    /// epoch would not do: a voter that catches up before the first call could not vouch that it
    /// never granted the epochs that it missed.
    pub(super) fn settled_epoch(&self) -> Option<Epoch> {
        let log = self.log.borrow().clone();
        let state = self.state.borrow();
        is_settled(&state, &log).then_some(state.epoch_before_membership)
    }

    /// The members to ask now.
    pub(super) fn electorate(&self) -> Electorate {
        let state = self.state.borrow().clone();
        let log = self.log.borrow().clone();
        let settled = is_settled(&state, &log);
        Electorate {
            quorums: Quorums::for_holder(settled, &log.previous_voters, &state.voters, &log.voters),
            membership: membership_id(log.log_id.as_ref()),
            peers: log.members.clone(),
        }
    }

    /// Resolves when the electorate may have changed.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.log.changed() => {}
            Ok(()) = self.state.changed() => {}
            // Both channels close only when the process exits.
            else => std::future::pending().await,
        }
    }
}

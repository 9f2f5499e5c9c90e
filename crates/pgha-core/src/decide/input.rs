//! The inputs of a decision.

use std::collections::BTreeMap;
use std::time::Duration;

use super::RaftView;
use super::local::{Local, Unreplayed};
use crate::downtime::SendTime;
use crate::impairment::Impairment;
use crate::journal::TimedStep;
use crate::lineage::Position;
use crate::report::{MemberReport, Offer};
use crate::state::{Fitness, PrimaryRecord};
use crate::takeover::Replicas;
use crate::{ClusterState, ForkId, Level, MemberKind, MemberName, Mono, Nonce, Reason};

/// A member that has been silent for this long counts as dead.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);
/// An fsync of the Raft store is overdue if it takes this much longer than those of the others.
const STORE_STALL_MIN: Duration = Duration::from_secs(1);

/// Everything that [`super::decide`] sees.
#[derive(Clone, Debug)]
pub struct Input<'a> {
    /// The member that decides.
    pub me: &'a Me,
    /// The clock.
    pub now: Mono,
    /// The replicated state as applied here.
    pub state: &'a ClusterState,
    /// When the current phase and handover were applied here.
    pub since: AppliedTimes,
    /// This member's view of the Raft group.
    pub raft: &'a RaftView,
    /// What this member sees of its own node.
    pub local: &'a Local,
    /// The newest report of each other member.
    pub peers: &'a BTreeMap<MemberName, ReceivedReport>,
    /// Random and wall-clock values for this decision.
    pub fresh: &'a ExternalValues,
}

impl<'a> Input<'a> {
    /// Another member's report, if it answered within half a lease. Elections and decisions about
    /// data use these.
    pub(super) fn fresh(&self, name: &MemberName) -> Option<&'a MemberReport> {
        let received = self.peers.get(name)?;
        let within = self.state.settings.lease().lease() / 2;
        received
            .has_answered(self.now, within)
            .then_some(&received.report)
    }

    /// The [`Self::fresh`] reports of all other members.
    pub(super) fn fresh_reports(&self) -> impl Iterator<Item = &'a MemberReport> + Clone {
        self.state
            .members
            .keys()
            .filter_map(|name| self.fresh(name))
    }

    /// Whether `record` names this process. If it names an earlier process of this member, that
    /// epoch has no primary any more.
    pub(super) fn is_mine(&self, record: &PrimaryRecord) -> bool {
        record.node == self.me.name && record.nonce == self.me.nonce
    }

    /// Whether the voters for which `counts` holds are a quorum.
    pub(super) fn is_quorum(&self, counts: impl Fn(&MemberName) -> bool) -> bool {
        self.raft
            .quorums
            .reached(|id| self.raft.voters.get(&id).is_some_and(&counts))
    }

    /// Another member's report, if it is alive. Cooperation between members uses these, so that a
    /// slow member still counts.
    pub(super) fn live_report(&self, name: &MemberName) -> Option<&'a MemberReport> {
        let received = self.peers.get(name)?;
        received.is_alive(self.now).then_some(&received.report)
    }

    /// See [`crate::health::HealthReport::store_stalls`].
    pub(super) fn store_stalls(&self) -> bool {
        self.local.host.store_fsync >= STORE_STALL_MIN + self.local.host.latency
    }

    /// When this voter reports the holder as silent, unless a renewal arrives.
    pub(super) fn reports_silence_at(&self) -> Option<Mono> {
        let timing = self.state.settings.lease();
        let delay = timing.failover_after() - timing.silent_after();
        self.local.grant.silent_at.map(|at| at + delay)
    }

    /// The primary's report, while it is reachable and serving. If the primary may be gone, the local
    /// data is left untouched, because it may be the last copy.
    pub(super) fn primary_report(&self) -> Option<&'a MemberReport> {
        let record = self.state.primary()?;
        self.fresh(&record.node).filter(|report| {
            // A primary that waits for standbys cannot serve until they connect.
            report.reason == Some(Reason::AwaitsStandbys) || report.gate_open == Some(record.epoch)
        })
    }

    /// The replicas that could replace this member as the primary of `record`.
    pub(super) fn replicas(&self, record: &'a PrimaryRecord) -> Replicas<'a> {
        let end = self.local.run.probe.as_ref().map(|probe| probe.received);
        Replicas::new(self.state, record, self.fresh_reports(), end)
    }

    /// Whether this primary may step down for `impairment` now.
    pub(super) fn may_step_down(&self, impairment: Impairment) -> bool {
        let due = self.since.phase + impairment.backoff(self.state, &self.me.name);
        !self.state.paused && self.now >= due
    }

    /// The offers to take over in the current epoch, also those that other members pass on.
    pub(super) fn offers(&self) -> impl Iterator<Item = &'a Offer> {
        let links = self.fresh_reports().map(|report| &report.links);
        let offers = links.flat_map(|links| links.offer.iter().chain(&links.relayed));
        offers.filter(|offer| offer.epoch == self.state.epoch)
    }

    /// The reports of the other members that are alive. See [`Self::live_report`].
    pub(super) fn live_reports(&self) -> impl Iterator<Item = &'a MemberReport> {
        self.peers.keys().filter_map(|name| self.live_report(name))
    }

    /// The position of the local data, once it is certain. Until replay finishes, the received WAL
    /// may hold a newer timeline or fork id that is not visible yet, and the data would wrongly
    /// count as diverged.
    pub(super) fn settled_position(&self) -> Option<&Position> {
        let settled = self.local.wal.settled.as_ref()?;
        let may_change = |unreplayed: Unreplayed| match self.state.fitness(&self.me.name, settled) {
            Fitness::OnHistory | Fitness::Diverged { .. } => unreplayed.history_ahead,
            Fitness::Unfit { .. } => true,
        };
        (!self.local.wal.unreplayed.is_some_and(may_change)).then_some(settled)
    }
}

/// The member that decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Me {
    /// Its name.
    pub name: MemberName,
    /// Identifies this process.
    pub nonce: Nonce,
    /// Data or witness.
    pub kind: MemberKind,
    /// The highest feature level that this binary supports.
    pub knows: Level,
}

/// When things were applied here, on this member's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct AppliedTimes {
    /// The current phase.
    pub phase: Mono,
    /// The Revoke (or Bootstrap) that the current epoch began with.
    pub epoch: Mono,
    /// When this member proposed the Revoke of the current epoch, if it did.
    pub proposed: Option<Mono>,
    /// The opening of the last primary, which its standbys wait for.
    pub opened: Mono,
    /// The current handover.
    pub handover: Mono,
    /// The current version of the settings.
    pub settings: Mono,
    /// The last change of the voters.
    pub voters: Option<Mono>,
}

/// Values that the pure core cannot generate itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalValues {
    /// The fork id, for a promotion.
    pub fork_id: ForkId,
    /// The wall clock for display, RFC 3339.
    pub at: String,
    /// The wall clock in Unix seconds, for scheduled operations.
    pub wall_seconds: u64,
}

/// The newest report of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedReport {
    /// The report itself.
    pub report: MemberReport,
    /// The time of the last contact with the member.
    pub at: Mono,
    /// When the member sent that message.
    pub sent: SendTime,
    /// The start of the current uninterrupted contact.
    pub since: Mono,
    /// Since when its address refuses connections, if it does.
    pub refused_at: Option<Mono>,
}

impl ReceivedReport {
    /// After a longer silence, contact counts as interrupted.
    const CONTACT_GAP_MAX: Duration = Duration::from_millis(750);

    /// Whether the member is alive. This decides which members the others cooperate with and answer
    /// for.
    pub fn is_alive(&self, now: Mono) -> bool {
        self.has_answered(now, LIVENESS_TIMEOUT)
    }

    /// See [`crate::membership::Presence::answers_for`].
    pub fn answers_for(&self, now: Mono) -> Option<Duration> {
        (self.is_alive(now) && !self.report.health.store_stalls).then(|| now.since(self.since))
    }

    /// Whether the member answered `within` this time, and has not refused connections since.
    pub(super) fn has_answered(&self, now: Mono, within: Duration) -> bool {
        now < self.at + within && self.refused_at.is_none_or(|at| at < self.at)
    }

    /// The new [`ReceivedReport::since`] of a member that answers at `now`. `at` is the previous
    /// contact, and `refused` is whether its address has refused connections since.
    pub fn since_after(since: Mono, at: Mono, refused: bool, now: Mono) -> Mono {
        if refused || now.since(at) > Self::CONTACT_GAP_MAX {
            now
        } else {
            since
        }
    }
}

/// Makes a step of the journal.
pub(super) fn step(name: &str, ms: u64) -> TimedStep {
    TimedStep {
        name: name.to_owned(),
        ms,
    }
}

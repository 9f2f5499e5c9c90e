//! Every member's newest report, as the Raft leader sees them.

use crate::decide::Input;
use crate::report::{MemberReport, ReleaseNote};
use crate::steps::View;
use crate::{Epoch, Lsn, MemberName, TimelineId};

/// Every member's newest report with its age, and this member's own.
pub(super) struct Reports<'a> {
    pub(super) own: Option<MemberReport>,
    pub(super) input: &'a Input<'a>,
}

impl<'a> Reports<'a> {
    /// See [`Input::fresh`].
    pub(super) fn fresh(&self, name: &MemberName) -> Option<&MemberReport> {
        if *name == self.input.me.name {
            return self.own.as_ref();
        }
        self.input.fresh(name)
    }

    /// The fresh report of every member of the cluster that has one.
    pub(super) fn all_fresh(&self) -> impl Iterator<Item = &MemberReport> {
        self.input
            .state
            .members
            .keys()
            .filter_map(|name| self.fresh(name))
    }

    /// The cluster as operations see it. A slow member still counts.
    pub(super) fn view(&self) -> View<'_> {
        let input = self.input;
        View {
            state: input.state,
            reports: self.own.iter().chain(input.live_reports()).collect(),
        }
    }

    /// The release of `epoch`, if any member has one.
    pub(super) fn released(&self, epoch: Epoch) -> Option<&ReleaseNote> {
        let of = |report: &'a MemberReport| {
            (report.grant.epoch == epoch)
                .then_some(report.grant.released.as_ref())
                .flatten()
        };
        let received = self
            .input
            .peers
            .values()
            .filter_map(|received| of(&received.report))
            .next();
        let own = self.own.as_ref().filter(|own| own.grant.epoch == epoch);
        own.and_then(|own| own.grant.released.as_ref()).or(received)
    }

    /// The highest flush position that the holder of `epoch` reported to any member.
    pub(super) fn flush_lsn(&self, epoch: Epoch) -> Option<Lsn> {
        let peers = self.input.peers.values().map(|received| &received.report);
        peers
            .chain(self.own.as_ref())
            .filter(|report| report.grant.epoch == epoch)
            .filter_map(|report| report.grant.flush_lsn)
            .max()
    }

    /// Whether a quorum of voters remembers everything that the holder of `epoch` reported to them.
    /// This quorum overlaps the last one that granted the lease, so if none of them has a report,
    /// the holder never served. A minority may have only stale information.
    pub(super) fn quorum_remembers(&self, epoch: Epoch) -> bool {
        let remembers = |name: &MemberName| {
            self.fresh(name)
                .is_some_and(|report| report.grant.epoch == epoch && report.grant.remembers)
        };
        let voters = &self.input.raft.voters;
        let quorums = &self.input.raft.quorums;
        quorums.reached(|id| voters.get(&id).is_some_and(remembers))
    }

    /// Whether a voter that answers has not adopted the newest epoch yet: until then the old holder
    /// may still report to it.
    pub(super) fn has_voter_in_old_epoch(&self) -> bool {
        let newest = self.input.state.epoch;
        let mut voters = self.input.raft.voters.values();
        voters.any(|name| {
            self.fresh(name)
                .is_some_and(|report| report.adopted < newest)
        })
    }

    /// The timelines that all members are on.
    pub(super) fn timelines(&self) -> impl Iterator<Item = TimelineId> {
        let peers = self.input.peers.values().map(|received| &received.report);
        peers.chain(self.own.as_ref()).flat_map(|report| {
            report
                .timeline
                .into_iter()
                .chain(report.wal_position.as_ref().map(|s| s.position.timeline))
        })
    }
}

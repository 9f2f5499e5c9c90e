//! Checks that a failover loses no more acknowledged writes than the settings allow (P3), and that
//! no operator has to intervene without cause.

use std::time::Duration;

use pgha_core::invariant::{self, LossBound, MissingWrite};
use pgha_core::journal::{Cause, JournalEntry};
use pgha_core::{Epoch, Lsn, Reason, Settings, StartKind};

use crate::checkers::Checkers;
use crate::checkers::coverage::{LOSS_ACCEPTED, LOSS_ACCEPTED_UNJUSTIFIED};
use crate::checkers::flush_positions::QuorumPosition;
use crate::model::World;
use crate::model::node::Node;
use crate::time::Nanos;

impl Checkers {
    /// Checks P3 when an epoch opens: an automatic failover has lost no more than allowed. If
    /// voters have forgotten their last received position, the loss is measured against the one
    /// that they remember.
    pub(super) fn check_loss_bound(&mut self, world: &World, missing: &[(MissingWrite, Nanos)]) {
        if world.profile.excessive_drift {
            return;
        }
        for (write, acknowledged) in missing {
            let Some((reported, remembered)) = self.bounds_of(world, write, *acknowledged) else {
                continue;
            };
            self.count("loss measured");
            let checked = invariant::check_loss_bounded(write, &reported);
            let forgiven = remembered
                .filter(|remembered| invariant::check_loss_bounded(write, remembered).is_ok());
            if checked.is_err() && forgiven.is_some() {
                self.count("loss measured by what was not forgotten");
                continue;
            }
            self.check(world, checked);
        }
    }

    /// Whether an operator accepted the loss of this write along with the members that had it.
    pub(super) fn is_accepted(&self, world: &World, write: &MissingWrite) -> bool {
        let after = entries_after(world, write);
        (0..after.len()).any(|at| is_loss_accepted_at(&after, at))
    }

    /// The bound by the positions that a quorum received and, if a quorum knows less by now, by
    /// what it still knows. `None` if an operator accepted the loss, or if a restart in place
    /// caused it.
    fn bounds_of(
        &self,
        world: &World,
        write: &MissingWrite,
        acknowledged: Nanos,
    ) -> Option<(LossBound, Option<LossBound>)> {
        let after = entries_after(world, write);
        if (0..after.len()).any(|at| is_loss_accepted_at(&after, at)) {
            return None;
        }
        let promotes = |e: &&JournalEntry| e.kind == Some(StartKind::Promotion);
        // The journal has no fork position for a primary that never opened.
        let forked_at = |e: &JournalEntry| {
            e.fork_lsn
                .or_else(|| Some(self.flush_positions.election_of(e.epoch)?.lsn))
        };
        let loses = |e: &&JournalEntry| promotes(e) && forked_at(e).is_none_or(|at| at < write.end);
        let losing = after.iter().position(loses)?;
        let (before, losing) = (&after[..losing], after[losing]);
        let election = self.flush_positions.election_of(losing.epoch)?;
        let (reported_in, began) =
            last_reported_epoch(before, write, |epoch| election.quorum.contains_key(&epoch));
        let timing = self.flush_positions.timing_of(reported_in)?;
        let by = |reported: QuorumPosition, late: Duration| LossBound {
            max_lag: election.max_lag,
            reported_flush: reported.flush_lsn.max(began),
            acknowledged_after: Duration::from_nanos(acknowledged.saturating_sub(reported.at))
                .saturating_sub(late),
            timing,
        };
        // Voters may be choosing the next primary while the last grant for this one is on its way.
        let reported = election.quorum.get(&reported_in).copied();
        let reported = reported
            .or_else(|| self.flush_positions.quorum_of(reported_in))
            .unwrap_or_default();
        let remembered = election
            .remembered
            .get(&reported_in)
            .copied()
            .unwrap_or_default();
        let forgotten = remembered.flush_lsn < reported.flush_lsn;
        // The holder renewed again within two thirds of its lease, so two positions were being
        // written.
        let late =
            timing.close_after() + 2 * Duration::from_nanos(self.flush_positions.slowest_write);
        Some((
            by(reported, Duration::ZERO),
            forgotten.then(|| by(remembered, late)),
        ))
    }
}

/// The entries of the journal between the epoch of a write and the one that lacks it.
fn entries_after<'a>(world: &'a World, write: &MissingWrite) -> Vec<&'a JournalEntry> {
    let after = |e: &&JournalEntry| e.epoch > write.written && e.epoch <= write.epoch;
    world.truth.journal.iter().filter(after).collect()
}

/// Whether an operator accepted a loss for the member named in this entry. Quorum recovery accepts
/// the loss of writes that only the lost members had, whichever epoch opens first.
fn is_loss_accepted_at(after: &[&JournalEntry], at: usize) -> bool {
    let named = match after[at].cause {
        Cause::QuorumRecovered { .. } => after[at..].iter().find_map(|e| e.primary.as_ref()),
        _ => after[at].primary.as_ref(),
    };
    named.is_some() && after[at].cause.accepts_loss_for() == named
}

/// Returns the newest epoch whose reported positions bound a lost write that all of `kept_by`
/// contain, and where its timeline began. A restart in place continues the timeline and reports at
/// least as much. A promotion that opened starts a new timeline, whose failover may again lose up
/// to the limit; one that never opened does not renew the limit.
fn last_reported_epoch(
    kept_by: &[&JournalEntry],
    write: &MissingWrite,
    is_reported: impl Fn(Epoch) -> bool,
) -> (Epoch, Lsn) {
    let mut newest = (write.written, Lsn::ZERO);
    let mut began = Some(Lsn::ZERO);
    for entry in kept_by {
        if entry.kind == Some(StartKind::Promotion) {
            began = entry.opened.then(|| entry.fork_lsn.unwrap_or_default());
        }
        if let Some(began) = began
            && is_reported(entry.epoch)
        {
            newest = (entry.epoch, began);
        }
    }
    newest
}

impl Checkers {
    pub(super) fn note_loss_accepted(&mut self, world: &World, reason: Reason) {
        self.count(LOSS_ACCEPTED);
        if !self.may_need_operator(world, reason) {
            self.count(LOSS_ACCEPTED_UNJUSTIFIED);
        }
    }

    /// Whether this run had a problem that only an operator can resolve: lost data or stores, a
    /// permanently broken member, a timeline that the cluster did not assign, or, if the reason is
    /// lag, a tight lag limit.
    fn may_need_operator(&self, world: &World, reason: Reason) -> bool {
        let has_lost_data = |n: &Node| n.destroyed_at.is_some() || n.promoted_manually;
        let destroyed = world.nodes.iter().any(has_lost_data) || world.broken_member.is_some();
        let counted = |what: &str| self.counts.contains_key(what);
        let default_max_lag = Settings::default().max_lag_on_failover;
        destroyed
            || counted("store wiped")
            || counted("quorum recovered")
            || (reason == Reason::LagTooHigh
                && world.truth.settings.max_lag_on_failover < default_max_lag)
    }
}

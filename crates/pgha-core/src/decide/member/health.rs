//! What a member does when clients cannot commit or log in, and what it reports about that
//! (decision 0048).

use std::time::Duration;

use super::control::stop;
use super::{commits, handover};
use crate::decide::timers::LATE_AFTER;
use crate::decide::{Action, Decision, Input, Local, StopMode, Tree};
use crate::health::{DiskState, HealthReport};
use crate::journal::{Cause, JournalEntry, ReleaseCause};
use crate::report::{MemberReport, MemberState, Offer, OfferKind, Role};
use crate::state::PrimaryRecord;
use crate::text::human_bytes;
use crate::{Epoch, Reason, StartKind};

/// A replica that was named primary may go this long without progress before it has opened.
const PROMOTION_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a restart in place may go without progress, if a replica could take over instead. A
/// restart loses nothing, so it gets more time than a promotion.
const RESTART_STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The time between two restarts of a replica for failing logins.
const REPLICA_BACKOFF: Duration = Duration::from_secs(120);

/// How long the primary of `record` may go without progress before it has opened.
pub(in crate::decide) const fn stall_timeout(record: &PrimaryRecord) -> Duration {
    match record.kind {
        StartKind::Promotion => PROMOTION_STALL_TIMEOUT,
        StartKind::Restart | StartKind::Initial | StartKind::Reinstatement => RESTART_STALL_TIMEOUT,
    }
}

/// Ends the epoch of a primary that cannot serve clients, if that is likely to help. Returns true
/// while PostgreSQL is being stopped.
pub(super) fn step_down(
    input: &Input<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> bool {
    let (local, may) = (input.local, !input.state.paused);
    if local.health.disk() == DiskState::Hung {
        if may && local.run.abandoned.is_none() && has_successor(input, record) {
            decision.act(Action::Abandon);
        }
        return false;
    }
    let is_due = may && local.health.login_problem().is_some() && {
        let ended_for_logins = |entry: &&JournalEntry| {
            matches!(
                &entry.cause,
                Cause::Released {
                    why: ReleaseCause::FailingLogins
                }
            )
        };
        let in_a_row = input
            .state
            .journal
            .iter()
            .rev()
            .take_while(ended_for_logins);
        let backoff = commits::step_down_backoff(in_a_row.count());
        // A restart disconnects the sessions that still work, and does not repair a fault that
        // other members share.
        let is_shared = input.live_reports().any(|report| report.health.logins_fail);
        input.now >= input.since.phase + backoff && (has_successor(input, record) || !is_shared)
    };
    if !is_due && !local.is_stopping_for_logins() {
        return false;
    }
    // It can still flush and stream, so a fast shutdown loses nothing.
    decision.act(Action::DrainGate(record.epoch));
    stop(input, StopMode::Fast, decision);
    decision.set_state(Role::Primary, MemberState::Stopping, Reason::Hung);
    true
}

/// Returns true if a replica that was measured to work could be promoted without this member. It
/// need not stream: a WAL sender may hang with the disk.
fn has_successor(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    let is_measured = |report: &MemberReport| report.health.disk == DiskState::Working;
    let works = |report: &MemberReport| is_measured(report) && !report.health.logins_fail;
    // This member may hear too few of the replicas to judge.
    let is_offered = |offer: &Offer| {
        offer.kind >= OfferKind::Ready && input.fresh(&offer.member).is_none_or(is_measured)
    };
    input.replicas(record).successors().any(works) || input.offers().any(is_offered)
}

/// Leaves a stopped PostgreSQL alone while its disk stalls, and returns true then. Starts would
/// time out, and count as a fault of the data.
pub(super) fn wait_for_disk(input: &Input<'_>, decision: &mut Decision) -> bool {
    if input.local.tree != Tree::Empty || !input.local.health.io_stalls() {
        return false;
    }
    if input.local.lease.epoch != Epoch::NONE {
        decision.act(Action::DropLease);
    }
    decision.set_state(Role::None, MemberState::Stopped, Reason::Hung);
    true
}

/// Restarts a replica whose logins fail. Replicas go one at a time, by name, and wait while another
/// one is not streaming: if a restart does not help, it takes away only one. Returns true while
/// PostgreSQL is being stopped.
pub(super) fn restart_replica(
    input: &Input<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> bool {
    let local = input.local;
    let allows_restart = |report: &MemberReport| match report.health.logins_fail {
        _ if report.name == record.node || report.role == Role::Witness => true,
        true => report.name > input.me.name && report.upstream.is_some(),
        false => report.state == MemberState::Streaming,
    };
    let last = local.faults.restarted_for_logins;
    let is_due = local.health.login_problem().is_some()
        && input.raft.quorum
        && !input.state.paused
        && local.run.probe.is_some()
        && last.is_none_or(|at| input.now >= at + REPLICA_BACKOFF)
        && input.live_reports().all(allows_restart);
    if !is_due && !local.is_stopping_for_logins() {
        return false;
    }
    stop(input, StopMode::Fast, decision);
    decision.set_state(Role::None, MemberState::Stopping, Reason::Hung);
    true
}

/// Puts a health problem, or the progress of recovery, into the state that operators see.
pub(super) fn describe(input: &Input<'_>, decision: &mut Decision) {
    let (local, why) = (input.local, &mut decision.why);
    let disk = local
        .run
        .abandoned
        .as_deref()
        .or_else(|| local.health.disk_problem());
    let logins = local.health.login_problem();
    let logins = logins.map(|error| format!("new clients cannot log in: {error}"));
    if let Some(problem) = disk.map(str::to_owned).or(logins) {
        if why.reason != Some(Reason::Hung) {
            (why.state, why.reason) = (MemberState::Failed, Some(Reason::Hung));
        }
        why.detail = Some(problem);
    } else if why.detail.is_none() && local.epochs.gate_open.is_none() {
        why.detail = progress(input);
    }
}

/// How far recovery is, while PostgreSQL takes no sessions or is being promoted.
fn progress(input: &Input<'_>) -> Option<String> {
    let Some(probe) = &input.local.run.probe else {
        return input.local.health.step().map(str::to_owned);
    };
    let record = becoming_primary(input).filter(|_| probe.in_recovery)?;
    // Whole MiB, as each change of the report wakes every member.
    let left = probe.replayed.bytes_behind(record.lsn) >> 20 << 20;
    (left > 0).then(|| format!("replaying WAL, {} left", human_bytes(left)))
}

fn becoming_primary<'a>(input: &Input<'a>) -> Option<&'a PrimaryRecord> {
    let record = input.state.primary();
    record.filter(|record| !record.opened && input.is_mine(record))
}

pub(in crate::decide) fn report(input: &Input<'_>) -> HealthReport {
    let (local, health) = (input.local, &input.local.health);
    let advances = |record| health.has_advanced_within(stall_timeout(record), input.now);
    HealthReport {
        disk: health.disk(),
        logins_fail: health.logins_fail() || local.faults.down_for_logins,
        advances: becoming_primary(input).is_some_and(advances) || handover::is_advancing(input),
        store_stalls: input.store_stalls(),
        is_late: local
            .run
            .probe
            .as_ref()
            .is_some_and(|it| input.now >= it.at + LATE_AFTER)
            || health.io_pending() >= LATE_AFTER
            || health.wal_stalled_since(LATE_AFTER).is_some(),
        replay_blocked: local
            .run
            .probe
            .as_ref()
            .is_some_and(|it| it.is_replay_blocked),
    }
}

impl Local {
    /// Carries out [`Action::Abandon`]: PostgreSQL counts as hung until it has exited, even if its
    /// disk comes back.
    pub fn abandon(&mut self) {
        if matches!(self.tree, Tree::Primary { .. }) {
            self.run.abandoned = self.health.disk_problem().map(str::to_owned);
            self.set_hung(self.run.hung);
        }
    }

    /// Why the primary is being stopped, if its health is the cause.
    pub fn health_cause(&self) -> Option<String> {
        let logins = self
            .is_stopping_for_logins()
            .then(|| ReleaseCause::FailingLogins.into());
        let steps_down = self
            .epochs
            .stepped_down
            .filter(|(epoch, _)| self.epochs.served == Some(*epoch));
        let commits = steps_down.map(|_| ReleaseCause::BlockedCommits.into());
        self.run.abandoned.clone().or(logins).or(commits)
    }

    fn is_stopping_for_logins(&self) -> bool {
        self.run.stopping.is_some() && self.faults.down_for_logins
    }
}

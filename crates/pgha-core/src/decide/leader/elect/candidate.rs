//! The members that have answered the Revoke, and whether each may be promoted.

use std::cmp::Reverse;

use crate::decide::Input;
use crate::decide::leader::reports::Reports;
use crate::journal::{Cause, Restore};
use crate::profile::Readiness;
use crate::report::{MemberReport, WalPosition};
use crate::settings::Preferred;
use crate::state::{Fitness, Revoked};
use crate::{ClusterState, Epoch, MemberName};

/// A report, and whether its member may be promoted.
#[derive(Clone)]
pub(super) struct Candidate<'a> {
    pub(super) report: &'a MemberReport,
    pub(super) wal_position: &'a WalPosition,
    pub(super) refused: Option<String>,
    /// Rejected because its data diverged, on a timeline that the cluster assigned.
    pub(super) diverged: bool,
    /// An operator has requested a failover to it, and has not accepted data loss.
    pub(super) is_lossless_target: bool,
    /// It is in the last primary's site, and the site preference is enabled.
    is_same_site: bool,
}

/// Of two candidates with the same WAL, the one with the greater preference is promoted.
pub(super) type Preference = (Reverse<Readiness>, Reverse<u32>, bool);

impl Candidate<'_> {
    pub(super) fn preference(&self) -> Preference {
        (
            Reverse(self.report.readiness),
            Reverse(self.report.backlog_class()),
            self.is_same_site,
        )
    }
}

pub(super) fn candidates<'a>(
    input: &Input<'_>,
    reports: &'a Reports<'_>,
    revoked: &Revoked,
) -> Vec<Candidate<'a>> {
    let answered =
        current_answers(input, reports, revoked).map(|(report, wal_position)| Candidate {
            report,
            wal_position,
            refused: rejection_reason(input, report, wal_position),
            diverged: has_diverged(input, report, wal_position),
            is_lossless_target: revoked.cause
                == Cause::OperatorFailover {
                    target: report.name.clone(),
                    allow_data_loss: false,
                },
            is_same_site: is_same_site(input.state, &report.name),
        });
    let mut candidates: Vec<_> = answered.collect();
    if input.state.paused && !revoked.cause.is_manual() {
        reject_while_paused(input, revoked, &mut candidates);
    }
    candidates
}

/// The restore that this election is for, unless its operation has ended.
pub(super) fn restore_in_progress<'a>(
    input: &Input<'_>,
    revoked: &'a Revoked,
) -> Option<&'a Restore> {
    let (Cause::Restore(attempt), (restore, true)) =
        (&revoked.cause, input.state.operations.restore()?)
    else {
        return None;
    };
    (**attempt == restore.ending_at(attempt.timeline, attempt.lsn)).then_some(attempt)
}

/// The members that have answered the current Revoke.
pub(super) fn current_answers<'a>(
    input: &Input<'_>,
    reports: &'a Reports<'_>,
    revoked: &Revoked,
) -> impl Iterator<Item = (&'a MemberReport, &'a WalPosition)> {
    let (epoch, index) = (input.state.epoch, revoked.index);
    // Restored data lacks commits on purpose, so it takes part only in its own election (P2).
    let is_restore = restore_in_progress(input, revoked).is_some();
    let reports = reports
        .all_fresh()
        .filter(move |it| is_restore || !it.has_restored_data());
    reports.filter_map(move |report| {
        let position = report.wal_position.as_ref()?;
        (position.epoch == epoch && position.index == index).then_some((report, position))
    })
}

/// While the cluster is paused, only an operator can make another member primary. If the last named
/// member never came to serve, the primary before it is eligible too, because it may have more WAL.
/// If a third member has more than both, continuing automatically would lose that WAL.
fn reject_while_paused(input: &Input<'_>, revoked: &Revoked, candidates: &mut [Candidate<'_>]) {
    let Some(previous) = &revoked.previous else {
        return;
    };
    let served = input.state.last_primary.as_ref().map(|last| &last.node);
    let may_go_on =
        |c: &Candidate<'_>| [Some(&previous.node), served].contains(&Some(&c.report.name));
    let data = |c: &Candidate<'_>| {
        (
            c.wal_position.position.timeline,
            c.wal_position.position.end,
        )
    };
    let held = candidates
        .iter()
        .filter(|c| c.refused.is_none() && !may_go_on(c));
    let best = held.max_by_key(|c| data(c));
    let best = best.map(|c| (data(c), c.report.name.clone()));
    for candidate in candidates.iter_mut().filter(|c| c.refused.is_none()) {
        if !may_go_on(candidate) {
            candidate.refused = Some("the cluster is paused".to_owned());
        } else if let Some((most, name)) = &best
            && !candidate.wal_position.former_primary
            && *most > data(candidate)
        {
            candidate.refused = Some(format!(
                "the cluster is paused and {name} has more data: promote it with `pgha-ctl failover --to {name}`"
            ));
        }
    }
}

fn rejection_reason(
    input: &Input<'_>,
    report: &MemberReport,
    position: &WalPosition,
) -> Option<String> {
    if report.system_identifier != input.state.system_identifier {
        return Some("its data belongs to a different cluster".to_owned());
    }
    if position.former_primary {
        return None;
    }
    let Some(member) = input.state.members.get(&report.name) else {
        return Some("it is no longer a member".to_owned());
    };
    if let Some(why) = member.no_failover_reason() {
        return Some(why.to_owned());
    }
    match input.state.fitness(&report.name, &position.position) {
        Fitness::OnHistory => None,
        // A standby cluster that has kept commits which its source lost is promoted with them.
        Fitness::Diverged { .. } if is_leaving_source(input.state) => None,
        Fitness::Diverged { at } => Some(format!(
            "it diverged from the cluster's timeline history at {at}"
        )),
        Fitness::Unfit { why } => Some(why),
    }
}

/// Whether the newest timeline is still that of the former source.
fn is_leaving_source(state: &ClusterState) -> bool {
    let head = state.lineage.forks.get(&state.lineage.head);
    head.is_some_and(|fork| fork.epoch == Epoch::NONE)
        && state
            .journal
            .last()
            .is_some_and(|it| it.cause == Cause::ClusterPromoted)
}

fn is_same_site(state: &ClusterState, name: &MemberName) -> bool {
    let site = |name| state.members.get(name).map(|member| &member.tags.site);
    let last = state.last_primary.as_ref();
    state.settings.failover_prefer == Preferred::Site
        && last.is_some_and(|last| site(&last.node) == site(name))
}

fn has_diverged(input: &Input<'_>, report: &MemberReport, position: &WalPosition) -> bool {
    let left = input.state.fitness(&report.name, &position.position);
    report.system_identifier == input.state.system_identifier
        && matches!(left, Fitness::Diverged { .. })
}

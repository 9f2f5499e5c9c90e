//! A primary gives up its epoch if an [`Impairment`] has lasted and that is likely to help.

use std::time::Duration;

use super::control::stop;
use super::{commits, port};
use crate::decide::{Action, Decision, Input, StepDown, StopMode};
use crate::free_space::FreeSpace;
use crate::health::DiskState;
use crate::impairment::Impairment;
use crate::report::{MemberReport, MemberState, Offer, OfferKind, Role};
use crate::state::PrimaryRecord;

/// Time for a checkpoint to free WAL, or for an application to delete its unfinished files.
const DISK_EXHAUSTED_TIMEOUT: Duration = Duration::from_secs(10);

/// Steps down if that is due. Returns true while PostgreSQL is being stopped for it.
pub(super) fn if_impaired(
    input: &Input<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> bool {
    let local = input.local;
    let mut step = local
        .epochs
        .stepped_down
        .filter(|step| step.epoch == record.epoch);
    let allowed = Impairment::ALL
        .into_iter()
        .filter(|it| input.may_step_down(*it));
    let mut due =
        allowed.filter_map(|impairment| Some((impairment, due_stop(input, record, impairment)?)));
    match due.next() {
        // Fencing kills it as soon as it counts as hung.
        Some((_, StopMode::Kill)) => decision.act(Action::Abandon),
        Some((impairment, mode)) if step.is_none() && local.run.stopping.is_none() => {
            let begun = step.insert(StepDown {
                epoch: record.epoch,
                impairment,
                mode,
            });
            decision.act(Action::StepDown(*begun));
        }
        Some(_) | None => {}
    }
    let Some(StepDown {
        impairment, mode, ..
    }) = step
    else {
        return false;
    };
    decision.act(Action::DrainGate(record.epoch));
    stop(input, mode, decision);
    decision.set_state(Role::Primary, MemberState::Stopping, impairment.reason());
    decision.why.detail = Some(impairment.cause().into());
    true
}

/// How to stop PostgreSQL, if `impairment` has lasted long enough and has the successor that it needs.
fn due_stop(input: &Input<'_>, record: &PrimaryRecord, impairment: Impairment) -> Option<StopMode> {
    let (health, host) = (&input.local.health, &input.local.host);
    let disk_hangs = health.disk() == DiskState::Hung;
    match impairment {
        Impairment::HungDisk => {
            let is_due = disk_hangs && input.local.run.abandoned.is_none();
            (is_due && has_working_successor(input, record)).then_some(StopMode::Kill)
        }
        // It can still flush and stream, so a fast shutdown loses nothing. Without a successor it is
        // restarted in place, which does not repair a fault that other members share.
        Impairment::FailingLogins => {
            let is_due = health.login_problem().is_some() && !disk_hangs;
            let is_shared = || input.live_reports().any(|report| report.health.logins_fail);
            (is_due && (has_working_successor(input, record) || !is_shared()))
                .then_some(StopMode::Fast)
        }
        Impairment::UnreachablePort => {
            port::is_unreachable(input, input.fresh_reports()).then_some(StopMode::Fast)
        }
        Impairment::BlockedCommits => commits::due_stop(input),
        // It still serves reads. A fast stop sends the replicas the remaining WAL, even if its
        // checkpoint never finishes.
        Impairment::FullDisk => {
            let is_due = host.free_space == FreeSpace::Exhausted
                && input.now >= host.free_space_since + DISK_EXHAUSTED_TIMEOUT;
            (is_due && input.replicas(record).fit_successors().next().is_some())
                .then_some(StopMode::Fast)
        }
    }
}

/// Returns true if a replica that was measured to work could be promoted without this member. It
/// need not stream: a WAL sender may hang with the disk.
fn has_working_successor(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    let is_measured = |report: &MemberReport| report.health.disk == DiskState::Working;
    // This member may hear too few of the replicas to judge.
    let is_offered = |offer: &Offer| {
        offer.kind >= OfferKind::Ready && input.fresh(&offer.member).is_none_or(is_measured)
    };
    input
        .replicas(record)
        .successors()
        .any(MemberReport::is_known_to_work)
        || input.offers().any(is_offered)
}

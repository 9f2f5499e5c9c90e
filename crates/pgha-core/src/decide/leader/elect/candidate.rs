//! The members that have answered the Revoke, and whether each may be promoted at all.

use super::cut_off;
use super::election::{Answer, Election};
use super::lag::{ExcessLag, excess_lag, is_complete};
use super::rank::Rank;
use crate::decide::member::fetch::wal_extent;
use crate::journal::Cause;
use crate::report::{MemberReport, WalPosition};
use crate::state::Fitness;
use crate::takeover::Eligibility;
use crate::{ClusterState, Epoch, Lsn, TimelineId};

/// An answer, and what the election has found out about it.
pub(super) struct Candidate<'a> {
    pub(super) report: &'a MemberReport,
    pub(super) wal_position: &'a WalPosition,
    pub(super) rank: Rank<'a>,
    /// Why it is not promoted.
    pub(super) refused: Option<String>,
    /// Its data diverged, on a timeline that the cluster assigned.
    pub(super) diverged: bool,
    /// See [`is_complete`].
    pub(super) is_complete: bool,
    /// See [`excess_lag`].
    pub(super) excess_lag: Option<ExcessLag>,
    /// Why it is only better than no primary.
    pub(super) drawback: Option<Drawback>,
    /// How often in a row it has failed to become primary.
    pub(super) failed_attempts: u32,
    /// An operator has requested a failover to it, and has not accepted data loss.
    pub(super) is_lossless_target: bool,
}

/// Why a candidate yields to another, from the mildest reason to the worst.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Drawback {
    /// See [`Eligibility::Impaired`].
    Impaired(&'static str),
    /// See [`cut_off::reason`].
    CutOff(&'static str),
    /// Its promotions keep failing. A broken file system rarely repairs itself, and the member with
    /// the most WAL would be chosen again each time.
    Failing,
}

impl<'a> Candidate<'a> {
    fn of(election: &Election<'_>, answer: Answer<'a>) -> Self {
        let Answer {
            report,
            wal_position,
        } = answer;
        let (state, name) = (election.input.state, &report.name);
        let fitness = state.fitness(name, &wal_position.position);
        let is_own = report.system_identifier == state.system_identifier;
        Self {
            report,
            wal_position,
            rank: Rank::of(election, answer),
            diverged: is_own && matches!(fitness, Fitness::Diverged { .. }),
            refused: refusal(state, answer, fitness),
            is_complete: is_complete(election, answer),
            excess_lag: excess_lag(election, answer),
            drawback: drawback(election, answer),
            failed_attempts: state.failed_attempts(name),
            is_lossless_target: election.revoked.cause
                == Cause::OperatorFailover {
                    target: name.clone(),
                    allow_data_loss: false,
                },
        }
    }

    pub(super) const fn is_eligible(&self) -> bool {
        self.refused.is_none()
    }

    pub(super) const fn is_cut_off(&self) -> bool {
        matches!(self.drawback, Some(Drawback::CutOff(_)))
    }

    /// How far its WAL goes.
    pub(super) fn extent(&self) -> (TimelineId, Lsn) {
        wal_extent(&self.wal_position.position)
    }
}

/// Judges each answer.
pub(super) fn candidates<'a>(election: &Election<'a>) -> Vec<Candidate<'a>> {
    let answers = election.answers.iter();
    let mut candidates = Vec::from_iter(answers.map(|answer| Candidate::of(election, *answer)));
    if election.input.state.paused && !election.revoked.cause.is_manual() {
        reject_while_paused(election, &mut candidates);
    }
    candidates
}

/// Why the member must not become primary, whichever others have answered.
fn refusal(state: &ClusterState, answer: Answer<'_>, fitness: Fitness) -> Option<String> {
    let Answer {
        report,
        wal_position,
    } = answer;
    if report.system_identifier != state.system_identifier {
        return Some("its data belongs to a different cluster".to_owned());
    }
    match state.eligibility(report) {
        // Reinstating a running primary needs no new WAL file.
        _ if wal_position.is_running_primary() && !report.integrity.forbids_writes() => None,
        Eligibility::Unfit(why) => Some(why),
        _ if wal_position.former_primary => None,
        Eligibility::Excluded(why) => Some(why.to_owned()),
        Eligibility::Fit | Eligibility::Impaired(_) => match fitness {
            Fitness::OnHistory => None,
            // A standby cluster that has kept commits which its source lost is promoted with them.
            Fitness::Diverged { .. } if is_leaving_source(state) => None,
            Fitness::Diverged { at } => Some(format!(
                "it diverged from the cluster's timeline history at {at}"
            )),
            Fitness::Unfit { why } => Some(why),
        },
    }
}

/// The worst drawback of the member. An operator's choice has none.
fn drawback(election: &Election<'_>, answer: Answer<'_>) -> Option<Drawback> {
    let Answer {
        report,
        wal_position,
    } = answer;
    if election.is_requested(&report.name) {
        return None;
    }
    if !wal_position.former_primary && election.input.state.is_failing_repeatedly(&report.name) {
        return Some(Drawback::Failing);
    }
    let impairment = report
        .impairment()
        .filter(|_| !wal_position.is_running_primary());
    cut_off::reason(election, report)
        .map(Drawback::CutOff)
        .or_else(|| impairment.map(Drawback::Impaired))
}

/// While the cluster is paused, only an operator can make another member primary. If the last named
/// member never came to serve, the primary before it is eligible too, because it may have more WAL.
/// If a third member has more than both, continuing automatically would lose that WAL.
fn reject_while_paused(election: &Election<'_>, candidates: &mut [Candidate<'_>]) {
    let Some(previous) = &election.revoked.previous else {
        return;
    };
    let served = election
        .input
        .state
        .last_primary
        .as_ref()
        .map(|last| &last.node);
    let may_go_on =
        |c: &Candidate<'_>| [Some(&previous.node), served].contains(&Some(&c.report.name));
    let held = candidates
        .iter()
        .filter(|c| c.is_eligible() && !may_go_on(c));
    let best = held.map(|c| (c.extent(), &c.report.name)).max();
    for candidate in candidates.iter_mut().filter(|c| c.is_eligible()) {
        if !may_go_on(candidate) {
            candidate.refused = Some("the cluster is paused".to_owned());
        } else if let Some((most, name)) = best
            && !candidate.wal_position.former_primary
            && most > candidate.extent()
        {
            candidate.refused = Some(format!(
                "the cluster is paused and {name} has more data: promote it with `pgha-ctl failover --to {name}`"
            ));
        }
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

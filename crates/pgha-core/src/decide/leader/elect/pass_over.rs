//! A candidate with a [`Drawback`] is passed over if a better one can take its place. Otherwise it is
//! still better than no primary.

use super::candidate::{Candidate, Drawback};
use super::election::Election;
use super::fetch;
use crate::journal::Cause;

/// Refuses the candidates that another one replaces.
pub(super) fn refuse_replaced(election: &Election<'_>, candidates: &mut [Candidate<'_>]) {
    let refusal = |candidate: &Candidate<'_>| {
        let drawback = candidate.drawback.filter(|_| candidate.is_eligible())?;
        let mut others = candidates.iter().filter(|other| other.is_eligible());
        let other = others.find(|other| replaces(election, other, candidate, drawback))?;
        Some(match drawback {
            Drawback::Impaired(why) => {
                format!("{why}, and {} can be promoted instead", other.report.name)
            }
            Drawback::CutOff(why) => why.to_owned(),
            Drawback::Failing => {
                "its recent promotions failed: see run/postgres.log on that member".to_owned()
            }
        })
    };
    let refusals = Vec::from_iter(candidates.iter().map(refusal));
    for (candidate, refusal) in candidates.iter_mut().zip(refusals) {
        candidate.refused = candidate.refused.take().or(refusal);
    }
}

/// Whether `other` is promoted rather than `candidate`. An impairment is worth no loss at all. A
/// member that could not commit is worth the loss that any failover may have.
fn replaces(
    election: &Election<'_>,
    other: &Candidate<'_>,
    candidate: &Candidate<'_>,
    drawback: Drawback,
) -> bool {
    let is_within_limit = other.excess_lag.is_none();
    match drawback {
        Drawback::Impaired(_) => {
            let has_left =
                other.wal_position.former_primary && election.revoked.cause == Cause::Switchover;
            let is_sound =
                other.drawback.is_none() && other.report.is_healthy() && other.failed_attempts == 0;
            is_sound && !has_left && is_within_limit && loses_nothing(other, candidate)
        }
        Drawback::CutOff(_) => {
            let is_milder = matches!(other.drawback, None | Some(Drawback::Impaired(_)));
            let can_fetch =
                fetch::is_open(election) && fetch::can_stream(election, other, candidate);
            is_milder && (is_within_limit || can_fetch)
        }
        Drawback::Failing => other.failed_attempts < candidate.failed_attempts && is_within_limit,
    }
}

/// Whether `other` has all WAL of `candidate`, or can fetch it.
fn loses_nothing(other: &Candidate<'_>, candidate: &Candidate<'_>) -> bool {
    if candidate.wal_position.former_primary {
        return candidate.wal_position.end_is_exact && other.is_complete;
    }
    other.extent() >= candidate.extent()
        || (other.wal_position.running && candidate.wal_position.running)
}

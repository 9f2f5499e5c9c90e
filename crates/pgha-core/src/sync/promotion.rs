//! Which member may be promoted.

use super::in_force::InForce;
use crate::Lsn;

/// A member's answer to a Revoke: the member receives no more WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncReport<N> {
    /// The member.
    pub member: N,
    /// The end of its WAL on the cluster's timeline history, or the point where it diverged.
    pub end: Lsn,
    /// It has all WAL that the last primary had when that was promoted.
    pub has_promotion_point: bool,
    /// It was the primary, and has been fenced: it has everything that was acknowledged.
    pub former_primary: bool,
}

/// Why a member is not promoted. An operator who accepts the loss may override it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PromotionRefused {
    /// The member has not reported where its WAL ends.
    #[error("it has not reported its WAL position: wait for it, or choose a member that has")]
    NotReported,
    /// Another member that reported has more.
    #[error("its WAL ends at {end}, but another member has reached {best}: promote that member")]
    Behind {
        /// Where it ends.
        end: Lsn,
        /// Where the best one ends.
        best: Lsn,
    },
    /// An acknowledged commit may be on members that have not reported.
    #[error(
        "only {reports} of {needed} required synchronous standbys have reported: start the others"
    )]
    TooFewReports {
        /// The number of standbys that reported.
        reports: usize,
        /// The number of reports required.
        needed: usize,
    },
    /// Commits waited for no standby.
    #[error(
        "there was no synchronous standby, so only the last primary has every commit: start that member"
    )]
    OnlyLastPrimary,
}

/// Whether `candidate` may be promoted without the loss of an acknowledged commit: it has the most
/// WAL of the members that reported, and these are so many that each commit is on one of them. The
/// fenced primary's report stands for any number of others, but its unconfirmed WAL is not needed.
pub fn may_promote<N: Ord + Clone>(
    in_force: &InForce<N>,
    reports: &[SyncReport<N>],
    candidate: &N,
) -> Result<(), PromotionRefused> {
    let own = reports.iter().find(|report| report.member == *candidate);
    let own = own.ok_or(PromotionRefused::NotReported)?;
    let standbys = || reports.iter().filter(|report| !report.former_primary);
    let best = standbys().map(|report| report.end).max();
    let best = best.unwrap_or(own.end);
    if own.former_primary {
        return Ok(());
    }
    if own.end < best {
        return Err(PromotionRefused::Behind { end: own.end, best });
    }
    if reports
        .iter()
        .any(|report| report.former_primary && report.end <= own.end)
    {
        return Ok(());
    }
    // Such a candidate has the commits of all earlier primaries, whichever standby confirmed them.
    let in_force = match own.has_promotion_point {
        true => &in_force.since_promotion(),
        false => in_force,
    };
    let needed = in_force
        .reports_needed()
        .ok_or(PromotionRefused::OnlyLastPrimary)?;
    let names = in_force.names();
    let counts = |name: &&&N| standbys().any(|report| report.member == ***name);
    let reports = names.iter().filter(counts).count();
    if reports < needed {
        return Err(PromotionRefused::TooFewReports { reports, needed });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{Method, SyncSet};
    use super::*;

    fn quorum_of(names: &[u8], count: usize) -> InForce<u8> {
        InForce::settled(SyncSet::new(names.to_vec(), count, Method::Quorum).expect("valid"))
    }

    fn report(member: u8, end: u64) -> SyncReport<u8> {
        SyncReport {
            member,
            end: Lsn(end),
            has_promotion_point: false,
            former_primary: false,
        }
    }

    #[test]
    fn reports_must_cover_every_commit() {
        let one_of_two = quorum_of(&[1, 2], 1);
        assert_eq!(
            may_promote(&one_of_two, &[report(1, 10)], &1),
            Err(PromotionRefused::TooFewReports {
                reports: 1,
                needed: 2
            })
        );
        let both = [report(1, 10), report(2, 20)];
        assert_eq!(may_promote(&one_of_two, &both, &2), Ok(()));
        assert!(matches!(
            may_promote(&one_of_two, &both, &1),
            Err(PromotionRefused::Behind { .. })
        ));
        assert_eq!(
            may_promote(&quorum_of(&[1, 2], 2), &[report(1, 10)], &1),
            Ok(())
        );
        // A member that is not listed may have everything, and counts for no other.
        assert!(may_promote(&one_of_two, &[report(1, 10), report(3, 20)], &3).is_err());
        // A duplicate report counts once.
        assert!(may_promote(&one_of_two, &[report(1, 10), report(1, 10)], &1).is_err());
    }

    #[test]
    fn the_report_of_the_fenced_primary_suffices() {
        let former = SyncReport {
            former_primary: true,
            ..report(9, 20)
        };
        let nobody_waits = quorum_of(&[1, 2], 0);
        assert_eq!(
            may_promote(&nobody_waits, &[report(1, 30), report(2, 30)], &1),
            Err(PromotionRefused::OnlyLastPrimary)
        );
        assert_eq!(
            may_promote(&nobody_waits, std::slice::from_ref(&former), &9),
            Ok(())
        );
        let complete = [former.clone(), report(1, 20)];
        assert_eq!(may_promote(&nobody_waits, &complete, &1), Ok(()));
        let behind = [former, report(1, 10)];
        assert!(may_promote(&nobody_waits, &behind, &1).is_err());
        assert_eq!(
            may_promote(&nobody_waits, &behind, &2),
            Err(PromotionRefused::NotReported)
        );
    }
}

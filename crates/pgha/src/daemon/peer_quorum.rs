//! Checks whether the primary keeps its lease while this member is down. A restarted voter grants
//! nothing while an earlier promise may still hold, so replacing two voters in quick succession
//! would cost the primary its lease.

use std::collections::BTreeSet;
use std::time::Duration;

use pgha_core::decide::ReceivedReport;
use pgha_core::{MemberName, RaftId};
use pgha_guard::clock;
use pgha_node::context::Joined;

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How long to wait for grants, in addition to a restarted voter's start delay.
const GRANTS_TIMEOUT: Duration = Duration::from_secs(20);
/// Consecutive checks that must succeed, because the last report of a member that is being replaced
/// stays valid briefly.
const CONSECUTIVE_CHECKS: u32 = 3;

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PeerQuorum {
    /// A quorum of the voters supports the primary without this member.
    Reached,
    /// The other voters are a quorum, but too few of them support the primary.
    NotYet,
    /// Another member restarts first.
    NotMyTurn,
    /// The other voters are no quorum, even if all of them support the primary.
    Impossible,
}

/// Waits until enough other voters support the primary. Fails if the primary would lose its lease.
pub(super) async fn wait_for_peer_quorum(joined: &Joined, me: &MemberName) -> anyhow::Result<()> {
    let start_wait = joined.raft.state().borrow().state.settings.start_wait();
    let mut until = clock::now() + start_wait + GRANTS_TIMEOUT;
    let mut successes = 0;
    loop {
        match check_peers(joined, me) {
            PeerQuorum::Reached => successes += 1,
            PeerQuorum::NotYet => successes = 0,
            PeerQuorum::NotMyTurn => {
                (successes, until) = (0, clock::now() + start_wait + GRANTS_TIMEOUT);
            }
            PeerQuorum::Impossible => {
                tracing::warn!(
                    "there is no quorum for a primary without this member: writes may stall"
                );
                return Ok(());
            }
        }
        if successes >= CONSECUTIVE_CHECKS {
            return Ok(());
        }
        if clock::now() >= until {
            // Without a primary there is no lease to lose, and the new binary may be the fix.
            let has_primary = joined.raft.state().borrow().state.primary().is_some();
            anyhow::ensure!(
                !has_primary,
                "the primary would lose its lease: too few other members are renewing it"
            );
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn check_peers(joined: &Joined, me: &MemberName) -> PeerQuorum {
    let role = joined.raft.role().borrow().clone();
    let view = joined.raft.state().borrow().clone();
    let received = joined.peers.reports();
    let (now, lease) = (clock::now(), view.state.settings.lease().lease());
    let epoch = view.state.primary().filter(|record| record.opened);
    let epoch = epoch.map(|record| record.epoch);
    let is_alive = |it: &ReceivedReport| it.refused_at.is_none() && now < it.at + lease / 2;
    // Members that are signaled together go in the order of their names, and the primary last.
    let is_primary = view.state.primary().is_some_and(|it| it.node == *me);
    let goes_first = |(name, it): (&MemberName, &ReceivedReport)| {
        is_alive(it) && it.report.facts.restarts_sidecar && (name < me || is_primary)
    };
    if received.iter().any(goes_first) {
        return PeerQuorum::NotMyTurn;
    }
    let supports = |received: &ReceivedReport| {
        let grant = &received.report.grant;
        is_alive(received) && Some(grant.epoch) == epoch && grant.promised && !grant.silent
    };
    let name = |id: &RaftId| role.members.get(id).map(|peer| &peer.name);
    let is_me = |id: &RaftId| name(id) == Some(me);
    let report_of = |id: &RaftId| received.get(name(id)?);
    let is_supporter = |id: &RaftId| report_of(id).is_some_and(supports);
    let sets = role.committed_voters.iter().chain(&role.effective_voters);
    check_voter_sets(sets, is_me, is_supporter)
}

fn check_voter_sets<'a>(
    sets: impl Iterator<Item = &'a BTreeSet<RaftId>>,
    is_me: impl Fn(&RaftId) -> bool,
    supports: impl Fn(&RaftId) -> bool,
) -> PeerQuorum {
    let mut found = PeerQuorum::Reached;
    for set in sets {
        let others: Vec<&RaftId> = set.iter().filter(|id| !is_me(id)).collect();
        let quorum = set.len() / 2 + 1;
        if others.len() < quorum {
            return PeerQuorum::Impossible;
        }
        if others.into_iter().filter(|id| supports(id)).count() < quorum {
            found = PeerQuorum::NotYet;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_must_form_a_quorum_of_each_joint_voter_set() {
        let set = |ids: &[u64]| -> BTreeSet<RaftId> { ids.iter().copied().map(RaftId).collect() };
        let check = |sets: &[BTreeSet<RaftId>], support: &[u64]| {
            check_voter_sets(sets.iter(), |id| id.0 == 1, |id| support.contains(&id.0))
        };
        let three = [set(&[1, 2, 3])];
        assert_eq!(check(&three, &[2, 3]), PeerQuorum::Reached);
        assert_eq!(
            check(&three, &[1, 2]),
            PeerQuorum::NotYet,
            "one was replaced lately"
        );
        assert_eq!(check(&[set(&[1, 2])], &[2]), PeerQuorum::Impossible);
        let joint = [set(&[1, 2, 3]), set(&[2, 3, 4])];
        assert_eq!(check(&joint, &[2, 3]), PeerQuorum::Reached);
        assert_eq!(check(&joint, &[3, 4]), PeerQuorum::NotYet);
        assert_eq!(
            check(&[set(&[2, 3])], &[2, 3]),
            PeerQuorum::Reached,
            "a learner"
        );
    }
}

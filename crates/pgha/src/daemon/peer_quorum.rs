//! Checks whether the primary keeps its lease while this member is down. A restarted voter grants
//! nothing while an earlier promise may still hold, so replacing two voters in quick succession
//! would cost the primary its lease.

use std::collections::BTreeSet;
use std::time::Duration;

use pgha_core::decide::ReceivedReport;
use pgha_core::{MemberName, RaftId};
use pgha_guard::clock;
use pgha_node::context::Joined;

const PAUSE: Duration = Duration::from_millis(300);
/// How long to wait for grants, in addition to a restarted voter's start delay.
const GRANTS_MAX: Duration = Duration::from_secs(20);
/// Consecutive checks that must succeed, because the last report of a member that is being replaced
/// stays valid briefly.
const LOOKS: u32 = 3;

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Look {
    /// A quorum of the voters supports the primary without this member.
    Spared,
    /// The other voters are a quorum, but too few of them support the primary.
    NotYet,
    /// The other voters are no quorum, even if all of them support the primary.
    Never,
}

/// Waits until enough other voters support the primary. Fails if the primary would lose its lease.
pub(super) async fn quorum_without_me(joined: &Joined, me: &MemberName) -> anyhow::Result<()> {
    let start_wait = joined.raft.state().borrow().state.settings.start_wait();
    let until = clock::now() + start_wait + GRANTS_MAX;
    let mut looks = 0;
    loop {
        match look(joined, me) {
            Look::Spared => looks += 1,
            Look::NotYet => looks = 0,
            Look::Never => {
                tracing::warn!("without this member no quorum supports a primary: writes may wait");
                return Ok(());
            }
        }
        if looks >= LOOKS {
            return Ok(());
        }
        if clock::now() >= until {
            // Without a primary there is no lease to lose, and the new binary may be the fix.
            let has_primary = joined.raft.state().borrow().state.primary().is_some();
            anyhow::ensure!(
                !has_primary,
                "the primary would lose its lease: not enough of the other members support it"
            );
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn look(joined: &Joined, me: &MemberName) -> Look {
    let role = joined.raft.role().borrow().clone();
    let view = joined.raft.state().borrow().clone();
    let heard = joined.peers.heard();
    let (now, lease) = (clock::now(), view.state.settings.lease().lease());
    let epoch = view.state.primary().filter(|record| record.opened);
    let epoch = epoch.map(|record| record.epoch);
    let supports = |heard: &ReceivedReport| {
        let grant = &heard.report.grant;
        let lives = heard.refused_at.is_none() && now < heard.at + lease / 2;
        lives && Some(grant.epoch) == epoch && grant.promised && !grant.silent
    };
    let name = |id: &RaftId| role.members.get(id).map(|peer| &peer.name);
    let is_me = |id: &RaftId| name(id) == Some(me);
    let heard_of = |id: &RaftId| heard.get(name(id)?);
    let does = |id: &RaftId| heard_of(id).is_some_and(supports);
    let sets = role.committed_voters.iter().chain(&role.effective_voters);
    judge(sets, is_me, does)
}

fn judge<'a>(
    sets: impl Iterator<Item = &'a BTreeSet<RaftId>>,
    is_me: impl Fn(&RaftId) -> bool,
    supports: impl Fn(&RaftId) -> bool,
) -> Look {
    let mut found = Look::Spared;
    for set in sets {
        let others: Vec<&RaftId> = set.iter().filter(|id| !is_me(id)).collect();
        let quorum = set.len() / 2 + 1;
        if others.len() < quorum {
            return Look::Never;
        }
        if others.into_iter().filter(|id| supports(id)).count() < quorum {
            found = Look::NotYet;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_others_have_to_be_a_quorum_of_each_half() {
        let set = |ids: &[u64]| -> BTreeSet<RaftId> { ids.iter().copied().map(RaftId).collect() };
        let look = |sets: &[BTreeSet<RaftId>], support: &[u64]| {
            judge(sets.iter(), |id| id.0 == 1, |id| support.contains(&id.0))
        };
        let three = [set(&[1, 2, 3])];
        assert_eq!(look(&three, &[2, 3]), Look::Spared);
        assert_eq!(
            look(&three, &[1, 2]),
            Look::NotYet,
            "one was replaced lately"
        );
        assert_eq!(look(&[set(&[1, 2])], &[2]), Look::Never);
        let joint = [set(&[1, 2, 3]), set(&[2, 3, 4])];
        assert_eq!(look(&joint, &[2, 3]), Look::Spared);
        assert_eq!(look(&joint, &[3, 4]), Look::NotYet);
        assert_eq!(look(&[set(&[2, 3])], &[2, 3]), Look::Spared, "a learner");
    }
}

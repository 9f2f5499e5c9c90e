//! The Raft group as a decision sees it, made from what the local Raft node reports.

use std::collections::{BTreeMap, BTreeSet};

use crate::lease::Quorums;
use crate::{MemberName, Mono, RaftId};

/// What the local Raft node reports.
#[derive(Clone, Debug, Default)]
pub struct RaftFacts<'a> {
    /// The Raft leader, as far as it is known.
    pub leader: Option<MemberName>,
    /// Whether this node is the Raft leader.
    pub is_leader: bool,
    /// On the leader, whether a quorum answered recently. Elsewhere, whether the leader was in
    /// contact recently.
    pub quorum_fresh: bool,
    /// Whether this node has applied everything that a Raft leader last reported as committed.
    pub caught_up: bool,
    /// The sets of voters of the membership that this node has applied.
    pub applied_voters: &'a [BTreeSet<RaftId>],
    /// The voter sets of the newest stored membership, committed or not.
    pub effective_voters: &'a [BTreeSet<RaftId>],
    /// When this node last offered the leadership to another.
    pub transfer_tried: Option<Mono>,
}

/// The Raft group as this member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct RaftView {
    /// The Raft leader.
    pub leader: Option<MemberName>,
    /// Whether this member is the Raft leader, with a quorum that answered within the lease, and
    /// has applied everything that is committed. With an old state it would propose changes that
    /// are out of date.
    pub leads: bool,
    /// Whether the group appears to work: this member leads with a fresh quorum, or had recent
    /// contact with a leader.
    pub quorum: bool,
    /// The quorums of the voters.
    pub quorums: Quorums,
    /// Names of the voters.
    pub voters: BTreeMap<RaftId, MemberName>,
    /// When this member last offered the leadership to another.
    pub transfer_tried: Option<Mono>,
}

impl RaftView {
    /// Builds the view. `name` resolves Raft ids to member names.
    pub fn new(facts: RaftFacts<'_>, name: impl Fn(RaftId) -> Option<MemberName>) -> Self {
        let voters: BTreeSet<_> = facts.effective_voters.iter().flatten().copied().collect();
        let sets = facts.applied_voters.iter().chain(facts.effective_voters);
        Self {
            leader: facts.leader,
            leads: facts.is_leader && facts.quorum_fresh && facts.caught_up,
            quorum: facts.quorum_fresh,
            quorums: Quorums::new(sets.cloned()),
            voters: voters
                .into_iter()
                .filter_map(|id| Some((id, name(id)?)))
                .collect(),
            transfer_tried: facts.transfer_tried,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_must_catch_up_and_applied_voters_still_count() {
        let [applied, effective] = [[1, 2, 3], [2, 3, 4]].map(|ids| [ids.map(RaftId).into()]);
        let facts = RaftFacts {
            is_leader: true,
            quorum_fresh: true,
            applied_voters: &applied,
            effective_voters: &effective,
            ..RaftFacts::default()
        };
        let caught_up = RaftFacts {
            caught_up: true,
            ..facts.clone()
        };
        let view = |facts| RaftView::new(facts, |id| Some(format!("n{}", id.0).into()));
        assert!(!view(facts).leads);
        let view = view(caught_up);
        assert!(view.leads);
        assert!(
            !view.quorums.reached(|id| [2, 4].contains(&id.0)),
            "of 1, 2, 3 only one"
        );
        assert_eq!(
            view.voters.len(),
            3,
            "only the newest have a say that is asked for"
        );
    }
}

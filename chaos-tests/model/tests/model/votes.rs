//! The placement of votes (P21), from every set of voters and under every sequence of outages,
//! returns and Raft elections. The lease during a change of voters is in [`crate::lease`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pgha_core::invariant::check_vote_placement;
use pgha_core::membership::{Group, MembershipStep, Presence, next_change};
use pgha_core::{Addresses, ClusterState, Level, Member, MemberKind, MemberName, RaftId};
use stateright::{Model, Property};

const NO_HARM: &str = "no change of voters makes a site indispensable";
const SETTLES: &str = "with stable members, one change suffices to survive any site";
/// How many members may be other than stable at once.
const UNSTABLE_MAX: usize = 3;

/// The phases of an outage. A member without one is stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Outage {
    Silent,
    Gone,
    Back,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    voters: BTreeSet<RaftId>,
    leader: RaftId,
    outages: BTreeMap<RaftId, Outage>,
}

impl State {
    fn presence(&self, id: RaftId) -> Presence {
        let outage = self.outages.get(&id);
        Presence {
            ready: true,
            gone: outage == Some(&Outage::Gone),
            answers_for: outage.map_or(Some(Duration::MAX), |it| {
                (*it == Outage::Back).then_some(Duration::ZERO)
            }),
        }
    }

    fn is_up(&self, id: RaftId) -> bool {
        self.presence(id).answers_for.is_some()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Reconcile,
    Elect(RaftId),
    Advance(RaftId),
}

struct VoteModel {
    cluster: ClusterState,
    /// The cluster as the rules see it. At an earlier feature level they ignore sites.
    ruled: ClusterState,
    names: BTreeMap<RaftId, MemberName>,
}

impl VoteModel {
    /// A member for each letter, which is its site.
    fn new(sites: &str, level: Level) -> Self {
        let member = |(id, site): (u64, char)| {
            let mut member = Member::new(
                MemberKind::Data,
                RaftId(id),
                "s".into(),
                Addresses::default(),
            );
            member.tags.site = site.to_string();
            (format!("n{id}").into(), member)
        };
        let cluster = ClusterState {
            cluster_id: "c".into(),
            level: Level::KNOWN,
            members: (0..).zip(sites.chars()).map(member).collect(),
            ..ClusterState::default()
        };
        let names = cluster
            .members
            .iter()
            .map(|(name, it)| (it.raft_id, name.clone()))
            .collect();
        Self {
            ruled: ClusterState {
                level,
                ..cluster.clone()
            },
            cluster,
            names,
        }
    }

    fn reconcile(&self, state: &State) -> State {
        let group = Group {
            leader: state.leader,
            voters: &state.voters,
            names: &self.names,
            caught_up: true,
        };
        let toggled = match next_change(&self.ruled, &group, |id| state.presence(id), None) {
            None => BTreeSet::new(),
            Some((_, MembershipStep::SetVoters(ids))) => &ids ^ &state.voters,
            Some((_, MembershipStep::Promote(id) | MembershipStep::Demote(id))) => [id].into(),
            Some((_, MembershipStep::Swap { out, into })) => [out, into].into(),
            Some(other) => panic!("no member joins or leaves: {other:?}"),
        };
        State {
            voters: &state.voters ^ &toggled,
            ..state.clone()
        }
    }
}

impl Model for VoteModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let state = |mask: u64| {
            let voters: BTreeSet<_> = self
                .names
                .keys()
                .copied()
                .filter(|id| mask >> id.0 & 1 == 1)
                .collect();
            Some(State {
                leader: *voters.first()?,
                voters,
                outages: BTreeMap::new(),
            })
        };
        (0..1 << self.names.len()).filter_map(state).collect()
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        events.push(Event::Reconcile);
        events.extend(state.voters.iter().copied().map(Event::Elect));
        events.extend(self.names.keys().copied().map(Event::Advance));
    }

    fn next_state(&self, before: &State, event: Event) -> Option<State> {
        let mut state = before.clone();
        match event {
            Event::Reconcile => state = self.reconcile(before),
            Event::Elect(id) => state.leader = id,
            Event::Advance(id) => {
                let next = match state.outages.remove(&id) {
                    None => Some(Outage::Silent),
                    Some(Outage::Silent) => Some(Outage::Gone),
                    Some(Outage::Gone) => Some(Outage::Back),
                    Some(Outage::Back) => None,
                };
                state.outages.extend(next.map(|it| (id, it)));
            }
        }
        (state.outages.len() <= UNSTABLE_MAX && state.is_up(state.leader)).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_HARM, |model: &Self, state: &State| {
                let sets = [&state.voters, &model.reconcile(state).voters];
                check_vote_placement(&model.cluster, sets, |id| state.is_up(id)).is_ok()
            }),
            Property::always(SETTLES, |model: &Self, state: &State| {
                !state.outages.is_empty() || {
                    let (next, cluster) = (model.reconcile(state), &model.cluster);
                    model.reconcile(&next) == next
                        && cluster
                            .sites()
                            .iter()
                            .all(|site| cluster.has_quorum_without(site, &next.voters, |_| true))
                }
            }),
            Property::always(
                "the votes come to rest, and the Raft leader keeps its own",
                |model: &Self, state: &State| {
                    let last = model
                        .names
                        .keys()
                        .fold(state.clone(), |state, _| model.reconcile(&state));
                    model.reconcile(&last) == last && last.voters.contains(&last.leader)
                },
            ),
        ]
    }
}

#[test]
fn votes_are_placed_so_that_any_site_can_be_lost() {
    for sites in ["aabc", "aabbc", "aaabbc", "aaaabc", "aabbcd"] {
        crate::explore(
            &format!("votes in sites {sites}"),
            VoteModel::new(sites, Level::KNOWN),
        );
    }
    for invariant in [NO_HARM, SETTLES] {
        crate::assert_caught(
            "SitesIgnored",
            "votes in sites aaabc",
            VoteModel::new("aaabc", Level::V0_4),
            invariant,
        );
    }
}

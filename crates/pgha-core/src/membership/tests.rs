use super::*;
use crate::Level;
use crate::state::{LastPrimary, PrimaryRecord};
use crate::{Addresses, Epoch, Lsn, Member, MemberKind, Nonce, Phase, StartKind, TimelineId};

/// A cluster with these members, each `(number of its name, Raft id)`.
fn cluster(members: &[(u64, u64)]) -> ClusterState {
    let member = |id: u64| {
        let store = format!("s{id}").into();
        Member::new(MemberKind::Data, RaftId(id), store, Addresses::default())
    };
    ClusterState {
        cluster_id: "c".into(),
        level: Level::OLDEST,
        members: members
            .iter()
            .map(|(n, id)| (name(*n), member(*id)))
            .collect(),
        ..ClusterState::default()
    }
}

fn name(number: u64) -> MemberName {
    format!("n{number}").into()
}

/// The next step of a group that member 1 leads. `gone` and `ready` are Raft ids.
struct Scene {
    state: ClusterState,
    voters: Vec<u64>,
    learners: Vec<(u64, u64)>,
    gone: Vec<u64>,
    unready: Vec<u64>,
    answers_for: Duration,
    caught_up: bool,
}

impl Scene {
    fn new(members: u64, voters: u64) -> Self {
        let all: Vec<_> = (1..=members).map(|n| (n, n)).collect();
        Self {
            state: cluster(&all),
            voters: (1..=voters).collect(),
            learners: (voters + 1..=members).map(|n| (n, n)).collect(),
            gone: Vec::new(),
            unready: Vec::new(),
            answers_for: placement::STABLE_AFTER,
            caught_up: true,
        }
    }

    fn next(&self, passed: Option<u64>) -> Option<(String, MembershipStep)> {
        let voters: BTreeSet<_> = self.voters.iter().copied().map(RaftId).collect();
        let voting = self.voters.iter().map(|id| (RaftId(*id), name(*id)));
        let learning = self.learners.iter().map(|(n, id)| (RaftId(*id), name(*n)));
        let names = voting.chain(learning).collect();
        let group = Group {
            leader: RaftId(1),
            voters: &voters,
            names: &names,
            caught_up: self.caught_up,
        };
        let presence = |id: RaftId| Presence {
            ready: !self.unready.contains(&id.0),
            gone: self.gone.contains(&id.0),
            answers_for: (!self.gone.contains(&id.0)).then_some(self.answers_for),
        };
        let passed = passed.map(name);
        let (name, step) = next_change(&self.state, &group, presence, passed.as_ref())?;
        Some((name.0, step))
    }

    /// Takes each step until none is left, and returns the number of voters after each.
    fn settle(&mut self) -> Vec<usize> {
        let mut counts = Vec::new();
        while let Some((name, step)) = self.next(None) {
            let number = name[1..].parse().expect("a number");
            let learn = |learners: &mut Vec<_>, id: RaftId| learners.push((id.0, id.0));
            match step {
                MembershipStep::AddLearner(id) => self.learners.push((number, id.0)),
                MembershipStep::Promote(id) => {
                    self.learners.retain(|(_, learner)| *learner != id.0);
                    self.voters.push(id.0);
                }
                MembershipStep::Swap { out, into } => {
                    self.learners.retain(|(_, learner)| *learner != into.0);
                    self.voters.retain(|voter| *voter != out.0);
                    self.voters.push(into.0);
                    learn(&mut self.learners, out);
                }
                MembershipStep::Demote(id) => {
                    self.voters.retain(|voter| *voter != id.0);
                    learn(&mut self.learners, id);
                }
                MembershipStep::Remove(id) => {
                    self.voters.retain(|voter| *voter != id.0);
                    self.learners.retain(|(_, learner)| *learner != id.0);
                }
                MembershipStep::SetVoters(ids) => {
                    self.learners
                        .extend(self.voters.iter().map(|id| (*id, *id)));
                    self.learners.retain(|(_, id)| !ids.contains(&RaftId(*id)));
                    self.voters = ids.iter().map(|id| id.0).collect();
                }
                MembershipStep::Replace { .. } => unreachable!("no store was lost"),
            }
            counts.push(self.voters.len());
            assert!(counts.len() < 30, "it never ends: {counts:?}");
        }
        counts
    }
}

/// A cluster of one grows to three, and a fourth member waits for a fifth.
#[test]
fn learners_get_their_votes_in_pairs() {
    assert_eq!(Scene::new(2, 1).next(None), None);
    for (members, voters) in [(3, 3), (4, 3), (5, 5), (6, 5), (7, 7), (8, 7), (9, 7)] {
        let mut scene = Scene::new(members, 1);
        let counts = scene.settle();
        assert_eq!(
            counts.last(),
            Some(&voters),
            "{members} members: {counts:?}"
        );
    }
}

#[test]
fn voters_do_not_change_during_a_failover() {
    let mut scene = Scene::new(5, 3);
    scene.state.last_primary = Some(LastPrimary {
        node: name(3),
        epoch: Epoch(1),
    });
    scene.gone = vec![3];
    assert_eq!(scene.next(None), None);
    scene.state.last_primary = None;
    assert!(scene.next(None).is_some());
}

#[test]
fn a_group_whose_cluster_is_not_written_yet_keeps_its_members() {
    let mut scene = Scene::new(3, 3);
    scene.state = ClusterState::default();
    assert_eq!(scene.next(None), None);
}

#[test]
fn an_even_number_of_voters_becomes_odd() {
    let mut four = Scene::new(4, 4);
    assert_eq!(four.settle(), [3]);
    assert!(four.voters.contains(&1), "the Raft leader keeps its vote");
    // Demoting one of two voters would let a single member decide.
    assert_eq!(Scene::new(2, 2).next(None), None);
    let mut dead = Scene::new(4, 4);
    dead.gone = vec![2];
    assert_eq!(
        dead.next(None),
        Some(("n2".into(), MembershipStep::Demote(RaftId(2))))
    );
    // A learner that is about to be ready makes the number odd by itself.
    let mut fifth = Scene::new(5, 4);
    fifth.unready = vec![5];
    assert_eq!(fifth.next(None), None);
}

#[test]
fn a_learner_takes_the_vote_of_a_member_that_is_gone_or_removed() {
    let swap = Some((
        "n4".to_owned(),
        MembershipStep::Swap {
            out: RaftId(3),
            into: RaftId(4),
        },
    ));
    let mut gone = Scene::new(4, 3);
    assert_eq!(gone.next(None), None);
    gone.gone = vec![3];
    assert_eq!(gone.next(None), swap);
    let mut removed = Scene::new(4, 3);
    removed.state.members.remove(&name(3));
    assert_eq!(removed.next(None), swap);
    assert_eq!(removed.settle(), [3, 3]);
    assert_eq!(removed.learners, []);
}

#[test]
fn a_removed_member_leaves_the_group() {
    let mut scene = Scene::new(3, 3);
    scene.state.members.remove(&name(2));
    scene.caught_up = false;
    assert_eq!(scene.next(None), None, "an entry to come may have it");
    scene.caught_up = true;
    assert_eq!(
        scene.next(None),
        Some(("n2".into(), MembershipStep::Remove(RaftId(2))))
    );
    // The Raft leader cannot remove itself; it hands the leadership over first.
    let mut leader = Scene::new(3, 3);
    leader.state.members.remove(&name(1));
    assert_eq!(leader.next(None), None);
}

#[test]
fn a_failing_change_does_not_starve_other_members() {
    let mut scene = Scene::new(4, 1);
    scene.learners.clear();
    let add = |id: u64| Some((format!("n{id}"), MembershipStep::AddLearner(RaftId(id))));
    assert_eq!(scene.next(None), add(2));
    assert_eq!(scene.next(Some(2)), add(3));
    assert_eq!(scene.next(Some(3)), add(4));
    assert_eq!(scene.next(Some(4)), add(2));
    assert_eq!(scene.next(Some(9)), add(2));
}

#[test]
fn member_with_new_store_replaces_its_old_raft_id() {
    let mut scene = Scene::new(3, 3);
    scene.state = cluster(&[(1, 1), (2, 2), (3, 4)]);
    let replace = MembershipStep::Replace {
        old: RaftId(3),
        new: RaftId(4),
    };
    assert_eq!(scene.next(None), Some(("n3".into(), replace)));
}

/// A recovery of the quorum keeps the member in the state, so that it is known when it comes back.
#[test]
fn a_member_that_was_ruled_out_gets_no_vote_before_it_has_another_id() {
    let mut scene = Scene::new(2, 1);
    scene.learners.clear();
    scene.state.ruled_out = [RaftId(2)].into();
    assert_eq!(scene.next(None), None);
    scene.state.members = cluster(&[(1, 1), (2, 4)]).members;
    assert_eq!(
        scene.next(None),
        Some(("n2".into(), MembershipStep::AddLearner(RaftId(4))))
    );
}

#[test]
fn a_learner_that_is_gone_gets_no_vote() {
    let mut scene = Scene::new(4, 3);
    scene.gone = vec![2];
    assert!(scene.next(None).is_some());
    scene.gone.push(4);
    assert_eq!(scene.next(None), None);
}

#[test]
fn members_expire_one_at_a_time_and_only_while_a_majority_answers() {
    let away = |scene: &Scene, seconds: &[(u64, u64)]| {
        let of = |who: &MemberName| seconds.iter().find(|(n, _)| name(*n) == *who);
        let change = expired_member_removal(&scene.state, |who| {
            Duration::from_secs(of(who).map_or(0, |(_, seconds)| *seconds))
        });
        change.map(|change| match change {
            Change::Remove {
                name, may_return, ..
            } => (name.0, may_return),
            other => panic!("{other:?}"),
        })
    };
    let mut scene = Scene::new(4, 3);
    serve(&mut scene.state);
    assert_eq!(away(&scene, &[(3, 7200)]), None, "off by default");
    scene.state.settings.set("member_ttl", "1h").unwrap();
    assert_eq!(away(&scene, &[(3, 3599)]), None);
    assert_eq!(away(&scene, &[(3, 3600)]), Some(("n3".to_owned(), true)));
    assert_eq!(away(&scene, &[(3, 7200), (4, 20)]), None);
    assert_eq!(away(&scene, &[(1, 7200)]), None, "the primary");
    scene.state.paused = true;
    assert_eq!(away(&scene, &[(3, 7200)]), None);
    let mut five = Scene::new(5, 5);
    serve(&mut five.state);
    five.state.settings.set("member_ttl", "1h").unwrap();
    let two = away(&five, &[(4, 7200), (5, 7300)]);
    assert_eq!(
        two,
        Some(("n5".to_owned(), true)),
        "a service that was scaled down"
    );
    assert_eq!(away(&five, &[(3, 7200), (4, 7200), (5, 20)]), None);
    let mut three = Scene::new(3, 3);
    serve(&mut three.state);
    three.state.settings.set("member_ttl", "1h").unwrap();
    assert_eq!(away(&three, &[(3, 7200)]), None);
}

/// Member 1 is primary.
fn serve(state: &mut ClusterState) {
    state.phase = Phase::Primary(PrimaryRecord {
        epoch: Epoch(1),
        node: name(1),
        nonce: Nonce(1),
        kind: StartKind::Initial,
        timeline: TimelineId(1),
        parent: TimelineId(1),
        lsn: Lsn::ZERO,
        known_end: Lsn::ZERO,
        opened: true,
        index: 1,
    });
}

/// Two of three members are removed, and the second one's host is turned off at once. The last
/// member needs that vote to complete the removal.
#[test]
fn a_removed_member_keeps_its_store_while_it_is_a_voter() {
    let mut state = cluster(&[(1, 1)]);
    state.removed.push(crate::operation::Removed {
        name: name(3),
        raft_id: RaftId(3),
        may_return: false,
    });
    let of = |ids: &[u64]| ids.iter().copied().map(RaftId).collect::<BTreeSet<_>>();
    let (before, after) = (of(&[1, 3]), of(&[1]));
    assert!(!may_leave(&state, RaftId(3), [&before]));
    assert!(!may_leave(&state, RaftId(3), [&before, &after]), "joint");
    assert!(may_leave(&state, RaftId(3), [&after]));
    assert!(!may_leave(&state, RaftId(1), [&of(&[3])]), "a member");
}

/// A cluster with a primary, and a member for each letter, which is its site.
fn with_sites(sites: &str, voters: u64) -> Scene {
    let mut scene = Scene::new(sites.len() as u64, voters);
    serve(&mut scene.state);
    for (member, site) in scene.state.members.values_mut().zip(sites.chars()) {
        member.tags.site = site.to_string();
    }
    scene
}

#[test]
fn votes_are_spread_over_the_sites_in_one_change() {
    for (sites, before, after) in [
        ("aabc", 3, &[1, 3, 4][..]),
        ("abcab", 3, &[1, 2, 3, 4, 5]),
        ("aaabbc", 5, &[1, 2, 4, 5, 6]),
        ("aaaabc", 5, &[1, 5, 6]),
        ("aabbcd", 5, &[1, 2, 3, 5, 6]),
        ("aaabbbccc", 1, &[1, 2, 3, 4, 5, 7, 8]),
    ] {
        let mut scene = with_sites(sites, before);
        assert_eq!(scene.settle().len(), 1, "{sites}");
        assert_eq!(scene.voters, after, "{sites}");
        let voters = after.iter().copied().map(RaftId).collect();
        assert!(
            !has_pending_voters(&scene.state, &voters, |_| true),
            "{sites}"
        );
    }
}

#[test]
fn a_returning_witness_regains_its_vote_once_it_is_stable() {
    let mut scene = with_sites("abca", 3);
    scene.gone = vec![3];
    scene.settle();
    assert_eq!(scene.voters, [1, 2, 4]);
    (scene.gone, scene.answers_for) = (Vec::new(), placement::STABLE_AFTER / 2);
    assert_eq!(scene.next(None), None);
    scene.answers_for = placement::STABLE_AFTER;
    scene.settle();
    assert_eq!(scene.voters, [1, 2, 3]);
}

#[test]
fn votes_stay_while_the_primary_is_unreachable() {
    let mut cut = with_sites("bacb", 3);
    if let Phase::Primary(record) = &mut cut.state.phase {
        record.node = name(2);
    }
    cut.gone = vec![2];
    assert_eq!(cut.next(None), None);
}

#[test]
fn a_spare_member_soon_takes_the_vote_where_sites_leave_few_voters() {
    for (sites, voters, lost, seconds) in [
        ("aabc", [1, 3, 4], 1, 10),
        ("aabc", [1, 3, 4], 4, 60),
        ("aaabc", [1, 4, 5], 5, 10),
        ("aaaa", [1, 2, 3], 1, 60),
    ] {
        let (state, voters) = (with_sites(sites, 3).state, voters.map(RaftId).into());
        let timeout = |answers| absence_timeout(&state, &voters, RaftId(lost), |_| answers);
        assert_eq!(timeout(true).as_secs(), seconds, "{sites} without {lost}");
        assert_eq!(timeout(false), VOTER_ABSENCE_TIMEOUT);
    }
}

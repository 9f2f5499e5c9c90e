//! When the feature level rises.

use std::time::Duration;

use super::fixtures::{at, expired, name, report_of, serving_primary};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::report::MemberReport;
use crate::settings::Preferred;
use crate::{Command, Level, RaftId};

/// n1 is Raft leader and n2 is primary. Every member supports the newest level.
fn upgraded() -> Scene {
    let mut scene = Scene::new();
    scene.me.knows = Level::KNOWN;
    scene.receive(serving_primary());
    scene.receive(report_of(3));
    scene
}

fn raised(scene: &Scene) -> Option<Command> {
    let mut actions = scene.decide().actions.into_iter();
    actions.find_map(|action| match action {
        Action::Propose(command) if matches!(*command, Command::RaiseLevel { .. }) => {
            Some(*command)
        }
        _ => None,
    })
}

#[test]
fn it_rises_once_every_member_supports_the_next_level() {
    let mut scene = upgraded();
    let command = raised(&scene).expect("all know it");
    scene.apply(command);
    assert_eq!(scene.state.level, Level::KNOWN);
    assert_eq!(raised(&scene), None, "once");
}

#[test]
fn it_waits_for_older_and_unreachable_members() {
    let mut old = upgraded();
    old.receive(MemberReport {
        knows: Level::V0_6,
        ..report_of(3)
    });
    assert_eq!(raised(&old), None);

    let mut away = upgraded();
    let peer = away.peers.get_mut(&name(3)).expect("heard");
    peer.at = NOW - Duration::from_secs(5);
    assert_eq!(raised(&away), None);

    // A report under another Raft id is from another process, so the member's level is still
    // unknown.
    let mut replaced = upgraded();
    replaced.receive(MemberReport {
        raft_id: RaftId(9),
        ..report_of(3)
    });
    assert_eq!(raised(&replaced), None);
}

#[test]
fn an_old_store_is_raised_before_anything_else_and_without_absent_members() {
    let mut scene = upgraded();
    scene.revoke(expired());
    scene.receive_position(2, at(1, 0x1000, &[]), true);
    scene.peers.remove(&name(3));
    scene.state.level = Level::V0_1;
    assert_eq!(scene.elected(), None);
    let command = raised(&scene).expect("n3 is not waited for");
    scene.apply(command);
    assert_eq!(
        scene.state.level,
        Level::V0_6,
        "n3 may run the last release"
    );
    assert!(scene.elected().is_some());
}

#[test]
fn a_removed_member_blocks_it_while_still_a_voter() {
    let mut scene = upgraded();
    scene.state.members.remove(&name(3));
    assert_eq!(raised(&scene), None);
}

#[test]
fn a_removed_raft_leader_does_not_raise_it_above_its_own_level() {
    let mut scene = upgraded();
    scene.state.members.remove(&name(1));
    scene.raft.voters.remove(&RaftId(1));
    assert!(raised(&scene).is_some());
    scene.me.knows = Level::V0_6;
    assert_eq!(raised(&scene), None);
}

#[test]
fn a_member_that_joined_meanwhile_blocks_it() {
    let mut scene = upgraded();
    let command = raised(&scene).expect("all know it");
    let member = scene.state.members[&name(3)].clone();
    scene.apply(Command::PutMember {
        name: name(3),
        replaces: Some(member.raft_id),
        member: crate::Member {
            raft_id: RaftId(9),
            store_id: "new".into(),
            ..member
        },
        knows: Level::V0_6,
    });
    assert!(scene.state.apply(99, &command).is_err());
    assert_eq!(scene.state.level, Level::V0_6);
}

#[test]
fn a_binary_below_the_level_cannot_join() {
    let mut scene = upgraded();
    let command = raised(&scene).expect("all know it");
    scene.apply(command);
    let member = scene.state.members[&name(3)].clone();
    let returns = |knows| Command::PutMember {
        name: name(3),
        replaces: Some(member.raft_id),
        member: crate::Member {
            raft_id: RaftId(9),
            store_id: "new".into(),
            ..member.clone()
        },
        knows,
    };
    assert!(scene.state.apply(99, &returns(Level::V0_6)).is_err());
    assert!(scene.state.apply(99, &returns(Level::KNOWN)).is_ok());
}

#[test]
fn a_rollout_keeps_the_election_ranking() {
    for (expected, level, has_served, preferred) in [
        (Level::V0_1, Level::KNOWN, true, Preferred::Priority),
        (Level::V0_2, Level::KNOWN, true, Preferred::Priority),
        (Level::V0_2, Level::KNOWN, false, Preferred::Site),
        (Level::V0_2, Level::V0_3, true, Preferred::Site),
        (Level::V0_3, Level::KNOWN, true, Preferred::Site),
    ] {
        let mut scene = upgraded();
        scene.state.level = expected;
        scene.state.last_primary.take_if(|_| !has_served);
        let members = scene.state.voting_members();
        scene.apply(Command::RaiseLevel {
            expected,
            level,
            members,
        });
        let found = scene.state.settings.failover_prefer;
        assert_eq!(found, preferred, "from level {expected} to {level}");
    }
}

//! When the feature level rises.

use std::time::Duration;

use super::fixtures::{name, report_of, serving_primary};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::report::MemberReport;
use crate::settings::Preferred;
use crate::{Command, Level, RaftId};

/// n1 is Raft leader and n2 is primary. Every member supports the newest level.
fn upgraded() -> Scene {
    let mut scene = Scene::new();
    scene.me.knows = Level::KNOWN;
    scene.hears(serving_primary());
    scene.hears(report_of(3));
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
fn it_rises_once_every_program_knows_the_next_one() {
    let mut scene = upgraded();
    let command = raised(&scene).expect("all know it");
    scene.apply(command);
    assert_eq!(scene.state.level, Level::KNOWN);
    assert_eq!(raised(&scene), None, "once");
}

#[test]
fn it_waits_for_one_older_program_and_for_a_member_that_is_away() {
    let mut old = upgraded();
    old.hears(MemberReport {
        knows: Level::FIRST,
        ..report_of(3)
    });
    assert_eq!(raised(&old), None);

    let mut away = upgraded();
    let heard = away.peers.get_mut(&name(3)).expect("heard");
    heard.at = NOW - Duration::from_secs(5);
    assert_eq!(raised(&away), None);

    // A report under another Raft id is from another process, so the member's level is still
    // unknown.
    let mut replaced = upgraded();
    replaced.hears(MemberReport {
        raft_id: RaftId(9),
        ..report_of(3)
    });
    assert_eq!(raised(&replaced), None);
}

#[test]
fn a_member_that_was_taken_out_keeps_it_down_until_it_has_lost_its_vote() {
    let mut scene = upgraded();
    scene.state.members.remove(&name(3));
    assert_eq!(raised(&scene), None);
}

#[test]
fn a_raft_leader_that_was_taken_out_does_not_raise_it_above_its_own_program() {
    let mut scene = upgraded();
    scene.state.members.remove(&name(1));
    scene.raft.voters.remove(&RaftId(1));
    assert!(raised(&scene).is_some());
    scene.me.knows = Level::FIRST;
    assert_eq!(raised(&scene), None);
}

#[test]
fn a_member_that_came_meanwhile_keeps_it_down() {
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
        knows: Level::FIRST,
    });
    assert!(scene.state.apply(99, &command).is_err());
    assert_eq!(scene.state.level, Level::FIRST);
}

#[test]
fn above_the_first_level_no_older_program_comes_in() {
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
    assert!(scene.state.apply(99, &returns(Level::FIRST)).is_err());
    assert!(scene.state.apply(99, &returns(Level::KNOWN)).is_ok());
}

#[test]
fn an_upgrade_keeps_the_election_order() {
    for (expected, level, has_served, preferred) in [
        (Level::FIRST, Level::KNOWN, true, Preferred::Priority),
        (Level::SECOND, Level::KNOWN, true, Preferred::Priority),
        (Level::SECOND, Level::KNOWN, false, Preferred::Site),
        (Level::SECOND, Level::THIRD, true, Preferred::Site),
        (Level::THIRD, Level::KNOWN, true, Preferred::Site),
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

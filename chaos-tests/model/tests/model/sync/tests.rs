//! Primaries that are lost and replaced while sets change.

use std::collections::BTreeSet;

use pgha_core::sync::Method;
use stateright::{Expectation, Model};

use super::properties::NOT_BLOCKED;
use super::{Rules, SyncModel};
use crate::{NONE_LOST, assert_caught, explore};

const EITHER: [Method; 2] = [Method::Quorum, Method::Priority];

/// A primary and two standbys, of which one or both are waited for.
fn three_members(name: &'static str, steps: u8, commits: u8) -> SyncModel {
    SyncModel::new(name, 2, &[1, 2], steps, commits)
}

fn four_members(name: &'static str) -> SyncModel {
    SyncModel::new(name, 3, &[2], 1, 1)
}

fn with_async(name: &'static str) -> SyncModel {
    SyncModel::new(name, 2, &[0, 1, 2], 2, 1)
}

/// Asserts the invariant, and that every "sometimes" property occurs.
fn assert_no_loss(world: SyncModel) {
    let properties = world.properties().into_iter();
    let expected: BTreeSet<_> = properties
        .filter(|property| property.expectation == Expectation::Sometimes)
        .map(|property| property.name)
        .collect();
    assert!(expected.len() >= 3, "{expected:?}");
    assert_eq!(explore(world.name, world), expected);
}

#[test]
fn primaries_are_replaced_by_quorum() {
    let step = "sync: 3 members, quorum, 1 step, 1 commit, 2 promotions";
    assert_no_loss(three_members(step, 1, 1).with_promotions(2));
    let commits = "sync: 3 members, quorum, 2 commits, 2 promotions";
    assert_no_loss(three_members(commits, 0, 2).with_promotions(2));
    let steps = "sync: 3 members, quorum, 2 steps, 2 commits, 1 promotion";
    assert_no_loss(three_members(steps, 2, 2).with_promotions(1));
    let four = "sync: 4 members, any 2, 1 step, 1 commit, 1 promotion";
    assert_no_loss(four_members(four).with_promotions(1));
    let listed = "sync: 3 members, quorum, primary listed too, 1 step, 1 commit, 1 promotion";
    let listed = three_members(listed, 1, 1).listing_the_primary();
    assert_no_loss(listed.with_promotions(1));
}

#[test]
fn primaries_are_replaced_by_priority() {
    let twice = "sync: 3 members, priority, 1 commit, 2 promotions";
    let twice = three_members(twice, 0, 1).with_methods(&[Method::Priority]);
    assert_no_loss(twice.with_promotions(2));
    let either = "sync: 3 members, priority or quorum, 1 step, 1 commit, 1 promotion";
    let either = three_members(either, 1, 1).with_methods(&EITHER);
    assert_no_loss(either.with_promotions(1));
}

#[test]
fn a_receiver_comes_and_goes_between_primaries() {
    let world = "sync: 2 members and a receiver, 2 steps, 1 commit, 1 promotion";
    let world = SyncModel::new(world, 2, &[0, 1], 2, 1).with_receiver();
    assert_no_loss(world.with_promotions(1));
}

#[test]
fn asynchronous_primaries_are_replaced() {
    let world = with_async("sync: 3 members, async or quorum, 2 steps, 1 commit, 1 promotion");
    assert_no_loss(world.with_promotions(1));
}

#[test]
fn every_naive_rule_of_promotions_is_caught() {
    let caught = |rules, world: SyncModel| {
        assert_caught(rules, world.name, world.with_rules(rules), NONE_LOST);
    };
    let quorum = || three_members("sync: 3 members, quorum, 1 promotion", 0, 1).with_promotions(1);
    let priority = || {
        let world = three_members("sync: 3 members, priority, 1 promotion", 0, 1);
        world.with_methods(&[Method::Priority]).with_promotions(1)
    };
    let step =
        || three_members("sync: 3 members, quorum, 1 step, 1 promotion", 1, 1).with_promotions(1);
    caught(Rules::NewPrimaryAlone, quorum());
    caught(Rules::NewPrimaryAlone, priority());
    caught(Rules::UnfinishedStepForgotten, step());
    caught(Rules::OpensAtOnce, quorum());
    caught(Rules::OpensAtOnce, priority());
    caught(Rules::FencedPrimaryIsEnough, quorum());
    caught(Rules::EveryFormerPrimary, quorum());
    caught(Rules::PromotionPointAssumed, quorum());
    caught(Rules::StuckReceiverIgnored, quorum());
    let (rules, world) = (Rules::PromotionPointIgnored, quorum());
    assert_caught(rules, world.name, world.with_rules(rules), NOT_BLOCKED);
}

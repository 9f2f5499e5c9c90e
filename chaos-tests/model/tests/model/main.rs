//! Checks small models under every interleaving of events.
//!
//! Each output line starting with `MODEL` gives a model's state count, or the invariant that
//! catches a naive rule and after how many states.

mod lease;
mod operations;
mod rules;
mod sync;
mod votes;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::hash::Hash;
use std::io::Write;
use std::time::Instant;

use parking_lot::Mutex;
use stateright::{Checker, Expectation, HasDiscoveries, Model};

use crate::lease::{Fact, LeaseModel};
use crate::sync::SyncModel;

/// Each check uses every core: one at a time is as fast, and needs less memory.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// Prints directly to stderr, since the test runner hides the output of passing tests.
fn print_uncaptured(text: &str) {
    // One write, so that the test runner's output cannot split the line.
    let _closed = std::io::stderr().write_all(format!("{text}\n").as_bytes());
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, Into::into)
}

/// Explores every reachable state. Returns the "sometimes" properties that were satisfied.
fn explore<M>(name: &str, model: M) -> BTreeSet<&'static str>
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let _one = ONE_AT_A_TIME.lock();
    let begun = Instant::now();
    let checker = model.checker().threads(threads()).spawn_dfs().join();
    print_uncaptured(&format!(
        "MODEL {name}: {} states, exhausted, depth {}, in {:.1} s",
        checker.unique_state_count(),
        checker.max_depth(),
        begun.elapsed().as_secs_f64(),
    ));
    let mut occurred = BTreeSet::new();
    for (property, path) in checker.discoveries() {
        let expectation = &checker.model().property(property).expectation;
        if *expectation == Expectation::Sometimes {
            occurred.insert(property);
        } else {
            panic!("{property} is broken by: {:?}", path.into_actions());
        }
    }
    occurred
}

/// Asserts the invariants, and that each `expected` fact occurs in some state, so the check is not
/// vacuous.
fn assert_holds(model: &LeaseModel, expected: &[Fact]) {
    explore(model.name, model.clone());
    for fact in expected {
        assert!(model.coverage.occurred(*fact), "{fact:?} never occurred");
    }
}

/// Asserts that a naive rule violates this invariant in a model where pgha's rules do not.
fn assert_caught<M>(rule: impl Debug, world: &str, model: M, invariant: &'static str)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let _one = ONE_AT_A_TIME.lock();
    let begun = Instant::now();
    print_uncaptured(&format!("MODEL {rule:?}: checking"));
    let checker = model.checker().threads(threads());
    let checker = checker.finish_when(HasDiscoveries::AnyOf([invariant].into()));
    let checker = checker.spawn_bfs().join();
    let Some(path) = checker.discovery(invariant) else {
        panic!("{rule:?} is not caught in {world}")
    };
    println!("{rule:?}: {:?}", path.into_actions());
    print_uncaptured(&format!(
        "MODEL {rule:?}: caught by {invariant} after {} states in {:.1} s ({world})",
        checker.unique_state_count(),
        begun.elapsed().as_secs_f64(),
    ));
}

#[test]
#[ignore = "too long for CI: make proof"]
fn three_epochs_and_two_restarts_of_three_voters() {
    let model = LeaseModel::large("3 voters, 3 epochs, 2 restarts");
    let all = [
        Fact::LastEpochHeld,
        Fact::Released,
        Fact::Waited,
        Fact::GrantedToAnother,
        Fact::Resumed,
    ];
    assert_holds(&model, &all);
}

/// Tests the claim of [`lease::reduce`] that late messages add no behaviour over prompt ones.
#[test]
#[ignore = "a minute on two cores: make proof"]
fn prompt_delivery_covers_late_delivery() {
    let late = LeaseModel::late("3 voters, 2 epochs, 1 restart, late messages").observed();
    let prompt = LeaseModel::small("3 voters, 2 epochs, 1 restart, prompt messages").observed();
    assert_holds(&late, &[Fact::LastEpochHeld, Fact::Released, Fact::Waited]);
    assert_holds(
        &prompt,
        &[Fact::LastEpochHeld, Fact::Released, Fact::Waited],
    );
    let (late, prompt) = (late.coverage.observations(), prompt.coverage.observations());
    println!("{} observations of {}", late.len(), prompt.len());
    assert!(!late.is_empty());
    let missing: Vec<_> = late.difference(&prompt).collect();
    assert!(
        missing.is_empty(),
        "{} missing: {:?}",
        missing.len(),
        missing[0]
    );
}

#[test]
fn a_primary_is_suspended_and_resumed() {
    let model = LeaseModel::without_restarts("3 voters, 2 epochs, suspension");
    assert_holds(
        &model,
        &[Fact::LastEpochHeld, Fact::Suspended, Fact::Resumed],
    );
}

#[test]
fn the_lease_is_made_longer_under_its_holder() {
    let model =
        LeaseModel::lease_grows("3 voters, 2 epochs, 1 restart, lease doubled under a holder");
    assert_holds(
        &model,
        &[Fact::LastEpochHeld, Fact::LeaseChanged, Fact::Resumed],
    );
}

#[test]
fn the_lease_was_made_longer() {
    let model = LeaseModel::lease_grew("3 voters, 2 epochs, 1 restart, lease doubled");
    assert_holds(
        &model,
        &[Fact::LastEpochHeld, Fact::Waited, Fact::LeaseChanged],
    );
}

#[test]
#[ignore = "a minute on two cores: make proof"]
fn the_lease_was_made_longer_and_is_made_shorter() {
    let model =
        LeaseModel::lease_shrinks("3 voters, 2 epochs, 1 restart, lease doubled and set back");
    assert_holds(
        &model,
        &[Fact::LastEpochHeld, Fact::Waited, Fact::LeaseChanged],
    );
}

#[test]
#[ignore = "minutes on two cores: make proof"]
fn the_voters_change() {
    let model = LeaseModel::voters_change("3 of 4 voters, 2 epochs, one voter replaced");
    let facts = [Fact::LastEpochHeld, Fact::Waited, Fact::VotersChanged];
    assert_holds(&model, &facts);
}

#[test]
#[ignore = "two minutes on two cores: make proof"]
fn a_voter_joins_late() {
    let model = LeaseModel::joins_late("3 of 4 voters, 2 epochs, one voter taken in late");
    let facts = [Fact::LastEpochHeld, Fact::Waited, Fact::VotersChanged];
    assert_holds(&model, &facts);
}

/// The new voters form a quorum that is unaware of the former sole voter's outstanding grant.
#[test]
fn two_voters_join_late() {
    let model = LeaseModel::two_join_late("1 to 3 voters, 2 epochs, two voters taken in late");
    let facts = [Fact::LastEpochHeld, Fact::Waited, Fact::VotersChanged];
    assert_holds(&model, &facts);
}

#[test]
#[ignore = "a minute on two cores: make proof"]
fn one_voter_grows_to_three() {
    let model = LeaseModel::only_voter("1 to 3 voters, 2 epochs, while promises lapse");
    let facts = [Fact::LastEpochHeld, Fact::Waited, Fact::VotersChanged];
    assert_holds(&model, &facts);
}

#[test]
#[ignore = "a minute on two cores: make proof"]
fn two_voters_join_late_and_one_restarts() {
    let model = LeaseModel::two_join_late_and_restart(
        "1 to 3 voters, 2 epochs, 1 restart, two voters taken in late",
    );
    let facts = [Fact::LastEpochHeld, Fact::Waited, Fact::VotersChanged];
    assert_holds(&model, &facts);
}

/// A voter that stored the membership early has finished waiting while the others still granted
/// under the previous one. Its grants must not count in the next membership, which arrives before
/// those others expire.
#[test]
#[ignore = "two minutes on two cores: make proof"]
fn some_store_a_membership_early() {
    let model =
        LeaseModel::stored_early("3 of 4 voters, 2 epochs, some stored the joint one early");
    let facts = [Fact::LastEpochHeld, Fact::Waited, Fact::VotersChanged];
    assert_holds(&model, &facts);
}

#[test]
#[ignore = "a minute on two cores: make proof"]
fn two_store_a_membership_early_and_one_is_named_again() {
    let model = LeaseModel::stored_early_and_named_again(
        "3 of 4 voters, 3 epochs, two stored the joint one early",
    );
    // Only a broken rule lets a later epoch be held; otherwise its holder waits.
    let facts = [Fact::Waited, Fact::VotersChanged];
    assert_holds(&model, &facts);
}

#[test]
#[ignore = "two minutes on two cores: make proof"]
fn a_membership_change_is_rolled_back() {
    let model =
        LeaseModel::voters_change_back("3 of 4 voters, 2 epochs, a joint membership taken back");
    let facts = [Fact::LastEpochHeld, Fact::VotersChanged, Fact::RolledBack];
    assert_holds(&model, &facts);
}

#[test]
#[ignore = "too long for CI: make proof"]
fn the_voters_change_slowly() {
    let model =
        LeaseModel::voters_change_slowly("3 of 4 voters, 2 epochs, joint while promises lapse");
    let facts = [Fact::LastEpochHeld, Fact::Waited, Fact::VotersChanged];
    assert_holds(&model, &facts);
}

#[test]
#[ignore = "five minutes on two cores: make proof"]
fn the_voters_change_in_both_steps() {
    let model = LeaseModel::voters_change_in_both_steps(
        "3 of 4 voters, 2 epochs, one voter replaced while promises lapse",
    );
    let facts = [Fact::LastEpochHeld, Fact::Waited, Fact::VotersChanged];
    assert_holds(&model, &facts);
}

#[test]
#[ignore = "a minute on two cores: make proof"]
fn the_voters_change_and_one_restarts() {
    let model = LeaseModel::voters_change_and_restart(
        "3 of 4 voters, 2 epochs, 1 restart, joint while promises lapse",
    );
    let facts = [Fact::LastEpochHeld, Fact::Waited, Fact::VotersChanged];
    assert_holds(&model, &facts);
}

/// Two leaders, one of them partitioned, make different voters store different joint memberships.
#[test]
#[ignore = "minutes on two cores: make proof"]
fn two_leaders_change_the_voters() {
    let model =
        LeaseModel::voters_compete("3 of 4 voters, 2 epochs, 1 restart, two joint memberships");
    let facts = [Fact::LastEpochHeld, Fact::Waited, Fact::VotersChanged];
    assert_holds(&model, &facts);
}

const NONE_LOST: &str = "P2 no lost acknowledged write";

fn three_standbys(name: &'static str) -> SyncModel {
    SyncModel::new(name, 3, &[1, 2], 1, 1)
}

fn two_standbys(name: &'static str) -> SyncModel {
    SyncModel::new(name, 2, &[0, 1, 2], 2, 2)
}

#[test]
fn synchronous_sets_change_under_load() {
    let worlds = [
        three_standbys("sync: 3 standbys, 1 step, 1 commit"),
        three_standbys("sync: 3 standbys, 1 change of anything, 1 commit").in_large_steps(),
        two_standbys("sync: 2 standbys, 2 steps, 2 commits"),
    ];
    for world in worlds {
        let occurred = explore(world.name, world);
        assert_eq!(occurred.len(), 1, "nothing acknowledged was ever promoted");
    }
}

#[test]
fn every_naive_rule_of_synchronous_sets_is_caught() {
    use crate::sync::Rules;
    let caught = |rules, world: SyncModel| {
        assert_caught(rules, world.name, world.with_rules(rules), NONE_LOST);
    };
    let step = || three_standbys("sync: 3 standbys, 1 step");
    let anything = three_standbys("sync: 3 standbys, 1 change of anything");
    caught(Rules::EnoughOfBothSets, anything.in_large_steps());
    caught(Rules::NewSetOnly, step());
    caught(Rules::DoneAtReload, step());
    caught(Rules::DoneWithoutFlush, step());
    caught(Rules::NoBarrier, two_standbys("sync: 2 standbys, 2 steps"));
}

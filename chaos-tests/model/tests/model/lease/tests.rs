//! Each naive lease rule violates the invariant that it is expected to.

use super::LeaseModel;
use crate::assert_caught;
use crate::rules::Rules;

const ONE_GATE: &str = "P1 one gate";
const ONE_LEASE: &str = "P5 one promise at a time";
const NONE_EARLIER: &str = "P5 no earlier PostgreSQL runs";
const ADOPTED: &str = "P5 granted by voters that adopted it";
const EPOCHS_GROW: &str = "P6 epochs grow";
const PROMOTED_HELD: &str = "P6 promoted with the lease";
const ASSIGNED_ONCE: &str = "P6 no timeline assigned twice";

fn breaks(model: LeaseModel, invariant: &'static str) {
    assert_caught(model.rules, model.name, model, invariant);
}

#[test]
fn naive_rules_with_short_counterexamples_are_caught() {
    let small = || LeaseModel::small("3 voters, 2 epochs, 1 restart");
    let quiet = || LeaseModel::without_restarts("3 voters, 2 epochs");
    let late = || LeaseModel::late_without_restarts("3 voters, 2 epochs, late messages");
    let three_epochs = || LeaseModel::large("3 voters, 3 epochs, 2 restarts");
    let grew = || LeaseModel::lease_grew("lease doubled");
    let shrinks = || LeaseModel::lease_shrinks("lease doubled and set back");
    let joint = || LeaseModel::voters_change_slowly("joint while promises lapse");
    breaks(small().with_rules(Rules::NoStartWait), ONE_GATE);
    breaks(small().with_rules(Rules::NoStartWait), ONE_LEASE);
    breaks(small().with_rules(Rules::EpochNotKept), ADOPTED);
    breaks(quiet().with_rules(Rules::NotSuspended), NONE_EARLIER);
    breaks(
        quiet().with_rules(Rules::ReleasedWhileRunning),
        NONE_EARLIER,
    );
    let grows = LeaseModel::lease_grows("lease doubled under a holder");
    breaks(grows.with_rules(Rules::LongerLeaseBackdated), ONE_GATE);
    breaks(quiet().with_rules(Rules::PromotedUnheld), PROMOTED_HELD);
    breaks(
        three_epochs().with_rules(Rules::TimelineFound),
        ASSIGNED_ONCE,
    );
    let again = three_epochs()
        .in_one_step()
        .with_rules(Rules::ReleasedWhenNamedAgain);
    breaks(again, ONE_GATE);
    breaks(late().with_rules(Rules::CountsFromAnswer), ONE_GATE);
    breaks(grew().with_rules(Rules::OwnSettingsCount), ONE_GATE);
    breaks(shrinks().with_rules(Rules::CeilingForgotten), ONE_GATE);
    breaks(joint().with_rules(Rules::OnlyTheNewHalf), ONE_GATE);
    let alone = LeaseModel::only_voter("1 to 3 voters, 2 epochs");
    breaks(alone.with_rules(Rules::AlonePermanently), ONE_GATE);
}

#[test]
#[ignore = "minutes on two cores: make proof"]
fn naive_rules_for_a_replaced_voter_are_caught() {
    // Neither needs a stopping holder, and omitting it saves many states.
    let voters = || LeaseModel {
        stops: false,
        ..LeaseModel::voters_change("one voter replaced").with_candidates(&[1])
    };
    breaks(voters().with_rules(Rules::MembershipIdAlone), ONE_GATE);
    breaks(voters().with_rules(Rules::LearnersGrant), ONE_GATE);
}

#[test]
#[ignore = "two minutes on two cores: make mutants"]
fn naive_rules_with_long_counterexamples_are_caught() {
    let small = || LeaseModel::small("3 voters, 2 epochs, 1 restart");
    let quiet = || LeaseModel::without_restarts("3 voters, 2 epochs");
    let shrinks = || LeaseModel::lease_shrinks("lease doubled and set back");
    breaks(small().with_rules(Rules::EpochNotKept), EPOCHS_GROW);
    breaks(quiet().with_rules(Rules::SilenceProves), ONE_GATE);
    breaks(quiet().with_rules(Rules::SilenceProves), ONE_LEASE);
    breaks(shrinks().with_rules(Rules::CeilingLoweredEarly), ONE_GATE);
    breaks(quiet().with_rules(Rules::ResumedWhenHeard), ONE_GATE);
    breaks(small().with_rules(Rules::ReleasedWithOpenGate), ONE_GATE);
}

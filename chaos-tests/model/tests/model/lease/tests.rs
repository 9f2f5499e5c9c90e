//! Each naive lease rule violates the invariant that it is expected to.

use super::LeaseModel;
use crate::is_caught;
use crate::rules::Rules;

const ONE_GATE: &str = "P1 one gate";
const ONE_PROMISE: &str = "P5 one promise at a time";
const NONE_EARLIER: &str = "P5 no earlier PostgreSQL runs";
const ADOPTED: &str = "P5 granted by voters that adopted it";
const EPOCHS_GROW: &str = "P6 epochs grow";
const PROMOTED_HELD: &str = "P6 promoted with the lease";
const ASSIGNED_ONCE: &str = "P6 no timeline assigned twice";

fn breaks(model: LeaseModel, promise: &'static str) {
    is_caught(model.rules, model.name, model, promise);
}

#[test]
fn every_naive_rule_is_caught() {
    let small = || LeaseModel::small("3 voters, 2 epochs, 1 restart");
    let quiet = || LeaseModel::without_restarts("3 voters, 2 epochs");
    let late = || LeaseModel::late_without_restarts("3 voters, 2 epochs, late messages");
    let three_epochs = || LeaseModel::large("3 voters, 3 epochs, 2 restarts");
    let grew = || LeaseModel::lease_grew("lease doubled");
    let shrinks = || LeaseModel::lease_shrinks("lease doubled and set back");
    let joint = || LeaseModel::voters_change_slowly("joint while promises lapse");
    breaks(small().by(Rules::NoStartWait), ONE_GATE);
    breaks(small().by(Rules::NoStartWait), ONE_PROMISE);
    breaks(small().by(Rules::EpochNotKept), EPOCHS_GROW);
    breaks(small().by(Rules::EpochNotKept), ADOPTED);
    breaks(small().by(Rules::ReleasedBeforeEmpty), ONE_GATE);
    breaks(quiet().by(Rules::SilenceProves), ONE_GATE);
    breaks(quiet().by(Rules::SilenceProves), ONE_PROMISE);
    breaks(quiet().by(Rules::ResumedWhenHeard), ONE_GATE);
    breaks(quiet().by(Rules::NotSuspended), NONE_EARLIER);
    let grows = LeaseModel::lease_grows("lease doubled under a holder");
    breaks(grows.by(Rules::LongerLeaseBackdated), ONE_GATE);
    breaks(quiet().by(Rules::PromotedUnheld), PROMOTED_HELD);
    breaks(three_epochs().by(Rules::TimelineFound), ASSIGNED_ONCE);
    let again = three_epochs()
        .in_one_step()
        .by(Rules::ReleasedWhenNamedAgain);
    breaks(again, ONE_GATE);
    breaks(late().by(Rules::CountsFromAnswer), ONE_GATE);
    breaks(grew().by(Rules::OwnSettingsCount), ONE_GATE);
    breaks(shrinks().by(Rules::CeilingForgotten), ONE_GATE);
    breaks(joint().by(Rules::OnlyTheNewHalf), ONE_GATE);
    let alone = LeaseModel::only_voter("1 to 3 voters, 2 epochs");
    breaks(alone.by(Rules::AloneForEver), ONE_GATE);
}

#[test]
#[ignore = "minutes on two cores: make proof"]
fn naive_rules_for_a_replaced_voter_are_caught() {
    // Neither needs a stopping holder, and omitting it saves many states.
    let voters = || LeaseModel {
        stops: false,
        ..LeaseModel::voters_change("one voter replaced").naming(&[1])
    };
    breaks(voters().by(Rules::MembershipIdAlone), ONE_GATE);
    breaks(voters().by(Rules::LearnersGrant), ONE_GATE);
}

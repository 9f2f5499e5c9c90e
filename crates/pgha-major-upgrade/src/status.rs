//! The progress of a major upgrade, for operators and tools.

use pgha_core::major_upgrade::{ShadowState, Stage, Upgrade, UpgradeStep};
use pgha_core::operation::Change;
use pgha_core::report::Finding;
use pgha_core::{ClusterState, MemberName};
use pgha_node::context::{Joined, Node};
use pgha_node::operations::describe;
use pgha_proto::v1;

pub(crate) fn status(node: &Node, joined: &Joined) -> v1::UpgradeState {
    let view = joined.raft.state().borrow().clone();
    let state = &view.state;
    let mut steps = state.events.iter().rev();
    let last = steps.find(|event| matches!(event.operation.change, Change::Upgrade(_)));
    let own = node
        .server
        .as_ref()
        .map(|server| server.installation().version.major);
    let none = v1::UpgradeState {
        stage: "none".to_owned(),
        major: state.major.or(own),
        text: last.map_or_else(
            || "no major upgrade is in progress".to_owned(),
            |event| describe::change(&event.operation.change),
        ),
        index: last.map_or(0, |event| event.index),
        compared: last_comparison(state),
        ..v1::UpgradeState::default()
    };
    let Some(upgrade) = &state.upgrade else {
        return none;
    };
    let (stage, text) = stage(upgrade);
    let stays = last.is_some_and(|event| {
        matches!(
            event.operation.change,
            Change::Upgrade(UpgradeStep::Stay { .. })
        )
    });
    v1::UpgradeState {
        stage: stage.to_owned(),
        major: Some(upgrade.serves),
        other_major: Some(upgrade.other),
        lead: Some(upgrade.subscriber.to_string()),
        way_back: upgrade.former.is_some() && upgrade.is_live(),
        text: if stays {
            format!("{text}; {}", none.text)
        } else {
            text
        },
        twins: shadow_statuses(joined, state, upgrade),
        index: none.index,
        compared: none.compared,
    }
}

/// What was compared since an operator last asked for a cutover.
fn last_comparison(state: &ClusterState) -> Option<String> {
    let mut changes = state
        .events
        .iter()
        .rev()
        .map(|event| &event.operation.change);
    changes.find_map(|change| match change {
        Change::Upgrade(UpgradeStep::Cutover { compared, .. }) => Some(compared.clone()),
        Change::Upgrade(UpgradeStep::Begin { .. } | UpgradeStep::Rollback { .. }) => Some(None),
        _ => None,
    })?
}

/// The problem that the primary reports after the rollback path has ended.
pub(crate) fn lost_rollback(state: &ClusterState, member: &MemberName) -> Option<Finding> {
    state.primary().filter(|record| record.node == *member)?;
    let lost = state.lost_rollback.as_ref()?;
    Some(Finding {
        text: format!("rollback to PostgreSQL {} is no longer possible: {}", lost.major, lost.why),
        hint: "check that the new version has a backup, and acknowledge this with `pgha-ctl upgrade postgres accept`".to_owned(),
    })
}

/// The name and description of the upgrade's stage.
fn stage(upgrade: &Upgrade) -> (&'static str, String) {
    let Upgrade {
        serves,
        other,
        subscriber,
        ..
    } = upgrade;
    match (&upgrade.stage, upgrade.former.is_some()) {
        (Stage::Preparing, _) if upgrade.rehearsal => (
            "rehearsing",
            format!(
                "PostgreSQL {serves} is live; {subscriber} is rehearsing the upgrade to PostgreSQL {other}"
            ),
        ),
        (Stage::Preparing, _) if upgrade.deferred => (
            "preparing",
            format!(
                "PostgreSQL {serves} is live; to cut over to PostgreSQL {other} on {subscriber}, run \
                 `pgha-ctl upgrade postgres cutover`"
            ),
        ),
        (Stage::Preparing, is_rollback) => (
            if is_rollback {
                "returning"
            } else {
                "preparing"
            },
            format!(
                "PostgreSQL {serves} is live; the cluster will cut over to PostgreSQL {other} on \
                 {subscriber} once it is ready"
            ),
        ),
        (Stage::Switching, _) => (
            "switching",
            format!("cutting over to PostgreSQL {other} on {subscriber}"),
        ),
        (Stage::Switched, true) => (
            "switched",
            format!(
                "PostgreSQL {serves} is live; PostgreSQL {other} is kept in sync on {subscriber} for rollback"
            ),
        ),
        (Stage::Switched, false) => ("switched", format!("PostgreSQL {serves} is live")),
        (Stage::Ending { why }, _) => (
            "ending",
            format!("cleaning up after the major upgrade: {why}"),
        ),
    }
}

fn shadow_statuses(
    joined: &Joined,
    state: &ClusterState,
    upgrade: &Upgrade,
) -> Vec<v1::TwinStatus> {
    let reports = joined.latest_reports();
    let members = state.data_members().map(|(name, _)| name);
    let members = members.filter(|name| !upgrade.rehearsal || **name == upgrade.subscriber);
    let of = |name| {
        let report = reports.report(name);
        let shadow = report
            .and_then(|report| report.shadow.as_ref())
            .filter(|shadow| shadow.index == upgrade.index);
        let state = match shadow.map(|shadow| shadow.state) {
            _ if report.is_none() => "unreachable",
            None | Some(ShadowState::Building) => "building",
            Some(ShadowState::Following | ShadowState::Unproven(_)) => "following",
            Some(ShadowState::Ready(_) | ShadowState::Holds(_) | ShadowState::Proven(_)) => {
                "switching"
            }
            Some(ShadowState::Failed) => "failed",
            Some(ShadowState::Gone) => "gone",
        };
        v1::TwinStatus {
            member: name.to_string(),
            state: state.to_owned(),
            text: shadow.map(|shadow| shadow.text.clone()).unwrap_or_default(),
        }
    };
    members.map(of).collect()
}

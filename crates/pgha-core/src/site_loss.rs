//! Predicts what the loss of a whole site would cause, from the cluster as it is now.

use std::collections::BTreeSet;

use crate::report::{MemberReport, MemberState};
use crate::settings::{SyncMode, waits_for_replicas};
use crate::steps::View;
use crate::takeover::Replicas;
use crate::{ClusterState, Lsn, MemberName, RaftId};

/// What happens if all members of a site fail at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SiteLoss {
    /// The other sites have no majority of the voters.
    NoQuorum,
    /// No other site has a replica that may be promoted.
    NoCandidate,
    /// Only an operator can promote a replica, because the cluster is paused.
    Paused,
    /// Only an operator can promote a replica, because it may lack acknowledged commits.
    ManualFailover,
    /// The remaining or next primary has too few standbys for `sync.mode=strict`.
    CommitsBlocked,
    /// A replica is promoted automatically, and may lack the last commits.
    LossyFailover,
    /// A replica is promoted automatically, and has every acknowledged commit.
    Failover,
    /// The site has neither the primary nor anything that the primary needs.
    Unaffected,
}

/// Predicts the loss of `site`, on top of the members and links that have failed already.
pub fn predict(view: &View<'_>, voters: &BTreeSet<RaftId>, site: &str) -> SiteLoss {
    let state = view.state;
    let left = view
        .reports
        .iter()
        .filter(|it| state.site_of(&it.name) != Some(site));
    let each = left.map(|it| predict_around(view, voters, site, it));
    each.max().unwrap_or(SiteLoss::NoQuorum)
}

/// The prediction for `center` and the members that it is in contact with.
fn predict_around(
    view: &View<'_>,
    voters: &BTreeSet<RaftId>,
    site: &str,
    center: &MemberReport,
) -> SiteLoss {
    let state = view.state;
    let is_linked = |it: &MemberReport| center.links.is_mutual(&it.name);
    if !state.has_quorum_without(site, voters, |id| {
        view.reports
            .iter()
            .any(|it| it.raft_id == id && is_linked(it))
    }) {
        return SiteLoss::NoQuorum;
    }
    let survivor = |name: &MemberName| {
        view.report(name).filter(|it| {
            it.state == MemberState::Streaming && state.site_of(name) != Some(site) && is_linked(it)
        })
    };
    let survives = |name: &MemberName| survivor(name).is_some();
    let Some(record) = state.primary() else {
        return SiteLoss::Unaffected;
    };
    let report = view.report(&record.node);
    if state.site_of(&record.node) != Some(site) && report.is_none_or(is_linked) {
        return match blocks_commits(state, &record.node, survives) {
            true => SiteLoss::CommitsBlocked,
            false => SiteLoss::Unaffected,
        };
    }
    let survivors = || state.members.keys().filter_map(survivor);
    // Two reports are of different times, so a replica's own figure may be the lower one.
    let lag_max = state.settings.max_lag_on_failover;
    let is_current = |report: &MemberReport| {
        state.eligibility(report).may_be_promoted() && report.lag.is_some_and(|lag| lag <= lag_max)
    };
    let end = match survivors().any(is_current) {
        true => None,
        false => Some(report.and_then(|it| it.received).unwrap_or(Lsn(u64::MAX))),
    };
    let replicas = Replicas::new(state, record, survivors(), end);
    let candidates = Vec::from_iter(replicas.candidates());
    let commit = report.and_then(|it| it.standbys.as_ref()?.synchronous_commit.as_deref());
    let opted_out = report.and_then(|it| it.standbys.as_ref()?.opted_out.as_ref());
    if candidates.is_empty() {
        SiteLoss::NoCandidate
    } else if state.paused {
        SiteLoss::Paused
    } else if replicas.successors().next().is_none() {
        SiteLoss::ManualFailover
    } else if candidates
        .iter()
        .any(|it| blocks_commits(state, &it.name, survives))
    {
        SiteLoss::CommitsBlocked
    } else if state.guaranteed_sets().is_some()
        && commit.is_none_or(waits_for_replicas)
        && opted_out.is_none()
    {
        SiteLoss::Failover
    } else {
        SiteLoss::LossyFailover
    }
}

fn blocks_commits(
    state: &ClusterState,
    primary: &MemberName,
    survives: impl Fn(&MemberName) -> bool,
) -> bool {
    let eligible = state.eligible_standbys(primary, &survives);
    let left = eligible.iter().filter(|it| survives(it)).count();
    state.settings.sync_mode == SyncMode::Strict
        && left < eligible.len()
        && (left as u64) < state.settings.sync_count
}

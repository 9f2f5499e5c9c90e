//! What the loss of each site would cause, and how to improve that.

use pgha_core::ClusterState;
use pgha_core::membership::{VOTERS_MAX, balanced_count};
use pgha_core::settings::{SyncMode, SyncSite};
use pgha_core::site_loss::{SiteLoss, predict};
use pgha_core::steps::View;
use pgha_node::context::Joined;

use super::{CheckStatus, Findings};

pub(super) fn check(joined: &Joined, findings: &mut Findings) {
    let (applied, latest) = (
        joined.raft.state().borrow().clone(),
        joined.latest_reports(),
    );
    let voters = joined.raft.role().borrow().voters.clone();
    let (state, view) = (&applied.state, latest.view(&applied.state));
    // Other findings explain an outage that has begun already.
    if state.sites().len() < 2 || (state.source.is_none() && view.serving_primary().is_err()) {
        return;
    }
    for site in state.sites() {
        let members = || state.members.iter().filter(|(_, it)| it.tags.site == site);
        let names = Vec::from_iter(members().map(|(name, _)| name.as_str())).join(", ");
        if site.is_empty() {
            let text = format!("the members without a site ({names}) count as one separate site");
            findings.add(
                CheckStatus::Warning,
                "sites",
                &text,
                "run `pgha-ctl member set NAME site=SITE` for each",
            );
        }
        let votes = members()
            .filter(|(_, it)| voters.contains(&it.raft_id))
            .count();
        let loss = predict(&view, &voters, site);
        let text = format!(
            "losing it ({names}; {votes} of {} votes) {}",
            voters.len(),
            consequence(state, loss)
        );
        let check = format!("site {}", if site.is_empty() { "(none)" } else { site });
        match hint(&view, loss) {
            Some(hint) => findings.add(CheckStatus::Warning, &check, &text, hint),
            None => findings.add(CheckStatus::Ok, &check, &text, ""),
        }
    }
    let (members, sites) = (
        state.members.len(),
        state.members.values().map(|it| it.tags.site.as_str()),
    );
    if let Some(count) = balanced_count(sites)
        .filter(|count| *count == voters.len() && count + 2 <= members.min(VOTERS_MAX))
    {
        let text = format!(
            "only {count} of {members} members vote, because more would give one site a majority"
        );
        findings.add(CheckStatus::Ok, "sites", &text, "");
    }
}

const fn consequence(state: &ClusterState, loss: SiteLoss) -> &'static str {
    match loss {
        SiteLoss::NoQuorum => {
            "leaves no quorum: the cluster stops until the site returns or an operator recovers the quorum"
        }
        SiteLoss::NoCandidate => {
            "stops writes: no other site has a streaming replica that can be promoted"
        }
        SiteLoss::Paused => "needs a manual failover, because the cluster is paused",
        SiteLoss::ManualFailover => {
            "needs a manual failover, with possible data loss: the other sites may lack acknowledged commits"
        }
        SiteLoss::CommitsBlocked => "blocks commits: too few standbys remain for sync.mode=strict",
        SiteLoss::LossyFailover => "causes an automatic failover, with possible data loss",
        SiteLoss::Failover => "causes an automatic failover without data loss",
        SiteLoss::Unaffected if state.source.is_some() => "leaves a quorum",
        SiteLoss::Unaffected => "needs no failover: the primary keeps accepting writes",
    }
}

fn hint(view: &View<'_>, loss: SiteLoss) -> Option<&'static str> {
    let (state, settings) = (view.state, &view.state.settings);
    Some(match loss {
        SiteLoss::Failover | SiteLoss::Unaffected => return None,
        // That is what an asynchronous cluster has chosen.
        SiteLoss::LossyFailover if settings.sync_mode == SyncMode::Async => return None,
        SiteLoss::NoQuorum if state.sites().len() < 3 => {
            "add a witness in a third site; see docs/sites.md"
        }
        SiteLoss::NoQuorum if !state.is_site_aware() => {
            "upgrade all members, so that pgha spreads the votes over the sites"
        }
        SiteLoss::NoQuorum if view.reports.len() < state.members.len() => {
            "start the unreachable members, or repair the network"
        }
        SiteLoss::NoQuorum
            if view
                .reports
                .iter()
                .map(|it| &it.links)
                .any(|it| !it.silent.is_empty()) =>
        {
            "repair the links between the other sites"
        }
        SiteLoss::NoQuorum => {
            "wait: pgha moves the votes once the members have been stable for a minute"
        }
        SiteLoss::NoCandidate => {
            "add or repair a replica in another site, and give it a priority above 0"
        }
        SiteLoss::Paused => "run `pgha-ctl resume`",
        SiteLoss::CommitsBlocked => {
            "run `pgha-ctl settings set sync.mode=sync`, or use sync.site=auto with enough replicas in each site"
        }
        SiteLoss::ManualFailover if settings.sync_mode == SyncMode::Async => {
            "to lose no commit, run `pgha-ctl settings set sync.mode=sync sync.site=other`; commits then wait for another site"
        }
        SiteLoss::LossyFailover => "see the finding about commits",
        SiteLoss::ManualFailover
            if matches!(settings.sync_site, SyncSite::Any | SyncSite::Same)
                || !state.is_site_aware() && settings.sync_site == SyncSite::Auto =>
        {
            "to lose no commit, run `pgha-ctl settings set sync.site=other`; commits then wait for another site"
        }
        SiteLoss::ManualFailover => {
            "check in `pgha-ctl status` that sync.count replicas in other sites keep up and can be synchronous standbys"
        }
    })
}

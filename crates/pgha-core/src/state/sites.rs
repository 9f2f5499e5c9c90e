//! The sites of the members. Members without the tag count as one site, whose name is empty.

use std::collections::BTreeSet;

use super::ClusterState;
use crate::{Level, MemberName, RaftId};

impl ClusterState {
    /// The sites that have members.
    pub fn sites(&self) -> BTreeSet<&str> {
        self.members
            .values()
            .map(|it| it.tags.site.as_str())
            .collect()
    }

    /// The site of a member.
    pub fn site_of(&self, name: &MemberName) -> Option<&str> {
        Some(&self.members.get(name)?.tags.site)
    }

    /// Whether votes and roles are placed so that the cluster survives the loss of a site.
    pub fn is_site_aware(&self) -> bool {
        self.level >= Level::V0_5 && self.sites().len() >= 3
    }

    /// Whether a majority of `voters` is up and outside of `site`.
    pub fn has_quorum_without(
        &self,
        site: &str,
        voters: &BTreeSet<RaftId>,
        is_up: impl Fn(RaftId) -> bool,
    ) -> bool {
        let outside = self.members.values().filter(|it| it.tags.site != site);
        let left = outside.filter(|it| voters.contains(&it.raft_id) && is_up(it.raft_id));
        2 * left.count() > voters.len()
    }
}

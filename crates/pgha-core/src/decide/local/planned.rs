//! What a member records for a planned stop: its poolers, and the shutdown of a primary.

use super::{Data, DataCluster, Local, Tree};
use crate::report::PoolReport;
use crate::{ClusterState, Epoch, MemberName};

impl Local {
    /// Records the state of one port's running pooler.
    pub fn set_pool_report(&mut self, report: PoolReport) {
        self.remove_pool_report(report.read_only);
        self.planned.pools.push(report);
    }

    /// Records that one port's pooler is not running.
    pub fn remove_pool_report(&mut self, read_only: bool) {
        self.planned
            .pools
            .retain(|pool| pool.read_only != read_only);
    }

    /// Call this when PostgreSQL has exited, before [`Self::record_exit`]. If it was a primary that was to
    /// stay down, returns the epoch to store with its shutdown checkpoint. The data may be replaced
    /// while it is down, so only that record proves it later.
    pub fn record_planned_stop(&mut self, state: &ClusterState, me: &MemberName) -> Option<Epoch> {
        let is_stopped = state.members.get(me).is_some_and(|it| it.tags.stopped);
        self.epochs.planned_stop = match self.tree {
            Tree::Primary { epoch, .. } if self.planned.shutting_down || is_stopped => Some(epoch),
            _ => return None,
        };
        self.epochs.planned_stop
    }

    /// The data directory, if it is unchanged since a planned stop.
    pub(in crate::decide) fn cleanly_stopped(&self) -> Option<&DataCluster> {
        match (&self.tree, &self.data) {
            (Tree::Empty, Data::Cluster(data)) => data.stopped_epoch.map(|_| data),
            _ => None,
        }
    }
}

//! Decides whether a standby takes the new timeline's history file from the cluster state, which saves
//! its receiver 4 round trips and a copy of the last WAL segment.

use super::{Local, Upstream};
use crate::decide::timers::FAILURE_MEMORY;
use crate::lineage::HistoryEnd;
use crate::report::Port;
use crate::{ClusterState, Mono};

impl Local {
    /// The end of the file to store before following `upstream`, whose history has been checked (P7).
    pub fn history_file(
        &self,
        state: &ClusterState,
        upstream: &Upstream,
        now: Mono,
    ) -> Option<HistoryEnd> {
        let record = state
            .primary()
            .filter(|it| it.opened && it.epoch == upstream.epoch)?;
        // PostgreSQL finds history files only by consecutive numbers.
        let is_next = self.wal.settled.as_ref()?.timeline.next() == record.timeline;
        // With the file but without its WAL, this standby would need a restart before a promotion.
        let failed_at = self
            .host
            .failed_connections
            .get(&(record.node.clone(), Port::Postgres));
        let is_reachable =
            failed_at.is_none_or(|at| now >= *at + FAILURE_MEMORY + self.host.latency);
        (upstream.node == record.node && is_next && is_reachable).then_some(HistoryEnd {
            timeline: record.timeline,
            prefix: state.history_prefix,
            text: state.history_file.clone()?,
        })
    }
}

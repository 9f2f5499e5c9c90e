//! Publishes the status that `pgha proxy --keep-sessions` polls.

use pgha_core::continuity::{MemberStatus, Server, ServerId, changes};
use pgha_core::decide::{Decision, Tree};
use pgha_core::report::MemberState;
use pgha_core::{ClusterState, Mono};

use super::Agent;
use crate::postgres::CurrentRun;

impl Agent {
    pub(super) fn publish_session_status(&self, state: &ClusterState, decision: &Decision) {
        let node = &self.context.node;
        let run = node.server.as_ref().map(|server| server.run.lock().clone());
        let run = run.unwrap_or_default();
        let server = self.published_server(state, decision, &run);
        let drain = self.local.planned.draining_since.map(Mono::as_nanos);
        node.session_proxies.status.send_if_modified(|status| {
            if (status.server, status.drain, status.drains_idle)
                == (server, drain, decision.drains_idle)
            {
                return false;
            }
            *status = MemberStatus {
                version: rand::random::<u32>().into(),
                cluster: format!("{}/{}", state.cluster_id, state.generation),
                server,
                drain,
                drains_idle: decision.drains_idle,
                cores: decision
                    .drains_idle
                    .then(|| std::thread::available_parallelism().map_or(1, usize::from)),
                wal: None,
                changes: match server.is_some_and(|server| server.id.is_primary) {
                    true => changes(state, run.recovery_end),
                    false => Vec::new(),
                },
            };
            true
        });
    }

    /// A primary is published only when its opening is committed and its gate is open. Before that,
    /// the next primary might have a commit that this one lacks, or lack one that it has.
    fn published_server(
        &self,
        state: &ClusterState,
        decision: &Decision,
        run: &CurrentRun,
    ) -> Option<Server> {
        let record = state.primary().filter(|record| record.opened)?;
        let is_primary = self.local.epochs.gate_open == Some(record.epoch)
            && matches!(self.local.tree, Tree::Primary { .. });
        let follows = decision.why.state == MemberState::Streaming
            && (self.local.run.probe.as_ref()).is_some_and(|it| it.timeline == record.timeline);
        let id = ServerId {
            started_at: run.started_at?,
            is_primary,
        };
        let epoch = record.epoch;
        (is_primary || follows).then_some(Server { id, epoch })
    }
}

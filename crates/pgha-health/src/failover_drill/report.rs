//! Stores the report of a failover drill in the replicated state, where events, notifications,
//! `doctor`, metrics and the web UI read it.

use pgha_core::drill::DrillReport;
use pgha_core::operation::Change;
use pgha_core::{Command, Refusal};
use pgha_node::context::{Joined, PROPOSE_TIMEOUT};
use pgha_node::operations::new_operation;
use pgha_node::rpc::{RpcResult, with_leader};
use pgha_proto::v1;
use tonic::{Response, Status};

use crate::HealthMonitor;

/// Commits the report through the Raft leader.
pub(super) async fn record(
    monitor: &HealthMonitor,
    by: &str,
    report: &DrillReport,
) -> Result<(), Status> {
    let attempt = || async {
        let Some(leader) = monitor.node.leader().await? else {
            return commit(monitor.node.require_joined()?, by, report.clone()).await;
        };
        let request = v1::NoteRehearsalRequest {
            identity: None,
            by: by.to_owned(),
            report: serde_json::to_string(report).unwrap_or_default(),
        };
        leader.forward(request).await
    };
    with_leader(attempt).await.map(drop)
}

/// Commits the report on the Raft leader. Safe to repeat.
pub(super) async fn commit(
    joined: &Joined,
    by: &str,
    report: DrillReport,
) -> RpcResult<v1::RehearseReply> {
    let command = Command::Operation(new_operation(by, Change::Drill(Box::new(report))));
    match joined.raft.propose(command, PROPOSE_TIMEOUT).await {
        Ok(Ok(()) | Err(Refusal::Unchanged)) => Ok(Response::new(v1::RehearseReply::default())),
        Ok(Err(refusal)) => Err(Status::failed_precondition(refusal.to_string())),
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

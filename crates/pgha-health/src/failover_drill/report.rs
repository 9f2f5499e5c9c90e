//! Stores the report of a failover drill in the replicated state, where events, notifications,
//! `doctor`, metrics and the web UI read it.

use pgha_core::drill::DrillReport;
use pgha_core::operation::Change;
use pgha_node::context::Joined;
use pgha_node::operations::commit::propose_change;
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
    // A member that was cut off must not replace the report of a later drill.
    let last = joined.raft.state().borrow().state.drill.clone();
    if report.runs_in.is_none()
        && last.is_some_and(|last| last.primary != report.primary && last.at > report.at)
    {
        return Ok(Response::new(v1::RehearseReply::default()));
    }
    propose_change(joined, new_operation(by, Change::Drill(Box::new(report)))).await?;
    Ok(Response::new(v1::RehearseReply::default()))
}

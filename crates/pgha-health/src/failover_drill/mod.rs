//! Serves `Readiness`: failover drills, and the primary's prewarm snapshot.

mod obstacle;
mod operation;
mod policy;
mod report;
mod runner;
mod schedule;

use std::sync::Arc;

use pgha_core::drill::DrillReport;
use pgha_node::prewarm;
use pgha_node::rpc::tunnel::RemoteStream;
use pgha_node::rpc::{RefusalCode, Refused, ReplyStream, RpcResult};
use pgha_proto::v1;
use pgha_proto::v1::readiness_server::Readiness;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::{HealthMonitor, drift, probe};

pub use schedule::start_drill_scheduler;

/// Buffered progress messages: more than an operator reads while one is in transit.
const PROGRESS_MAX: usize = 256;

type Replies = ReplyStream<v1::RehearseReply>;

/// Serves `Readiness`.
#[derive(Clone)]
pub struct ReadinessService(pub Arc<HealthMonitor>);

fn reply(report: Option<&DrillReport>) -> v1::RehearseReply {
    v1::RehearseReply {
        text: String::new(),
        operation: None,
        report: report.and_then(|report| serde_json::to_string(report).ok()),
    }
}

#[tonic::async_trait]
impl Readiness for ReadinessService {
    type RehearseStream = Replies;
    type HotPagesStream = RemoteStream;

    async fn rehearse(&self, request: Request<v1::RehearseRequest>) -> RpcResult<Replies> {
        let (sender, mut request) = self.0.node.accept(request)?;
        request.by = sender.audit_name(&request.by);
        let joined = self.0.node.require_joined()?;
        let primary = obstacle::primary(joined)?;
        if primary != self.0.node.config.name {
            if request.passed_on_by.is_some() {
                return Err(Refused::because(
                    RefusalCode::ChangedMeanwhile,
                    "the primary has just changed: try again",
                )
                .into());
            }
            return joined.relay(&primary, request).await;
        }
        let drill = operation::start(&self.0, &request.by, request.allow_slot_loss).await?;
        let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
        let monitor = Arc::clone(&self.0);
        tokio::spawn(async move {
            let operation = Some(drill.task.id());
            // A caller that does not read must not block the drill.
            let on_progress = |text| {
                drop(sender.try_send(Ok(v1::RehearseReply {
                    text,
                    report: None,
                    operation: operation.clone(),
                })));
            };
            let last = drill.run(&monitor, &on_progress).await;
            let _gone = sender.send(last.map(|report| reply(Some(&report)))).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn last_rehearsal(
        &self,
        _request: Request<v1::LastRehearsalRequest>,
    ) -> RpcResult<v1::RehearseReply> {
        let last = self.0.node.require_joined()?.last_drill();
        Ok(Response::new(reply(last.as_ref())))
    }

    async fn unlogged_tables(
        &self,
        _request: Request<v1::UnloggedTablesRequest>,
    ) -> RpcResult<v1::UnloggedTablesReply> {
        let warning = drift::unlogged_tables(&self.0, true).await;
        let warning = warning.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        Ok(Response::new(v1::UnloggedTablesReply { warning }))
    }

    async fn note_rehearsal(
        &self,
        request: Request<v1::NoteRehearsalRequest>,
    ) -> RpcResult<v1::RehearseReply> {
        let (_, request) = self.0.node.accept(request)?;
        let drill = serde_json::from_str(&request.report);
        let drill = drill.map_err(|error| Status::invalid_argument(error.to_string()))?;
        report::commit(self.0.node.require_joined()?, &request.by, drill).await
    }

    async fn survey(&self, request: Request<v1::SurveyRequest>) -> RpcResult<v1::SurveyReply> {
        let (_, request) = self.0.node.accept(request)?;
        let reply = probe::probe_local(&self.0, &request).await;
        let reply = reply.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        Ok(Response::new(reply))
    }

    async fn hot_pages(&self, request: Request<v1::HotPagesRequest>) -> RpcResult<RemoteStream> {
        self.0.node.accept(request)?;
        let server = self.0.node.server.as_ref();
        let server = server.ok_or_else(|| Status::failed_precondition("a witness has no data"))?;
        Ok(Response::new(prewarm::serve(server).await?))
    }
}

//! Serves `Objects`: the primary reconciles its roles and databases with a declarative file.

use std::sync::Arc;

use pgha_node::context::{Context, Node};
use pgha_node::operations::requested;
use pgha_node::operations::task::{Cancelable, Task};
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_node::rpc::{RefusalCode, Refused, RpcResult, unknown_if_unanswered};
use pgha_postgres::Session;
use pgha_postgres::session::objects::{Objects as Wanted, Reconciler};
use pgha_proto::v1;
use pgha_proto::v1::objects_server::Objects;
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

/// Two callers with the same file would both make the same role.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// Serves `Objects`.
#[derive(Clone)]
pub struct ObjectsService(pub Arc<Context>);

#[tonic::async_trait]
impl Objects for ObjectsService {
    async fn apply(
        &self,
        request: Request<v1::ApplyObjectsRequest>,
    ) -> RpcResult<v1::ApplyObjectsReply> {
        let (sender, mut request) = self.0.node.accept(request)?;
        sender.require_authenticated()?;
        request.by = sender.audit_name(&request.by);
        if self.0.gate.is_open() {
            // Continue even if the caller disconnects, because an interrupted statement has an
            // unknown outcome.
            let applied = tokio::spawn(apply(Arc::clone(&self.0.node), request)).await;
            return applied.map_err(|error| Status::unknown(error.to_string()))?;
        }
        let joined = self.0.node.require_joined()?;
        let view = joined.raft.state().borrow().clone();
        let primary = view.state.primary().map(|record| &record.node);
        let is_first = request.passed_on_by.is_none();
        let Some(primary) = primary.filter(|name| is_first && **name != self.0.node.config.name)
        else {
            let text = "no member is accepting writes: see `pgha-ctl status`";
            return Err(Refused::because(RefusalCode::NoPrimary, text).into());
        };
        joined
            .forward(primary, request)
            .await
            .map_err(unknown_if_unanswered)
    }
}

async fn apply(
    node: Arc<Node>,
    request: v1::ApplyObjectsRequest,
) -> RpcResult<v1::ApplyObjectsReply> {
    let server = node.server.as_ref();
    let server = server.ok_or_else(|| Status::failed_precondition("a witness has no data"))?;
    let wanted = Wanted::parse(&request.objects, &server.config.postgres.replication_user);
    let wanted = wanted.map_err(Status::invalid_argument)?;
    let _alone = ONE_AT_A_TIME.lock().await;
    let view = node.require_joined()?.raft.state().borrow().clone();
    // pgha's own sessions bypass the guard that rejects schema changes.
    if !request.dry_run && view.state.upgrade.is_some() {
        let text = "a PostgreSQL major upgrade is in progress: apply the file after `pgha-ctl upgrade postgres accept`";
        return Err(Refused::from(text).into());
    }
    let session = Session::connect(&server.session_options(), STATEMENT_TIMEOUT).await;
    let session = session.map_err(|error| Status::failed_precondition(error.to_string()))?;
    let record = requested(&request.by).record("apply", "update of roles and databases");
    let task = match request.dry_run {
        true => None,
        false => Some(Task::start(&node, record, Cancelable::No).await?),
    };
    let mut run = Reconciler::new(request.dry_run);
    let failure = run.apply(&session, &wanted).await.err();
    for change in run.changes.iter().filter(|_| !request.dry_run) {
        tracing::info!(
            by = request.by,
            change,
            "applied a change from a roles and databases file"
        );
    }
    let reply = v1::ApplyObjectsReply {
        changes: run.changes,
        failure,
        differences: run.differences,
    };
    let Some(task) = task else {
        return Ok(Response::new(reply));
    };
    // The statements are left out, because viewers can read the outcome.
    let count = format!("changes made: {}", reply.changes.len());
    let result = match &reply.failure {
        Some(_) => Err(format!("a statement failed; {count}")),
        None => Ok(count),
    };
    task.finish(&result.into()).await?;
    Ok(task.reply(reply))
}

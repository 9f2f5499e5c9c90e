//! Plans a rolling restart or minor upgrade, and checks every member before any is restarted. The
//! Raft leader then runs it.

use std::collections::BTreeSet;
use std::time::Duration;

use pgha_core::operation::Record;
use pgha_core::steps::{RollingRestart, View};
use pgha_node::operations::{commit, requested};
use pgha_node::rpc::{RefusalCode, Refused, RpcResult, has_reason, is_outcome_unknown};
use pgha_proto::v1;
use pgha_proto::v1::maintain_request::What;
use tokio::time::timeout;
use tonic::{Response, Status};

use super::OperateService;
use super::cluster::data_members;

/// Limits the trial start on one member.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than any version string of PostgreSQL.
const VERSION_BYTES_MAX: usize = 64;

pub(super) async fn start(
    service: &OperateService,
    request: v1::RollingRestartRequest,
) -> RpcResult<v1::OrderReply> {
    let node = &service.context.node;
    let joined = node.require_joined()?;
    if request
        .version
        .as_ref()
        .is_some_and(|it| it.len() > VERSION_BYTES_MAX)
    {
        return Err(Status::invalid_argument(format!(
            "the version is longer than {VERSION_BYTES_MAX} bytes"
        )));
    }
    let plan = joined.with_view(|view| plan(view, &request))?;
    let record = Record {
        allow_slot_loss: request.allow_slot_loss,
        ..requested(&request.by).rolling_restart(&plan, request.version.as_deref())
    };
    let reply = v1::OrderReply {
        text: record.title.clone(),
    };
    let checked = check(service, &plan, &record).await;
    if request.dry_run {
        return checked.map(|()| Response::new(reply));
    }
    let started = async {
        checked?;
        commit::start(node, &record).await
    };
    match started.await {
        Ok(()) => Ok(commit::reply(&record, reply)),
        Err(status) => Err(commit::refuse(node, &record, status).await),
    }
}

fn plan(view: &View<'_>, request: &v1::RollingRestartRequest) -> Result<RollingRestart, Refused> {
    let mut names: BTreeSet<_> = data_members(view.state, request.members.clone())?;
    let mut plan = RollingRestart {
        primary: view.primary().and_then(|name| names.take(name)),
        replicas: names.into_iter().collect(),
        in_place: request.in_place || view.state.data_members().count() == 1,
        ..RollingRestart::default()
    };
    // The restart may be the repair for a replica that does not stream, and the others wait for it.
    plan.replicas
        .sort_by_key(|name| view.report(name).is_some_and(|it| view.is_serving(it)));
    for report in &view.reports {
        for (parameter, value) in &report.restart_values {
            plan.add_pending(
                report.name.as_str(),
                parameter,
                &value.running,
                &value.configured,
            );
        }
    }
    Ok(plan)
}

async fn check(
    service: &OperateService,
    plan: &RollingRestart,
    record: &Record,
) -> Result<(), Status> {
    let joined = service.context.node.require_joined()?;
    commit::check_conflict(joined, record).await?;
    joined.with_view(|view| check_cluster(view, plan, record))?;
    for name in &record.members {
        let request = v1::MaintainRequest {
            name: name.to_string(),
            what: What::Restart.into(),
            dry_run: true,
            ..v1::MaintainRequest::default()
        };
        match timeout(TRIAL_TIMEOUT, service.maintain_member(request)).await {
            Ok(Ok(_)) => {}
            // The primary refuses only after its trial start.
            Ok(Err(status)) if has_reason(&status, RefusalCode::IsPrimary) => {}
            Ok(Err(status)) if !is_outcome_unknown(&status) => return Err(status),
            Ok(Err(_)) | Err(_) => {
                let text = format!("{name} did not respond to the check before the restart");
                return Err(Refused::because(RefusalCode::Unreachable, text).into());
            }
        }
    }
    Ok(())
}

fn check_cluster(view: &View<'_>, plan: &RollingRestart, record: &Record) -> Result<(), Refused> {
    for name in &record.members {
        view.reachable(name)?;
    }
    if plan.primary.is_none() || plan.in_place {
        return Ok(());
    }
    // A replica that is restarted first may be ready by the time of the switchover.
    let may_become_ready = plan
        .replicas
        .iter()
        .filter_map(|name| view.state.members.get(name))
        .any(|it| it.no_failover_reason().is_none());
    match view.check_successor(None, true, None) {
        Err(why) if why.code != RefusalCode::NoReplica || !may_become_ready => {
            Err(Refused::because(
                why.code,
                format!("{why}; to restart without a switchover, use --in-place"),
            ))
        }
        _ => Ok(()),
    }
}

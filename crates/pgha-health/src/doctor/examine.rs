//! Asks every data member whether its PostgreSQL would start and could take over, which only that
//! member can check.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use pgha_core::settings::Sizes;
use pgha_core::{Member, MemberKind, MemberName, Settings};
use pgha_data::config::{CheckError, Trial};
use pgha_node::context::Joined;
use pgha_proto::v1;
use pgha_proto::v1::member_client::MemberClient;

use crate::HealthMonitor;

/// A member that does not answer within this time counts as not tried.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for this member, which may be the only one. `doctor` has to reply within 10 seconds.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(8);
const LOCAL_SETTINGS_TIMEOUT: Duration = Duration::from_secs(20);
/// Parameters that decide how much memory PostgreSQL asks for at its start.
const MEMORY_PARAMETERS: [&str; 5] = [
    "huge_page_size",
    "huge_pages",
    "min_dynamic_shared_memory",
    "shared_buffers",
    "shared_memory_type",
];

/// Examines all data members. With `changed` settings, finds why PostgreSQL would not start with
/// them; without, everything that would prevent a takeover.
pub async fn all_members(
    monitor: &Arc<HealthMonitor>,
    changed: Option<&Settings>,
) -> BTreeMap<MemberName, v1::ExamineReply> {
    let Some(joined) = monitor.node.joined() else {
        return BTreeMap::new();
    };
    let state = &joined.raft.state().borrow().state.clone();
    let reports = joined.latest_reports();
    let data = |(_, member): &(&MemberName, &Member)| member.kind == MemberKind::Data;
    let members = state.members.iter().filter(data);
    // Unless settings are to change, do not wait for a member that is already unresponsive.
    let is_silent = |name: &MemberName| changed.is_none() && reports.report(name).is_none();
    let answers = members.map(|(name, member)| async move {
        let found = if *name == monitor.node.config.name {
            examine_in_task(Arc::clone(monitor), changed.cloned()).await
        } else if is_silent(name) {
            v1::ExamineReply::default()
        } else {
            let ask = examine_remote(joined, member, changed);
            let answer = tokio::time::timeout(REPLY_TIMEOUT, ask).await;
            answer.ok().flatten().unwrap_or_default()
        };
        (name.clone(), found)
    });
    join_all(answers).await.into_iter().collect()
}

/// Examines this member in another task, which a hung disk may block.
async fn examine_in_task(
    monitor: Arc<HealthMonitor>,
    changed: Option<Settings>,
) -> v1::ExamineReply {
    let within = match changed {
        Some(_) => LOCAL_SETTINGS_TIMEOUT,
        None => LOCAL_TIMEOUT,
    };
    let task = tokio::spawn(async move { examine_local(&monitor, changed.as_ref()).await });
    let found = tokio::time::timeout(within, task).await;
    found.ok().and_then(Result::ok).unwrap_or_default()
}

/// Each obstacle with the name of its member.
pub fn obstacles(examined: BTreeMap<MemberName, v1::ExamineReply>) -> Vec<(MemberName, String)> {
    let each = examined.into_iter().flat_map(|(name, found)| {
        let each = found.obstacles.into_iter();
        each.map(move |text| (name.clone(), text))
    });
    each.collect()
}

/// Examines this member. The reply is empty for a witness, or a member without a cluster.
pub async fn examine_local(
    monitor: &HealthMonitor,
    changed: Option<&Settings>,
) -> v1::ExamineReply {
    let (Some(joined), Some(server)) = (monitor.node.joined(), &monitor.node.server) else {
        return v1::ExamineReply::default();
    };
    let mut state = pgha_core::ClusterState::clone(&joined.raft.state().borrow().state);
    let current = server.parameters(&state);
    let Some(changed) = changed else {
        monitor.checks.binaries_due.notify_one();
        let is_expected = || {
            monitor.node.is_serving()
                || !joined.with_view(|it| it.is_in_maintenance(&server.config.name))
        };
        let was_expected = is_expected();
        let ((mut obstacles, untried), rejections) = tokio::join!(
            server.obstacles(&current),
            server.replication_login_problem(&state)
        );
        obstacles.extend(rejections);
        // PostgreSQL is down on purpose, and the member's state says so.
        obstacles.retain(|_| was_expected && is_expected());
        return v1::ExamineReply {
            obstacles,
            tried: untried.is_none(),
            ..v1::ExamineReply::default()
        };
    };
    let of_roles = changed.changed_role_parameters(&state.settings);
    let old_lines = std::mem::replace(&mut state.settings, changed.clone()).lines;
    let wanted = server.parameters(&state);
    let memory = MEMORY_PARAMETERS
        .iter()
        .any(|name| current.get(name) != wanted.get(name));
    let trial = Trial::Concurrent { memory };
    let outcome = match changed.lines == old_lines {
        true => server.try_start(&wanted, trial).await,
        false => server.try_start_with_rules(&state, &wanted, trial).await,
    };
    if let Err(error @ CheckError::CannotRun { .. }) = &outcome {
        tracing::debug!(%error, "could not run a trial start of PostgreSQL");
    }
    v1::ExamineReply {
        tried: !matches!(outcome, Err(CheckError::CannotRun { .. })),
        obstacles: match outcome {
            Err(CheckError::Refused(why)) => vec![why],
            Err(CheckError::CannotRun { .. }) | Ok(()) => {
                Vec::from_iter(server.certificate_problem(&wanted).await)
            }
        },
        restarts: server
            .parameters_needing_restart(&current, &wanted, &of_roles)
            .await,
    }
}

async fn examine_remote(
    joined: &Joined,
    member: &Member,
    changed: Option<&Settings>,
) -> Option<v1::ExamineReply> {
    let channel = pgha_runtime::net::channel(&member.addresses.raft)?;
    let store = Some(member.store_id.clone());
    let changed = changed.cloned();
    let request = v1::ExamineRequest {
        identity: Some(joined.raft.identity_to(member.raft_id, store)),
        parameters: changed.as_ref().map(|changed| v1::Parameters {
            values: changed.postgres_parameters.clone(),
        }),
        lines: changed
            .as_ref()
            .map(|changed| changed.lines.clone())
            .unwrap_or_default(),
        fits_sizes: changed.as_ref().is_some_and(|it| it.sizes == Sizes::Host),
        scoped_parameters: changed
            .map(|changed| changed.scoped_parameters)
            .unwrap_or_default(),
    };
    let mut client = MemberClient::new(channel);
    match client.examine(request).await {
        Ok(reply) => Some(reply.into_inner()),
        Err(status) => {
            tracing::debug!(%status, "could not get check results from a member");
            None
        }
    }
}

/// Examines this member at another member's request.
pub async fn handle_request(
    monitor: &HealthMonitor,
    request: v1::ExamineRequest,
) -> v1::ExamineReply {
    let changed = request.parameters.map(|given| Settings {
        postgres_parameters: given.values,
        lines: request.lines,
        scoped_parameters: request.scoped_parameters,
        sizes: match request.fits_sizes {
            true => Sizes::Host,
            false => Sizes::Postgres,
        },
        // Without it, the trial would leave out the parameters that load libraries.
        require_secret: monitor
            .node
            .joined()
            .is_some_and(|joined| joined.raft.state().borrow().state.settings.require_secret),
        ..Settings::default()
    });
    examine_local(monitor, changed.as_ref()).await
}

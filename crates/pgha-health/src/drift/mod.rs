//! Detects configuration drift between members, to show in advance what a failover or switchover
//! would break (decision 0049).

mod local;
mod profile;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::join_all;
use pgha_core::MemberName;
use pgha_core::profile::{Profile, Readiness, differences};
use pgha_core::report::Finding;
use pgha_node::context::Joined;
use pgha_postgres::Session;
use pgha_proto::v1;
use pgha_runtime::tick;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::HealthMonitor;
use crate::checks::{join_truncated, record_event};

pub(crate) use local::profile_reply;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// Long because a member visits each of its databases.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
const DIFFERENCES_SHOWN: usize = 12;

/// Starts the comparison tasks, which run until the process exits.
pub(crate) fn start(monitor: &Arc<HealthMonitor>, session: watch::Receiver<Option<Arc<Session>>>) {
    monitor
        .node
        .supervise("host profile", local::watch(Arc::clone(monitor), session));
    monitor
        .node
        .supervise("drift", compare_continuously(Arc::clone(monitor)));
    monitor
        .node
        .supervise("unlogged tables", log_handovers(Arc::clone(monitor)));
}

/// The profile of a member, which may be this one. With `read`, the member rereads its catalogs
/// first.
pub async fn profile_of(
    monitor: &HealthMonitor,
    name: &MemberName,
    read: bool,
) -> anyhow::Result<Profile> {
    Ok(serde_json::from_str(
        &request_profile(monitor, name, read, false).await?.profile,
    )?)
}

/// Names the primary's unlogged tables that have rows, if any. With `read`, the primary rereads its
/// catalogs first.
pub async fn unlogged_tables(
    monitor: &HealthMonitor,
    read: bool,
) -> anyhow::Result<Option<String>> {
    let joined = monitor
        .node
        .joined()
        .context("this member has not joined a cluster")?;
    let view = joined.raft.state().borrow().clone();
    match joined.latest_reports().primary(&view) {
        Some(primary) => Ok(request_profile(monitor, &primary, read, true)
            .await?
            .unlogged),
        None => Ok(None),
    }
}

async fn request_profile(
    monitor: &HealthMonitor,
    name: &MemberName,
    read: bool,
    only_unlogged: bool,
) -> anyhow::Result<v1::SurveyReply> {
    let request = v1::SurveyRequest {
        read_profile: Some(read),
        only_unlogged,
        ..Default::default()
    };
    let reply = async {
        if *name == monitor.node.config.name {
            return profile_reply(monitor, &request).await;
        }
        let message = |status: tonic::Status| anyhow::anyhow!("{}", status.message());
        let joined = monitor
            .node
            .joined()
            .context("this member has not joined a cluster")?;
        let reply = joined.forward(name, request).await;
        Ok(reply.map_err(message)?.into_inner())
    };
    let limit = if read { READ_TIMEOUT } else { ANSWER_TIMEOUT };
    timeout(limit, reply)
        .await
        .with_context(|| format!("{name} did not respond in time"))?
}

/// The last profile of each member, with its hash. A failed primary's profile is kept, because the
/// election needs it most.
type Profiles = BTreeMap<MemberName, (u64, Profile)>;

async fn compare_continuously(monitor: Arc<HealthMonitor>) {
    let (monitor, mut cached) = (&*monitor, Profiles::new());
    while let Some(joined) = monitor.node.joined() {
        let (view, reports) = (
            joined.raft.state().borrow().clone(),
            joined.latest_reports(),
        );
        cached.retain(|name, _| view.state.members.contains_key(name));
        let changed: Vec<_> = view
            .state
            .members
            .keys()
            .filter_map(|name| {
                let hash = reports.report(name)?.profile?;
                cached
                    .get(name)
                    .is_none_or(|it| it.0 != hash)
                    .then(|| (name.clone(), hash))
            })
            .collect();
        let fetched = join_all(changed.into_iter().map(|(name, hash)| async move {
            let profile = profile_of(monitor, &name, false).await.ok()?;
            Some((name, (hash, profile)))
        }));
        cached.extend(fetched.await.into_iter().flatten());
        monitor.node.findings.set_ranked(
            "differences",
            drift_finding(joined, &monitor.node.config.name, &cached),
            Readiness::Differs,
        );
        tick::next(POLL_INTERVAL).await;
    }
}

fn drift_finding(joined: &Joined, me: &MemberName, cached: &Profiles) -> Option<Finding> {
    let view = joined.raft.state().borrow().clone();
    let primary = view.state.last_primary.as_ref().map(|last| &last.node);
    let compared =
        view.state.members.iter().filter(|(name, member)| {
            member.no_failover_reason().is_none() || Some(*name) == primary
        });
    let profiles =
        compared.filter_map(|(name, _)| Some((name.clone(), cached.get(name)?.1.clone())));
    let found = differences(me, &profiles.collect(), primary);
    (!found.is_empty()).then(|| Finding {
        text: format!(
            "{me} {}",
            join_truncated(found.into_iter(), DIFFERENCES_SHOWN, "; ")
        ),
        hint: format!(
            "use the same settings, files and packages on all members, and restart those that you \
             change; until then, {me} is the last choice for promotion"
        ),
    })
}

/// Records which unlogged tables a handover empties. No operator confirms a handover caused by a
/// shutdown, a schedule or a repair.
async fn log_handovers(monitor: Arc<HealthMonitor>) {
    let Some(joined) = monitor.node.joined() else {
        return;
    };
    let (mut views, mut logged) = (joined.raft.state().clone(), None);
    while views.changed().await.is_ok() {
        let view = views.borrow_and_update().clone();
        let Some(handover) = &view.state.handover else {
            continue;
        };
        let me = Some(&monitor.node.config.name);
        let leaves = view.state.primary().map(|record| &record.node) == me
            && handover.target.as_ref() != me
            && view.state.data_members().count() > 1;
        let unlogged = monitor.checks.unlogged.borrow().clone().filter(|_| leaves);
        if let Some(text) = unlogged
            && logged.replace(handover.index) != Some(handover.index)
        {
            record_event(&monitor.node, "unlogged", &text).await;
        }
    }
}

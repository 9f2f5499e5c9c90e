//! Starts the background tasks of all features. Features do not import each other, so this is where
//! they are connected.

use std::sync::Arc;

use pgha_api::Features;
use pgha_api::services::{
    OperateService, apply_deferred_settings, copy_source_rules, report_reclone_obstacle,
};
use pgha_health::{HealthMonitor, doctor, failover_drill};
use pgha_node::context::Context;
use pgha_node::operations::local_operations;
use pgha_node::{facts, prewarm};
use pgha_notify::{ProblemSource, Problems};
use pgha_proxy::PoolerFence;
use pgha_routing::{Routing, pooler};

use crate::container::secret;

/// Starts the tasks on the feature runtime, where they run until the process exits. The agent must
/// already accept events.
pub(super) fn start(
    context: &Arc<Context>,
    features: &Arc<Features>,
    pooler_fence: &Arc<PoolerFence>,
) -> anyhow::Result<Arc<Routing>> {
    let _entered = features.runtime.enter();
    let (node, health) = (&context.node, &features.health);
    let routing = Arc::new(Routing {
        node: Arc::clone(node),
        gate: Arc::clone(&context.gate),
        routes: context.routes.subscribe(),
        pools_paused: context.pools_paused.subscribe(),
    });
    report_reclone_obstacle(context);
    tokio::spawn(apply_deferred_settings(Arc::clone(node)));
    node.supervise("source rules", copy_source_rules(Arc::clone(node)));
    pgha_notify::start(
        node,
        features.notify_targets.clone(),
        Doctor(Arc::clone(health)),
    )?;
    local_operations::publish_stored(node);
    node.supervise(
        "warnings",
        facts::watch(Arc::clone(node), pgha_disk::start(node)),
    );
    if node.server.is_some() {
        node.supervise(
            "discarded WAL",
            pgha_node::discarded_wal::run(Arc::clone(node)),
        );
        node.supervise(
            "skipped timelines",
            pgha_node::skipped_timelines::run(Arc::clone(node)),
        );
        let operate = OperateService {
            context: Arc::clone(context),
            features: Arc::clone(features),
        };
        node.supervise("package upgrades", operate.restart_broken_members());
        node.supervise("prewarm", prewarm::run(Arc::clone(context)));
    }
    pgha_health::tasks::start(health);
    pgha_major_upgrade::start(node);
    pooler::start(&routing, pooler_fence);
    if let Some(backups) = &features.backups {
        pgha_backup::start(node, backups)?;
    }
    failover_drill::start_drill_scheduler(health);
    secret::watch(context);
    Ok(routing)
}

/// Feeds the notifications with what `doctor` finds.
struct Doctor(Arc<HealthMonitor>);

impl ProblemSource for Doctor {
    fn reported(&self) -> Problems {
        doctor::problems(&self.0)
    }

    async fn takeover(&self) -> Problems {
        doctor::takeover_obstacles(&self.0).await
    }
}

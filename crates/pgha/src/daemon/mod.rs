//! Sidecar startup and shutdown. The sequence keeps a second process, an occupied port or a bad
//! directory from disturbing the cluster.

mod claim;
mod features;
mod group;
mod identity;
mod initial_settings;
mod leftovers;
mod liveness;
mod peer_quorum;
mod ports;
mod replace;
mod retire_store;
mod runtimes;
mod shutdown;
mod stall;

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use pgha_api::Features;
use pgha_config::Config;
use pgha_core::Reason;
use pgha_guard::clock;
use pgha_node::access::{self, SecretFile};
use pgha_node::agent::Agent;
use pgha_node::context::{Context, Joined};
use pgha_node::formation::join::save_name;
use pgha_node::membership::{admission, reconcile_membership};
use pgha_node::postgres::AdoptedStandby;
use pgha_node::rundir;
use pgha_node::store_rollback::RollbackDetector;
use pgha_notify::callbacks::Callbacks;
use pgha_notify::log_primary_changes;
use pgha_raft::RaftNode;
use pgha_routing::{pooler, virtual_ip};
use pgha_runtime::logging;
use tokio::runtime::Handle;
use tokio::signal::unix::Signal;
use tokio::sync::watch;

use claim::Claimed;
use group::{Lease, RaftGroup};
use ports::Frontend;
use runtimes::Runtimes;

/// Runs the sidecar until shutdown or a fatal error.
pub(crate) fn run(config: Config) -> ExitCode {
    let config = virtual_ip::restrict_capabilities(config);
    // Abort on any panic: a half-alive sidecar is worse than a dead one, which its guard handles.
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default(panic);
        logging::shutdown();
        std::process::abort();
    }));
    pgha_proxy::raise_file_limit();
    pgha_guard::limit_allocator();
    pgha_runtime::resident::keep();
    let runtimes = match Runtimes::start().context("could not start runtime threads") {
        Ok(runtimes) => runtimes,
        Err(error) => return log_failure(&error).into(),
    };
    let served = serve(Arc::new(config), runtimes.features.handle().clone());
    let outcome = runtimes.core.block_on(served);
    let code = outcome.map_or_else(|error| log_failure(&error), |()| 0);
    // A task still waiting for the disk panics when it finds the timers gone. The shutdown was
    // clean by then, so keep the exit code.
    std::panic::set_hook(Box::new(move |_| {
        logging::shutdown();
        std::process::exit(code.into());
    }));
    runtimes.shut_down();
    code.into()
}

/// Logs the error and returns the exit code.
fn log_failure(error: &anyhow::Error) -> u8 {
    tracing::error!("{error:#}");
    1
}

/// Runs on the core runtime, as do the tasks that it spawns.
async fn serve(config: Arc<Config>, feature_runtime: Handle) -> anyhow::Result<()> {
    let started = clock::now();
    // Install signal handlers first. Without them a shutdown request kills this process, and an
    // earlier sidecar's PostgreSQL may be slow to stop.
    let (shutdown, repeated_shutdown) = shutdown::handle_signals()?;
    let replacement = replace::listen_for_sigusr2()?;
    let reload = shutdown::listen_for_sighup()?;
    pgha_disk::release_space_for_startup(&config);
    let held = rundir::prepare(&config)?;
    pooler::stop_orphans(&config).await;
    let mut claimed = Claimed::claim(&config).await?;
    let leftovers = claimed.leftovers.clone();
    let context = Arc::new(claimed.build_context(config, started)?);
    context.node.supervise(
        "SIGHUP",
        shutdown::reload_on_sighup(reload, Arc::clone(&context)),
    );
    let features = Features::new(&context, feature_runtime);
    let outcome = run_member(
        &context,
        features,
        claimed,
        shutdown,
        repeated_shutdown,
        replacement,
    )
    .await;
    // However early this process exits, the next one must not find a half-stopped PostgreSQL.
    let left = leftovers.finish().await;
    pgha_major_upgrade::stop(&context.node).await;
    drop(held);
    outcome.and(left)
}

/// Runs this member on the claimed node until shutdown.
async fn run_member(
    context: &Arc<Context>,
    features: Arc<Features>,
    claimed: Claimed,
    shutdown: watch::Receiver<bool>,
    repeated_shutdown: watch::Receiver<u64>,
    replacement: Signal,
) -> anyhow::Result<()> {
    if *shutdown.borrow() {
        return Ok(());
    }
    let (node, config) = (&context.node, &context.node.config);
    let is_new = claimed.is_new();
    let pooler_fence = claimed.bound.ports.pooler_fence();
    let frontend = Frontend::open(context, &features, claimed.bound)?;
    liveness::start(context, shutdown.clone());
    tracing::info!(
        name = %config.name, cluster = config.cluster, listen = %config.listeners.grpc,
        "the sidecar is up"
    );
    if let Ok(file) = SecretFile::of(config) {
        let context = Arc::clone(context);
        file.watch(move |secrets| context.node.use_secrets(secrets))?;
    }
    if let Some(why) = config.initial_error.as_ref().filter(|_| is_new) {
        bail!("{why}; cannot form a cluster with this setting");
    }
    let outcome = tokio::select! {
        outcome = context.formation.run(&context.node.waiting) => outcome?,
        () = shutdown::wait_for_shutdown(shutdown.clone()) => {
            frontend.clients.shut_down().await;
            return Ok(());
        }
    };
    let entry =
        retire_store::keep_or_retire(outcome, config.raft_dir(), retire_store::STARTUP_TIMEOUT)
            .await;
    save_name(&config.data_dir, &config.name);
    let group = RaftGroup::start(&claimed.store, &frontend.raft, entry).await?;
    let set_waiting =
        |reason, text: &str| context.node.waiting.send_replace((reason, text.to_owned()));
    set_waiting(Reason::Forming, "the Raft group is starting");
    let (raft, binding) = (&group.raft, &group.binding);
    let (own_raft, own_context) = (|| Arc::clone(raft), || Arc::clone(context));
    if let Some(watch) = access::watch_settings(&node.access, raft, &config.data_dir) {
        node.supervise("access settings", watch);
    }
    node.supervise("failover log", log_primary_changes(raft.state()));
    tokio::spawn(group::create_cluster(own_raft(), own_context()));
    node.supervise(
        "Raft membership",
        reconcile_membership(own_raft(), own_context()),
    );
    node.supervise(
        "member addresses",
        admission::locate_moved_members(own_raft(), own_context()),
    );
    let stall_watch = stall::watch(own_raft(), binding.raft_id, own_context());
    node.supervise("agent monitor", stall_watch);
    let lease = Lease::start(context, &claimed.store, &group, &frontend.lease)?;
    let holder = || lease.holder.clone();
    let ruled_out = retire_store::retire_when_superseded(
        own_raft(),
        binding.generation,
        own_context(),
        holder(),
    );
    tokio::spawn(ruled_out);
    let replaced =
        retire_store::retire_when_replaced(own_raft(), own_context(), holder(), entry.is_known);
    tokio::spawn(replaced);
    let own_store = Arc::new(RollbackDetector::new(own_raft(), context.node.nonce));
    let rolled_back =
        retire_store::retire_when_rolled_back(own_store.proof(), own_context(), holder());
    tokio::spawn(rolled_back);
    frontend.clients.set_cluster(&binding.cluster_id);
    set_waiting(
        Reason::Starting,
        "starting: stopping leftover PostgreSQL processes, if any",
    );
    let running = claimed.leftovers.wait().await?;
    let mut agent = build_agent(context, raft, own_store, lease, running, shutdown.clone())?;
    let backups = features.backups.as_ref();
    agent.set_restore_sources(
        backups.map(|backups| pgha_backup::repository_cloner(node, backups)),
        pgha_backup::catch_up(node, backups),
    );
    context.node.set_agent(agent.events());
    let routing = features::start(context, &features, &pooler_fence)?;
    node.supervise(
        "feature monitor",
        runtimes::watch_features(features.runtime.clone(), Arc::clone(node)),
    );
    // On the core runtime, because callbacks may redirect clients.
    let callbacks = Callbacks::start(&context.node);
    let _virtual_ip = virtual_ip::start(&routing)?;
    node.supervise(
        "shutdown requests",
        shutdown::forward_repeated_requests(repeated_shutdown.clone(), agent.events()),
    );
    node.supervise(
        "SIGUSR2",
        replace::watch(replacement, own_context(), Arc::clone(&features)),
    );
    let mismatch = identity::wait_for_mismatch(raft, context, binding.raft_id);
    let end = shutdown::run_until_exit(raft, agent, &context.gate, shutdown, mismatch).await;
    frontend.clients.shut_down().await;
    callbacks.stop().await;
    if let (Ok(()), Some(server)) = (&end, &node.server) {
        shutdown::archive_last_wal(server, raft, repeated_shutdown).await;
    }
    end
}

/// Creates the agent. No PostgreSQL is running at this point, except for a standby that is taken
/// over.
fn build_agent(
    context: &Arc<Context>,
    raft: &Arc<RaftNode>,
    own_store: Arc<RollbackDetector>,
    lease: Lease,
    running: Option<AdoptedStandby>,
    shutdown: watch::Receiver<bool>,
) -> anyhow::Result<Agent> {
    let (publish, published) = watch::channel(Arc::default());
    let joined = Joined::new(
        context,
        Arc::clone(raft),
        lease.grants,
        own_store,
        published,
    );
    let joined = Arc::new(joined);
    let mut agent = Agent::new(
        Arc::clone(context),
        Arc::clone(&joined),
        lease.holder,
        publish,
        shutdown,
    );
    if let Some(running) = running {
        agent.adopt_running_standby(running)?;
    }
    context.node.set_joined(joined);
    Ok(agent)
}

//! Claims what only one sidecar of this node can have: the ports, the Raft store, and whatever an
//! earlier sidecar left.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pgha_config::{CLUSTER_FILE, Config, is_stored_as};
use pgha_core::Mono;
use pgha_data::{Marker, write_atomically};
use pgha_guard::tree;
use pgha_node::access::Access;
use pgha_node::adopt::{self, ExistingCluster};
use pgha_node::context::Context;
use pgha_node::formation::Formation;
use pgha_node::postgres::{LocalPostgres, find_binaries};
use pgha_node::rundir;
use pgha_raft::{Store, StoreError};

use super::identity;
use super::leftovers::Leftovers;
use super::ports::BoundPorts;

/// A store quarantined within this time is taken to be the direct predecessor of the new one.
const RECENT_QUARANTINE_AGE: Duration = Duration::from_secs(60);

/// The resources that this sidecar holds exclusively.
pub(super) struct Claimed {
    /// None on a witness.
    server: Option<Arc<LocalPostgres>>,
    pub(super) bound: BoundPorts,
    pub(super) store: Store,
    /// An earlier store was quarantined, and this one is new.
    was_quarantined: bool,
    existing: ExistingCluster,
    pub(super) leftovers: Leftovers,
}

impl Claimed {
    /// Whether this member has never belonged to a cluster, as far as its directory shows.
    pub(super) fn is_new(&self) -> bool {
        self.store.binding().is_none() && !self.was_quarantined
    }

    /// Claims the node, failing before anything is changed. Then starts to clean up after an
    /// earlier sidecar.
    pub(super) async fn claim(config: &Arc<Config>) -> anyhow::Result<Self> {
        tree::become_subreaper().context("could not become a subreaper")?;
        tree::reap_inherited().context("could not reap inherited child processes")?;
        let server = local_postgres(config)?;
        let bound = BoundPorts::bind(config)?;
        let (store, was_quarantined) = open_store(config)?;
        if let Some(binding) = store.binding() {
            if is_stored_as(&config.cluster, &binding.cluster) {
                // The backup stanza and more derive from the name, so the configuration is loaded
                // again.
                write_atomically(
                    &config.data_dir.join(CLUSTER_FILE),
                    binding.cluster.as_bytes(),
                )?;
                drop(store);
                pgha_runtime::restart::reexec();
            }
            identity::check(config, &binding)?;
        }
        let adopted = store.has_committed().then(|| store.adopted_epoch());
        let leftovers = Leftovers::spawn(config, server.clone(), adopted);
        // A new member's data may become the cluster's initial data, so read it only after
        // PostgreSQL has stopped.
        if adopted.is_none() {
            leftovers.wait().await?;
            if let Some(server) = server.as_ref().filter(|_| store.binding().is_none()) {
                // A cluster that was never formed did not use this data.
                Marker::accept_data(&server.layout.run_dir)?;
            }
        }
        let (postgres, is_member) = (server.clone(), adopted.is_some());
        let inspect = move || ExistingCluster::inspect(postgres.as_ref(), is_member);
        let existing = tokio::task::spawn_blocking(inspect).await??;
        rundir::write_pid(config)?;
        Ok(Self {
            server,
            bound,
            store,
            was_quarantined,
            existing,
            leftovers,
        })
    }

    /// Builds the member's context, whether or not it belongs to a cluster yet.
    pub(super) fn build_context(
        &mut self,
        config: Arc<Config>,
        started: Mono,
    ) -> anyhow::Result<Context> {
        let access = Access::prepare(&config, self.store.binding().is_some())?;
        let formation = Formation::new(
            Arc::clone(&config),
            self.store.clone(),
            self.was_quarantined,
            Store::ruled_out_by(&config.raft_dir()).unwrap_or_default(),
            std::mem::take(&mut self.existing),
        );
        let (server, stats) = (self.server.clone(), self.bound.ports.stats());
        let access = Arc::new(access);
        let context = Context::new(config, started, access, formation, server, stats);
        context
            .node
            .primary_port
            .get_or_init(|| self.bound.primary_port);
        Ok(context)
    }
}

/// Finds the PostgreSQL binaries and checks the data directory, before anything is changed.
fn local_postgres(config: &Config) -> anyhow::Result<Option<Arc<LocalPostgres>>> {
    if config.witness {
        return Ok(None);
    }
    let installation = find_binaries(&config.postgres)?;
    let server = Arc::new(LocalPostgres::new(config, installation));
    rundir::check_data_dir(&server)?;
    adopt::refuse_managers(&server)?;
    if server.is_marked() {
        server.stop_foreign_server()?;
    }
    adopt::refuse_running(&server)?;
    // Check the port only if no PostgreSQL of an earlier sidecar can be listening on it.
    let guard = server.guard_options()?;
    if tree::find(&guard.scope())?.is_empty() {
        rundir::check_port(config)?;
    }
    Ok(Some(server))
}

/// Opens the Raft store. A corrupt or superseded store is moved aside and replaced by a new one.
/// The flag is true if the store is new for that reason.
fn open_store(config: &Config) -> anyhow::Result<(Store, bool)> {
    let dir = config.raft_dir();
    let was_there = dir.exists();
    let store = match Store::open(&dir) {
        Err(error @ (StoreError::Quarantined { .. } | StoreError::RuledOut { .. })) => {
            tracing::error!("{error}");
            Store::open(&dir)?
        }
        other => other?,
    };
    let moved = Store::quarantined_dirs(&dir);
    let was_quarantined = store.binding().is_none() && !moved.is_empty();
    if let Some(last) = moved
        .last()
        .filter(|last| !was_there && is_old_quarantine(last))
    {
        tracing::warn!(
            "Raft store {} is new, but this node was already a member: its store was deleted or \
             is on a different disk. Ignoring the older store {} and rejoining the cluster with a \
             new Raft ID",
            dir.display(),
            last.display()
        );
    }
    Ok((store, was_quarantined))
}

/// Returns true if the store was moved aside long ago, not by the process that restarted into this
/// one.
fn is_old_quarantine(moved: &Path) -> bool {
    let changed = std::fs::metadata(moved).map(|found| found.ctime());
    let now = jiff::Timestamp::now().as_second();
    changed.is_ok_and(|at| now - at > RECENT_QUARANTINE_AGE.as_secs().cast_signed())
}

//! The directories of this member's shadow instance, and the steps that build one in them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use pgha_core::major_upgrade::ShadowTask;
use pgha_core::text::human_bytes;
use pgha_core::{ClusterState, SystemIdentifier};
use pgha_data::files::blocking_io;
use pgha_data::{ControlData, Installation, Layout, shadow_directory, wal_directory};
use pgha_node::context::{Joined, Node};
use pgha_node::postgres::{LocalPostgres, local_clone_options};
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::Session;
use pgha_postgres::job::{self, CloneOptions};
use pgha_postgres::private_processes::kill_processes;
use tokio::sync::MutexGuard;

use crate::catalog_archive::{self, StopPosition};
use crate::shadow::{self, Conversion, InitdbParams, RuntimeDir, Shadow, ShadowRole};
use crate::sql::{self, ServerPair};

pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn shadow_location(server: &LocalPostgres) -> RuntimeDir {
    RuntimeDir {
        run_dir: server.layout.run_dir.join("twin"),
        superuser: server.session_options().superuser,
    }
}

/// The path of the [`catalog_archive`] of an in-place upgrade.
pub(crate) fn catalog_archive_path(server: &LocalPostgres) -> PathBuf {
    shadow_directory::scratch(&server.layout.data_dir, "work").join("parcel")
}

/// The task that this member may start for its shadow instance.
pub(crate) fn task(joined: &Joined, state: &ClusterState) -> ShadowTask {
    let caught_up = joined.raft.role().borrow().is_caught_up();
    let report = joined.published.borrow().report.clone();
    report.map_or(ShadowTask::Wait, |report| {
        state.shadow_task(
            &report.name,
            report.system_identifier,
            report.adopted,
            caught_up,
        )
    })
}

/// The limits of the server of `like`, with enough locks to subscribe to all of its tables.
pub(crate) async fn limits_of_subscriber(like: &Session) -> anyhow::Result<BTreeMap<String, u32>> {
    let (mut limits, needed) = (
        sql::limits::current_limits(like).await?,
        sql::limits::locks_for_all_tables(like).await?,
    );
    let locks = limits
        .entry("max_locks_per_transaction".to_owned())
        .or_default();
    *locks = needed.max(*locks);
    Ok(limits)
}

/// An exclusive lock on the shadow instance's directories.
pub(crate) struct WorkDir<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) joined: &'a Joined,
    pub(crate) server: &'a LocalPostgres,
    has_cloned: AtomicBool,
    _lock: MutexGuard<'a, ()>,
}

impl<'a> WorkDir<'a> {
    /// Returns `None` while a rehearsal, the shadow instance or a directory swap holds the lock.
    pub(crate) fn try_lock(node: &'a Arc<Node>) -> Option<Self> {
        let server = node.server.as_deref()?;
        Some(Self {
            node,
            joined: node.joined()?,
            server,
            has_cloned: AtomicBool::default(),
            _lock: server.shadow_lock.try_lock().ok()?,
        })
    }

    pub(crate) fn state(&self) -> Arc<ClusterState> {
        self.joined.raft.state().borrow().state.clone()
    }

    /// Pairs this member's major version with `other`.
    pub(crate) fn pairing(&self, other: u32) -> ServerPair {
        let own = self.server.installation().version.major;
        ServerPair::for_upgrade(own, other, &self.server.config.postgres.replication_user)
    }

    /// Returns true if the data was cloned since the last call.
    pub(crate) fn take_cloned(&self) -> bool {
        self.has_cloned.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.server.layout.data_dir
    }

    pub(crate) fn directory(&self) -> PathBuf {
        shadow_directory::directory(self.data_dir())
    }

    /// The directory of the clone until it is converted.
    pub(crate) fn clone_directory(&self) -> PathBuf {
        shadow_directory::scratch(self.data_dir(), "copy")
    }

    /// A session with this member's own PostgreSQL.
    pub(crate) async fn own_session(&self) -> anyhow::Result<Session> {
        let session = Session::connect(&self.server.session_options(), QUERY_TIMEOUT).await;
        session.context("the local PostgreSQL is not responding")
    }

    pub(crate) fn binaries(&self, major: u32) -> anyhow::Result<Installation> {
        blocking_io(|| self.server.binaries(major))
    }

    /// The control file of the shadow instance, if one of this version exists.
    pub(crate) fn control(&self, binaries: &Installation) -> Option<ControlData> {
        let directory = self.directory();
        shadow_directory::major_version(&directory)
            .filter(|major| *major == binaries.version.major)?;
        ControlData::read(binaries, &directory).ok()
    }

    pub(crate) fn identifier(&self, binaries: &Installation) -> Option<SystemIdentifier> {
        self.control(binaries)
            .map(|control| control.system_identifier)
    }

    /// Keeps the shadow instance of this version like the old data of a re-clone.
    pub(crate) async fn set_aside(&self, major: u32) -> anyhow::Result<()> {
        if blocking_io(|| shadow_directory::major_version(&self.directory())) == Some(major) {
            kill_processes(self.data_dir()).await?;
            let path = blocking_io(|| shadow_directory::set_aside(self.data_dir()))?;
            tracing::warn!(path = %path.display(), "rollback is no longer possible: moved the PostgreSQL {major} data aside");
        }
        Ok(())
    }

    /// Deletes the shadow instance and all scratch directories.
    pub(crate) async fn clear(&self) -> anyhow::Result<()> {
        self.clear_except(None).await
    }

    async fn clear_except(&self, kept: Option<&Path>) -> anyhow::Result<()> {
        kill_processes(self.data_dir()).await?;
        let mut directories = shadow_directory::directories(self.data_dir());
        directories.retain(|directory| Some(directory.as_path()) != kept);
        Ok(blocking_io(|| {
            directories
                .iter()
                .try_for_each(|directory| shadow_directory::remove(directory))
        })?)
    }

    /// Clones this member's own data, and starts the clone. `role` has to be that of a standby.
    pub(crate) async fn clone_local(
        &self,
        role: &ShadowRole,
        on_progress: &ProgressFn<'_>,
    ) -> anyhow::Result<Shadow> {
        let (binaries, directory) = (self.server.installation(), self.clone_directory());
        let options = local_clone_options(self.server, &self.state())?;
        self.base_backup(&binaries, &directory, options, on_progress)
            .await?;
        self.start_clone(role, on_progress).await
    }

    pub(crate) async fn start_clone(
        &self,
        role: &ShadowRole,
        on_progress: &ProgressFn<'_>,
    ) -> anyhow::Result<Shadow> {
        let (binaries, directory) = (self.server.installation(), self.clone_directory());
        on_progress("replaying WAL on the clone".to_owned());
        let limits = sql::limits::current_limits(&self.own_session().await?).await?;
        Ok(Shadow::start(
            &binaries,
            (&directory, &shadow_location(self.server)),
            role,
            &limits,
        )
        .await?)
    }

    pub(crate) async fn base_backup(
        &self,
        binaries: &Installation,
        directory: &Path,
        options: CloneOptions,
        on_progress: &ProgressFn<'_>,
    ) -> anyhow::Result<()> {
        let location = shadow_location(self.server);
        location.create()?;
        let layout = Layout {
            data_dir: directory.to_owned(),
            run_dir: location.run_dir,
            ..self.server.layout.clone()
        };
        on_progress("cloning the data".to_owned());
        let mut running = job::clone(binaries.clone(), layout, options);
        let mut progress = running.progress();
        loop {
            tokio::select! {
                outcome = running.wait() => {
                    self.has_cloned.fetch_or(outcome.is_ok(), Ordering::Relaxed);
                    return Ok(outcome.map(drop)?);
                }
                Ok(()) = progress.changed() => {
                    let at = *progress.borrow_and_update();
                    on_progress(format!("cloning the data: {} of {}", human_bytes(at.done_bytes), human_bytes(at.total_bytes)));
                }
            }
        }
    }

    /// Converts a running, promoted clone into the shadow instance with `pg_upgrade`.
    pub(crate) async fn convert(
        &self,
        clone: &mut Shadow,
        to: &Installation,
    ) -> anyhow::Result<()> {
        let origin = shadow::convert::initdb_params(&clone.session().await?).await?;
        clone.stop().await?;
        let (from, location) = (self.server.installation(), shadow_location(self.server));
        self.conversion((&from, to), &location, &origin)
            .convert(&self.clone_directory())
            .await?;
        Ok(())
    }

    /// Deletes the clone and the other scratch directories.
    pub(crate) async fn remove_clone(&self) -> anyhow::Result<()> {
        self.clear_except(Some(&self.directory())).await
    }

    /// Converts a stopped clone into the shadow instance, using the subscriber's catalog archive.
    pub(crate) async fn unpack(&self, stop: StopPosition) -> anyhow::Result<()> {
        let (clone, new) = (
            self.clone_directory(),
            shadow_directory::scratch(self.data_dir(), "new"),
        );
        blocking_io(|| {
            let wal = wal_directory::create_for_clone(self.data_dir())?;
            catalog_archive::unpack(
                &catalog_archive_path(self.server),
                (&clone, stop),
                &new,
                wal.as_deref(),
            )?;
            shadow_directory::move_into_place(&new, self.data_dir())
        })?;
        self.remove_clone().await
    }

    pub(crate) fn conversion<'b>(
        &'b self,
        (from, to): (&'b Installation, &'b Installation),
        location: &'b RuntimeDir,
        initdb_params: &'b InitdbParams,
    ) -> Conversion<'b> {
        let data_dir = self.data_dir();
        Conversion {
            from,
            to,
            data_dir,
            runtime: location,
            initdb_params,
        }
    }

    /// Starts the shadow instance with the limits of the server that `like` is connected to.
    pub(crate) async fn start(
        &self,
        binaries: &Installation,
        role: &ShadowRole,
        like: &Session,
    ) -> anyhow::Result<Shadow> {
        let directory = self.directory();
        let limits = match role {
            ShadowRole::Subscriber(1..) => limits_of_subscriber(like).await?,
            _ => sql::limits::current_limits(like).await?,
        };
        Ok(Shadow::start(
            binaries,
            (&directory, &shadow_location(self.server)),
            role,
            &limits,
        )
        .await?)
    }
}

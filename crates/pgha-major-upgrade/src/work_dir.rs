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
use pgha_node::postgres::{LocalPostgres, own_copy};
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::Session;
use pgha_postgres::job::{self, CloneOptions};
use pgha_postgres::shadow_processes::end_processes;
use tokio::sync::MutexGuard;

use crate::catalog_archive::{self, Stop};
use crate::shadow::{self, Conversion, Origin, Place, Role, Twin};
use crate::sql::{self, Pairing};

pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(10);

pub(crate) fn place(server: &LocalPostgres) -> Place {
    Place {
        run_dir: server.layout.run_dir.join("twin"),
        superuser: server.session_options().superuser,
    }
}

/// The path of the [`catalog_archive`] of an in-place upgrade.
pub(crate) fn parcel_of(server: &LocalPostgres) -> PathBuf {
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
        sql::limits::limits_in_force(like).await?,
        sql::limits::locks_for_all_tables(like).await?,
    );
    let locks = limits
        .entry("max_locks_per_transaction".to_owned())
        .or_default();
    *locks = needed.max(*locks);
    Ok(limits)
}

/// An exclusive lock on the shadow instance's directories.
pub(crate) struct Site<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) joined: &'a Joined,
    pub(crate) server: &'a LocalPostgres,
    has_copied: AtomicBool,
    _reserved: MutexGuard<'a, ()>,
}

impl<'a> Site<'a> {
    /// Returns `None` while a rehearsal, the shadow instance or a directory swap holds the lock.
    pub(crate) fn reserve(node: &'a Arc<Node>) -> Option<Self> {
        let server = node.server.as_deref()?;
        Some(Self {
            node,
            joined: node.joined()?,
            server,
            has_copied: AtomicBool::default(),
            _reserved: server.twin.try_lock().ok()?,
        })
    }

    pub(crate) fn state(&self) -> ClusterState {
        self.joined.raft.state().borrow().state.clone()
    }

    /// Pairs this member's major version with `other`.
    pub(crate) fn pairing(&self, other: u32) -> Pairing {
        let own = self.server.installation().version.major;
        Pairing::of_upgrade(own, other, &self.server.config.postgres.replication_user)
    }

    /// Returns true if the data was cloned since the last call.
    pub(crate) fn take_copied(&self) -> bool {
        self.has_copied.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.server.layout.data_dir
    }

    pub(crate) fn directory(&self) -> PathBuf {
        shadow_directory::directory(self.data_dir())
    }

    /// The directory of the clone until it is converted.
    pub(crate) fn copy_directory(&self) -> PathBuf {
        shadow_directory::scratch(self.data_dir(), "copy")
    }

    /// A session with this member's own PostgreSQL.
    pub(crate) async fn own_session(&self) -> anyhow::Result<Session> {
        let session = Session::connect(&self.server.session_options(), ANSWER_MAX).await;
        session.context("its own PostgreSQL does not answer")
    }

    pub(crate) fn programs(&self, major: u32) -> anyhow::Result<Installation> {
        blocking_io(|| self.server.programs(major))
    }

    /// The control file of the shadow instance, if one of this version exists.
    pub(crate) fn control(&self, programs: &Installation) -> Option<ControlData> {
        let directory = self.directory();
        shadow_directory::major_version(&directory)
            .filter(|major| *major == programs.version.major)?;
        blocking_io(|| ControlData::read(programs, &directory)).ok()
    }

    pub(crate) fn identifier(&self, programs: &Installation) -> Option<SystemIdentifier> {
        self.control(programs)
            .map(|control| control.system_identifier)
    }

    /// Deletes the shadow instance and all scratch directories.
    pub(crate) async fn clear(&self) -> anyhow::Result<()> {
        self.clear_but(None).await
    }

    async fn clear_but(&self, kept: Option<&Path>) -> anyhow::Result<()> {
        end_processes(self.data_dir()).await?;
        let mut directories = shadow_directory::directories(self.data_dir());
        directories.retain(|directory| Some(directory.as_path()) != kept);
        Ok(blocking_io(|| {
            directories
                .iter()
                .try_for_each(|directory| shadow_directory::remove(directory))
        })?)
    }

    /// Clones this member's own data, and starts the clone. `role` has to be that of a standby.
    pub(crate) async fn copy_own(&self, role: &Role, say: &ProgressFn<'_>) -> anyhow::Result<Twin> {
        let (programs, directory) = (self.server.installation(), self.copy_directory());
        let options = own_copy(self.server, &self.state())?;
        self.copy(&programs, &directory, options, say).await?;
        self.start_copy(role, say).await
    }

    pub(crate) async fn start_copy(
        &self,
        role: &Role,
        say: &ProgressFn<'_>,
    ) -> anyhow::Result<Twin> {
        let (programs, directory) = (self.server.installation(), self.copy_directory());
        say("it replays the WAL of the copy".to_owned());
        let limits = sql::limits::limits_in_force(&self.own_session().await?).await?;
        Ok(Twin::start(&programs, (&directory, &place(self.server)), role, &limits).await?)
    }

    pub(crate) async fn copy(
        &self,
        programs: &Installation,
        directory: &Path,
        options: CloneOptions,
        say: &ProgressFn<'_>,
    ) -> anyhow::Result<()> {
        let place = place(self.server);
        place.make()?;
        let layout = Layout {
            data_dir: directory.to_owned(),
            run_dir: place.run_dir,
            ..self.server.layout.clone()
        };
        say("it copies the data".to_owned());
        let mut running = job::clone(programs.clone(), layout, options);
        let mut progress = running.progress();
        loop {
            tokio::select! {
                outcome = running.wait() => {
                    self.has_copied.fetch_or(outcome.is_ok(), Ordering::Relaxed);
                    return Ok(outcome.map(drop)?);
                }
                Ok(()) = progress.changed() => {
                    let at = *progress.borrow_and_update();
                    say(format!("it copies the data: {} of {}", human_bytes(at.done_bytes), human_bytes(at.total_bytes)));
                }
            }
        }
    }

    /// Converts a running, promoted clone into the shadow instance with `pg_upgrade`.
    pub(crate) async fn convert(&self, copy: &mut Twin, to: &Installation) -> anyhow::Result<()> {
        let origin = shadow::convert::origin(&copy.session().await?).await?;
        copy.stop().await?;
        let (from, place) = (self.server.installation(), place(self.server));
        self.conversion((&from, to), &place, &origin)
            .convert(&self.copy_directory())
            .await?;
        Ok(())
    }

    /// Deletes the clone and the other scratch directories.
    pub(crate) async fn remove_copy(&self) -> anyhow::Result<()> {
        self.clear_but(Some(&self.directory())).await
    }

    /// Converts a stopped clone into the shadow instance, using the subscriber's catalog archive.
    pub(crate) async fn unpack(&self, stop: Stop) -> anyhow::Result<()> {
        let (copy, new) = (
            self.copy_directory(),
            shadow_directory::scratch(self.data_dir(), "new"),
        );
        blocking_io(|| {
            let wal = wal_directory::create_for_clone(self.data_dir())?;
            catalog_archive::unpack(&parcel_of(self.server), (&copy, stop), &new, wal.as_deref())?;
            shadow_directory::move_into_place(&new, self.data_dir())
        })?;
        self.remove_copy().await
    }

    pub(crate) fn conversion<'b>(
        &'b self,
        (from, to): (&'b Installation, &'b Installation),
        place: &'b Place,
        origin: &'b Origin,
    ) -> Conversion<'b> {
        let data_dir = self.data_dir();
        Conversion {
            from,
            to,
            data_dir,
            place,
            origin,
        }
    }

    /// Starts the shadow instance with the limits of the server that `like` is connected to.
    pub(crate) async fn start(
        &self,
        programs: &Installation,
        role: &Role,
        like: &Session,
    ) -> anyhow::Result<Twin> {
        let directory = self.directory();
        let limits = match role {
            Role::Subscriber(1..) => limits_of_subscriber(like).await?,
            _ => sql::limits::limits_in_force(like).await?,
        };
        Ok(Twin::start(programs, (&directory, &place(self.server)), role, &limits).await?)
    }
}

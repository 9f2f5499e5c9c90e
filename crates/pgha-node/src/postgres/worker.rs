//! The worker, which serializes all changes to PostgreSQL.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pgha_core::decide::IDLE_MIN;
use pgha_core::report::RejectedParameter;
use pgha_core::sync::SyncSet;
use pgha_core::{ClusterState, Lsn, MemberName, Source};
use pgha_data::config::{ManagedSettings, UserParameters};
use pgha_postgres::session::{SIDECAR_ROLE, SessionFilter, SlotSpec};
use pgha_postgres::slot_sync::SlotFile;
use pgha_postgres::{CHECKPOINT_TIMEOUT, Session, SessionError};
use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard, watch};

use super::slot_comparison::SlotComparison;
use super::{LocalPostgres, STATEMENT_TIMEOUT};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// If PostgreSQL does not answer within this time, the existing session is kept.
const PRIVILEGE_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for a task that should have released the data directory. A killed subprocess is
/// gone within half of this time.
const DIRECTORY_LOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// A built-in PostgreSQL subscriber confirms within three rounds of its WAL writer.
const CONSUMERS_TIMEOUT: Duration = Duration::from_millis(700);
const CONSUMERS_SETTLE_DELAY: Duration = Duration::from_millis(40);
/// Long, because a checkpoint writes all dirty buffers.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(600);

/// Serializes all changes to PostgreSQL.
#[derive(Clone)]
pub struct Worker {
    server: Arc<LocalPostgres>,
    exclusive: Arc<Mutex<ExclusiveSession>>,
    directory: Arc<Mutex<()>>,
    /// Held while a promotion's session creates the members' slots.
    pub(super) slot_changes: Arc<Mutex<()>>,
    /// How many writes of the access rules were requested, and how many have finished.
    access_writes: watch::Sender<(u64, u64)>,
    pub(super) slot_comparison: Arc<Mutex<SlotComparison>>,
    /// The files of logical slots that wait for the next start of PostgreSQL.
    pub(super) loaded_slots: Arc<parking_lot::Mutex<Vec<SlotFile>>>,
    /// How long to wait for the data directory.
    pub(super) directory_timeout: Duration,
}

/// The session and settings, held by one task at a time.
pub struct ExclusiveSession {
    pub(super) server: Arc<LocalPostgres>,
    pub(super) session: Option<Session>,
    /// Whether the current holder has checked the session's privileges. Each check is a round trip
    /// that delays a failover.
    is_checked: bool,
    /// A database that accepts connections and is not a template.
    pub(super) database: String,
    pub settings: ManagedSettings,
    /// The cluster's parameters alone, as a fallback if PostgreSQL does not start with the member's
    /// own.
    pub(super) cluster_parameters: UserParameters,
    /// The setting keys of parameters scoped to this member or its role, by parameter name.
    pub(super) scoped_keys: BTreeMap<String, String>,
    /// The parameters that PostgreSQL checked last.
    pub(super) checked_parameters: Option<UserParameters>,
    /// Parameters with which PostgreSQL did not start, by name.
    pub(super) left_out: BTreeMap<String, RejectedParameter>,
    /// Parameters that PostgreSQL does not understand, by name.
    pub(super) unreadable: BTreeMap<String, RejectedParameter>,
    /// The source that a standby cluster follows.
    pub(super) source: Option<Source>,
}

impl Worker {
    pub fn new(server: Arc<LocalPostgres>) -> Self {
        let exclusive = ExclusiveSession {
            server: Arc::clone(&server),
            session: None,
            is_checked: false,
            database: "postgres".to_owned(),
            settings: ManagedSettings::default(),
            cluster_parameters: UserParameters::default(),
            scoped_keys: BTreeMap::new(),
            checked_parameters: None,
            left_out: BTreeMap::new(),
            unreadable: BTreeMap::new(),
            source: None,
        };
        Self {
            server,
            exclusive: Arc::new(Mutex::new(exclusive)),
            directory: Arc::default(),
            slot_changes: Arc::default(),
            access_writes: watch::Sender::default(),
            slot_comparison: Arc::default(),
            loaded_slots: Arc::default(),
            directory_timeout: DIRECTORY_LOCK_TIMEOUT,
        }
    }

    pub fn server(&self) -> &Arc<LocalPostgres> {
        &self.server
    }

    pub async fn exclusive(&self) -> MutexGuard<'_, ExclusiveSession> {
        let mut guard = self.exclusive.lock().await;
        guard.is_checked = false;
        guard
    }

    /// Locks the data directory. A start holds the lock until its command is sent; a job that
    /// replaces the data holds it until it has finished, even if cancelled. So no such job begins
    /// between the marker check (P8) and the start that relies on it.
    pub async fn directory(&self) -> anyhow::Result<OwnedMutexGuard<()>> {
        let limit = self.directory_timeout;
        let guard = Arc::clone(&self.directory).lock_owned();
        tokio::time::timeout(limit, guard).await.with_context(|| {
            format!(
                "data directory {} is still busy after {limit:?}: an earlier clone, rewind, \
                 initdb or start has not finished",
                self.server.layout.data_dir.display()
            )
        })
    }

    /// Runs `write` on a thread that may block, after the writes of the access rules that were
    /// requested before.
    pub fn queue_access_write(&self, write: impl FnOnce(&LocalPostgres) + Send + 'static) {
        let (writes, server) = (self.access_writes.clone(), Arc::clone(&self.server));
        let mut before = 0;
        writes.send_modify(|(requested, _)| before = std::mem::replace(requested, *requested + 1));
        tokio::spawn(async move {
            let _ = writes
                .subscribe()
                .wait_for(|(_, done)| *done == before)
                .await;
            let _ = tokio::task::spawn_blocking(move || write(&server)).await;
            writes.send_modify(|(_, done)| *done += 1);
        });
    }

    /// Waits until no write of the access rules is pending.
    pub async fn wait_for_access_writes(&self) {
        let mut writes = self.access_writes.subscribe();
        let _ = writes.wait_for(|(requested, done)| requested == done).await;
    }

    /// Creates and drops replication slots, so that pgha's slots are exactly `names`.
    pub async fn reconcile_slots(&self, names: &[String]) -> Result<(), SessionError> {
        let wanted = slot_specs(names.iter().cloned());
        let keep = names.iter().cloned().collect();
        drop(self.slot_changes.lock().await);
        let mut exclusive = self.exclusive().await;
        let session = exclusive.session().await?;
        session
            .ensure_slots_evicting_stale(&wanted, STATEMENT_TIMEOUT)
            .await?;
        session.drop_slots_except(&keep, STATEMENT_TIMEOUT).await?;
        Ok(())
    }

    /// Opens the worker's session ahead of its first use, which saves 11 ms in a failover.
    pub fn warm_up(&self) {
        let worker = self.clone();
        tokio::spawn(async move {
            if let Err(error) = worker.exclusive().await.session().await {
                tracing::debug!(%error, "could not open the worker session yet");
            }
        });
    }

    /// Briefly waits for logical slot consumers to confirm the last changes, and for a major
    /// upgrade's subscriber to see that, so that the other version sends none of them twice.
    pub async fn await_consumers(&self) {
        let confirmed = async {
            let mut exclusive = self.exclusive().await;
            exclusive
                .session()
                .await?
                .await_consumers(CONSUMERS_TIMEOUT)
                .await
        };
        if let Ok(Ok(true)) = tokio::time::timeout(CONSUMERS_TIMEOUT * 2, confirmed).await {
            tokio::time::sleep(CONSUMERS_SETTLE_DELAY).await;
        }
    }

    /// Runs a checkpoint without blocking other changes: commits may be waiting for a new list of
    /// standbys. It borrows the existing session, as a full server may admit no other.
    pub async fn checkpoint(&self) -> anyhow::Result<()> {
        let mut exclusive = self.exclusive().await;
        exclusive.session().await?;
        let session = exclusive.session.take().context("no session")?;
        drop(exclusive);
        session.checkpoint(CHECKPOINT_TIMEOUT).await?;
        self.exclusive().await.session.get_or_insert(session);
        Ok(())
    }

    /// Returns once all backends are guaranteed to wait for synchronous standbys. The checkpoint
    /// that proves this may be slow, so it uses a separate session: in a failover, a standby has to
    /// stop its receiver immediately.
    pub async fn await_backends(&self) -> anyhow::Result<()> {
        let options = self.server().session_options();
        let session = Session::connect(&options, STATEMENT_TIMEOUT).await?;
        Ok(session.synchronous_barrier(BARRIER_TIMEOUT).await?)
    }
}

impl ExclusiveSession {
    /// Returns the session, reconnecting if it was lost or its role was dropped.
    pub async fn session(&mut self) -> Result<&mut Session, SessionError> {
        let is_usable = match &self.session {
            Some(session) if !session.is_closed() => {
                self.is_checked || !session.has_lost_privileges(PRIVILEGE_CHECK_TIMEOUT).await
            }
            Some(_) | None => false,
        };
        self.is_checked = true;
        if !is_usable {
            self.session = None;
            let opened = Session::connect(&self.server.session_options(), CONNECT_TIMEOUT).await?;
            opened.database().clone_into(&mut self.database);
            self.session = Some(opened);
        }
        self.session
            .as_mut()
            .ok_or_else(|| SessionError::Refused("no session".to_owned()))
    }

    /// Advances the slots, releasing the WAL before these positions.
    pub async fn advance_slots(&mut self, slots: &[(String, Lsn)]) -> Result<(), SessionError> {
        let session = self.session().await?;
        for (name, to) in slots {
            session.advance_slot(name, *to, STATEMENT_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Terminates up to `count` idle sessions.
    pub async fn terminate_idle(&mut self, count: u32) -> Result<u64, SessionError> {
        self.session()
            .await?
            .terminate_idle(IDLE_MIN, count, STATEMENT_TIMEOUT)
            .await
    }

    /// Creates pgha's own role, and the replication role with the cluster's secret. Returns the
    /// resulting [`Self::describe_roles`].
    pub async fn ensure_roles(
        &mut self,
        state: &ClusterState,
    ) -> Result<Option<String>, SessionError> {
        let name = self.server.config.postgres.replication_user.clone();
        let session = self.session().await?;
        session.ensure_own_role(STATEMENT_TIMEOUT).await?;
        session
            .ensure_replication_role(&name, &state.replication_secret, STATEMENT_TIMEOUT)
            .await?;
        self.describe_roles().await
    }

    /// Describes both roles. If the text differs from an earlier one, another session has changed a
    /// role.
    pub async fn describe_roles(&mut self) -> Result<Option<String>, SessionError> {
        let name = self.server.config.postgres.replication_user.clone();
        let session = self.session().await?;
        session
            .roles_fingerprint(&[SIDECAR_ROLE, &name], STATEMENT_TIMEOUT)
            .await
    }

    /// Reloads PostgreSQL with a new list of synchronous standbys. Returns a time, on PostgreSQL's
    /// clock, by which the postmaster had read it.
    pub async fn synchronize(&mut self, set: &SyncSet<MemberName>) -> anyhow::Result<i64> {
        self.settings.set_synchronous(set);
        let (server, settings) = (Arc::clone(&self.server), self.settings.clone());
        let session = self.session().await?;
        session
            .apply_quickly(&server.layout.data_dir, &settings, STATEMENT_TIMEOUT)
            .await?;
        Ok(session.clock_micros(STATEMENT_TIMEOUT).await?)
    }

    /// Terminates the streams of these standbys, so that they reconnect.
    pub async fn reconnect(&mut self, standbys: &[MemberName]) -> anyhow::Result<()> {
        let session = self.session().await?;
        for standby in standbys {
            let senders = SessionFilter::WalSenders(standby.0.clone());
            session
                .terminate_sessions(&senders, STATEMENT_TIMEOUT)
                .await?;
        }
        Ok(())
    }
}

/// Specifications for slots that need not retain earlier WAL.
pub(super) fn slot_specs(names: impl Iterator<Item = String>) -> Vec<SlotSpec> {
    let slot = |name| SlotSpec {
        name,
        keep_from: None,
    };
    names.map(slot).collect()
}

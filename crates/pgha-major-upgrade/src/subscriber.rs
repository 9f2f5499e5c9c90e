//! The subscriber: the shadow instance that applies the primary's changes by logical replication.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use pgha_core::Lsn;
use pgha_core::major_upgrade::{FormerData, RowCheck, ShadowState};
use pgha_data::{ControlData, Installation, shadow_directory};
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::session::logical::{Database, is_own_slot};
use pgha_postgres::{CHECKPOINT_TIMEOUT, Session};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::catalog_sync::CatalogSync;
use crate::consumers::{ConsumerCache, LsnMap};
use crate::cutover::prove_cutover;
use crate::policy::{head_start, ids_are_ahead};
use crate::shadow::{Shadow, ShadowRole};
use crate::sql::{self, CarryOver, Prevents};
use crate::standby::is_standby_slot;
use crate::transactions::wait_for_transactions;
use crate::tunnel::{Tunnel, TunnelTarget};
use crate::verify::Verifier;
use crate::work_dir::QUERY_TIMEOUT;
use crate::worker::{Fatal, Worker, fatal, handover, is_fatal};

/// Interval between checks of roles and large objects.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the subscriber. Returns `Ok` if a cutover did not complete and the shadow instance has to
/// start again.
pub(crate) async fn run(worker: &Worker<'_>, running: &mut Option<Shadow>) -> anyhow::Result<()> {
    let (work_dir, upgrade) = (worker.work_dir, &worker.upgrade);
    let (subscriber, primary) = Subscriber::open(worker).await?;
    let shadow = match &upgrade.former {
        Some(former) => subscriber.start_rollback_path(former, &primary).await?,
        None => match subscriber.resume(&primary).await {
            Some(shadow) => shadow,
            None => subscriber.build(&primary).await?,
        },
    };
    let shadow = match is_ahead(&shadow.session().await?, &primary).await? {
        true => running.insert(shadow),
        false => running.insert(subscriber.skip_ahead(shadow, &primary).await?),
    };
    let mut catalog_sync = subscriber.follow(shadow).await?;
    worker.set_system_identifier(work_dir.identifier(&subscriber.binaries));
    let verifier = subscriber.verifier(&catalog_sync);
    let revoke = tokio::select! {
        revoke = worker.wait_for_primary_stop() => revoke,
        Err(error) = subscriber.watch(primary, shadow, &catalog_sync) => return Err(error),
        never = subscriber.consumers.poll_during_cutover(worker, &subscriber.tunnel) => match never {},
        never = verifier.serve() => match never {},
    };
    let confirmed = subscriber.confirmed();
    let (consumers, began) = (subscriber.consumers.get(), Instant::now());
    let proven = tokio::select! {
        proven = prove_cutover(worker, (shadow, &subscriber.binaries), catalog_sync.get_mut(), revoke, (confirmed, &consumers)) => proven,
        () = worker.wait_for_primary_resume() => Err(anyhow::anyhow!("the cutover exceeded the time that clients are allowed to wait")),
    };
    match proven {
        Ok(proof) => {
            tracing::info!(
                "PostgreSQL {} applied every commit and shut down in {:.2} s",
                upgrade.other,
                began.elapsed().as_secs_f32()
            );
            worker.set_state(
                ShadowState::Proven(proof),
                "all commits applied; waiting for the cutover".to_owned(),
            );
        }
        Err(error) if error.is::<Fatal>() => return Err(error),
        Err(error) => {
            tracing::warn!(
                "aborted this attempt to cut over to PostgreSQL {}: {error:#}",
                upgrade.other
            );
            worker.set_state(ShadowState::Unproven(revoke), format!("{error:#}"));
        }
    }
    worker.wait_for_primary_resume().await;
    Ok(())
}

/// Waits until a clone of this member's data would start after the primary's current position.
/// Returns that position.
pub(crate) async fn catch_up_with_primary(
    worker: &Worker<'_>,
    primary: &Session,
) -> anyhow::Result<Lsn> {
    let now = primary.position().await?;
    // A standby's base backup starts at the last checkpoint that it has replayed.
    primary.checkpoint(CHECKPOINT_TIMEOUT).await?;
    let (own, end) = (
        worker.work_dir.own_session().await?,
        primary.position().await?,
    );
    while own.position().await? < end {
        worker.set_progress("waiting for the local PostgreSQL to catch up".to_owned());
        sleep(Duration::from_millis(100)).await;
    }
    Ok(now)
}

async fn is_ahead(shadow: &Session, primary: &Session) -> anyhow::Result<bool> {
    Ok(ids_are_ahead(
        sql::snapshot::next_transaction_id(shadow).await?,
        sql::snapshot::next_transaction_id(primary).await?,
    ))
}

pub(crate) struct Subscriber<'a> {
    worker: &'a Worker<'a>,
    tunnel: Tunnel,
    binaries: Installation,
    databases: Vec<Database>,
    consumers: ConsumerCache,
}

impl<'a> Subscriber<'a> {
    /// Opens the tunnel to the primary. Also returns a session with it.
    pub(crate) async fn open(worker: &'a Worker<'a>) -> anyhow::Result<(Self, Session)> {
        let binaries = worker
            .work_dir
            .binaries(worker.upgrade.other)
            .map_err(fatal)?;
        let (tunnel, primary) = worker.open_tunnel(TunnelTarget::Data).await?;
        let databases = sql::replicated_databases(&primary).await?;
        Ok((
            Self {
                worker,
                tunnel,
                binaries,
                databases,
                consumers: ConsumerCache::default(),
            },
            primary,
        ))
    }

    pub(crate) const fn verifier(&'a self, catalog_sync: &'a Mutex<CatalogSync>) -> Verifier<'a> {
        Verifier {
            worker: self.worker,
            tunnel: &self.tunnel,
            catalog_sync,
        }
    }

    /// The shadow has flushed every commit of the primary before this position.
    pub(crate) fn confirmed(&self) -> Lsn {
        self.tunnel.streams.confirmed(&self.slots())
    }

    /// Enables the subscriptions.
    pub(crate) async fn follow(&self, shadow: &Shadow) -> anyhow::Result<Mutex<CatalogSync>> {
        let catalog_sync =
            CatalogSync::open(self.worker, (shadow, &self.tunnel.options), &self.databases).await?;
        catalog_sync.set_subscriptions_enabled(true).await?;
        Ok(Mutex::new(catalog_sync))
    }

    fn slots(&self) -> Vec<String> {
        let slot = |database: &Database| database.slot_for(self.worker.upgrade.other);
        self.databases.iter().map(slot).collect()
    }

    async fn start(&self, primary: &Session) -> anyhow::Result<Shadow> {
        for (database, slot) in self.databases.iter().zip(self.slots()) {
            let database_session = primary
                .connect_to_database(&database.name, QUERY_TIMEOUT)
                .await?;
            self.tunnel.streams.remove_columns(
                &slot,
                sql::publish::published_generated_columns(&database_session).await?,
            );
        }
        let role = ShadowRole::Subscriber(self.databases.len());
        let shadow = self
            .worker
            .work_dir
            .start(&self.binaries, &role, primary)
            .await?;
        let session = shadow.session().await?;
        sql::subscribe::pin_worker_settings(&session).await?;
        // The other slots have no consumer here, and would retain WAL.
        let consumers = sql::consumers::consumers(&session).await?;
        let is_kept =
            |name: &str| is_standby_slot(name) || consumers.iter().any(|it| it.slot == name);
        sql::publish::drop_slots_matching(&session, |name| !is_kept(name)).await?;
        Ok(shadow)
    }

    async fn is_subscribed(&self, shadow: &Shadow) -> anyhow::Result<bool> {
        let session = shadow.session().await?;
        for database in &self.databases {
            let database_session = session
                .connect_to_database(&database.name, QUERY_TIMEOUT)
                .await?;
            if !sql::subscribe::is_subscribed(&database_session, self.worker.upgrade.index).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Starts the shadow instance of an earlier attempt, if it was built completely.
    async fn resume(&self, primary: &Session) -> Option<Shadow> {
        self.worker.work_dir.control(&self.binaries)?;
        let shadow = self.start(primary).await.ok()?;
        self.is_subscribed(&shadow).await.ok()?.then_some(shadow)
    }

    /// Freezes the primary's schema and creates its slots. A clone of this member's data then ends
    /// after the returned position.
    pub(crate) async fn publish(
        &self,
        primary: &Session,
        rows: RowCheck,
        on_progress: &ProgressFn<'_>,
    ) -> anyhow::Result<Lsn> {
        let (worker, limit) = (self.worker, rows.transaction_wait());
        on_progress("preparing the primary".to_owned());
        sql::publish::drop_slots_matching(primary, is_own_slot).await?;
        for database in primary.databases().await? {
            sql::publish::guard_schema(
                &primary
                    .connect_to_database(&database.name, QUERY_TIMEOUT)
                    .await?,
                worker.work_dir.pairing(worker.upgrade.other).dialect,
            )
            .await?;
        }
        let first = self
            .databases
            .first()
            .context("no database allows connections")?;
        on_progress("waiting for open transactions to finish".to_owned());
        let frozen = sql::publish::freeze_schemas(primary, first, &drop);
        wait_for_transactions(primary, limit, on_progress, frozen).await?;
        let mut obstacles = sql::obstacles::obstacles(primary).await?.into_iter();
        if let Some(obstacle) = obstacles.find(|obstacle| obstacle.prevents != Prevents::InPlace) {
            return Err(Fatal(obstacle.text).into());
        }
        for database in &self.databases {
            let database_session = primary
                .connect_to_database(&database.name, QUERY_TIMEOUT)
                .await?;
            sql::publish::publish_all(&database_session, on_progress).await?;
            on_progress(format!(
                "creating the replication slot for database {}: waiting for open write transactions to finish",
                database.name
            ));
            let slot = sql::publish::ensure_publisher_slot(
                &database_session,
                database,
                worker.upgrade.other,
            );
            wait_for_transactions(primary, limit, on_progress, slot).await?;
        }
        sql::publish::drop_slots_matching(primary, |name| name == first.first_slot()).await?;
        catch_up_with_primary(worker, primary).await
    }

    async fn build(&self, primary: &Session) -> anyhow::Result<Shadow> {
        let (worker, on_progress) = (self.worker, |text| self.worker.set_progress(text));
        worker.reset_shadow();
        worker.work_dir.clear().await?;
        let rows = worker
            .upgrade
            .comparison
            .map_or(RowCheck::DEFAULT, |it| it.rows);
        let slots_begin = self.publish(primary, rows, &on_progress).await?;
        let mut clone = worker
            .work_dir
            .clone_local(&ShadowRole::Standby(None), &on_progress)
            .await?;
        on_progress(format!(
            "upgrading the clone to PostgreSQL {} with pg_upgrade",
            worker.upgrade.other
        ));
        let from = clone.promote().await.map_err(fatal)?;
        worker
            .work_dir
            .convert(&mut clone, &self.binaries)
            .await
            .map_err(fatal)?;
        worker.work_dir.remove_clone().await?;
        ensure!(
            from >= slots_begin,
            "the clone's WAL ends at {from}, before the replication slots start at {slots_begin}"
        );
        let shadow = self.start(primary).await?;
        self.carry_over(primary, &shadow.session().await?).await?;
        on_progress("collecting planner statistics".to_owned());
        sql::subscribe::analyze_all(&shadow.session().await?, None).await?;
        self.subscribe(shadow, primary, from).await
    }

    /// Runs before the subscriptions exist, because generated columns may depend on the result.
    async fn carry_over(&self, primary: &Session, shadow: &Session) -> anyhow::Result<()> {
        let (work_dir, major) = (self.worker.work_dir, self.worker.upgrade.other);
        for Database { name, .. } in primary.databases().await? {
            let source = primary.connect_to_database(&name, QUERY_TIMEOUT).await?;
            let copy = shadow.connect_to_database(&name, QUERY_TIMEOUT).await?;
            let changes = CarryOver::read(&source, work_dir.pairing(major).dialect).await?;
            changes.apply(&copy).await?;
        }
        Ok(())
    }

    /// Opens the rollback path: this former primary's old data directory subscribes to the changes
    /// since the cutover.
    async fn start_rollback_path(
        &self,
        former: &FormerData,
        primary: &Session,
    ) -> anyhow::Result<Shadow> {
        let major = self.worker.upgrade.other;
        let directory = self.worker.work_dir.directory();
        // A control file that cannot be read now is no proof, so that is tried again.
        let is_there = shadow_directory::major_version(&directory) == Some(major)
            && ControlData::read(&self.binaries, &directory)?.system_identifier
                == former.system_identifier;
        if !is_there {
            return Err(Fatal(format!(
                "the PostgreSQL {major} data is no longer in {}",
                directory.display()
            ))
            .into());
        }
        // The new primary accepts connections before its promotion has finished.
        while sql::limits::is_in_recovery(primary).await? {
            sleep(Duration::from_millis(20)).await;
        }
        // The primary has these slots from its time as a shadow instance.
        sql::publish::drop_slots_matching(primary, is_standby_slot).await?;
        for database in &self.databases {
            sql::subscribe::unsubscribe(
                &primary
                    .connect_to_database(&database.name, QUERY_TIMEOUT)
                    .await?,
            )
            .await?;
        }
        let shadow = self.start(primary).await?;
        let end = shadow.session().await?.position().await?;
        if end < former.end {
            return Err(Fatal(format!(
                "the PostgreSQL {major} data ends at {end}, but that version accepted writes up to {}",
                former.end
            ))
            .into());
        }
        match self.is_subscribed(&shadow).await? {
            true => Ok(shadow),
            false => self.subscribe(shadow, primary, former.since).await,
        }
    }

    /// Moves the shadow's WAL positions and transaction IDs ahead of the primary's. Its standbys
    /// have to re-clone.
    async fn skip_ahead(&self, shadow: Shadow, primary: &Session) -> anyhow::Result<Shadow> {
        let session = shadow.session().await?;
        let target = head_start(
            (
                session.position().await?,
                sql::snapshot::next_transaction_id(&session).await?,
            ),
            (
                primary.position().await?,
                sql::snapshot::next_transaction_id(primary).await?,
            ),
        );
        let (consumers, directory) = (
            sql::consumers::consumers(primary).await?,
            self.worker.work_dir.directory(),
        );
        shadow
            .stop_and_reset_wal(&self.binaries, &directory, target)
            .await
            .map_err(fatal)?;
        let shadow = self.start(primary).await?;
        let session = shadow.session().await?;
        for consumer in &consumers {
            sql::consumers::create_slot_like(&session, consumer)
                .await
                .map_err(fatal)?;
        }
        Ok(shadow)
    }

    /// Creates the subscriptions of a shadow that has applied no change yet, and has every commit
    /// of the primary before `from`.
    pub(crate) async fn subscribe(
        &self,
        shadow: Shadow,
        primary: &Session,
        from: Lsn,
    ) -> anyhow::Result<Shadow> {
        let (upgrade, shadow) = (
            &self.worker.upgrade,
            self.skip_ahead(shadow, primary).await?,
        );
        let session = shadow.session().await?;
        for database in &self.databases {
            let database_session = session
                .connect_to_database(&database.name, QUERY_TIMEOUT)
                .await?;
            let source = self.tunnel.subscription_conninfo(&database.name)?;
            sql::subscribe::subscribe(
                &database_session,
                upgrade.index,
                (&source, &database.slot_for(upgrade.other)),
                from,
            )
            .await?;
        }
        Ok(shadow)
    }

    /// Reports whether the shadow keeps up, meaning that it has everything the primary had one poll
    /// ago.
    pub(crate) async fn watch(
        &self,
        primary: Session,
        shadow: &mut Shadow,
        catalog_sync: &Mutex<CatalogSync>,
    ) -> anyhow::Result<!> {
        let (worker, slots) = (self.worker, self.slots());
        let (mut primary, mut prepared, mut next_sync) = (primary, None, Instant::now());
        let (mut lsn_map, mut needs_skip) = (LsnMap::default(), false);
        loop {
            let poll = async {
                if primary.is_closed() {
                    primary = self.tunnel.session().await?;
                }
                if let Some(slot) = sql::publish::lost_slot(&primary, &slots).await? {
                    let why = format!(
                        "the primary dropped slot {slot} or removed WAL that it needs: check \
                         max_slot_wal_keep_size and free space on the primary"
                    );
                    return Err(Fatal(why).into());
                }
                let mut catalog_sync = catalog_sync.lock().await;
                needs_skip = !is_ahead(&catalog_sync.first()?.shadow, &primary).await?;
                let handover = handover(&worker.work_dir.state()).filter(|_| worker.is_verified());
                if handover.is_some() && handover != prepared {
                    catalog_sync.prepare_cutover(worker).await?;
                    prepared = handover;
                } else if Instant::now() >= next_sync {
                    catalog_sync.sync_roles(worker).await?;
                    next_sync = Instant::now() + SYNC_INTERVAL;
                }
                let awaited = catalog_sync
                    .sync_consumer_slots(&mut lsn_map, &self.consumers, &primary)
                    .await?;
                ensure!(
                    awaited.is_none(),
                    "the consumer of slot {} has not yet confirmed the changes it received",
                    awaited.unwrap_or_default()
                );
                anyhow::Ok(primary.position().await?)
            };
            let end = poll.await;
            worker.wait_for_next_poll(shadow).await?;
            ensure!(
                !needs_skip,
                "the primary's transaction IDs are about to overtake the shadow instance's"
            );
            if let Some(error) = shadow.subscription_errors().pop() {
                let major = worker.upgrade.other;
                return Err(Fatal(format!(
                    "PostgreSQL {major} could not apply a change from the primary: {error}"
                ))
                .into());
            }
            match end {
                Ok(end) => {
                    let lag = self.confirmed().bytes_behind(end);
                    worker.report_lag(Some(lag).filter(|lag| *lag > 0), prepared);
                }
                Err(error) if error.is::<Fatal>() => return Err(error),
                // The rollback path cannot be built again, so it waits for an operator's fix.
                Err(error) if is_fatal(&error) && worker.upgrade.former.is_none() => {
                    return Err(error);
                }
                // The primary may be stopping for this cutover.
                Err(_) if worker.work_dir.state().cutover_in_progress().is_some() => {}
                Err(error) => {
                    worker.set_state(ShadowState::Building, format!("waiting: {error:#}"));
                }
            }
        }
    }
}

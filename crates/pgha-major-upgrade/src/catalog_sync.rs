//! Keeps the shadow instance's roles, sequences and slots in sync, and compares its catalogs.

use anyhow::{Context as _, bail};
use futures_util::future::try_join_all;
use pgha_core::Lsn;
use pgha_postgres::session::logical::Database;
use pgha_postgres::{CHECKPOINT_TIMEOUT, Session, SessionOptions};

use crate::consumers::{ConsumerCache, LsnMap};
use crate::shadow::Shadow;
use crate::sql::compare::{Report, SchemaComparison};
use crate::sql::{self, Consumer, RoleNames, Sequences, ServerPair};
use crate::work_dir::QUERY_TIMEOUT;
use crate::worker::{Fatal, Worker};

/// Limits the load and the memory of a comparison of many databases.
const DATABASES_AT_ONCE: usize = 4;

/// Copies what logical replication does not from this member's own PostgreSQL to the shadow
/// instance. That PostgreSQL has the primary's WAL and still answers after the primary has stopped.
/// The sessions stay open so that clients do not wait for new ones during cutover.
pub(crate) struct CatalogSync {
    pairs: Vec<SessionPair>,
    pairing: ServerPair,
    /// The last seen role names of this member and of the shadow instance.
    roles: (RoleNames, RoleNames),
}

/// The sessions with one database on both instances.
pub(crate) struct SessionPair {
    pub(crate) own: Session,
    pub(crate) shadow: Session,
    database: Database,
    schema: SchemaComparison,
    sequences: Sequences,
}

impl CatalogSync {
    pub(crate) async fn open(
        worker: &Worker<'_>,
        (shadow, primary): (&Shadow, &SessionOptions),
        databases: &[Database],
    ) -> anyhow::Result<Self> {
        let (own, shadow) = (
            worker.work_dir.own_session().await?,
            shadow.session().await?,
        );
        let (mut pairs, pairing) = (Vec::new(), worker.work_dir.pairing(worker.upgrade.other));
        let newer = Some(primary).filter(|it| it.major == pairing.newest);
        for database @ Database { name, .. } in databases {
            let shadow = shadow.connect_to_database(name, QUERY_TIMEOUT).await?;
            // The shadow's publication serves the rollback path, and may need other options under
            // this version.
            sql::publish::publish_all(&shadow, &drop).await?;
            pairs.push(SessionPair {
                own: own.connect_to_database(name, QUERY_TIMEOUT).await?,
                sequences: Sequences::list(&shadow).await?,
                shadow,
                database: database.clone(),
                schema: SchemaComparison::new(pairing.dialect).with_newer_source(newer.cloned()),
            });
        }
        Ok(Self {
            pairs,
            pairing,
            roles: Default::default(),
        })
    }

    pub(crate) async fn set_subscriptions_enabled(&self, enabled: bool) -> anyhow::Result<()> {
        try_join_all(
            self.pairs
                .iter()
                .map(|pair| sql::subscribe::set_subscription_enabled(&pair.shadow, enabled)),
        )
        .await?;
        Ok(())
    }

    pub(crate) fn databases(&self) -> Vec<Database> {
        self.pairs
            .iter()
            .map(|pair| pair.database.clone())
            .collect()
    }

    pub(crate) async fn connect_shadow(&self, database: &str) -> anyhow::Result<Session> {
        Ok(self
            .first()?
            .shadow
            .connect_to_database(database, QUERY_TIMEOUT)
            .await?)
    }

    pub(crate) fn first(&self) -> anyhow::Result<&SessionPair> {
        self.pairs.first().context("no database allows connections")
    }

    /// Reopens the sessions that a restart or a recovery conflict has terminated.
    pub(crate) async fn reopen(&mut self, worker: &Worker<'_>) -> anyhow::Result<()> {
        if self.pairs.iter().any(|pair| pair.own.is_closed()) {
            let own = worker.work_dir.own_session().await?;
            let closed = self.pairs.iter_mut().filter(|pair| pair.own.is_closed());
            let reopened = try_join_all(closed.map(|pair| pair.reopen(&own))).await;
            if reopened.is_err() {
                // Report a dropped database as a fatal error rather than as a failed session.
                self.sync_globals(worker, &own).await?;
            }
            reopened?;
        }
        Ok(())
    }

    async fn sync_globals(&self, worker: &Worker<'_>, own: &Session) -> anyhow::Result<Report> {
        let (shadow, pairing) = (&self.first()?.shadow, &self.pairing);
        let (wanted, found) = tokio::try_join!(
            sql::globals::globals(own, pairing),
            sql::globals::globals(shadow, pairing)
        )?;
        if let Some(what) = wanted.structural_change(&found) {
            bail!(Fatal(format!(
                "{what}: this change cannot be replicated to PostgreSQL {}",
                worker.upgrade.other
            )));
        }
        Ok(sql::globals::sync_globals(shadow, (&wanted, found), pairing).await?)
    }

    /// Syncs roles, and reports those that still differ. Fails if the shadow instance lacks
    /// something permanently.
    pub(crate) async fn sync_roles(&mut self, worker: &Worker<'_>) -> anyhow::Result<Report> {
        self.reopen(worker).await?;
        let unsupported = try_join_all(
            self.pairs
                .iter()
                .map(|pair| sql::obstacles::unreplicated_objects(&pair.own)),
        )
        .await?;
        if let Some(what) = unsupported.into_iter().flatten().next() {
            bail!(Fatal(what));
        }
        let own = sql::globals::role_names(&self.first()?.own).await?;
        let shadow = sql::globals::rename_roles(&self.first()?.shadow, &own).await?;
        // A rename changes the names of owners without changing any row in a database's catalogs.
        if own
            .renamed(&self.roles.0)
            .chain(shadow.renamed(&self.roles.1))
            .next()
            .is_some()
        {
            self.pairs.iter_mut().for_each(|pair| pair.schema.reset());
        }
        self.roles = (own, shadow);
        self.sync_globals(worker, &self.first()?.own).await
    }

    /// Syncs roles, and compares the catalogs of the replicated databases.
    pub(crate) async fn compare_catalogs(&mut self, worker: &Worker<'_>) -> anyhow::Result<Report> {
        match self.compare_once(worker).await? {
            report if report.is_equal() => Ok(report),
            // A role may have been renamed meanwhile.
            _ => self.compare_once(worker).await,
        }
    }

    async fn compare_once(&mut self, worker: &Worker<'_>) -> anyhow::Result<Report> {
        let mut report = self.sync_roles(worker).await?;
        for pairs in self.pairs.chunks_mut(DATABASES_AT_ONCE) {
            let each = pairs
                .iter_mut()
                .map(|pair| pair.schema.run(&pair.own, &pair.shadow));
            for (differences, pair) in try_join_all(each).await?.iter().zip(pairs) {
                report.add_schema(&pair.database.name, pair.schema.objects(), differences);
            }
        }
        report.accept(&worker.accepted());
        Ok(report)
    }

    /// Compares `template1` if it is not replicated. A session must not stay in it.
    pub(crate) async fn compare_template(&self, report: &mut Report) -> anyhow::Result<()> {
        let (own, replicated) = (&self.first()?.own, self.databases());
        let mut others = own.databases().await?;
        others.retain(|it| !replicated.contains(it));
        for Database { name, .. } in others {
            let mut schema = SchemaComparison::new(self.pairing.dialect);
            let differences = schema
                .run(
                    &own.connect_to_database(&name, QUERY_TIMEOUT).await?,
                    &self.connect_shadow(&name).await?,
                )
                .await?;
            report.add_schema(&name, schema.objects(), &differences);
        }
        Ok(())
    }

    /// Syncs roles and sequences for a cutover. A difference in the catalogs revokes the verdict.
    pub(crate) async fn sync_for_cutover(&mut self, worker: &Worker<'_>) -> anyhow::Result<Report> {
        let report = self.compare_catalogs(worker).await?;
        if report.is_equal() {
            let each = self
                .pairs
                .iter()
                .map(|pair| pair.sequences.copy_values(&pair.own, &pair.shadow));
            try_join_all(each).await?;
        } else if let Some(request) = worker
            .work_dir
            .state()
            .upgrade
            .clone()
            .and_then(|it| it.comparison)
        {
            report.log();
            worker.set_verdict(request, false, &report.verdict());
        }
        Ok(report)
    }

    /// Advances the users' slots on the shadow instance. Returns a slot whose consumer still needs
    /// changes that the shadow cannot provide.
    pub(crate) async fn sync_consumer_slots(
        &self,
        lsn_map: &mut LsnMap,
        consumers: &ConsumerCache,
        primary: &Session,
    ) -> anyhow::Result<Option<String>> {
        let mut awaited = None;
        for (consumer, to) in lsn_map
            .sample(consumers, primary, &self.first()?.shadow)
            .await?
        {
            match to {
                Some(to) => self.advance_slot(&consumer, to).await?,
                None => awaited = Some(consumer.slot),
            }
        }
        Ok(awaited)
    }

    pub(crate) async fn advance_slot(&self, consumer: &Consumer, to: Lsn) -> anyhow::Result<()> {
        let pair = self
            .pairs
            .iter()
            .find(|pair| pair.shadow.database() == consumer.database());
        Ok(sql::consumers::advance_consumer_slot(
            &pair
                .context("a logical slot belongs to a database that is not replicated")?
                .shadow,
            consumer,
            to,
        )
        .await?)
    }

    /// Does in advance the work that would keep clients waiting during cutover.
    pub(crate) async fn prepare_cutover(&mut self, worker: &Worker<'_>) -> anyhow::Result<()> {
        self.sync_for_cutover(worker).await?;
        // The rollback path has to be complete before the first client writes.
        for pair in self
            .pairs
            .iter()
            .filter(|_| worker.upgrade.former.is_none())
        {
            sql::publish::ensure_publisher_slot(
                &pair.shadow,
                &pair.database,
                worker.upgrade.serves,
            )
            .await?;
        }
        Ok(self.first()?.shadow.checkpoint(CHECKPOINT_TIMEOUT).await?)
    }
}

impl SessionPair {
    async fn reopen(&mut self, own: &Session) -> anyhow::Result<()> {
        self.own = own
            .connect_to_database(&self.database.name, QUERY_TIMEOUT)
            .await?;
        Ok(())
    }
}

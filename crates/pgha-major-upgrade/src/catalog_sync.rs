//! Keeps the shadow instance's roles, sequences and slots in sync, and compares its catalogs.

use anyhow::{Context as _, bail};
use futures_util::future::try_join_all;
use pgha_core::Lsn;
use pgha_postgres::session::logical::Database;
use pgha_postgres::{CHECKPOINT_TIMEOUT, Session, SessionOptions};

use crate::consumers::{Marks, Seen};
use crate::shadow::Twin;
use crate::sql::compare::{Report, SchemaComparison};
use crate::sql::{self, Consumer, Pairing, RoleNames, Sequences};
use crate::work_dir::ANSWER_MAX;
use crate::worker::{Duty, Lasting};

/// Limits the load and the memory of a comparison of many databases.
const DATABASES_AT_ONCE: usize = 4;

/// Copies what logical replication does not from this member's own PostgreSQL to the shadow
/// instance. That PostgreSQL has the primary's WAL and still answers after the primary has stopped.
/// The sessions stay open so that clients do not wait for new ones during cutover.
pub(crate) struct Carrier {
    pairs: Vec<Pair>,
    pairing: Pairing,
    /// The last seen role names of this member and of the shadow instance.
    roles: (RoleNames, RoleNames),
}

/// The sessions with one database on both instances.
pub(crate) struct Pair {
    pub(crate) own: Session,
    pub(crate) twin: Session,
    database: Database,
    schema: SchemaComparison,
    sequences: Sequences,
}

impl Carrier {
    pub(crate) async fn open(
        duty: &Duty<'_>,
        (twin, primary): (&Twin, &SessionOptions),
        databases: &[Database],
    ) -> anyhow::Result<Self> {
        let (own, twin) = (duty.site.own_session().await?, twin.session().await?);
        let (mut pairs, pairing) = (Vec::new(), duty.site.pairing(duty.upgrade.other));
        let newer = Some(primary).filter(|it| it.major == pairing.newest);
        for database @ Database { name, .. } in databases {
            let twin = twin.visit(name, ANSWER_MAX).await?;
            // The shadow's publication serves the rollback path, and may need other options under
            // this version.
            sql::publish::publish_all(&twin, &drop).await?;
            pairs.push(Pair {
                own: own.visit(name, ANSWER_MAX).await?,
                sequences: Sequences::of(&twin).await?,
                twin,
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

    pub(crate) async fn take_changes(&self, takes: bool) -> anyhow::Result<()> {
        try_join_all(
            self.pairs
                .iter()
                .map(|pair| sql::subscribe::take_changes(&pair.twin, takes)),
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

    pub(crate) async fn visit_twin(&self, database: &str) -> anyhow::Result<Session> {
        Ok(self.first()?.twin.visit(database, ANSWER_MAX).await?)
    }

    pub(crate) fn first(&self) -> anyhow::Result<&Pair> {
        self.pairs.first().context("no database admits sessions")
    }

    /// Reopens the sessions that a restart or a recovery conflict has terminated.
    pub(crate) async fn reopen(&mut self, duty: &Duty<'_>) -> anyhow::Result<()> {
        if self.pairs.iter().any(|pair| pair.own.is_closed()) {
            let own = duty.site.own_session().await?;
            let closed = self.pairs.iter_mut().filter(|pair| pair.own.is_closed());
            let reopened = try_join_all(closed.map(|pair| pair.reopen(&own))).await;
            if reopened.is_err() {
                // Report a dropped database as a fatal error rather than as a failed session.
                self.carry_globals(duty, &own).await?;
            }
            reopened?;
        }
        Ok(())
    }

    async fn carry_globals(&self, duty: &Duty<'_>, own: &Session) -> anyhow::Result<Report> {
        let (twin, pairing) = (&self.first()?.twin, &self.pairing);
        let (wanted, found) = tokio::try_join!(
            sql::globals::globals(own, pairing),
            sql::globals::globals(twin, pairing)
        )?;
        if let Some(what) = wanted.structural_change(&found) {
            bail!(Lasting(format!(
                "{what}: PostgreSQL {} cannot follow that",
                duty.upgrade.other
            )));
        }
        Ok(sql::globals::sync_globals(twin, (&wanted, found), pairing).await?)
    }

    /// Syncs roles, and reports those that still differ. Fails if the shadow instance lacks
    /// something permanently.
    pub(crate) async fn carry_shared(&mut self, duty: &Duty<'_>) -> anyhow::Result<Report> {
        self.reopen(duty).await?;
        let uncarried = try_join_all(
            self.pairs
                .iter()
                .map(|pair| sql::obstacles::uncarried(&pair.own)),
        )
        .await?;
        if let Some(what) = uncarried.into_iter().flatten().next() {
            bail!(Lasting(what));
        }
        let own = sql::globals::role_names(&self.first()?.own).await?;
        let twin = sql::globals::rename_roles(&self.first()?.twin, &own).await?;
        // A rename changes the names of owners without changing any row in a database's catalogs.
        if own
            .renamed(&self.roles.0)
            .chain(twin.renamed(&self.roles.1))
            .next()
            .is_some()
        {
            self.pairs.iter_mut().for_each(|pair| pair.schema.reset());
        }
        self.roles = (own, twin);
        self.carry_globals(duty, &self.first()?.own).await
    }

    /// Syncs roles, and compares the catalogs of the replicated databases.
    pub(crate) async fn compare_catalogs(&mut self, duty: &Duty<'_>) -> anyhow::Result<Report> {
        match self.compare_once(duty).await? {
            report if report.is_equal() => Ok(report),
            // A role may have been renamed meanwhile.
            _ => self.compare_once(duty).await,
        }
    }

    async fn compare_once(&mut self, duty: &Duty<'_>) -> anyhow::Result<Report> {
        let mut report = self.carry_shared(duty).await?;
        for pairs in self.pairs.chunks_mut(DATABASES_AT_ONCE) {
            let each = pairs
                .iter_mut()
                .map(|pair| pair.schema.run(&pair.own, &pair.twin));
            for (differences, pair) in try_join_all(each).await?.iter().zip(pairs) {
                report.add_schema(&pair.database.name, pair.schema.objects(), differences);
            }
        }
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
                    &own.visit(&name, ANSWER_MAX).await?,
                    &self.visit_twin(&name).await?,
                )
                .await?;
            report.add_schema(&name, schema.objects(), &differences);
        }
        Ok(())
    }

    /// Syncs roles and sequences for a cutover. A difference in the catalogs revokes the verdict.
    pub(crate) async fn carry_all(&mut self, duty: &Duty<'_>) -> anyhow::Result<Report> {
        let report = self.compare_catalogs(duty).await?;
        if report.is_equal() {
            let each = self
                .pairs
                .iter()
                .map(|pair| pair.sequences.carry(&pair.own, &pair.twin));
            try_join_all(each).await?;
        } else if let Some(request) = duty.site.state().upgrade.and_then(|it| it.comparison) {
            duty.set_verdict(request, false, &report.summary());
        }
        Ok(report)
    }

    /// Advances the users' slots on the shadow instance. Returns a slot whose consumer still needs
    /// changes that the shadow cannot provide.
    pub(crate) async fn carry_consumers(
        &self,
        marks: &mut Marks,
        seen: &Seen,
        primary: &Session,
    ) -> anyhow::Result<Option<String>> {
        let mut awaited = None;
        for (consumer, to) in marks.note(seen, primary, &self.first()?.twin).await? {
            match to {
                Some(to) => self.move_slot(&consumer, to).await?,
                None => awaited = Some(consumer.slot),
            }
        }
        Ok(awaited)
    }

    pub(crate) async fn move_slot(&self, consumer: &Consumer, to: Lsn) -> anyhow::Result<()> {
        let pair = self
            .pairs
            .iter()
            .find(|pair| pair.twin.database() == consumer.database());
        Ok(sql::consumers::move_slot(
            &pair
                .context("a slot is in a database that is not replicated")?
                .twin,
            consumer,
            to,
        )
        .await?)
    }

    /// Does in advance the work that would keep clients waiting during cutover.
    pub(crate) async fn prepare(&mut self, duty: &Duty<'_>) -> anyhow::Result<()> {
        self.carry_all(duty).await?;
        // The rollback path has to be complete before the first client writes.
        for pair in self.pairs.iter().filter(|_| duty.upgrade.former.is_none()) {
            sql::publish::make_feed(&pair.twin, &pair.database, duty.upgrade.serves).await?;
        }
        Ok(self.first()?.twin.checkpoint(CHECKPOINT_TIMEOUT).await?)
    }
}

impl Pair {
    async fn reopen(&mut self, own: &Session) -> anyhow::Result<()> {
        self.own = own.visit(&self.database.name, ANSWER_MAX).await?;
        Ok(())
    }
}

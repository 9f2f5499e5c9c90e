//! The steps of a move: check, begin, follow, finish and cancel.

use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use pgha_core::text::human_bytes;
use pgha_core::upgrade::RowCheck;
use pgha_postgres::session::logical::compare::Report;
use pgha_postgres::session::logical::{
    Database, Pairing, STATISTICS_DELAY, Sequences, sender_options,
};
use pgha_postgres::{Dsn, Session};
use tokio::time::{Instant, sleep};

use super::verify::{self, Verifier};
use super::workers::{Health, WorkerMonitor};
use super::{ANSWER_MAX, Outcome, Step, schema};

const LOOK: Duration = Duration::from_millis(50);
/// Between two lines of progress.
const TELL: Duration = Duration::from_secs(2);
/// With its writes stopped, the source waits no longer for the target.
const LAST_CHANGES_MAX: Duration = Duration::from_secs(60);
/// The first version with logical replication of `TRUNCATE` and with all that pgha asks it.
const SOURCE_MIN: u32 = 11;

fn say(text: String) {
    eprintln!("pgha: {}", text.replace(char::is_control, " "));
}

/// For what is said again and again while something lasts.
fn say_at_times(text: String) {
    static LAST: Mutex<Option<Instant>> = Mutex::new(None);
    let mut last = LAST
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner);
    if last.is_none_or(|at| at.elapsed() > TELL) {
        *last = Some(Instant::now());
        say(text);
    }
}

pub(super) struct Move {
    from: Dsn,
    to: Dsn,
    source: Session,
    database: Database,
    /// In any database of the target.
    server: Session,
    pairing: Pairing,
}

impl Move {
    pub(super) async fn open(from: Dsn, to: Dsn, replication: &str) -> anyhow::Result<Self> {
        let source = from
            .session(ANSWER_MAX)
            .await
            .with_context(|| format!("the source {from} does not let pgha in"))?;
        let major = source.version().major;
        ensure!(
            major >= SOURCE_MIN,
            "the source runs PostgreSQL {major}, and a move needs {SOURCE_MIN} or later: use pg_dump"
        );
        let server = to
            .session(ANSWER_MAX)
            .await
            .with_context(|| format!("the target {to} does not let pgha in"))?;
        let database = source
            .databases()
            .await?
            .into_iter()
            .next()
            .context("the source names no database")?;
        Ok(Self {
            pairing: Pairing::of_move(&source, &server, replication).await?,
            to: to.in_database(&database.name),
            from,
            source,
            database,
            server,
        })
    }

    /// A session in the database on the target, if it is there.
    async fn target(&self) -> anyhow::Result<Option<Session>> {
        let is_there = self
            .server
            .databases()
            .await?
            .iter()
            .any(|it| it.name == self.database.name);
        Ok(if is_there {
            Some(self.to.session(ANSWER_MAX).await?)
        } else {
            None
        })
    }

    pub(super) async fn take(&self, step: &Step, dry_run: bool) -> anyhow::Result<Outcome> {
        let name = &self.database.name;
        let target = self.target().await?;
        let is_whole = match &target {
            Some(target) => target.has_all_it_confirmed().await?,
            None => None,
        };
        match (target, is_whole) {
            (target, _) if step.cancel => {
                if let Some(target) = target {
                    target.cancel_subscription(&self.source).await?;
                }
                if self.source.has_stopped_writes().await? {
                    self.source.stop_writes(false).await?;
                }
                self.source
                    .remove_feed(&self.database, &say_at_times)
                    .await?;
                Ok(Outcome::new(
                    "cancelled",
                    format!("the source is as it was; drop what the target has of database {name}"),
                ))
            }
            (_, Some(false)) => bail!(
                "the target has changed its primary, and may lack rows: --cancel, drop database {name} there, and begin again"
            ),
            (Some(target), Some(true)) if step.finish => self.finish(&target, step).await,
            (Some(target), Some(true)) => self.follow(&target).await,
            _ if step.finish => {
                bail!("database {name} does not move: run the command without --finish first")
            }
            (target, _) => {
                self.check(target.as_ref(), step).await?;
                let passwords = self.source.doubtful_passwords().await?;
                passwords
                    .into_iter()
                    .chain(self.source.warnings_here().await?)
                    .chain(self.source.losses_here().await?)
                    .for_each(say);
                if dry_run {
                    return Ok(Outcome::new(
                        "possible",
                        format!("database {name} can move"),
                    ));
                }
                match self.begin().await {
                    Ok(target) => self.follow(&target).await,
                    Err(error) => {
                        self.source
                            .remove_feed(&self.database, &say_at_times)
                            .await?;
                        Err(error.context("the source is as it was"))
                    }
                }
            }
        }
    }

    /// Names the columns with transaction IDs, unless the target's IDs are at least `margin` ahead. pgha cannot raise them there.
    async fn lower_transaction_ids(&self, margin: u64) -> anyhow::Result<Option<String>> {
        let (source, target) = (
            self.source.next_transaction_id().await?,
            self.server.next_transaction_id().await?,
        );
        let columns = self
            .source
            .transaction_id_columns()
            .await?
            .filter(|_| target < source + margin);
        Ok(columns.map(|columns| {
            format!("{columns}, and may go back: the source is at {source}, the target at {target}")
        }))
    }

    async fn check(&self, target: Option<&Session>, step: &Step) -> anyhow::Result<()> {
        let mut obstacles = self.source.obstacles_here(true).await?;
        obstacles.extend(self.source.move_obstacles(&self.server).await?);
        obstacles.extend(
            self.source
                .keyless_without_statistics(Instant::now() + STATISTICS_DELAY)
                .await?,
        );
        if let Some(text) = self
            .lower_transaction_ids(1 << 30)
            .await?
            .filter(|_| !step.allow_lower_xids)
        {
            obstacles.push(format!("{text}. Give --allow-lower-xids if the application tolerates that, or raise the target's epoch first"));
        }
        let (level, _) = self.source.level_and_slots().await?;
        if level != "logical" {
            obstacles.push(format!("the source has wal_level = {level}: set it to logical, or rds.logical_replication to 1, and restart it"));
        }
        if let Some(target) = target
            && target.has_tables().await?
        {
            obstacles.push(format!(
                "database {} of the target has tables: drop it there",
                self.database.name
            ));
        }
        ensure!(
            obstacles.is_empty(),
            "nothing was changed: {}",
            obstacles.join("; ")
        );
        schema::programs(self.source.version().major).map(drop)
    }

    async fn begin(&self) -> anyhow::Result<Session> {
        let (source, database) = (&self.source, &self.database);
        say(format!(
            "the source refuses changes of the schema of {} from now on",
            database.name
        ));
        // An earlier try may have been interrupted.
        source.remove_feed(database, &say_at_times).await?;
        source.guard_schema(self.pairing.dialect).await?;
        source.freeze_schemas(database, &say_at_times).await?;
        let (baseline, refused) = source.copy_globals(&self.server, &self.pairing).await?;
        for difference in refused {
            say(format!("warning: {difference}"));
        }
        say("the schema is copied".to_owned());
        let target = self.to.session(ANSWER_MAX).await?;
        schema::copy((source, &self.from), (&target, &self.to)).await?;
        let baseline = verify::copied_schema((source, &target), &self.pairing, baseline).await;
        let baseline = baseline.with_context(|| {
            format!(
                "drop database {} on the target before the next attempt",
                database.name
            )
        })?;
        source.store_baseline(&baseline).await?;
        target.empty_tables().await?;
        source.publish_all(&say_at_times).await?;
        source.make_feed(database, 0).await?;
        source
            .drop_slots_that(|name| name == database.first_slot())
            .await?;
        let conninfo = self
            .from
            .conninfo()?
            .with("options", &sender_options(source.version().major, false))?
            .with("password", &self.from.password().unwrap_or_default())?;
        target
            .subscribe_and_copy(&conninfo, &database.slot_of_move())
            .await?;
        Ok(target)
    }

    /// Waits until the target has all rows up to `end`.
    async fn catch_up(&self, target: &Session, end: pgha_core::Lsn) -> anyhow::Result<()> {
        let (began, mut monitor) = (Instant::now(), WorkerMonitor::default());
        loop {
            let workers = target.workers().await?;
            let (waiting, tables) = (workers.waiting, workers.tables);
            let health = monitor.observe(&workers, began.elapsed());
            if health != Health::Working {
                let unknown = (health == Health::Failing).then(|| {
                    "its workers keep failing, and this role cannot read why in its log".to_owned()
                });
                if let Some(why) = target.worker_error(&self.source).await?.or(unknown) {
                    bail!(
                        "the target cannot apply the rows: {why}; fix that and run this again, or give --cancel"
                    );
                }
            }
            let left = self
                .source
                .unconfirmed(&self.database.slot_of_move(), end)
                .await?;
            match (waiting, left.context("the source has lost its slot, as in a failover: --cancel, drop the database on the target, and begin again")?) {
                (0, 0) => return Ok(()),
                (0, left) => say_at_times(format!("{} of WAL are left", human_bytes(left))),
                _ => say_at_times(format!("{} of {tables} tables are copied", tables - waiting)),
            }
            sleep(LOOK).await;
        }
    }

    async fn follow(&self, target: &Session) -> anyhow::Result<Outcome> {
        self.catch_up(target, pgha_core::Lsn::ZERO).await?;
        say("the target gathers statistics for the planner".to_owned());
        target.analyze().await?;
        self.catch_up(target, self.source.position().await?).await?;
        let name = &self.database.name;
        Ok(Outcome::new(
            "following",
            format!(
                "database {name} is copied, and follows the source. Stop its applications, run the same command with --finish, and start them on the target"
            ),
        ))
    }

    async fn finish(&self, target: &Session, step: &Step) -> anyhow::Result<Outcome> {
        let (source, name) = (&self.source, &self.database.name);
        self.catch_up(target, source.position().await?).await?;
        let verifier = Verifier::open((source, target), &self.pairing, &say).await?;
        let mut report = verifier.compare_catalogs().await?;
        if report.is_equal() {
            let carried = self.cut_over(target, &verifier, step.row_check()).await;
            if !carried.as_ref().is_ok_and(Report::is_equal) {
                source.stop_writes(false).await?;
            }
            report = carried.context("the source takes writes again")?;
        }
        let summary = report.summary();
        let outcome = if report.is_equal() {
            source.remove_feed(&self.database, &say_at_times).await?;
            self.lower_transaction_ids(0)
                .await?
                .into_iter()
                .for_each(say);
            say(format!("the comparison found {summary}"));
            let text = "start its applications on the target. The source keeps it, with default_transaction_read_only = on";
            Outcome::new("moved", format!("database {name} has moved: {text}"))
        } else {
            let text = "The source takes writes, and the target still follows: fix the target and run this again, or give --cancel";
            Outcome::new(
                "failed",
                format!("the target differs from the source: {summary}. {text}"),
            )
        };
        Ok(Outcome {
            comparison: Some(report),
            ..outcome
        })
    }

    /// Stops the source's writes, and ends the subscription if both sides are equal then.
    async fn cut_over(
        &self,
        target: &Session,
        verifier: &Verifier<'_>,
        rows: RowCheck,
    ) -> anyhow::Result<Report> {
        let source = &self.source;
        source.stop_writes(true).await?;
        self.drain(target).await?;
        let mut report = verifier.compare_catalogs().await?;
        if report.is_equal() {
            verifier
                .compare_rows(rows, &mut report, &say_at_times)
                .await?;
        }
        if report.is_equal() {
            // A session can override the read-only default, and the comparison may have taken long.
            self.drain(target).await?;
            Sequences::of(target).await?.carry(source, target).await?;
            target.refresh_views(source).await?;
            ensure!(
                target.has_all_it_confirmed().await? == Some(true),
                "the target has changed its primary"
            );
            target.unsubscribe().await?;
        }
        Ok(report)
    }

    async fn drain(&self, target: &Session) -> anyhow::Result<()> {
        let source = &self.source;
        if let Some(what) = source.uncarried().await?.or(source.prepared().await?) {
            bail!("{what}");
        }
        let last = tokio::time::timeout(
            LAST_CHANGES_MAX,
            self.catch_up(target, source.last_commit().await?),
        );
        last.await
            .context("the target does not get the last changes")?
    }
}

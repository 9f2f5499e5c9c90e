//! Compares the subscriber's shadow instance with the primary: before a cutover, on request, and
//! while it is the rollback path.

use std::time::Duration;

use pgha_core::major_upgrade::{ComparisonRequest, RowCheck};
use pgha_core::report::Finding;
use pgha_node::rpc::progress::ProgressFn;
use pgha_proto::v1;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep};

use crate::catalog_sync::CatalogSync;
use crate::replies::{COMPARISONS, UpgradeReplies, comparison, send_progress, send_result};
use crate::sql;
use crate::sql::compare::{Report, RowComparison};
use crate::transactions::wait_for_transactions;
use crate::tunnel::Tunnel;
use crate::work_dir::QUERY_TIMEOUT;
use crate::worker::{Worker, is_fatal};

/// The name of the problem while a rollback would be refused.
pub(crate) const ROLLBACK_BLOCKED: &str = "rollback path";
/// How often the catalogs of the rollback path are compared.
const MONITOR_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Locks and restarts may interrupt a comparison this often.
const RETRIES_MAX: u32 = 200;

pub(crate) struct Verifier<'a> {
    pub(crate) worker: &'a Worker<'a>,
    /// The tunnel to the primary.
    pub(crate) tunnel: &'a Tunnel,
    pub(crate) catalog_sync: &'a Mutex<CatalogSync>,
}

impl Verifier<'_> {
    /// Runs one comparison at a time, for as long as the shadow follows.
    pub(crate) async fn serve(&self) -> ! {
        let (worker, (sender, mut commands)) = (self.worker, mpsc::channel(1));
        COMPARISONS.send_replace(Some(sender));
        loop {
            worker.set_activity(None);
            tokio::select! {
                request = self.due_request() => tokio::select! {
                    () = self.compare_for_cutover(request) => {}
                    () = worker.wait_for(|state| (worker.open_request(state) != Some(request)).then_some(())) => {}
                },
                Some((rows, replies)) = commands.recv() => tokio::select! {
                    () = self.compare_on_demand(rows, &replies) => {}
                    () = replies.closed() => {}
                    // A rollback does not wait for this.
                    _ = self.due_request() => send_result(&replies, Err(anyhow::anyhow!("interrupted because the comparison for the cutover has started"))).await,
                },
                () = sleep(MONITOR_INTERVAL), if worker.upgrade.former.is_some() => self.monitor().await,
            }
        }
    }

    /// Waits for a request, and until only the comparison is missing for the cutover: later changes
    /// of rows are not compared.
    async fn due_request(&self) -> ComparisonRequest {
        let worker = self.worker;
        loop {
            let request = worker.wait_for(|state| worker.open_request(state)).await;
            if request.rows == RowCheck::SKIP
                || worker.state().is_caught_up() && !worker.has_unfinished_standby()
            {
                return request;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn compare_for_cutover(&self, request: ComparisonRequest) {
        let (began, progress) = (Instant::now(), |text| self.worker.set_activity(Some(text)));
        let (equal, text) = match self.compare(request.rows, &progress).await {
            Ok(report) => {
                report.log();
                (report.is_equal(), report.verdict())
            }
            Err(error) => (false, format!("the comparison failed: {error:#}")),
        };
        tracing::info!(
            equal,
            text,
            "compared both versions in {:.1} s",
            began.elapsed().as_secs_f32()
        );
        self.worker.set_verdict(request, equal, &text);
    }

    async fn compare_on_demand(&self, rows: RowCheck, replies: &UpgradeReplies) {
        let began = Instant::now();
        let report = self
            .compare(rows, &|text| send_progress(replies, text))
            .await;
        let reply = report.map(|report| v1::ExamineVersionReply {
            comparison: Some(comparison(report, began.elapsed())),
            ..Default::default()
        });
        send_result(replies, reply).await;
    }

    /// Reports a change that got past the schema guard, before an operator needs the rollback.
    async fn monitor(&self) {
        let why = match self
            .catalog_sync
            .lock()
            .await
            .compare_catalogs(self.worker)
            .await
        {
            Ok(report) => (!report.is_equal()).then(|| report.summary()),
            Err(error) if is_fatal(&error) => Some(format!("{error:#}")),
            Err(_) => return,
        };
        let problem = why.map(|why| Finding {
            text: format!(
                "a rollback to PostgreSQL {} would be refused: {why}",
                self.worker.upgrade.other
            ),
            hint:
                "undo that change, roll back with --accept-difference, or make the upgrade permanent with \
                 `pgha-ctl upgrade postgres accept`"
                    .to_owned(),
        });
        self.worker
            .work_dir
            .node
            .findings
            .set(ROLLBACK_BLOCKED, problem);
    }

    /// Compares the catalogs and, if those are equal, the rows.
    pub(crate) async fn compare(
        &self,
        rows: RowCheck,
        progress: &ProgressFn<'_>,
    ) -> anyhow::Result<Report> {
        let mut retries = Retries { count: 0, progress };
        progress("comparing the catalogs".to_owned());
        let mut report = loop {
            match self.compare_catalogs().await {
                Ok(report) => break report,
                Err(error) => retries.wait(error).await?,
            }
        };
        if rows == RowCheck::SKIP || !report.is_equal() {
            report.skip_rows();
            return Ok(report);
        }
        let databases = self.catalog_sync.lock().await.databases();
        for database in databases {
            let (slot, mut tables) = (database.slot_for(self.worker.upgrade.other), None);
            while let Err(error) = self
                .compare_rows(
                    (&database.name, &slot),
                    (rows, &mut tables),
                    &mut report,
                    progress,
                )
                .await
            {
                retries.wait(error).await?;
            }
        }
        Ok(report)
    }

    async fn compare_catalogs(&self) -> anyhow::Result<Report> {
        let (end, own) = (
            self.tunnel.session().await?.position().await?,
            self.worker.work_dir.own_session().await?,
        );
        while own.position().await? < end {
            sleep(POLL_INTERVAL).await;
        }
        let mut catalog_sync = self.catalog_sync.lock().await;
        let mut report = catalog_sync.compare_catalogs(self.worker).await?;
        catalog_sync.compare_template(&mut report).await?;
        report.accept(&self.worker.accepted());
        Ok(report)
    }

    /// Compares the rows of one database. `tables` keeps the progress for the next attempt.
    async fn compare_rows(
        &self,
        (database, slot): (&str, &str),
        (rows, tables): (RowCheck, &mut Option<RowComparison>),
        report: &mut Report,
        progress: &ProgressFn<'_>,
    ) -> anyhow::Result<()> {
        let primary = self.tunnel.session().await?;
        sql::snapshot::abandon_snapshots(&primary).await?;
        let source = primary.connect_to_database(database, QUERY_TIMEOUT).await?;
        let shadow = self
            .catalog_sync
            .lock()
            .await
            .connect_shadow(database)
            .await?;
        let tables = match tables {
            Some(tables) => tables,
            None => tables.insert(RowComparison::plan(&source, &shadow, rows, report).await?),
        };
        while !tables.is_done() {
            // The subscriber stops first, so that it cannot pass the position of the snapshot.
            let hold = self.tunnel.streams.hold(slot);
            let snapshot = sql::snapshot::open_snapshot_at_position(&source);
            let waited =
                wait_for_transactions(&primary, rows.transaction_wait(), progress, snapshot).await;
            if waited.is_err() {
                sql::snapshot::abandon_snapshots(&primary).await?;
            }
            let position = waited?;
            hold.forward_commits_before(position);
            while self.tunnel.streams.confirmed(&[slot.to_owned()]) < position {
                progress(format!(
                    "comparing rows: database {database}: waiting for the subscriber"
                ));
                sleep(POLL_INTERVAL / 5).await;
            }
            sql::compare::rows::open_snapshot(&shadow, None).await?;
            drop(hold);
            tables.advance((&source, &shadow), report, progress).await?;
        }
        Ok(())
    }
}

struct Retries<'a> {
    count: u32,
    progress: &'a ProgressFn<'a>,
}

impl Retries<'_> {
    /// Waits for the next attempt, or returns the error.
    async fn wait(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        self.count += 1;
        if is_fatal(&error) || self.count > RETRIES_MAX {
            return Err(error);
        }
        (self.progress)(format!("retrying the comparison: {error:#}"));
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}

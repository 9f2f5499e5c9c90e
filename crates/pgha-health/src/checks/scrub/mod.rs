//! Scrubs this member's data pages for corruption: continuously at a low rate, and immediately on
//! request or suspicion. The core decides how to respond to a corrupt page.

mod inventory;
mod policy;
mod report;
mod scan;
mod state;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use pgha_core::integrity::{Corruption, Integrity};
use pgha_core::report::{BackupSummary, MemberReport, Role};
use pgha_core::text::human_bytes;
use pgha_data::FileError;
use pgha_data::pages::{PageFormat, RelationFile};
use pgha_node::postgres::{LocalPostgres, STATEMENT_TIMEOUT};
use pgha_postgres::SessionError;
use pgha_runtime::tick;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::settings;
use crate::HealthMonitor;
use crate::state::ScrubUpdate;
use inventory::Inventory;
use policy::{Evidence, RETRY_MAX, ScrubResult};
use scan::{FileResult, Scrub};
use state::ScrubState;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// A member that has just started needs its IO for other reads.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(60);
/// Bounds how much of the background scrub a restart repeats.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
const QUEUED_REQUESTS_MAX: usize = 8;

type Listener = mpsc::Sender<ScrubUpdate>;

/// Starts the scrubber, which runs until the process exits.
pub(super) fn start(monitor: &Arc<HealthMonitor>, server: &Arc<LocalPostgres>) {
    let (sender, requests) = mpsc::channel(QUEUED_REQUESTS_MAX);
    let _ = monitor.checks.scrub_requests.set(sender);
    let mut pages = Scrubber {
        monitor: Arc::clone(monitor),
        server: Arc::clone(server),
        state: ScrubState::read(&monitor.node.config.data_dir),
        saved: Instant::now(),
        integrity: Integrity::default(),
        inventory: Inventory::default(),
        format: None,
        background_scrub: None,
        background_from: Instant::now() + FIRST_SCRUB_DELAY,
        backoff_until: Instant::now(),
    };
    // Publish before the member can take part in an election.
    pages.publish();
    monitor.node.supervise("scrub", pages.run(requests));
}

struct Scrubber {
    monitor: Arc<HealthMonitor>,
    server: Arc<LocalPostgres>,
    state: ScrubState,
    saved: Instant,
    integrity: Integrity,
    inventory: Inventory,
    format: Option<PageFormat>,
    /// The background scrub in progress.
    background_scrub: Option<Scrub>,
    background_from: Instant,
    backoff_until: Instant,
}

impl Scrubber {
    async fn run(mut self, mut requests: mpsc::Receiver<Listener>) {
        loop {
            self.find_missing().await;
            let pause = if self.background_scrub.is_some() {
                Duration::ZERO
            } else {
                tick::until_next(POLL_INTERVAL)
            };
            if let Ok(Some(listener)) = timeout(pause, requests.recv()).await {
                let result = self.scrub_all(Some(&listener)).await;
                if let Err(error) = &result {
                    self.record_failure(error);
                }
                let outcome = match (result, self.state.describe()) {
                    (Ok(text), None) => ScrubUpdate::Clean(text),
                    (_, Some(text)) => ScrubUpdate::Failed(format!("has {text}")),
                    (Err(error), None) => {
                        ScrubUpdate::Failed(format!("could not verify all pages: {error:#}"))
                    }
                };
                let _ = listener.send(outcome).await;
            } else if !self.monitor.node.is_serving() {
                // The files may have been replaced by the time PostgreSQL is back.
                (self.background_scrub, self.format) = (None, None);
            } else {
                let began = Instant::now();
                if let Err(error) = self.poll().await {
                    self.background_scrub = None;
                    self.backoff_until =
                        Instant::now() + policy::backoff(began.elapsed()).min(RETRY_MAX);
                    self.record_failure(&error);
                }
            }
        }
    }

    fn record_failure(&mut self, error: &anyhow::Error) {
        tracing::info!(error = format!("{error:#}"), "could not scrub data pages");
        if error.is::<FileError>() {
            self.state.skipped = Some(error.to_string());
            self.publish();
        } else if error.is::<SessionError>() {
            // The scan needs a session too, and warns if that keeps failing.
            self.inventory.make_due();
        }
    }

    /// Searches for missing files if that is due. Also runs on a replica without a primary, which
    /// may be elected next.
    async fn find_missing(&mut self) {
        let mut missing = None;
        if self.has_role() {
            missing = self.inventory.poll(&self.server, &self.state.missing).await;
        }
        if !self.has_role() {
            // A re-clone may be replacing the files.
            return self.inventory.make_due();
        }
        let was_corrupt = self.state.corruption.is_some();
        match missing.map(|missing| self.state.set_missing(missing)) {
            Some(true) => self.announce(was_corrupt).await,
            Some(false) => self.publish(),
            None => {}
        }
    }

    fn has_role(&self) -> bool {
        let joined = self.monitor.node.joined();
        joined.is_some_and(|joined| joined.published.borrow().why.role != Role::None)
    }

    /// The page format, cached as soon as PostgreSQL serves. With a corrupt catalog it may refuse
    /// sessions later.
    async fn format(&mut self) -> anyhow::Result<PageFormat> {
        if let Some(format) = self.format {
            return Ok(format);
        }
        let session = scan::connect(&self.server).await?;
        Ok(*self
            .format
            .insert(session.page_format(STATEMENT_TIMEOUT).await?))
    }

    async fn poll(&mut self) -> anyhow::Result<()> {
        self.format().await?;
        self.recheck_corruption().await?;
        if Instant::now() < self.backoff_until {
            self.background_scrub = None;
            return Ok(());
        }
        let counted = self.monitor.checks.checksum_failures.load(Relaxed);
        let backup = self.backups().and_then(|kept| kept.corrupt);
        // PostgreSQL's counter restarts at zero after a crash or a re-clone.
        self.state.checksum_failures = self.state.checksum_failures.min(counted);
        let has_counted = counted > self.state.checksum_failures;
        let evidence = Evidence {
            checksum_failures: counted,
            corrupt_backup: backup.clone(),
            elsewhere: self.peer_corruption(),
        };
        if !evidence.needs_full_scrub(&self.state, &self.integrity.clean_after) {
            return self.continue_background_scrub().await;
        }
        let began = Instant::now();
        self.scrub_all(None).await?;
        (self.state.checksum_failures, self.state.corrupt_backup) = (counted, backup);
        self.save();
        if has_counted && self.state.corruption.is_none() {
            self.backoff_until = Instant::now() + policy::backoff(began.elapsed());
        }
        Ok(())
    }

    /// Checks whether known corruption is still there. Operators drop or rebuild relations, and
    /// pgha re-clones.
    async fn recheck_corruption(&mut self) -> anyhow::Result<()> {
        if self.state.corruption.is_none() {
            return Ok(());
        }
        let format = self.format().await?;
        let mut changed = BTreeSet::new();
        for (path, corruption) in &self.state.files {
            let file = RelationFile::parse(path).context("not a relation file")?;
            let checked = scan::check(&self.server, &file, format, (corruption.first, 1)).await;
            changed.extend(
                checked
                    .is_ok_and(|it| it.corrupt.is_empty())
                    .then(|| path.clone()),
            );
        }
        if !changed.is_empty() {
            let mut scrub = Scrub::new(&self.server, format, |path| changed.contains(path)).await?;
            while let Some(file_result) = scrub.step().await {
                changed.remove(&file_result.path);
                self.record_result(file_result).await?;
            }
        }
        for path in changed {
            let gone = FileResult {
                path,
                corruption: None,
                is_complete: true,
            };
            self.record_result(gone).await?;
        }
        // Clients that hit known corrupt pages must not trigger another scrub.
        self.state.checksum_failures = self.monitor.checks.checksum_failures.load(Relaxed);
        self.publish();
        Ok(())
    }

    /// Scrubs all pages now, using 50% of the disk's time.
    async fn scrub_all(&mut self, listener: Option<&Listener>) -> anyhow::Result<String> {
        let (peer_corruption, began) = (self.peer_corruption(), Instant::now());
        self.inventory.make_due();
        self.find_missing().await;
        self.recheck_corruption().await?;
        let format = self.format().await?;
        let mut scrub = Scrub::new(&self.server, format, |_| true).await?;
        scrub.prioritize_from_log().await;
        let (mut last_progress, mut owed) = (began, Duration::ZERO);
        loop {
            if listener.is_some_and(Listener::is_closed) {
                return Ok("canceled the scrub".to_owned());
            }
            let step = Instant::now();
            let Some(file_result) = scrub.step().await else {
                break;
            };
            self.record_result(file_result).await?;
            owed += step.elapsed().min(POLL_INTERVAL);
            self.find_missing().await;
            // Accumulate the sleeps, because a small file is read faster than the timer's
            // resolution.
            if owed >= Duration::from_millis(10) {
                sleep(std::mem::take(&mut owed)).await;
            }
            if let Some(listener) =
                listener.filter(|_| last_progress.elapsed() >= PROGRESS_INTERVAL)
            {
                last_progress = Instant::now();
                let (read, total) = (
                    human_bytes(scrub.read_bytes),
                    human_bytes(scrub.total_bytes),
                );
                let _ =
                    listener.try_send(ScrubUpdate::Progress(format!("has read {read} of {total}")));
            }
        }
        if self.inventory.failure.is_some() {
            self.inventory.make_due();
            self.find_missing().await;
        }
        self.state.skipped = scrub.skipped;
        let unknown = self
            .state
            .skipped
            .clone()
            .or_else(|| self.inventory.failure.clone());
        let result = ScrubResult {
            reported_before: peer_corruption,
            is_corrupt: self.state.corruption.is_some(),
            is_complete: unknown.is_none(),
            is_backing_off: Instant::now() < self.backoff_until,
        };
        result.apply_to(&mut self.integrity.clean_after);
        self.finish_scrub();
        if let Some(why) = unknown {
            bail!(why);
        }
        let (read, seconds) = (human_bytes(scrub.read_bytes), began.elapsed().as_secs());
        let how = match format.checksums {
            true => "",
            false => " (only page headers were checked, because data checksums are disabled)",
        };
        Ok(format!(
            "verified {read} in {seconds} s and found no corrupt pages{how}"
        ))
    }

    /// Runs the background scrub for about one [`POLL_INTERVAL`], if it is due.
    async fn continue_background_scrub(&mut self) -> anyhow::Result<()> {
        let settings = settings(&self.monitor);
        let every = Duration::from_millis(settings.verify_every_ms);
        let under_way = self.background_scrub.take();
        let is_due = policy::is_background_scrub_due(&self.state, every, now());
        if !is_due || Instant::now() < self.background_from {
            return Ok(());
        }
        let passed = self.state.passed.clone();
        let mut scrub = match under_way {
            Some(scrub) => scrub,
            None => {
                let format = self.format().await?;
                let mut scrub =
                    Scrub::new(&self.server, format, |path| Some(path) > passed.as_deref()).await?;
                // A resumed scrub does not return to a file that it has skipped.
                scrub.skipped = self.state.skipped.clone().filter(|_| passed.is_some());
                scrub
            }
        };
        let (began, before) = (Instant::now(), scrub.read_bytes);
        let max_rate = Some(settings.verify_max_rate).filter(|rate| *rate > 0);
        while began.elapsed() < POLL_INTERVAL {
            let step = Instant::now();
            let Some(file_result) = scrub.step().await else {
                self.state.skipped = scrub.skipped;
                self.finish_scrub();
                return Ok(());
            };
            if file_result.is_complete {
                self.state.passed = Some(file_result.path.clone());
            }
            self.record_result(file_result).await?;
            if scrub.skipped.is_some() && scrub.skipped != self.state.skipped {
                self.state.skipped.clone_from(&scrub.skipped);
                self.publish();
            }
            let read = (scrub.read_bytes - before) as f64;
            let due = max_rate.map_or(Duration::ZERO, |rate| {
                Duration::from_secs_f64(read / rate as f64)
            });
            sleep(
                due.saturating_sub(began.elapsed())
                    .max(step.elapsed().min(POLL_INTERVAL)),
            )
            .await;
        }
        self.background_scrub = Some(scrub);
        if self.saved.elapsed() >= SAVE_INTERVAL {
            self.save();
        }
        Ok(())
    }

    fn finish_scrub(&mut self) {
        (self.state.passed, self.background_scrub) = (None, None);
        match self.state.skipped {
            None => self.state.verified_at = now(),
            Some(_) => self.background_from = Instant::now() + RETRY_MAX,
        }
        self.save();
        self.publish();
    }

    async fn record_result(&mut self, file_result: FileResult) -> anyhow::Result<()> {
        // Until recovery is over, a page may be half written.
        ensure!(
            self.monitor.node.is_serving(),
            "PostgreSQL is not serving clients"
        );
        let was_corrupt = self.state.corruption.is_some();
        let is_known = self.state.files.contains_key(&file_result.path);
        let is_conclusive =
            file_result.is_complete || (file_result.corruption.is_some() && !is_known);
        if is_conclusive
            && self
                .state
                .record_file(&file_result.path, file_result.corruption)
        {
            self.announce(was_corrupt).await;
        }
        Ok(())
    }

    fn save(&mut self) {
        self.state.write(&self.monitor.node.config.data_dir);
        self.saved = Instant::now();
    }

    fn peer_corruption(&self) -> BTreeSet<Corruption> {
        self.collect_from_peers(|other| other.integrity.corruption)
            .into_iter()
            .collect()
    }

    /// The summary of the backups, which only the primary reports.
    fn backups(&self) -> Option<BackupSummary> {
        let kept = |report: &MemberReport| report.backup.as_ref()?.kept.clone();
        let own = self
            .monitor
            .node
            .joined()?
            .published
            .borrow()
            .report
            .as_ref()
            .and_then(kept);
        own.or_else(|| self.collect_from_peers(kept).pop())
    }

    /// Collects a value from the report of every other live data member.
    fn collect_from_peers<T>(&self, read: impl Fn(&MemberReport) -> Option<T>) -> Vec<T> {
        let received = self
            .monitor
            .node
            .joined()
            .map(|joined| joined.peers.reports());
        let now = pgha_guard::clock::now();
        let living = received
            .iter()
            .flat_map(|all| all.values())
            .filter(|received| received.is_alive(now));
        let reports = living.map(|received| &received.report);
        reports
            .filter(|report| report.kind == pgha_core::MemberKind::Data)
            .filter_map(read)
            .collect()
    }
}

fn now() -> u64 {
    jiff::Timestamp::now().as_second().unsigned_abs()
}

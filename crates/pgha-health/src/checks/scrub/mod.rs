//! Scrubs this member's data pages for corruption: continuously at a low rate, and immediately on
//! request or suspicion. The core decides how to respond to a corrupt page.

mod inventory;
mod policy;
mod scan;
mod state;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use pgha_core::integrity::{Corruption, Integrity};
use pgha_core::report::{BackupSummary, Finding, MemberReport, Role};
use pgha_core::text::human_bytes;
use pgha_data::FileError;
use pgha_data::pages::{PageFormat, RelationFile};
use pgha_node::context::Event;
use pgha_node::findings::CORRUPT_PAGES;
use pgha_node::postgres::{LocalPostgres, STATEMENT_TIMEOUT, free_space};
use pgha_postgres::SessionError;
use pgha_runtime::tick;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::{note_event, settings};
use crate::HealthMonitor;
use crate::state::Verifying;
use inventory::Inventory;
use policy::{Evidence, RETRY_MAX, ScrubResult};
use scan::{Finding, Pass};
use state::Known;

const LOOK: Duration = Duration::from_secs(1);
const TELL: Duration = Duration::from_secs(2);
/// A member that has just started needs its IO for other reads.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(60);
/// Bounds how much of the background scrub a restart repeats.
const SAVE: Duration = Duration::from_secs(60);
/// A `DROP` removes the corruption on all members. Reporting a clean scrub before the others have
/// noticed would cause a needless handover.
const OTHERS_NOTICE: Duration = Duration::from_secs(5);
const ORDERS_MAX: usize = 8;

type Listener = mpsc::Sender<Verifying>;

/// Starts the scrubber, which runs until the process exits.
pub(super) fn start(monitor: &Arc<HealthMonitor>, server: &Arc<LocalPostgres>) {
    let (sender, orders) = mpsc::channel(ORDERS_MAX);
    let _ = monitor.checks.verify.set(sender);
    let mut pages = Pages {
        monitor: Arc::clone(monitor),
        server: Arc::clone(server),
        known: Known::read(&monitor.node.config.data_dir),
        saved: Instant::now(),
        flaws: Integrity::default(),
        inventory: Inventory::default(),
        format: None,
        slow: None,
        slow_from: Instant::now() + FIRST_PASS_AFTER,
        rests_until: Instant::now(),
    };
    // Publish before the member can take part in an election.
    pages.publish();
    tokio::spawn(pages.run(orders));
}

struct Pages {
    monitor: Arc<HealthMonitor>,
    server: Arc<LocalPostgres>,
    known: Known,
    saved: Instant,
    flaws: Integrity,
    inventory: Inventory,
    format: Option<PageFormat>,
    /// The background scrub in progress.
    slow: Option<Pass>,
    slow_from: Instant,
    rests_until: Instant,
}

impl Pages {
    async fn run(mut self, mut orders: mpsc::Receiver<Listener>) {
        loop {
            self.find_missing().await;
            let pause = if self.slow.is_some() {
                Duration::ZERO
            } else {
                tick::until_next(LOOK)
            };
            if let Ok(Some(listener)) = timeout(pause, orders.recv()).await {
                let result = self.read_all(Some(&listener)).await;
                if let Err(error) = &result {
                    self.record_failure(error);
                }
                let outcome = match (result, self.known.text()) {
                    (Ok(text), None) => Verifying::Clean(text),
                    (_, Some(text)) => Verifying::Failed(format!("has {text}")),
                    (Err(error), None) => {
                        Verifying::Failed(format!("has not read all pages: {error:#}"))
                    }
                };
                let _ = listener.send(outcome).await;
            } else if !self.monitor.node.is_serving() {
                // The files may have been replaced by the time PostgreSQL is back.
                (self.slow, self.format) = (None, None);
            } else {
                let began = Instant::now();
                if let Err(error) = self.look().await {
                    self.slow = None;
                    self.rests_until =
                        Instant::now() + policy::backoff(began.elapsed()).min(RETRY_MAX);
                    self.record_failure(&error);
                }
            }
        }
    }

    fn record_failure(&mut self, error: &anyhow::Error) {
        tracing::debug!(error = format!("{error:#}"), "the pages are not read");
        if error.is::<FileError>() {
            self.known.skipped = Some(error.to_string());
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
            missing = self.inventory.poll(&self.server, &self.known.missing).await;
        }
        if !self.has_role() {
            // A re-clone may be replacing the files.
            return self.inventory.make_due();
        }
        let was_damaged = self.known.damage.is_some();
        match missing.map(|missing| self.known.set_missing(missing)) {
            Some(true) => self.announce(was_damaged).await,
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

    async fn look(&mut self) -> anyhow::Result<()> {
        self.format().await?;
        self.look_again().await?;
        if Instant::now() < self.rests_until {
            self.slow = None;
            return Ok(());
        }
        let counted = self.monitor.checks.checksum_failures.load(Relaxed);
        let backup = self.backups().and_then(|kept| kept.corrupt);
        // PostgreSQL's counter restarts at zero after a crash or a re-clone.
        self.known.checksum_failures = self.known.checksum_failures.min(counted);
        let has_counted = counted > self.known.checksum_failures;
        let evidence = Evidence {
            checksum_failures: counted,
            corrupt_backup: backup.clone(),
            elsewhere: self.damage_of_others(),
        };
        if !evidence.needs_full_scrub(&self.known, &self.flaws.clean_after) {
            return self.go_on_slowly().await;
        }
        let began = Instant::now();
        self.read_all(None).await?;
        (self.known.checksum_failures, self.known.damaged_backup) = (counted, backup);
        self.save();
        if has_counted && self.known.damage.is_none() {
            self.rests_until = Instant::now() + policy::backoff(began.elapsed());
        }
        Ok(())
    }

    /// Checks whether known corruption is still there. Operators drop or rebuild relations, and
    /// pgha re-clones.
    async fn look_again(&mut self) -> anyhow::Result<()> {
        if self.known.damage.is_none() {
            return Ok(());
        }
        let format = self.format().await?;
        let mut changed = BTreeSet::new();
        for (path, damage) in &self.known.files {
            let file = RelationFile::parse(path).context("no file of a relation")?;
            let checked = scan::check(&self.server, &file, format, (damage.first, 1)).await;
            changed.extend(
                checked
                    .is_ok_and(|it| it.corrupt.is_empty())
                    .then(|| path.clone()),
            );
        }
        if !changed.is_empty() {
            let mut pass = Pass::new(&self.server, format, |path| changed.contains(path)).await?;
            while let Some(finding) = pass.step().await {
                changed.remove(&finding.path);
                self.note(finding).await?;
            }
        }
        for path in changed {
            let gone = Finding {
                path,
                damage: None,
                is_whole: true,
            };
            self.note(gone).await?;
        }
        // Clients that hit known corrupt pages must not trigger another scrub.
        self.known.checksum_failures = self.monitor.checks.checksum_failures.load(Relaxed);
        self.publish();
        Ok(())
    }

    /// Scrubs all pages now, using 50% of the disk's time.
    async fn read_all(&mut self, listener: Option<&Listener>) -> anyhow::Result<String> {
        let (heard, began) = (self.damage_of_others(), Instant::now());
        self.inventory.make_due();
        self.find_missing().await;
        self.look_again().await?;
        let format = self.format().await?;
        let mut pass = Pass::new(&self.server, format, |_| true).await?;
        pass.follow_log().await;
        let (mut told, mut owed) = (began, Duration::ZERO);
        loop {
            let step = Instant::now();
            let Some(finding) = pass.step().await else {
                break;
            };
            self.note(finding).await?;
            owed += step.elapsed().min(LOOK);
            self.find_missing().await;
            // Accumulate the sleeps, because a small file is read faster than the timer's
            // resolution.
            if owed >= Duration::from_millis(10) {
                sleep(std::mem::take(&mut owed)).await;
            }
            if let Some(listener) = listener.filter(|_| told.elapsed() >= TELL) {
                told = Instant::now();
                let (read, total) = (human_bytes(pass.read_bytes), human_bytes(pass.total_bytes));
                let _ =
                    listener.try_send(Verifying::Progress(format!("has read {read} of {total}")));
            }
        }
        if self.inventory.failure.is_some() {
            self.inventory.make_due();
            self.find_missing().await;
        }
        self.known.skipped = pass.skipped;
        let unknown = self
            .known
            .skipped
            .clone()
            .or_else(|| self.inventory.failure.clone());
        let result = ScrubResult {
            reported_before: heard,
            is_corrupt: self.known.damage.is_some(),
            is_complete: unknown.is_none(),
            is_backing_off: Instant::now() < self.rests_until,
        };
        result.apply_to(&mut self.flaws.clean_after);
        self.has_read_all();
        if let Some(why) = unknown {
            bail!(why);
        }
        let (read, seconds) = (human_bytes(pass.read_bytes), began.elapsed().as_secs());
        let how = match format.checksums {
            true => "",
            false => ", as far as their headers show: the data has no checksums",
        };
        Ok(format!(
            "has read {read} in {seconds} s and found no damaged page{how}"
        ))
    }

    /// Runs the background scrub for about one [`LOOK`], if it is due.
    async fn go_on_slowly(&mut self) -> anyhow::Result<()> {
        let settings = settings(&self.monitor);
        let every = Duration::from_millis(settings.verify_every_ms);
        let under_way = self.slow.take();
        let is_due = policy::is_background_scrub_due(&self.known, every, now());
        if !is_due || Instant::now() < self.slow_from {
            return Ok(());
        }
        let passed = self.known.passed.clone();
        let mut pass = match under_way {
            Some(pass) => pass,
            None => {
                let format = self.format().await?;
                let mut pass =
                    Pass::new(&self.server, format, |path| Some(path) > passed.as_deref()).await?;
                // A resumed scrub does not return to a file that it has skipped.
                pass.skipped = self.known.skipped.clone().filter(|_| passed.is_some());
                pass
            }
        };
        let (began, before) = (Instant::now(), pass.read_bytes);
        let most = Some(settings.verify_max_rate).filter(|rate| *rate > 0);
        while began.elapsed() < LOOK {
            let step = Instant::now();
            let Some(finding) = pass.step().await else {
                self.known.skipped = pass.skipped;
                self.has_read_all();
                return Ok(());
            };
            if finding.is_whole {
                self.known.passed = Some(finding.path.clone());
            }
            self.note(finding).await?;
            if pass.skipped.is_some() && pass.skipped != self.known.skipped {
                self.known.skipped.clone_from(&pass.skipped);
                self.publish();
            }
            let read = (pass.read_bytes - before) as f64;
            let due = most.map_or(Duration::ZERO, |rate| {
                Duration::from_secs_f64(read / rate as f64)
            });
            sleep(
                due.saturating_sub(began.elapsed())
                    .max(step.elapsed().min(LOOK)),
            )
            .await;
        }
        self.slow = Some(pass);
        if self.saved.elapsed() >= SAVE {
            self.save();
        }
        Ok(())
    }

    fn has_read_all(&mut self) {
        (self.known.passed, self.slow) = (None, None);
        match self.known.skipped {
            None => self.known.verified_at = now(),
            Some(_) => self.slow_from = Instant::now() + RETRY_MAX,
        }
        self.save();
        self.publish();
    }

    async fn note(&mut self, finding: Finding) -> anyhow::Result<()> {
        // Until recovery is over, a page may be half written.
        ensure!(self.monitor.node.is_serving(), "PostgreSQL does not serve");
        let was_damaged = self.known.damage.is_some();
        let is_known = self.known.files.contains_key(&finding.path);
        let tells = finding.is_whole || (finding.damage.is_some() && !is_known);
        if tells && self.known.finds(&finding.path, finding.damage) {
            self.announce(was_damaged).await;
        }
        Ok(())
    }

    /// Publishes and stores a change of the known corruption.
    async fn announce(&mut self, was_damaged: bool) {
        let name = &self.monitor.node.config.name;
        let event = match self.known.text() {
            Some(_) if was_damaged => None,
            Some(text) => {
                self.monitor.checks.damage_found.fetch_add(1, Relaxed);
                Some(("damaged_pages", format!("{name} has {text}")))
            }
            None => Some((
                "pages_mended",
                format!("{name} has no damaged page any more"),
            )),
        };
        if let Some((kind, text)) = event {
            note_event(&self.monitor, kind, &text).await;
        }
        if self.known.damage.is_none() {
            self.rests_until = Instant::now() + OTHERS_NOTICE;
        }
        self.flaws.lacks_space_for_clone = self.known.damage.is_some() && self.lacks_room().await;
        self.publish();
        self.save();
    }

    async fn lacks_room(&self) -> bool {
        let has = async {
            anyhow::Ok(
                scan::connect(&self.server)
                    .await?
                    .data_bytes(STATEMENT_TIMEOUT)
                    .await?,
            )
        };
        let sizes = has.await.ok().zip(free_space(&self.server.layout.data_dir));
        sizes.is_some_and(|(has, left)| has > left)
    }

    fn save(&mut self) {
        self.known.write(&self.monitor.node.config.data_dir);
        self.saved = Instant::now();
    }

    fn publish(&mut self) {
        let (monitor, known) = (&self.monitor, &self.known);
        self.flaws.corruption = known.damage;
        let mut flaws = self.flaws.clone();
        // A re-clone would fill the disk below the empty mount point.
        flaws.lacks_space_for_clone |= known.may_be_unmounted();
        monitor.node.send(Event::Integrity(flaws));
        let count =
            known.files.values().map(|file| file.count).sum::<u64>() + known.missing.len() as u64;
        monitor.checks.damaged_pages.store(count, Relaxed);
        monitor.checks.verified_at.store(known.verified_at, Relaxed);
        monitor.node.findings.set(CORRUPT_PAGES, self.trouble());
        let failure = self
            .inventory
            .failure
            .as_ref()
            .filter(|_| self.inventory.keeps_failing);
        let warning = known.skipped.as_ref().or(failure).map(|why| Finding {
            text: format!("not all files and pages are checked: {why}"),
            hint: "fix that, then run `pgha-ctl verify`".to_owned(),
        });
        monitor.node.findings.warn_unchecked(CORRUPT_PAGES, warning);
    }

    fn trouble(&self) -> Option<Finding> {
        let (name, lacks_room) = (
            self.monitor.node.config.name.as_str(),
            self.flaws.lacks_space_for_clone,
        );
        let sound = self.backups().and_then(|kept| kept.sound);
        let others_are_damaged = self.of_others(|other| Some(other.integrity.corruption.is_some()));
        self.known.trouble(
            name,
            lacks_room,
            !others_are_damaged.contains(&false),
            sound.as_ref(),
        )
    }

    fn damage_of_others(&self) -> BTreeSet<Corruption> {
        self.of_others(|other| other.integrity.corruption)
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
        own.or_else(|| self.of_others(kept).pop())
    }

    /// Collects a value from the report of every other live data member.
    fn of_others<T>(&self, read: impl Fn(&MemberReport) -> Option<T>) -> Vec<T> {
        let heard = self
            .monitor
            .node
            .joined()
            .map(|joined| joined.peers.reports());
        let now = pgha_guard::clock::now();
        let living = heard
            .iter()
            .flatten()
            .filter(|(_, heard)| heard.is_alive(now));
        let reports = living.map(|(_, heard)| &heard.report);
        reports
            .filter(|report| report.kind == pgha_core::MemberKind::Data)
            .filter_map(read)
            .collect()
    }
}

fn now() -> u64 {
    jiff::Timestamp::now().as_second().unsigned_abs()
}

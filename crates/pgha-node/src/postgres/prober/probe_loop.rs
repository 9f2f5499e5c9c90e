//! Connects to PostgreSQL, and probes it at an interval that depends on its state.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pgha_core::decide::{CATCH_UP_TIMEOUT, Probe};
use pgha_core::{Mono, TimelineId};
use pgha_data::control::ControlData;
use pgha_data::files::blocking_io;
use pgha_data::{postmaster, timeline, wait_for_recovery_exit};
use pgha_guard::clock;
use pgha_postgres::session::WalPositions;
use pgha_postgres::{Session, SessionError};
use pgha_runtime::tick;
use tokio::task::JoinSet;

use super::shared::{ProbeReport, ReportCallback, Shared};
use crate::postgres::LocalPostgres;
use crate::postgres::logins::{LoginHang, LoginProbe};
use crate::postgres::probe_results::{
    Detached, LockHolders, PROBE_INTERVAL, PROBE_TIMEOUT, lag, reportable_lag, terminate_impostors,
    translate,
};
use crate::postgres::recovery::Recovery;
use crate::postgres::slot_copies::SLOT_SYNC_MIN_VERSION;

/// Probe interval for a streaming standby. Only its WAL position may change, and an election
/// rereads that.
const STREAMING_INTERVAL: Duration = Duration::from_secs(1);
/// Probe interval while a standby has no WAL receiver.
const DETACHED_INTERVAL: Duration = Duration::from_millis(50);
/// Probe interval while a query blocks replay, which commits may be waiting for.
const BLOCKED_INTERVAL: Duration = Duration::from_millis(200);
/// Delay between attempts to connect to a PostgreSQL that is starting.
const MIN_CONNECT_DELAY: Duration = Duration::from_millis(10);
const MAX_CONNECT_DELAY: Duration = Duration::from_millis(100);
/// A login or probe is abandoned and retried after this time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

async fn wait_for_start(data_dir: &Path) {
    // Read on another thread, so that a hung disk cannot block the caller's timeout.
    let is_starting = || {
        let data_dir = data_dir.to_owned();
        tokio::task::spawn_blocking(move || postmaster::is_starting(&data_dir))
    };
    while is_starting().await.unwrap_or(false) {
        tokio::time::sleep(MIN_CONNECT_DELAY).await;
    }
}

pub(super) struct ProbeLoop {
    server: Arc<LocalPostgres>,
    shared: Arc<Shared>,
    reports: ReportCallback,
    logins: LoginProbe,
    /// The cluster's initial data has not been checked for a collation mismatch yet.
    needs_collation_check: bool,
    /// When the first of the currently unanswered queries was sent.
    silent_since: Option<Mono>,
    /// The refusal that was last reported to the agent.
    refusal: Option<String>,
    /// Reads the flush position from the WAL files while a primary does not answer. Empty for a
    /// replica.
    wal_reader: JoinSet<()>,
    /// Notices that `standby.signal` is gone.
    recovery: JoinSet<()>,
}

impl ProbeLoop {
    pub(super) fn new(
        server: &Arc<LocalPostgres>,
        shared: Arc<Shared>,
        reports: ReportCallback,
        is_first_primary: bool,
    ) -> Self {
        let report = Arc::clone(&reports);
        Self {
            logins: LoginProbe::start(Arc::clone(server), move |error| {
                report(ProbeReport::Login(error));
            }),
            server: Arc::clone(server),
            shared,
            reports,
            needs_collation_check: is_first_primary,
            silent_since: None,
            refusal: None,
            wal_reader: JoinSet::new(),
            recovery: JoinSet::new(),
        }
    }

    pub(super) async fn run(mut self, quiet_for: Duration) {
        let (began, mut recovery) = (clock::now(), Recovery::new());
        let _ = tokio::time::timeout(quiet_for, wait_for_start(&self.server.layout.data_dir)).await;
        loop {
            let (sent_at, options) = (clock::now(), self.server.session_options());
            // Each attempt costs a process and a line in PostgreSQL's log, so back off during a
            // long recovery.
            let mut pause =
                (sent_at.since(began) / 100).clamp(MIN_CONNECT_DELAY, MAX_CONNECT_DELAY);
            match self
                .await_response(Session::connect(&options, ATTEMPT_TIMEOUT))
                .await
            {
                Ok(session) => self.watch(session).await,
                Err(SessionError::Refused(_)) => {}
                Err(error) => {
                    if matches!(error, SessionError::Starting(_)) {
                        if let Some(step) = recovery.poll_progress(&self.server.layout.data_dir) {
                            (self.reports)(ProbeReport::RecoveryProgress(step));
                        }
                    } else if matches!(error, SessionError::Server { .. }) {
                        pause = PROBE_INTERVAL;
                    }
                    self.report_failure(&error, sent_at, None);
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Waits for a response, reporting the silence every second. Giving up and retrying would never
    /// succeed on a disk so slow that every response takes longer.
    async fn await_response<T>(&mut self, answer: impl Future<Output = T>) -> T {
        let (sent_at, mut answer) = (clock::now(), std::pin::pin!(answer));
        loop {
            if let Ok(answer) = tokio::time::timeout(PROBE_TIMEOUT, &mut answer).await {
                return answer;
            }
            let waited = clock::now().since(sent_at);
            self.report_failure(
                &SessionError::Timeout { waited },
                sent_at,
                self.logins.hang(),
            );
        }
    }

    /// Watches `standby.signal` from the first session on. Before that, a former primary lacks the
    /// file and would be mistaken for a replica being promoted.
    fn watch_recovery(&mut self) {
        if self.recovery.is_empty() {
            let (server, reports) = (Arc::clone(&self.server), Arc::clone(&self.reports));
            self.recovery.spawn(async move {
                wait_for_recovery_exit(&server.layout.data_dir).await;
                reports(ProbeReport::LeftRecovery);
            });
        }
    }

    async fn watch(&mut self, mut session: Session) {
        self.watch_recovery();
        // Do this before the first probe result, without which no client is admitted (P13).
        if std::mem::take(&mut self.needs_collation_check) {
            self.server.check_initial_collations(&session).await;
        }
        self.server.refresh_collations(&session, true).await;
        let catches_up_until = clock::now() + CATCH_UP_TIMEOUT;
        let mut replayed = None;
        let mut detached = Detached::default();
        let mut locks = LockHolders::default();
        loop {
            let mut interval = PROBE_INTERVAL;
            let sent_at = clock::now();
            let probed = self
                .await_response(session.probe_within(ATTEMPT_TIMEOUT, PROBE_TIMEOUT))
                .await;
            let sees_all = probed
                .as_ref()
                .is_ok_and(|probe| !probe.has_hidden_processes);
            let primary = match probed {
                Ok(mut probe) => {
                    detached.fill_in_receiver(&mut probe, sent_at);
                    self.silent_since = None;
                    self.refusal = None;
                    let primary = (!probe.in_recovery).then_some(probe.timeline);
                    terminate_impostors(&mut session, &probe).await;
                    self.record_start(&session, &probe).await;
                    if let Some((flush, insert)) = probe.flush.zip(probe.insert) {
                        self.record_wal(probe.timeline, WalPositions { flush, insert }, sent_at);
                    }
                    match &probe.receiver {
                        _ if primary.is_some() => {}
                        None => interval = DETACHED_INTERVAL,
                        // Probe often until the standby has caught up, as its lag is shown from
                        // then on.
                        Some(_) if sent_at < catches_up_until && lag(&probe) != Some(0) => {
                            interval = DETACHED_INTERVAL;
                        }
                        Some(_) if probe.is_replay_blocked() => interval = BLOCKED_INTERVAL,
                        Some(receiver) if receiver.status == "streaming" => {
                            interval = STREAMING_INTERVAL;
                        }
                        Some(_) => {}
                    }
                    self.unblock_replay(&session, &probe).await;
                    self.logins.set_primary(primary.is_some());
                    let login_hang = self.logins.hang();
                    let too_low = probe.replay_paused && self.settings_too_low(&session).await;
                    if probe.replay_paused && probe.receiver.is_none() && !too_low {
                        // PostgreSQL does not connect to a primary while replay is paused.
                        tracing::warn!(
                            "resuming paused WAL replay because this replica must follow a new primary"
                        );
                        if let Err(error) = session.resume_replay(PROBE_TIMEOUT).await {
                            tracing::warn!(%error, "could not resume WAL replay");
                        }
                    }
                    let is_unchanged = replayed == probe.replay;
                    let is_idle = sent_at >= catches_up_until && is_unchanged;
                    replayed = probe.replay;
                    let mut answer = Box::new(translate(probe, too_low));
                    answer.syncs_slots =
                        self.server.installation().version.major >= SLOT_SYNC_MIN_VERSION;
                    self.inspect_timelines(&mut answer, is_unchanged);
                    answer.lag = reportable_lag(answer.lag, is_idle);
                    match primary.is_some() && self.shared.watches_locks.load(Ordering::Acquire) {
                        true => answer.lock_holders = locks.poll(&session).await,
                        false => locks = LockHolders::default(),
                    }
                    (self.reports)(ProbeReport::Answer(answer, login_hang));
                    primary
                }
                Err(error) => {
                    detached = Detached::default();
                    self.report_failure(&error, sent_at, self.logins.hang());
                    None
                }
            };
            // A session that has lost its privileges would see no standbys.
            if session.is_closed() || !sees_all && session.has_lost_privileges(PROBE_TIMEOUT).await
            {
                return;
            }
            if let Some(timeline) = primary {
                self.poll_flush_lsn(&session, timeline).await;
            } else if !detached
                .poll_for_receiver(DETACHED_INTERVAL, &session)
                .await
            {
                self.pause(tick::until_next(self.interval(interval))).await;
            }
        }
    }

    /// Adds what only a standby's files show. `is_unchanged` means that replay has not advanced.
    fn inspect_timelines(&self, answer: &mut Probe, is_unchanged: bool) {
        let (data_dir, own) = (&self.server.layout.data_dir, answer.timeline);
        if answer.in_recovery && answer.receiver.is_none() {
            answer.history_ahead = blocking_io(|| timeline::history_ahead(data_dir, own));
        }
        if is_unchanged && answer.replayed < answer.received && !answer.paused {
            answer.is_at_abandoned_record =
                blocking_io(|| timeline::has_abandoned_record(data_dir, own, answer.replayed));
        }
    }

    /// Carries out [`super::Prober::unblock_replay`].
    async fn unblock_replay(&self, session: &Session, probe: &pgha_postgres::Probe) {
        if self.shared.unblocks_replay.swap(false, Ordering::AcqRel) && probe.is_replay_blocked() {
            match session
                .terminate_conflicting_sessions(probe.startup_wait.as_deref(), PROBE_TIMEOUT)
                .await
            {
                Ok(0) => {}
                Ok(count) => (self.reports)(ProbeReport::ReplayUnblocked(count)),
                Err(error) => {
                    tracing::warn!(%error, "could not terminate the sessions that block WAL replay");
                }
            }
        }
    }

    /// Whether replay is paused because settings here are lower than the primary's, and not by a
    /// user. The control file has the settings of the primary as replay found them.
    async fn settings_too_low(&self, session: &Session) -> bool {
        let server = Arc::clone(&self.server);
        let read = move || ControlData::read(&server.installation(), &server.layout.data_dir);
        match tokio::task::spawn_blocking(read).await {
            Ok(Ok(control)) => session
                .has_limits_below(control.standby_minimums, PROBE_TIMEOUT)
                .await
                .unwrap_or(false),
            Ok(Err(_)) | Err(_) => false,
        }
    }

    /// Reads the flush position of a primary for each renewal of the lease, until the next probe.
    async fn poll_flush_lsn(&mut self, session: &Session, timeline: TimelineId) {
        let began = clock::now();
        loop {
            let interval = Duration::from_nanos(self.shared.flush_interval.load(Ordering::Acquire));
            let until = began + self.interval(PROBE_INTERVAL);
            let rest = until.since(clock::now());
            // The probe reads the position, too.
            if self.pause(interval.min(rest)).await || rest <= interval {
                return;
            }
            let sent_at = clock::now();
            match session.wal_positions(PROBE_TIMEOUT).await {
                Ok(wal) => self.record_wal(timeline, wal, sent_at),
                Err(_) => {
                    // If the next probe is not answered either, it reports the silence.
                    self.silent_since.get_or_insert(sent_at);
                    return;
                }
            }
        }
    }

    /// The `usual` interval, unless the agent has asked for a shorter one.
    fn interval(&self, usual: Duration) -> Duration {
        usual.min(Duration::from_nanos(
            self.shared.probe_interval.load(Ordering::Acquire),
        ))
    }

    /// Waits for `span`, or until another probe is asked for. Returns true in the second case.
    async fn pause(&self, span: Duration) -> bool {
        tokio::time::timeout(span, self.shared.probe_requested.notified())
            .await
            .is_ok()
    }

    /// Records how PostgreSQL started. The gate opens only after the first probe.
    async fn record_start(&self, session: &Session, probe: &pgha_postgres::Probe) {
        let known = self
            .server
            .run
            .lock()
            .started_at
            .replace(probe.started_at_micros);
        if known.is_none() && !probe.in_recovery {
            match session.startup_checkpoint(PROBE_TIMEOUT).await {
                Ok(end) => self.server.run.lock().recovery_end = end,
                Err(error) => tracing::debug!(%error, "could not read the first transaction ID"),
            }
        }
    }

    fn record_wal(&mut self, timeline: TimelineId, wal: WalPositions, sent_at: Mono) {
        self.server.run.lock().wal = Some((sent_at, wal));
        let (shared, flush) = (&self.shared, wal.flush);
        shared.holder.flush_lsn.store(flush.0, Ordering::Release);
        shared
            .flush_read_at
            .store(sent_at.as_nanos(), Ordering::Release);
        // Do not wait for the lock: its holder may be waiting for a disk, and this thread serves
        // the whole sidecar.
        if let Some(mut tail) = shared.tail.try_lock() {
            tail.hold(timeline, flush);
        }
        if self.wal_reader.is_empty() {
            self.wal_reader
                .spawn(read_flush_lsn_from_wal(Arc::clone(shared)));
        }
    }

    /// Reports that a query got no usable response. A long recovery, exhausted connection slots or
    /// a user's access rule count as a refusal, not as silence: killing PostgreSQL would only make
    /// it refuse again.
    fn report_failure(
        &mut self,
        error: &SessionError,
        sent_at: Mono,
        login_hang: Option<LoginHang>,
    ) {
        if let Some(refusal) = error.refusal().filter(|_| login_hang.is_none()) {
            let ends_silence = self.silent_since.take().is_some();
            if ends_silence || self.refusal.as_deref() != Some(refusal) {
                let refusal = refusal.to_owned();
                self.refusal = Some(refusal.clone());
                (self.reports)(ProbeReport::Refusal(refusal));
            }
            return;
        }
        let since = *self.silent_since.get_or_insert(sent_at);
        let since = login_hang.map_or(since, |login_hang| login_hang.since.min(since));
        (self.reports)(ProbeReport::Silent {
            since,
            error: error.to_string(),
            is_timeout: matches!(error, SessionError::Timeout { .. }),
        });
    }
}

/// Reads the flush position from the WAL files while the primary does not answer the prober. Such a
/// primary may serve all the same, and its lease is still renewed. The position that the voters get
/// limits what a failover may lose, so it must not become older than two intervals (P3).
async fn read_flush_lsn_from_wal(shared: Arc<Shared>) {
    loop {
        let now = clock::now();
        let age_max = Duration::from_nanos(shared.flush_interval.load(Ordering::Acquire)) * 2;
        let due = Mono::from_nanos(shared.flush_read_at.load(Ordering::Acquire)) + age_max;
        if now < due {
            tokio::time::sleep(due.since(now)).await;
            continue;
        }
        let written = shared
            .tail
            .try_lock()
            .and_then(|mut tail| tail.write_position());
        if let Some(written) = written {
            shared
                .holder
                .flush_lsn
                .fetch_max(written.0, Ordering::AcqRel);
        }
        shared
            .flush_read_at
            .fetch_max(now.as_nanos(), Ordering::AcqRel);
    }
}

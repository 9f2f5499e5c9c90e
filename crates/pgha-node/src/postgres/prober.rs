//! Watches the running PostgreSQL through a session of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pgha_core::decide::{CATCH_UP_TIMEOUT, Probe};
use pgha_core::{Lsn, Mono, TimelineId};
use pgha_data::control::ControlData;
use pgha_data::files::blocking_io;
use pgha_data::{WalTail, timeline, wait_for_recovery_exit, wait_for_removal};
use pgha_guard::clock;
use pgha_postgres::{Session, SessionError};
use pgha_runtime::tick;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::LocalPostgres;
use super::logins::{LoginProbe, Shut};
use super::probe_results::{
    Detached, PROBE_INTERVAL, PROBE_MAX, end_strangers, lag, translate, worth_telling,
};
use super::recovery::Recovery;
use super::slot_copies::SYNCS_SINCE;
use crate::lease::HolderShared;

/// Probe interval for a streaming standby. Only its WAL position may change, and an election
/// rereads that.
const STREAMING_INTERVAL: Duration = Duration::from_secs(1);
/// Probe interval while a standby has no WAL receiver.
const DETACHED_INTERVAL: Duration = Duration::from_millis(50);
/// Delay between attempts to connect to a PostgreSQL that is starting.
const CONNECT_PAUSE: Duration = Duration::from_millis(10);
const CONNECT_PAUSE_MAX: Duration = Duration::from_millis(100);
/// A login or probe is abandoned and retried after this time.
const SLOW_MAX: Duration = Duration::from_secs(10);

/// What the prober saw.
#[derive(Clone, Debug)]
pub enum ProbeReport {
    /// PostgreSQL answered on the existing session. Includes the login hang if a primary admits no
    /// new clients.
    Answer(Box<Probe>, Option<Shut>),
    /// PostgreSQL is alive but refused a session or query with this message.
    Refusal(String),
    /// PostgreSQL is running but has not answered since the given time.
    Silent { since: Mono, error: String },
    /// A test login failed with this system error, or logins work again.
    Login(Option<String>),
    /// PostgreSQL does not accept sessions yet, and its recovery has advanced to this step.
    Recovers(String),
    /// `standby.signal` is gone: PostgreSQL is being promoted, or was no standby.
    LeftRecovery,
    /// The data directory is gone.
    Removed,
}

/// Receives the prober's reports.
type Reports = Arc<dyn Fn(ProbeReport) + Send + Sync>;

/// A running prober. It stops when dropped.
pub struct Prober {
    _tasks: JoinSet<()>,
    shared: Arc<Shared>,
}

/// What the tasks of a prober and the agent share. Times are in nanoseconds.
struct Shared {
    holder: Arc<HolderShared>,
    again: Notify,
    tail: Arc<Mutex<WalTail>>,
    flush_interval: AtomicU64,
    probe_interval: AtomicU64,
    /// When the primary last reported how far it has flushed.
    heard: AtomicU64,
}

impl Prober {
    /// Starts probing a newly started PostgreSQL. For a cluster's first primary, also checks the
    /// data's collations.
    pub fn start(
        server: &Arc<LocalPostgres>,
        holder: Arc<HolderShared>,
        flush_interval: Duration,
        moves_in: bool,
        reports: impl Fn(ProbeReport) + Send + Sync + 'static,
    ) -> Self {
        let reports: Reports = Arc::new(reports);
        let shared = Arc::new(Shared {
            holder,
            again: Notify::new(),
            tail: Arc::new(Mutex::new(WalTail::new(&server.layout))),
            flush_interval: AtomicU64::new(nanos(flush_interval)),
            probe_interval: AtomicU64::new(nanos(PROBE_INTERVAL)),
            heard: AtomicU64::default(),
        });
        let mut tasks = JoinSet::new();
        let (there, tell) = (Arc::clone(server), Arc::clone(&reports));
        tasks.spawn(async move {
            wait_for_removal(&there.layout.data_dir).await;
            tell(ProbeReport::Removed);
        });
        let tell = Arc::clone(&reports);
        let run = Run {
            logins: LoginProbe::start(Arc::clone(server), move |error| {
                tell(ProbeReport::Login(error));
            }),
            server: Arc::clone(server),
            shared: Arc::clone(&shared),
            reports,
            moves_in,
            silent_since: None,
            refusal: None,
            reading: JoinSet::new(),
            recovery: JoinSet::new(),
        };
        tasks.spawn(run.run());
        Self {
            _tasks: tasks,
            shared,
        }
    }

    /// Sets how often a primary is probed for its standbys' positions. Commits may be waiting on
    /// the result.
    pub fn probes_every(&self, interval: Option<Duration>) {
        let interval = nanos(interval.unwrap_or(PROBE_INTERVAL));
        if self.shared.probe_interval.swap(interval, Ordering::AcqRel) > interval {
            self.look_again();
        }
    }

    /// Sets the lease renewal interval. The flush position that a primary reports to its voters
    /// must be at least that fresh (P3).
    pub fn renews_every(&self, interval: Duration) {
        let interval = nanos(interval);
        if self.shared.flush_interval.swap(interval, Ordering::AcqRel) != interval {
            self.look_again();
        }
    }

    /// The newest WAL of the primary that was watched.
    pub fn tail(&self) -> Arc<Mutex<WalTail>> {
        Arc::clone(&self.shared.tail)
    }

    /// Asks for a probe at once, as something has changed.
    pub fn look_again(&self) {
        self.shared.again.notify_one();
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

struct Run {
    server: Arc<LocalPostgres>,
    shared: Arc<Shared>,
    reports: Reports,
    logins: LoginProbe,
    /// The cluster's initial data has not been checked for a collation mismatch yet.
    moves_in: bool,
    /// When the first of the currently unanswered queries was sent.
    silent_since: Option<Mono>,
    /// The refusal that was last reported to the agent.
    refusal: Option<String>,
    /// Reads the flush position from the WAL files while a primary does not answer. Empty for a
    /// replica.
    reading: JoinSet<()>,
    /// Notices that `standby.signal` is gone.
    recovery: JoinSet<()>,
}

impl Run {
    async fn run(mut self) {
        let (began, mut recovery) = (clock::now(), Recovery::new());
        loop {
            let (asked, options) = (clock::now(), self.server.session_options());
            // Each attempt costs a process and a line in PostgreSQL's log, so back off during a
            // long recovery.
            let mut pause = (asked.since(began) / 100).clamp(CONNECT_PAUSE, CONNECT_PAUSE_MAX);
            match self.answer(Session::connect(&options, SLOW_MAX)).await {
                Ok(session) => self.watch(session).await,
                Err(SessionError::Refused(_)) => {}
                Err(error) => {
                    if matches!(error, SessionError::Starting(_)) {
                        if let Some(step) = recovery.advance(&self.server.layout.data_dir) {
                            (self.reports)(ProbeReport::Recovers(step));
                        }
                    } else if matches!(error, SessionError::Server { .. }) {
                        pause = PROBE_INTERVAL;
                    }
                    self.fails(&error, asked, None);
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Waits for a response, reporting the silence every second. Giving up and retrying would never
    /// succeed on a disk so slow that every response takes longer.
    async fn answer<T>(&mut self, answer: impl Future<Output = T>) -> T {
        let (asked, mut answer) = (clock::now(), std::pin::pin!(answer));
        loop {
            if let Ok(answer) = tokio::time::timeout(PROBE_MAX, &mut answer).await {
                return answer;
            }
            let waited = clock::now().since(asked);
            self.fails(&SessionError::Silent { waited }, asked, self.logins.shut());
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
        self.server.known.rules.postgres_answers();
        self.watch_recovery();
        // Do this before the first probe result, without which no client is admitted (P13).
        if std::mem::take(&mut self.moves_in) {
            self.server.examine_sorting(&session).await;
        }
        self.server.follow_sorting(&session, true).await;
        let catches_up_until = clock::now() + CATCH_UP_TIMEOUT;
        let mut replayed = None;
        let mut detached = Detached::default();
        loop {
            let mut interval = PROBE_INTERVAL;
            let asked = clock::now();
            let probed = self.answer(session.probe_within(SLOW_MAX, PROBE_MAX)).await;
            let sees_all = probed.as_ref().is_ok_and(|probe| !probe.misses_processes);
            let primary = match probed {
                Ok(mut probe) => {
                    detached.complete(&mut probe, asked);
                    self.silent_since = None;
                    self.refusal = None;
                    let primary = (!probe.in_recovery).then_some(probe.timeline);
                    end_strangers(&mut session, &probe).await;
                    if let Some(flush) = probe.flush {
                        self.flushed(probe.timeline, flush, asked);
                    }
                    match &probe.receiver {
                        _ if primary.is_some() => {}
                        None => interval = DETACHED_INTERVAL,
                        // Probe often until the standby has caught up, as its lag is shown from
                        // then on.
                        Some(_) if asked < catches_up_until && lag(&probe) != Some(0) => {
                            interval = DETACHED_INTERVAL;
                        }
                        Some(receiver) if receiver.status == "streaming" => {
                            interval = STREAMING_INTERVAL;
                        }
                        Some(_) => {}
                    }
                    self.logins.set_primary(primary.is_some());
                    let shut = self.logins.shut();
                    let too_low = probe.replay_paused && self.settings_too_low(&session).await;
                    if probe.replay_paused && probe.receiver.is_none() && !too_low {
                        // PostgreSQL does not connect to a primary while replay is paused.
                        tracing::warn!(
                            "replay goes on, as this replica has to follow another primary"
                        );
                        if let Err(error) = session.resume_replay(PROBE_MAX).await {
                            tracing::warn!(%error, "replay stays paused");
                        }
                    }
                    let rests = asked >= catches_up_until && replayed == probe.replay;
                    replayed = probe.replay;
                    let mut answer = Box::new(translate(probe, too_low));
                    answer.syncs_slots = self.server.installation().version.major >= SYNCS_SINCE;
                    if answer.in_recovery && answer.receiver.is_none() {
                        let (data_dir, own) = (&self.server.layout.data_dir, answer.timeline);
                        answer.history_ahead =
                            blocking_io(|| timeline::history_ahead(data_dir, own));
                    }
                    answer.lag = worth_telling(answer.lag, rests);
                    (self.reports)(ProbeReport::Answer(answer, shut));
                    primary
                }
                Err(error) => {
                    detached = Detached::default();
                    self.fails(&error, asked, self.logins.shut());
                    None
                }
            };
            // A session that has lost its privileges would see no standbys.
            if session.is_closed() || !sees_all && session.has_lost_rights(PROBE_MAX).await {
                return;
            }
            if let Some(timeline) = primary {
                self.follow_flush(&session, timeline).await;
            } else if !detached.looks_for(DETACHED_INTERVAL, &session).await {
                self.pause(tick::until_next(interval)).await;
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
                .is_below(control.standby_minimums, PROBE_MAX)
                .await
                .unwrap_or(false),
            Ok(Err(_)) | Err(_) => false,
        }
    }

    /// Reads the flush position of a primary for each renewal of the lease, until the next probe.
    async fn follow_flush(&mut self, session: &Session, timeline: TimelineId) {
        let began = clock::now();
        loop {
            let interval = Duration::from_nanos(self.shared.flush_interval.load(Ordering::Acquire));
            let until =
                began + Duration::from_nanos(self.shared.probe_interval.load(Ordering::Acquire));
            let rest = until.since(clock::now());
            // The probe reads the position, too.
            if self.pause(interval.min(rest)).await || rest <= interval {
                return;
            }
            let asked = clock::now();
            match session.flush_lsn(PROBE_MAX).await {
                Ok(flush) => self.flushed(timeline, flush, asked),
                Err(_) => {
                    // If the next probe is not answered either, it reports the silence.
                    self.silent_since.get_or_insert(asked);
                    return;
                }
            }
        }
    }

    /// Waits for `span`, or until another probe is asked for. Returns true in the second case.
    async fn pause(&self, span: Duration) -> bool {
        tokio::time::timeout(span, self.shared.again.notified())
            .await
            .is_ok()
    }

    fn flushed(&mut self, timeline: TimelineId, flush: Lsn, asked: Mono) {
        let shared = &self.shared;
        shared.holder.flush_lsn.store(flush.0, Ordering::Release);
        shared.heard.store(asked.as_nanos(), Ordering::Release);
        // Do not wait for the lock: its holder may be waiting for a disk, and this thread serves
        // the whole sidecar.
        if let Some(mut tail) = shared.tail.try_lock() {
            tail.hold(timeline, flush);
        }
        if self.reading.is_empty() {
            self.reading.spawn(read_on(Arc::clone(shared)));
        }
    }

    /// Reports that a query got no usable response. A long recovery, exhausted connection slots or
    /// a user's access rule count as a refusal, not as silence: killing PostgreSQL would only make
    /// it refuse again.
    fn fails(&mut self, error: &SessionError, asked: Mono, shut: Option<Shut>) {
        if let Some(refusal) = error.refusal().filter(|_| shut.is_none()) {
            let ends_silence = self.silent_since.take().is_some();
            if ends_silence || self.refusal.as_deref() != Some(refusal) {
                let refusal = refusal.to_owned();
                self.refusal = Some(refusal.clone());
                (self.reports)(ProbeReport::Refusal(refusal));
            }
            return;
        }
        let since = *self.silent_since.get_or_insert(asked);
        let since = shut.map_or(since, |shut| shut.since.min(since));
        (self.reports)(ProbeReport::Silent {
            since,
            error: error.to_string(),
        });
    }
}

/// Reads the flush position from the WAL files while the primary does not answer the prober. Such a
/// primary may serve all the same, and its lease is still renewed. The position that the voters get
/// limits what a failover may lose, so it must not become older than two intervals (P3).
async fn read_on(shared: Arc<Shared>) {
    loop {
        let now = clock::now();
        let age_max = Duration::from_nanos(shared.flush_interval.load(Ordering::Acquire)) * 2;
        let due = Mono::from_nanos(shared.heard.load(Ordering::Acquire)) + age_max;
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
        shared.heard.fetch_max(now.as_nanos(), Ordering::AcqRel);
    }
}

//! The agent's main loop: gather, decide, execute the actions in sequence, then sleep until the
//! decision's wake time or an event. All decisions are made by [`pgha_core::decide::decide`].

mod apply_settings;
mod events;
mod execute;
mod hiccups;
mod link_tests;
mod log_decision;
mod observe;
mod publish;
mod routes;
mod session_status;
#[cfg(test)]
mod tests;
mod times;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pgha_core::backlog::Backlog;
use pgha_core::decide::{
    Data, Decision, Host, JobKind, Local, Me, PhaseTracker, Rationale, Readers, Tree, Wal, decide,
};
use pgha_core::health::Health;
use pgha_core::report::{PendingValue, RejectedParameter};
use pgha_core::{Epoch, Level, MemberKind, MemberName, Mono, TimelineId};
use pgha_data::WAL_PAGE_BYTES;
use pgha_guard::{GuardHandle, clock};
use pgha_raft::{RoleView, StateView};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::context::{Binaries, Context, Event, Joined, Published};
use crate::findings::COMMITS_BLOCKED;
use crate::lag::WalEndHistory;
use crate::lease::HolderHandle;
use crate::postgres::{
    CatchUp, DiskMonitor, PrimaryRun, Prober, RepositoryClone, SourceWatch, Worker,
};
use execute::{EpochSecrets, ReplicationTask, RunningJob};
use routes::ReadWeights;

/// How long shutdown waits for releases that are still being sent.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a member's decision loop and executes its actions.
pub struct Agent {
    context: Arc<Context>,
    joined: Arc<Joined>,
    me: Me,
    lease: HolderHandle,
    /// None on a witness.
    worker: Option<Worker>,
    shutdown: watch::Receiver<bool>,
    shutdown_progress: watch::Sender<Mono>,
    state: watch::Receiver<Arc<StateView>>,
    role: watch::Receiver<RoleView>,
    events: (mpsc::UnboundedSender<Event>, mpsc::UnboundedReceiver<Event>),
    publish: watch::Sender<Arc<Published>>,
    local: Local,
    noticed: PhaseTracker,
    hiccups: hiccups::Hiccups,
    times: times::Times,
    /// When the links were last tested. Each unfinished test holds a clone of the `Arc`.
    link_tests: (Mono, Arc<()>),
    handled: Handled,
    guard: Option<Arc<GuardHandle>>,
    /// Number of the current guard. Events with another number come from an earlier guard.
    guard_number: u64,
    /// When to check the guard again.
    next_guard_check: Mono,
    prober: Option<Prober>,
    /// None on a witness.
    disks: Option<DiskMonitor>,
    job: Option<RunningJob>,
    /// Cancelled when the latest action to follow an upstream is superseded. The task that executes
    /// the action checks it first.
    following: CancellationToken,
    /// Cancelled when PostgreSQL starts again, because each run has its own list of synchronous
    /// standbys.
    synchronizing: CancellationToken,
    secrets: EpochSecrets,
    in_flight: InFlight,
    restart_pending: BTreeMap<String, PendingValue>,
    binaries: Binaries,
    profile: Option<u64>,
    /// The epoch of a planned stop, until the next inspection records it.
    unrecorded_stop: Option<Epoch>,
    /// Whether `pgha-ctl stop` was in force at the last decision.
    was_stopped: bool,
    /// Each task that reloads PostgreSQL's configuration holds a clone, so the reference count
    /// shows pending reloads.
    reloading: Arc<()>,
    /// Parameters that are left out because PostgreSQL does not start with them on this node, by
    /// name.
    left_out: BTreeMap<String, RejectedParameter>,
    /// What `ALTER SYSTEM` has set here.
    altered: BTreeMap<String, u64>,
    /// The message with which PostgreSQL last refused to answer the prober.
    refusal: Option<String>,
    /// Whether the on-disk rewind marker still has to be removed.
    has_rewind_marker: Arc<AtomicBool>,
    releases: Vec<JoinHandle<bool>>,
    /// An error that forces this process to exit.
    fatal_error: Option<anyhow::Error>,
    /// The last run as primary, kept until its data is replaced.
    last_primary_run: Option<PrimaryRun>,
    /// This process has run PostgreSQL in the data directory.
    has_run_postgres: bool,
    /// Recent WAL end positions of the primary.
    wal_history: WalEndHistory,
    /// The WAL that this replica has yet to replay, while it is far behind.
    backlog: Option<Backlog>,
    read_weights: ReadWeights,
    readers: Readers,
    /// When to inspect unusable data again.
    next_data_check: Mono,
    /// The number of reloads that were requested.
    reloads: u64,
    /// Polls the source that a standby cluster follows.
    source: Option<SourceWatch>,
    /// Provides new data from somewhere other than the given primary.
    repository_clone: Option<RepositoryClone>,
    catch_up: Option<CatchUp>,
}

/// What the loop has dealt with so far.
#[derive(Default)]
struct Handled {
    transfer_tried: Option<Mono>,
    applied: u64,
    members: u64,
    parameters: u64,
    /// The timeline on which this member has opened, and whether the resulting reload is still to
    /// be requested.
    opened: Option<TimelineId>,
    opening_reload_pending: bool,
    why: Option<Rationale>,
}

/// Actions in progress, tracked so that repeating one has no effect.
#[derive(Default)]
struct InFlight {
    proposing: bool,
    /// See [`Event::Proposed`].
    failed_proposal: Option<(std::mem::Discriminant<pgha_core::Command>, Mono)>,
    disconnecting: bool,
    replication_tasks: BTreeSet<ReplicationTask>,
    /// The epoch for which the replication role is being created, and whether the first attempt has
    /// finished.
    roles: Option<(Epoch, bool)>,
    assuming: Option<Epoch>,
    killing_guard: bool,
    forced_shutdown: bool,
    /// The guard has reported processes that outlive SIGKILL.
    stuck: bool,
    adopting: Option<Epoch>,
    released: Epoch,
    /// The test login to the postmaster with this process id.
    library_test: Option<(u32, AbortOnDropHandle<()>)>,
}

impl Agent {
    /// Sets the preferred sources for new data, and for WAL that no member has any more, to take
    /// load off the primary.
    pub fn set_restore_sources(&mut self, clone: Option<RepositoryClone>, catch_up: CatchUp) {
        self.repository_clone = clone;
        self.catch_up = Some(catch_up);
    }

    /// Creates an agent for a node with no PostgreSQL processes. Use
    /// [`Self::adopt_running_standby`] to add a standby that is still running.
    pub fn new(
        context: Arc<Context>,
        joined: Arc<Joined>,
        lease: HolderHandle,
        publish: watch::Sender<Arc<Published>>,
        shutdown: watch::Receiver<bool>,
    ) -> Self {
        let mut state = joined.raft.state();
        state.mark_changed();
        let config = &context.node.config;
        let me = Me {
            name: config.name.clone(),
            nonce: context.node.nonce,
            kind: if config.witness {
                MemberKind::Witness
            } else {
                MemberKind::Data
            },
            knows: Level::KNOWN,
        };
        let local = Local {
            tree: Tree::Empty,
            data: Data::Unknown,
            wal: Wal {
                page_bytes: WAL_PAGE_BYTES,
                ..Wal::default()
            },
            host: Host {
                own_parameters: config.postgres.parameters.get().redacted(),
                ..Host::default()
            },
            health: Health::new(config.primary_hang),
            ..Local::default()
        };
        let interval = Health::interval(config.primary_hang);
        let disks = context.node.server.as_ref();
        let disks = disks.map(|it| DiskMonitor::start(it.layout.data_dir.clone(), interval));
        Self {
            me,
            lease,
            worker: context.node.server.clone().map(Worker::new),
            shutdown,
            shutdown_progress: watch::Sender::default(),
            role: joined.raft.role(),
            state,
            events: mpsc::unbounded_channel(),
            publish,
            local,
            noticed: PhaseTracker::default(),
            hiccups: hiccups::Hiccups::default(),
            times: times::Times::default(),
            link_tests: Default::default(),
            handled: Handled::default(),
            guard: None,
            guard_number: 0,
            next_guard_check: Mono::NEVER,
            prober: None,
            disks,
            job: None,
            following: CancellationToken::new(),
            synchronizing: CancellationToken::new(),
            secrets: EpochSecrets::default(),
            in_flight: InFlight::default(),
            restart_pending: BTreeMap::new(),
            binaries: Binaries::default(),
            profile: None,
            unrecorded_stop: None,
            was_stopped: false,
            reloading: Arc::default(),
            left_out: BTreeMap::new(),
            altered: BTreeMap::new(),
            refusal: None,
            has_rewind_marker: Arc::default(),
            releases: Vec::new(),
            fatal_error: None,
            last_primary_run: None,
            has_run_postgres: false,
            readers: Readers::default(),
            wal_history: WalEndHistory::default(),
            backlog: None,
            read_weights: ReadWeights::default(),
            next_data_check: Mono::ZERO,
            reloads: 0,
            source: None,
            repository_clone: None,
            catch_up: None,
            context,
            joined,
        }
    }

    /// Changes whenever a planned stop of PostgreSQL advances.
    pub fn shutdown_progress(&self) -> watch::Receiver<Mono> {
        self.shutdown_progress.subscribe()
    }

    /// A sender for the agent's event channel.
    pub fn events(&self) -> mpsc::UnboundedSender<Event> {
        self.events.0.clone()
    }

    /// Runs `work` in the background and delivers its result to the loop as an event.
    fn spawn_task(&self, work: impl Future<Output = Event> + Send + 'static) {
        let events = self.events();
        tokio::spawn(async move {
            let _ = events.send(work.await);
        });
    }

    /// Runs until shutdown completes or a fatal error occurs.
    pub async fn run(mut self) -> anyhow::Result<()> {
        self.inspect();
        loop {
            let now = clock::now();
            self.context
                .holder
                .agent_heartbeat
                .store(now.as_nanos(), Ordering::Release);
            while let Ok(event) = self.events.1.try_recv() {
                self.handle_event(event);
            }
            if let Some(error) = self.fatal_error.take() {
                return Err(error);
            }
            self.inspect_unusable(now);
            let decision = self.decide();
            self.update_probe_interval();
            self.log_decision(&decision);
            for action in &decision.actions {
                tracing::trace!(?action, "ordered");
                self.execute(action);
            }
            if self.is_done() {
                let sent = futures_util::future::join_all(self.releases.drain(..));
                let _ = tokio::time::timeout(RELEASE_TIMEOUT, sent).await;
                if let Some(guard) = &self.guard {
                    let _ = guard.send(&pgha_guard::GuardCommand::Quit);
                }
                self.publish
                    .send_modify(|published| Arc::make_mut(published).done = true);
                return Ok(());
            }
            self.sleep(decision.wake_at.min(self.next_guard_check))
                .await;
        }
    }

    fn decide(&mut self) -> Decision {
        // Read the role before the state: then the state has at least the entries that the role
        // counts as applied.
        let role = self.role.borrow_and_update().clone();
        let state = self.state.borrow_and_update().clone();
        self.observe(&state);
        let raft = self.raft_view(&role);
        self.noticed.update_voters(&raft, clock::now());
        let peers = self.joined.peers.reports();
        self.measure_latency(&peers);
        let fresh = observe::fresh();
        let input = pgha_core::decide::Input {
            me: &self.me,
            now: clock::now(),
            state: &state.state,
            since: self.noticed.since(),
            raft: &raft,
            local: &self.local,
            peers: &peers,
            fresh: &fresh,
        };
        let mut decision = decide(&input);
        self.add_data_dir_to_detail(&mut decision.why);
        let report = pgha_core::decide::report(&input, &decision.why);
        self.context
            .node
            .findings
            .set(COMMITS_BLOCKED, pgha_core::decide::commits_finding(&input));
        let arrives = pgha_core::decide::replay_progress(&input);
        self.local.epochs.last_writable = pgha_core::decide::last_writable(&input, &decision.why);
        self.update_read_deadline(report.as_ref(), arrives);
        self.publish(report, &decision, &state, &peers);
        self.local.record_drain(&decision, clock::now());
        let progress_at = self.local.planned.shutdown_progress_at;
        self.shutdown_progress
            .send_if_modified(|at| std::mem::replace(at, progress_at) != progress_at);
        self.local
            .leader
            .blocked
            .record(&decision.blocked, clock::now());
        self.local.leader.outranked_since = decision.outranked_since;
        self.test_links(&state.state, &decision.tests_links);
        self.test_ports(&state.state, decision.tests_port);
        self.publish_session_status(&state.state, &decision);
        decision
    }

    /// Adds the data directory's path, which `pgha_core` does not know, if an operator has to
    /// inspect the data.
    fn add_data_dir_to_detail(&self, why: &mut Rationale) {
        use pgha_core::Reason::{DataForeign, DataUnreadable, MajorVersionDiffers};
        let (Some(worker), Some(DataForeign | DataUnreadable | MajorVersionDiffers)) =
            (&self.worker, why.reason)
        else {
            return;
        };
        let path = worker.server().layout.data_dir.display();
        let found = match why.reason {
            Some(DataUnreadable) => Some(worker.server().inspection_error.lock().clone()),
            _ => why.detail.take(),
        };
        let found = found.filter(|it| !it.is_empty());
        let found = found.map_or_else(String::new, |found| format!(": {found}"));
        why.detail = Some(format!("postgres.data_dir = {path}{found}"));
    }

    async fn sleep(&mut self, until: Mono) {
        let remaining = until.since(clock::now()).max(Duration::from_micros(500));
        tokio::select! {
            () = self.context.node.wake.woken() => {}
            Ok(()) = self.state.changed() => {}
            Ok(()) = self.role.changed() => {}
            Some(event) = self.events.1.recv() => self.handle_event(event),
            () = tokio::time::sleep(remaining) => {}
            changed = self.shutdown.changed() => {
                if changed.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        }
    }

    fn own_name(&self) -> &MemberName {
        &self.me.name
    }

    fn is_done(&self) -> bool {
        let records_stop =
            self.local.epochs.planned_stop.is_some() && self.local.data == Data::Unknown;
        self.local.planned.shutting_down
            && !records_stop
            && self.local.epochs.releasable.is_none()
            && matches!(self.local.tree, Tree::Empty)
            && self.local.last_run.exiting_since.is_none()
            && self.job.is_none()
    }

    fn job_kind(&self) -> Option<&JobKind> {
        self.local.job.as_ref().map(|job| &job.kind)
    }
}

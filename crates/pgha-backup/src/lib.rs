//! Backups and PITR. pgBackRest takes the backups and archives WAL; the primary's sidecar schedules
//! them.
//!
//! The repository records which backups exist, so a new primary continues where the former one left
//! off.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

mod archive_command;
mod clone;
mod conf;
mod findings;
mod list;
mod receive;
mod recovery;
mod repository;
mod requests;
mod restore;
mod schedule;
mod service;
mod sql;
mod tasks;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail};
use parking_lot::{Mutex, MutexGuard};
use pgha_config::{BackupConfig, Config};
use pgha_core::lease::Quorums;
use pgha_core::report::{BackupReport, BackupSummary, RestoreTest, Restored};
use pgha_core::{ClusterState, MemberName, SystemIdentifier, TimelineId};
use pgha_node::context::{Joined, Node};
use pgha_node::rpc::progress::ProgressFn;
use pgha_pgbackrest::{Backup, Options, Pgbackrest, Stanza, find_binary};
use pgha_raft::StateView;
use tokio::sync::Notify;
use tokio::time::Instant;

use recovery::RecoveryInstance;
use repository::archive::Archive;
use repository::ownership::{self, Archiving, Owner, Tokens};
use repository::windows::{self, Coverage, ScanCache};
use repository::{check, remote};
use restore::preview;
use schedule::restore_test;

pub use archive_command::{ArchiveArgs, main as archive};
pub use clone::{catch_up, repository_cloner};
pub use receive::{ReceiveArgs, main as receive};
pub use repository::remote::{RemoteArgs, main as connect_remote};
pub use restore::new_cluster::{RestoreArgs, main as restore};
pub use restore::reset::{ResetArgs, main as reset};
pub use service::BackupService;

const BACKUP_RUNNING: &str = "a backup is running";
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub type BoxedProgressFn = Box<ProgressFn<'static>>;

/// Runs a command's future to completion and returns the process exit code.
fn run_main(job: impl Future<Output = Result<()>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let ended = runtime.map_err(anyhow::Error::from);
    match ended.and_then(|runtime| runtime.block_on(job)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("pgha: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// This member's backup configuration and state.
pub struct Backups {
    pub config: BackupConfig,
    pub tool: Pgbackrest,
    state: Mutex<BackupState>,
    /// Notified when there is something new to report to the other members.
    report_changed: Notify,
    /// Notified when the repository has changed.
    repository_changed: Notify,
    /// Wakes the task that claims the repository.
    claim_due: Notify,
    /// Wakes the task that scans it.
    scan_due: Notify,
    owner: tokio::sync::Mutex<Owner>,
    /// Locked while restored data is created, accepted or removed.
    restoring: Arc<tokio::sync::Mutex<()>>,
    scan_cache: tokio::sync::Mutex<ScanCache>,
    /// A PostgreSQL instance running on restored data, for operators to inspect.
    preview: tokio::sync::Mutex<Option<RecoveryInstance>>,
}

#[derive(Default)]
struct BackupState {
    /// The contents of the repository at the last query.
    stanza: Option<Stanza>,
    /// Why the repository could not be read.
    read_error: Option<String>,
    /// Why the cluster's stanza could not be created.
    stanza_create_error: Option<String>,
    /// Configuration options that pgBackRest ignored.
    ignored_options: Vec<String>,
    /// Distinguishes two clusters with the same name. `None` in a standby cluster.
    system: Option<SystemIdentifier>,
    /// The system identifiers from before major version changes.
    former_systems: BTreeSet<SystemIdentifier>,
    /// Why the last backup failed, and when.
    last_failure: Option<(String, Instant)>,
    /// How many backups in a row were completed, but did not make the present restorable.
    unverified_backups: u32,
    /// A description of the running job.
    running_job: Option<String>,
    restore_test: Option<RestoreTest>,
    /// When a restore test last failed to start.
    restore_test_failed_at: Option<Instant>,
    restored: Option<Restored>,
    /// The repository credentials that pgBackRest uses.
    credentials: Options,
    /// Whether this member was the primary at the last poll.
    is_primary: bool,
    /// The last timeline on which this member was the primary.
    timeline: Option<TimelineId>,
    archiving: Archiving,
    /// Since when this primary has been waiting to archive.
    pending_since: Option<Instant>,
    tokens: Tokens,
    /// The token of a write that has not been confirmed.
    unwritten_token: Option<u64>,
    /// Why the owner could not update its record.
    record_error: Option<String>,
    keeps_other_history: bool,
    last_foreign_backup: Option<String>,
    /// The last scan since this primary began to archive.
    coverage: Option<Coverage>,
    /// Since when scans have been failing, and why.
    scan_error: Option<(i64, String)>,
    /// The last problem that a scan found, and when it first did.
    last_gap: Option<(String, Instant)>,
    /// The version of the settings, and when `pgha.conf` or the tablespaces changed, at the last poll.
    configuration: (u64, Option<SystemTime>),
}

/// Marks a job as running until dropped. Only one runs at a time, because a second would only
/// compete for the disk.
pub struct BackupJob(Arc<Backups>);

impl Drop for BackupJob {
    fn drop(&mut self) {
        self.0.state().running_job = None;
        self.0.report_changed.notify_one();
    }
}

impl BackupJob {
    fn set_progress(&self, text: String) {
        self.0.state().running_job = Some(text);
        self.0.report_changed.notify_one();
    }
}

impl Backups {
    /// Returns `None` if no repository is configured.
    pub fn new(config: &Config) -> Option<Arc<Self>> {
        let own = config.backup.clone()?;
        let tool = Pgbackrest {
            former: None,
            binary: find_binary().unwrap_or_else(|| "pgbackrest".into()),
            directory: own.directory.clone(),
            stanza: config.cluster.clone(),
        };
        let backup_state = BackupState {
            restore_test: restore_test::load_last_result(&own.directory),
            restored: preview::load_record(&own.directory).map(|note| note.restored()),
            credentials: own.credentials.clone(),
            ..BackupState::default()
        };
        Some(Arc::new(Self {
            config: own,
            tool,
            state: Mutex::new(backup_state),
            report_changed: Notify::new(),
            repository_changed: Notify::new(),
            claim_due: Notify::new(),
            restoring: Arc::default(),
            scan_due: Notify::new(),
            owner: tokio::sync::Mutex::default(),
            scan_cache: tokio::sync::Mutex::default(),
            preview: tokio::sync::Mutex::default(),
        }))
    }

    fn state(&self) -> MutexGuard<'_, BackupState> {
        self.state.lock()
    }

    /// Marks a job as running. Fails if another one is running on this member.
    pub fn begin_job(self: &Arc<Self>, text: &str) -> Result<BackupJob> {
        let mut backup_state = self.state();
        if let Some(runs) = &backup_state.running_job {
            bail!("{runs}: wait for it to finish");
        }
        backup_state.running_job = Some(text.to_owned());
        drop(backup_state);
        self.report_changed.notify_one();
        Ok(BackupJob(Arc::clone(self)))
    }

    /// Waits until nothing else runs here, and begins a backup.
    pub async fn queue_backup(self: &Arc<Self>, on_progress: &BoxedProgressFn) -> BackupJob {
        self.queue_job(BACKUP_RUNNING, on_progress.as_ref()).await
    }

    async fn queue_job(self: &Arc<Self>, text: &str, on_progress: &ProgressFn<'_>) -> BackupJob {
        let mut reported = None;
        loop {
            if let Ok(job) = self.begin_job(text) {
                return job;
            }
            let running = self.state().running_job.clone();
            if let Some(running) = running.filter(|it| reported.as_ref() != Some(it)) {
                on_progress(format!("waiting: {running}"));
                reported = Some(running);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Records the cluster's system identifier.
    fn set_cluster(&self, state: &ClusterState) {
        let mut backup_state = self.state();
        let own = state.system_identifier.filter(|_| state.source.is_none());
        if std::mem::replace(&mut backup_state.system, own) != own && state.major.is_some() {
            backup_state.former_systems.clone_from(&state.given_up);
            backup_state.stanza = None;
            self.repository_changed.notify_one();
        }
    }

    fn set_archiving(&self, archiving: Archiving) {
        let mut state = self.state();
        if state.archiving != archiving {
            tracing::debug!(?archiving, "the state of WAL archiving has changed");
            state.pending_since = matches!(archiving, Archiving::Pending(_))
                .then(|| state.pending_since.unwrap_or_else(Instant::now));
            (state.archiving, state.coverage, state.scan_error) = (archiving, None, None);
            self.scan_due.notify_one();
            self.report_changed.notify_one();
        }
    }

    fn set_coverage(&self, timeline: TimelineId, coverage: Coverage) {
        let mut state = self.state();
        if state.archiving != Archiving::On(timeline) {
            return;
        }
        if let Some(problem) = &coverage.problem
            && state
                .coverage
                .as_ref()
                .is_none_or(|it| it.problem.is_none())
        {
            state.last_gap = Some((problem.clone(), Instant::now()));
        }
        state.coverage = Some(coverage);
        self.report_changed.notify_one();
    }

    /// Takes over the tokens that the members report. The primary knows which are current.
    fn learn_tokens(&self, node: &Node, joined: &Joined) {
        let (latest, view) = (
            joined.latest_reports(),
            joined.raft.state().borrow().clone(),
        );
        let of = |name: &MemberName| {
            let report = latest.report(name).and_then(|it| it.backup.as_ref());
            report.map(|it| it.tokens.clone()).unwrap_or_default()
        };
        let tokens = &mut self.state().tokens;
        view.state
            .members
            .keys()
            .flat_map(of)
            .for_each(|it| tokens.learn(it));
        let primary = latest
            .primary(&view)
            .filter(|name| *name != node.config.name);
        primary
            .iter()
            .flat_map(of)
            .for_each(|it| tokens.confirm(it));
        let role = joined.raft.role().borrow().clone();
        let quorums = Quorums::new(role.voter_sets().cloned());
        let knows =
            |name: &MemberName, token| *name == node.config.name || of(name).contains(&token);
        tokens.share(|token| {
            quorums.reached(|id| {
                role.members
                    .get(&id)
                    .is_some_and(|it| knows(&it.name, token))
            })
        });
    }

    /// The cluster's WAL archive.
    async fn archive(&self) -> Result<Archive> {
        let known = self
            .state()
            .stanza
            .as_ref()
            .and_then(|it| Archive::new(&self.tool, it).ok());
        match known {
            Some(archive) => Ok(archive),
            None => Archive::new(
                &self.tool,
                &self.query_repository(REPOSITORY_TIMEOUT).await?,
            ),
        }
    }

    /// The backups found by the last repository query. `None` until the cluster's stanza exists.
    fn backups(&self) -> Option<Vec<Backup>> {
        let backup_state = self.state();
        let stanza = backup_state.stanza.as_ref().filter(|stanza| stanza.exists);
        stanza.map(|stanza| stanza.backups.clone())
    }

    /// Queries the repository and caches the result.
    async fn query_repository(&self, timeout: Duration) -> Result<Stanza> {
        let result = self
            .tool
            .info(timeout)
            .await
            .map_err(|failure| failure.text);
        let found = result.as_ref().ok().and_then(|stanza| stanza.system);
        if found.is_some_and(|found| self.state().former_systems.contains(&found)) {
            bail!(
                "the stanza is still for the previous PostgreSQL version; the primary will upgrade it"
            );
        }
        let result = result.and_then(|stanza| {
            let finding = stanza.error.clone();
            match finding.or_else(|| check::foreign_cluster_error(self, &stanza)) {
                Some(finding) => Err(finding),
                None => Ok(stanza),
            }
        });
        let result = result.map_err(|why| check::with_hint(self, why));
        let mut backup_state = self.state();
        backup_state.read_error = match &result {
            Ok(stanza) if !stanza.exists => check::lost_repository_error(self),
            Ok(_) => None,
            Err(why) => Some(why.clone()),
        };
        if let Ok(stanza) = &result {
            backup_state.stanza = Some(stanza.clone());
            backup_state
                .ignored_options
                .clone_from(&stanza.ignored_options);
            backup_state.stanza_create_error.take_if(|_| stanza.exists);
        }
        drop(backup_state);
        self.report_changed.notify_one();
        result.map_err(anyhow::Error::msg)
    }

    /// The backup state reported to the other members. Only the primary knows the state of
    /// archiving.
    fn report(&self, is_primary: bool) -> BackupReport {
        let sent = pgha_pgbackrest::archive::last_archived(&self.config.directory);
        let findings = findings::all(self, is_primary);
        let backup_state = self.state();
        let kept = backup_state.stanza.as_ref().filter(|_| is_primary);
        BackupReport {
            archived: sent.as_ref().map(|(name, _)| name.clone()),
            archived_at: sent.map(|(_, at)| at),
            kept: kept.map(|stanza| summary(&stanza.backups)),
            runs: backup_state.running_job.clone(),
            is_unclaimed: is_primary && !matches!(backup_state.archiving, Archiving::On(_)),
            tokens: backup_state.tokens.reported(),
            restorable_at: backup_state
                .coverage
                .as_ref()
                .and_then(|it| it.restorable_at?.try_into().ok()),
            restore_test: backup_state.restore_test.clone(),
            restored: backup_state.restored.clone(),
            findings,
        }
    }
}

fn summary(backups: &[Backup]) -> BackupSummary {
    let seconds = |at: i64| u64::try_from(at).unwrap_or_default();
    let newest = backups.iter().rfind(|backup| !backup.is_future(now()));
    BackupSummary {
        count: backups.len() as u64,
        oldest: backups.first().map_or(0, |backup| seconds(backup.ended)),
        started: newest.map_or(0, |backup| seconds(backup.started)),
        ended: newest.map_or(0, |backup| seconds(backup.ended)),
        bytes: newest.map_or(0, |backup| backup.bytes),
        stored_bytes: backups.iter().map(|backup| backup.stored_bytes).sum(),
        corrupt: newest.filter(|it| it.has_errors).map(|it| it.label.clone()),
        sound: backups
            .iter()
            .rfind(|it| !it.has_errors)
            .map(|it| it.label.clone()),
    }
}

/// The replicated state, if this member is the primary and accepts writes.
fn primary_state(node: &Node) -> Option<Arc<StateView>> {
    let joined = node.joined()?;
    let view = joined.raft.state().borrow().clone();
    let is_open = view.state.primary().is_some_and(|it| it.opened);
    (is_open && joined.latest_reports().primary(&view)? == node.config.name).then_some(view)
}

/// The error and its causes, for a finding, a log line or a client.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn message(error: anyhow::Error) -> String {
    format!("{error:#}")
}

fn time(seconds: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(seconds).unwrap_or_default()
}

/// Seconds since 1970.
fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// Writes the pgBackRest configuration and starts this member's backup tasks.
pub fn start(node: &Arc<Node>, backups: &Arc<Backups>) -> Result<()> {
    let written = conf::conf(&node.config, &backups.config).write();
    written.with_context(|| {
        format!(
            "could not write the pgBackRest configuration in {}",
            backups.config.directory.display()
        )
    })?;
    remote::listen(node)?;
    let answers = ownership::answer::run(Arc::clone(node), Arc::clone(backups));
    tasks::supervise(node, "backup questions", answers);
    if node.server.is_some() {
        // This disk may be a snapshot of a primary that was archiving.
        pgha_pgbackrest::archive::suspend(&backups.config.directory);
        tasks::supervise(
            node,
            "backup owner",
            ownership::run(Arc::clone(node), Arc::clone(backups)),
        );
        tasks::supervise(
            node,
            "recovery windows",
            windows::watch(Arc::clone(node), Arc::clone(backups)),
        );
        tasks::supervise(
            node,
            "backup repository",
            check::watch(Arc::clone(node), Arc::clone(backups)),
        );
        tasks::supervise(
            node,
            "backup scheduler",
            schedule::run(Arc::clone(node), Arc::clone(backups)),
        );
    }
    Ok(())
}

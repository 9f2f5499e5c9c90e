//! Backups and PITR. pgBackRest takes the backups and archives WAL; the primary's sidecar schedules
//! them.
//!
//! The repository records which backups exist, so a new primary continues where the former one left
//! off.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

mod catch_up;
mod create;
mod fetch;
mod history;
mod in_place;
mod list;
mod pitr_target;
mod receive;
mod recovery;
mod remote;
mod replay;
mod repository;
mod restore;
mod restore_test;
mod scheduler;
mod service;
mod sql;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use parking_lot::{Mutex, MutexGuard};
use pgha_config::{BackupConfig, Config};
use pgha_core::report::{BackupReport, BackupSummary, RestoreTest, Restored};
use pgha_core::{ClusterState, SystemIdentifier, TimelineId};
use pgha_node::context::Node;
use pgha_node::rpc::progress::ProgressFn;
use pgha_pgbackrest::archive::ArchiveCommand;
use pgha_pgbackrest::{Backup, Conf, Options, Pgbackrest, Server, Stanza, find_binary, read_file};
use pgha_postgres::session::SIDECAR_ROLE;
use pgha_runtime::environment::own_binary;
use tokio::sync::Notify;
use tokio::time::Instant;

use recovery::Running;

pub use catch_up::catch_up;
pub use create::{OfReplica, copy, copy_here};
pub use fetch::copies;
pub use in_place::{give_up, place, restore_beside};
pub use list::{check, list};
pub use receive::{ReceiveArgs, main as receive};
pub use remote::{RemoteArgs, main as connect_remote, serve as serve_remote};
pub use repository::begin_anew;
pub use restore::{RestoreArgs, main as restore};
pub use restore_test::prove;
pub use service::BackupService;

const BACKUP_RUNS: &str = "a backup runs";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub type Tell = Box<ProgressFn<'static>>;

/// Runs a command's future to completion and returns the process exit code.
fn run_to_the_end(work: impl Future<Output = anyhow::Result<()>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let ended = runtime.map_err(anyhow::Error::from);
    match ended.and_then(|runtime| runtime.block_on(work)) {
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
    known: Mutex<Known>,
    /// Notified when there is something new to report to the other members.
    news: Notify,
    /// Notified when the repository has changed.
    changed: Notify,
    /// A PostgreSQL instance running on restored data, for operators to inspect.
    shown: tokio::sync::Mutex<Option<Running>>,
}

#[derive(Default)]
struct Known {
    /// The contents of the repository at the last query.
    stanza: Option<Stanza>,
    /// Why the repository could not be read.
    unreadable: Option<String>,
    /// Why the cluster's stanza could not be created.
    unmade: Option<String>,
    /// Configuration options that pgBackRest ignored.
    left_out: Vec<String>,
    /// Distinguishes two clusters with the same name. `None` in a standby cluster.
    system: Option<SystemIdentifier>,
    /// The system identifiers from before major version changes.
    former_systems: BTreeSet<SystemIdentifier>,
    /// Why the last backup failed, and when.
    failed: Option<(String, Instant)>,
    /// A description of the running job.
    runs: Option<String>,
    proof: Option<RestoreTest>,
    /// When a restore test last failed to start.
    unproven: Option<Instant>,
    restored: Option<Restored>,
    /// The repository credentials that pgBackRest uses.
    credentials: Options,
    /// Whether this member was the primary at the last poll.
    leads: bool,
    /// The last timeline on which this member was the primary.
    timeline: Option<TimelineId>,
}

/// Marks a job as running until dropped. Only one runs at a time, because a second would only
/// compete for the disk.
pub struct Work(Arc<Backups>);

impl Drop for Work {
    fn drop(&mut self) {
        self.0.known().runs = None;
        self.0.news.notify_one();
    }
}

impl Work {
    fn goes_on(&self, text: String) {
        self.0.known().runs = Some(text);
        self.0.news.notify_one();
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
        let known = Known {
            proof: restore_test::last(&own.directory),
            restored: in_place::noted(&own.directory).map(|note| note.restored()),
            credentials: own.credentials.clone(),
            ..Known::default()
        };
        Some(Arc::new(Self {
            config: own,
            tool,
            known: Mutex::new(known),
            news: Notify::new(),
            changed: Notify::new(),
            shown: tokio::sync::Mutex::default(),
        }))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// Marks a job as running. Fails if another one is running on this member.
    pub fn begin(self: &Arc<Self>, text: &str) -> Result<Work, String> {
        let mut known = self.known();
        if let Some(runs) = &known.runs {
            return Err(format!("{runs}: wait for its end"));
        }
        known.runs = Some(text.to_owned());
        drop(known);
        self.news.notify_one();
        Ok(Work(Arc::clone(self)))
    }

    /// Waits until nothing else runs here, and begins a backup.
    pub async fn queue_backup(self: &Arc<Self>, tell: &Tell) -> Work {
        let mut reported = None;
        loop {
            if let Ok(work) = self.begin(BACKUP_RUNS) {
                return work;
            }
            let running = self.known().runs.clone();
            if let Some(running) = running.filter(|it| reported.as_ref() != Some(it)) {
                tell(format!("waiting: {running}"));
                reported = Some(running);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Records the cluster's system identifier.
    fn belong_to(&self, state: &ClusterState) {
        let mut known = self.known();
        let own = state.system_identifier.filter(|_| state.source.is_none());
        if std::mem::replace(&mut known.system, own) != own && state.major.is_some() {
            known.former_systems.clone_from(&state.given_up);
            known.stanza = None;
            self.changed.notify_one();
        }
    }

    /// The backups found by the last repository query. `None` until the cluster's stanza exists.
    fn backups(&self) -> Option<Vec<Backup>> {
        let known = self.known();
        let stanza = known.stanza.as_ref().filter(|stanza| stanza.exists);
        stanza.map(|stanza| stanza.backups.clone())
    }

    /// Queries the repository and caches the result.
    async fn ask(&self, within: Duration) -> Result<Stanza, String> {
        let asked = self.tool.info(within).await.map_err(|failure| failure.text);
        let found = asked.as_ref().ok().and_then(|stanza| stanza.system);
        if found.is_some_and(|found| self.known().former_systems.contains(&found)) {
            return Err(
                "it is still that of the former version: the primary brings it up to date"
                    .to_owned(),
            );
        }
        let asked = asked.and_then(|stanza| {
            let trouble = stanza.error.clone();
            match trouble.or_else(|| repository::of_another(self, &stanza)) {
                Some(trouble) => Err(trouble),
                None => Ok(stanza),
            }
        });
        let asked = asked.map_err(|why| repository::with_way_out(self, why));
        let mut known = self.known();
        known.unreadable = match &asked {
            Ok(stanza) if !stanza.exists => repository::lost(self),
            Ok(_) => None,
            Err(why) => Some(why.clone()),
        };
        if let Ok(stanza) = &asked {
            known.stanza = Some(stanza.clone());
            known.left_out.clone_from(&stanza.ignored_options);
            known.unmade.take_if(|_| stanza.exists);
        }
        drop(known);
        self.news.notify_one();
        asked
    }

    /// The backup state reported to the other members. Only the primary knows the state of
    /// archiving.
    fn report(&self, leads: bool) -> BackupReport {
        let sent = pgha_pgbackrest::archive::last_archived(&self.config.directory);
        let findings = list::troubles(self, leads);
        let known = self.known();
        let kept = known.stanza.as_ref().filter(|_| leads);
        BackupReport {
            archived: sent.as_ref().map(|(name, _)| name.clone()),
            archived_at: sent.map(|(_, at)| at),
            kept: kept.map(|stanza| summary(&stanza.backups)),
            runs: known.runs.clone(),
            restore_test: known.proof.clone(),
            restored: known.restored.clone(),
            findings,
        }
    }
}

fn summary(backups: &[Backup]) -> BackupSummary {
    let seconds = |at: i64| u64::try_from(at).unwrap_or_default();
    let newest = backups.last();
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

/// Seconds since 1970.
fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// The pgBackRest configuration for this member.
fn conf(config: &Config, own: &BackupConfig) -> Conf {
    let quoted = |path: &Path| format!("'{}'", path.display().to_string().replace('\'', r"'\''"));
    let (program, socket) = (quoted(&own_binary()), quoted(&remote::socket(config)));
    let server = || Server {
        data_dir: config.postgres.data_dir.clone(),
        port: config.postgres.listen.port(),
        socket_dir: config.postgres.socket_dir.clone(),
        user: SIDECAR_ROLE.to_owned(),
    };
    Conf {
        directory: own.directory.clone(),
        stanza: config.cluster.clone(),
        member: config.name.to_string(),
        repository: own.repository.clone(),
        retention: own.retention,
        options: own.options.clone(),
        credentials: own.credentials.clone(),
        server: (!config.witness).then(server),
        remote: format!("{program} backup-remote {socket}"),
    }
}

/// Reloads the credentials file, which operators may change while pgha runs.
fn take_credentials(config: &Config, backups: &Backups) {
    let own = &backups.config;
    let Some(file) = &own.credentials_file else {
        return;
    };
    let credentials = match read_file(file) {
        Ok(credentials) => credentials,
        Err(why) => return tracing::warn!(why, "the keys for the repository stay as they were"),
    };
    let mut known = backups.known();
    if known.credentials == credentials {
        return;
    }
    let conf = Conf {
        credentials: credentials.clone(),
        ..conf(config, own)
    };
    match conf.write() {
        Ok(()) => {
            tracing::info!("the keys for the repository have changed");
            known.credentials = credentials;
        }
        Err(error) => tracing::warn!(%error, "the new keys for the repository are not written"),
    }
}

/// Writes the pgBackRest configuration and starts this member's backup tasks.
pub fn start(node: &Arc<Node>, backups: &Arc<Backups>) -> anyhow::Result<()> {
    let written = conf(&node.config, &backups.config).write();
    written.with_context(|| format!("{} cannot be written", backups.config.directory.display()))?;
    remote::listen(node)?;
    if node.server.is_some() {
        tokio::spawn(repository::watch(Arc::clone(node), Arc::clone(backups)));
        tokio::spawn(scheduler::run(Arc::clone(node), Arc::clone(backups)));
    }
    Ok(())
}

/// Its command line. PostgreSQL has it from an earlier start, also after an upgrade: it has to stay as it is.
#[derive(Args)]
pub struct ArchiveArgs {
    #[arg(long)]
    stanza: String,
    /// Bytes that may wait.
    #[arg(long)]
    wal_max: u64,
    /// Where pgBackRest's configuration is.
    directory: PathBuf,
    /// Below PostgreSQL's data directory, in which it runs.
    file: PathBuf,
}

pub fn archive(args: ArchiveArgs) -> ExitCode {
    // This process must not survive when the guard kills PostgreSQL.
    let _ = set_pdeathsig(Signal::SIGKILL);
    let archiving = ArchiveCommand {
        binary: find_binary().unwrap_or_else(|| "pgbackrest".into()),
        directory: args.directory,
        stanza: args.stanza,
        backlog_bytes_max: args.wal_max,
        file: args.file,
        data_dir: std::env::current_dir().unwrap_or_else(|_| ".".into()),
    };
    ExitCode::from(archiving.run().code())
}

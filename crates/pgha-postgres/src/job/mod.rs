//! Long-running work on the data directory. Each clone or rewind is one tracked job, protected by a
//! marker file (P8).

mod base_backup;
mod error;
mod output;
mod process;
mod rewind;

use std::path::PathBuf;
use std::time::Duration;

use pgha_core::{Epoch, Lsn, TimelineId};
use pgha_data::JobKind;
use pgha_data::config::{Conninfo, QuoteError};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub use base_backup::{
    CloneOptions, check_clone_source, clone, finish_interrupted_clone, install_clone,
    query_major_version, query_source,
};
pub use error::JobError;
pub(crate) use process::{Invocation, run};
pub use rewind::{RewindOptions, rewind};

/// How long a process of an earlier sidecar may take to die after SIGKILL.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The progress of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes copied.
    pub done_bytes: u64,
    /// Bytes to copy in all; an estimate, zero while unknown.
    pub total_bytes: u64,
}

/// A job's progress channel and cancellation token.
#[derive(Debug, Default)]
pub(crate) struct JobControl {
    pub(crate) progress: watch::Sender<Progress>,
    pub(crate) cancel: CancellationToken,
}

/// What a finished job did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// The data directory is a fresh clone. The old one was moved aside or deleted.
    Cloned {
        /// Where the old directory is now.
        aside: Option<PathBuf>,
    },
    /// The data directory was rewound.
    Rewound {
        /// The LSN and timeline at which the data diverged from the source.
        diverged: Option<(Lsn, TimelineId)>,
    },
    /// Going by timeline number, the data directory was already in the source's history. Two
    /// different timelines can have the same number: compare the fork ids before relying on this.
    RewindNotNeeded,
}

/// A running job. Dropping it cancels it.
#[derive(Debug)]
pub struct Job {
    kind: JobKind,
    progress: watch::Receiver<Progress>,
    cancel: CancellationToken,
    task: JoinHandle<Result<JobOutcome, JobError>>,
}

impl Job {
    fn spawn<F>(kind: JobKind, work: impl FnOnce(JobControl) -> F) -> Self
    where
        F: Future<Output = Result<JobOutcome, JobError>> + Send + 'static,
    {
        let control = JobControl::default();
        Self {
            kind,
            progress: control.progress.subscribe(),
            cancel: control.cancel.clone(),
            task: tokio::spawn(work(control)),
        }
    }

    /// Returns a receiver for the job's progress.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.clone()
    }

    /// Whether the job has finished, successfully or not.
    pub fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    /// Cancels the job. `wait` returns once it has stopped.
    pub fn cancel(&self) {
        self.cancel.cancel();
    }

    /// Waits for the job to finish. Cancel-safe: may be called again until it has returned a
    /// result. The job itself times out after `stall_timeout` without progress.
    pub async fn wait(&mut self) -> Result<JobOutcome, JobError> {
        match (&mut self.task).await {
            Ok(outcome) => outcome,
            Err(error) => Err(JobError::Aborted {
                kind: self.kind,
                reason: error.to_string(),
            }),
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

/// Options shared by clone and rewind: the source member and the local member.
#[derive(Clone, Debug)]
pub struct JobOptions {
    /// The source's host.
    pub host: String,
    /// The source's PostgreSQL port.
    pub port: u16,
    /// The replication role.
    pub user: String,
    /// File with its password.
    pub passfile: PathBuf,
    /// The name of this member. The job connects as `pgha_<job>_<name>`, which is in no standby
    /// list: under the member's own name, a clone's WAL stream would count as a synchronous
    /// standby.
    pub member: String,
    /// The epoch for which the job is done.
    pub epoch: Epoch,
    /// Whether connections to the source require TLS.
    pub require_tls: bool,
    /// pgha kills the job after this long without progress. A clone reports none during the
    /// source's checkpoint and the final flush, and a rewind none during crash recovery.
    pub stall_timeout: Duration,
}

impl JobOptions {
    /// The job's connection string for the source.
    fn conninfo(&self, kind: JobKind) -> Result<Conninfo, QuoteError> {
        Conninfo::new()
            .with("host", &self.host)?
            .with("port", &self.port.to_string())?
            .with("user", &self.user)?
            .with("passfile", &self.passfile.to_string_lossy())?
            .with("application_name", &format!("pgha_{kind}_{}", self.member))?
            .with_tls(self.require_tls)?
            .with_long_timeouts()
    }
}

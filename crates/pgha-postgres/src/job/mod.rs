//! Slow work on the data directory: a clone or a rewind is one tracked job under the marker of P8.

mod clone;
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

pub use clone::{CloneOptions, RestoredCopy, ask_copied, ask_major, clone};
pub use error::JobError;
pub(crate) use process::{Run, run};
pub use rewind::{RewindOptions, rewind};

/// How long a process of an earlier sidecar may take to die after SIGKILL.
pub(crate) const LEFTOVER_LIMIT: Duration = Duration::from_secs(5);

/// The progress of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes copied.
    pub done_bytes: u64,
    /// Bytes to copy in all; an estimate, zero while unknown.
    pub total_bytes: u64,
}

/// How a job tells how far it is, and is ended.
#[derive(Debug, Default)]
pub(crate) struct Control {
    pub(crate) progress: watch::Sender<Progress>,
    pub(crate) cancel: CancellationToken,
}

/// What a finished job did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// The data directory is a new copy. The old one was moved aside or deleted.
    Cloned {
        /// Where the old directory is now.
        aside: Option<PathBuf>,
    },
    /// The data directory was rewound.
    Rewound {
        /// Where the data had left the source's line, and on which timeline.
        diverged: Option<(Lsn, TimelineId)>,
    },
    /// By its timeline number, the data directory already was on the source's line. Two different
    /// timelines can have the same number: compare the fork ids before relying on this.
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
    fn spawn<F>(kind: JobKind, work: impl FnOnce(Control) -> F) -> Self
    where
        F: Future<Output = Result<JobOutcome, JobError>> + Send + 'static,
    {
        let control = Control::default();
        Self {
            kind,
            progress: control.progress.subscribe(),
            cancel: control.cancel.clone(),
            task: tokio::spawn(work(control)),
        }
    }

    /// Its progress, to look at or to wait on.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.clone()
    }

    /// Whether the job has ended, with success or without.
    pub fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    /// Kills the work. `wait` returns once the work has ended.
    pub fn cancel(&self) {
        self.cancel.cancel();
    }

    /// Waits for the end. The caller may drop this and call it again until it has returned a
    /// result. Each job has its own limit: it ends after `stall_limit` without progress.
    pub async fn wait(&mut self) -> Result<JobOutcome, JobError> {
        match (&mut self.task).await {
            Ok(outcome) => outcome,
            Err(error) => Err(JobError::Broken {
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

/// The member that the data comes from, and for whom.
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
    /// The name of this member. The job connects as `pgha_<job>_<name>`, which no list of standbys contains: under
    /// the member's own name the stream of a clone would count as a synchronous standby.
    pub member: String,
    /// The epoch for which the job is done.
    pub epoch: Epoch,
    /// The source is connected to by TLS alone.
    pub require_tls: bool,
    /// pgha ends the job after this time without a sign of progress. A clone shows none while the source makes its
    /// checkpoint and while the copy is flushed, a rewind none during crash recovery of the directory.
    pub stall_limit: Duration,
}

impl JobOptions {
    /// How the job connects to the source.
    fn conninfo(&self, kind: JobKind) -> Result<Conninfo, QuoteError> {
        Conninfo::new()
            .with("host", &self.host)?
            .with("port", &self.port.to_string())?
            .with("user", &self.user)?
            .with("passfile", &self.passfile.to_string_lossy())?
            .with("application_name", &format!("pgha_{kind}_{}", self.member))?
            .with_tls(self.require_tls)?
            .with_patient_limits()
    }
}

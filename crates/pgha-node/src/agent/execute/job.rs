//! Starts, cancels, finishes and logs the agent's job. At most one runs at a time.

use std::sync::Arc;

use pgha_core::decide::{JobDone, JobKind};
use pgha_guard::clock;
use pgha_postgres::job::JobError;
use pgha_postgres::session::StopReceiverError;
use pgha_runtime::logging::json_only;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::agent::{Agent, Event};
use crate::postgres::{JobContext, run_job};

/// The job running in the background.
pub(in crate::agent) struct RunningJob {
    task: JoinHandle<()>,
    cancel: CancellationToken,
}

impl Agent {
    pub(super) fn start_job(&mut self, kind: JobKind) {
        let Some(worker) = self.worker.clone() else {
            return;
        };
        if self.local.job.is_some() || self.local.run.starting {
            return;
        }
        let quiet = matches!(kind, JobKind::DetachAndReadEnd | JobKind::Checkpoint { .. });
        if !quiet {
            tracing::info!("{}", log_phrases(&kind)[0]);
        }
        if matches!(kind, JobKind::Promote { .. }) {
            // Disconnect read-only sessions: their backends would only notice the promotion at the
            // next query.
            let epoch = self.state.borrow().state.epoch;
            if let Err(error) = self.context.admission.set(epoch, false) {
                tracing::warn!(%error, "could not disconnect read-only sessions before promotion");
            }
        }
        let (events, progress) = (self.events(), self.events());
        let context = JobContext {
            worker,
            state: self.state.borrow().state.clone(),
            applied: self.state.clone(),
            holder: Arc::clone(&self.context.holder),
            prepared: self.local.planned.prepared,
            free_space: self.local.host.free_space,
            settled: self
                .local
                .wal
                .settled
                .clone()
                .filter(|_| self.local.wal.unreplayed.is_none()),
            diverged: self.local.diverged_wal(&self.state.borrow().state),
            copies: self.local.slots.copies.clone(),
            repository_clone: self.repository_clone.clone(),
            may_use_repository: match &kind {
                JobKind::Clone { from, .. } => self.local.may_clone_from_repository(
                    &self.state.borrow().state,
                    self.own_name(),
                    from,
                ),
                _ => false,
            },
            in_place: self.local.reinits_in_place(&self.state.borrow().state),
            replaces_unproven: self.local.is_disposable(&self.state.borrow().state),
            keeps_config: self.local.keeps_config(&self.state.borrow().state),
            catch_up: (self.catch_up.clone())
                .filter(|_| self.local.lacks_only_wal(&self.state.borrow().state)),
            progress: Box::new(move |text| drop(progress.send(Event::Progress(text)))),
            cancel: CancellationToken::new(),
        };
        let cancel = context.cancel.clone();
        // Tasks acquire the exclusive session in no fixed sequence. A follow action that ran after
        // the job has stopped the WAL receiver would restart it, and stream past the WAL position
        // that this member reports (P4).
        self.following.cancel();
        let task_kind = kind.clone();
        let task = tokio::spawn(async move {
            let outcome = run_job(task_kind.clone(), context).await;
            let _ = events.send(Event::Job(task_kind, outcome));
        });
        self.job = Some(RunningJob { task, cancel });
        self.local.begin_job(kind, clock::now());
    }

    pub(super) fn cancel_job(&mut self) {
        let doing = self.job_kind().map(|kind| log_phrases(kind)[0].clone());
        if !self.local.cancel_job() {
            return;
        }
        tracing::info!("{}: cancelling", doing.unwrap_or_default());
        if self.local.data_replacement_job().is_some() {
            // The job finishes in the usual way once its subprocess has exited.
            if let Some(job) = &self.job {
                job.cancel.cancel();
            }
        } else if let Some(job) = self.job.take() {
            job.task.abort();
            self.inspect();
        }
    }

    pub(in crate::agent) fn handle_job_result(
        &mut self,
        kind: JobKind,
        outcome: anyhow::Result<JobDone>,
    ) {
        if self.job_kind() != Some(&kind) {
            return;
        }
        self.job = None;
        let [doing, did] = match self
            .local
            .job
            .as_ref()
            .is_some_and(|job| job.from_repository)
        {
            true => ["cloning", "cloned"].map(|verb| format!("{verb} from the backup repository")),
            false => log_phrases(&kind),
        };
        match outcome {
            Ok(done) => {
                let began = self.local.job.as_ref().map(|job| job.since);
                let took = began.map(|began| clock::now().since(began).as_secs_f64());
                let name = format!("{kind:?}");
                tracing::info!(
                    kind = json_only(&name),
                    "{did} in {:.1} s",
                    took.unwrap_or_default()
                );
                let replaced = matches!(
                    done,
                    JobDone::Initialized | JobDone::Replaced { .. } | JobDone::Exchanged(_)
                );
                let needs_probe = matches!(done, JobDone::Promoted(..) | JobDone::Checkpointed(_));
                self.local.finish_job(done);
                if replaced {
                    self.last_primary_run = None;
                    self.inspect();
                }
                if needs_probe {
                    self.probe_now();
                }
            }
            // A retry would fail too: the user has to fix the scripts.
            Err(error) if is_init_script_error(&error) => self.fatal_error = Some(error),
            Err(error) => {
                let detail = format!("{error:#}");
                if self.local.job.as_ref().is_some_and(|job| job.cancelled) {
                    tracing::info!(detail, "{doing}: cancelled");
                } else {
                    tracing::warn!(error = detail, "{doing} failed");
                }
                if let Some(StopReceiverError::StillRunning { .. }) = error.downcast_ref() {
                    self.local.record_stuck_receiver();
                }
                self.local.fail_job(detail, clock::now());
                self.inspect();
            }
        }
    }
}

fn is_init_script_error(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<JobError>();
    matches!(error, Some(JobError::PostInit(_)))
}

/// Log phrases for a job: one while it runs, one after it succeeds.
fn log_phrases(kind: &JobKind) -> [String; 2] {
    let (does, did, what) = match kind {
        JobKind::Initialize => (
            "initializing",
            "initialized",
            "a new data directory".to_owned(),
        ),
        JobKind::DetachAndReadEnd => (
            "stopping the WAL receiver to read",
            "stopped the WAL receiver and read",
            "the WAL position".to_owned(),
        ),
        JobKind::Promote { epoch } => (
            "promoting",
            "promoted",
            format!("PostgreSQL for epoch {epoch}"),
        ),
        JobKind::Clone { from, .. } => ("cloning", "cloned", format!("the data from {from}")),
        JobKind::Rewind { from, .. } => {
            ("rewinding", "rewound", format!("the data to follow {from}"))
        }
        JobKind::Exchange => (
            "switching",
            "switched",
            "to the data directory of the other major version".to_owned(),
        ),
        JobKind::InstallRestore => ("switching", "switched", "to the restored data".to_owned()),
        JobKind::RevertRestore => (
            "switching",
            "switched",
            "back to the data from before the restore".to_owned(),
        ),
        JobKind::CountCommits => (
            "counting",
            "counted",
            "the commits that the primary lacks".to_owned(),
        ),
        JobKind::Checkpoint { .. } => ("running", "completed", "a checkpoint".to_owned()),
    };
    [does, did].map(|verb| format!("{verb} {what}"))
}

//! Handles PostgreSQL's exit: diagnoses failed starts and inspects the data directory.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pgha_core::decide::{Data, Failures, Tree};
use pgha_core::{Lsn, Mono};
use pgha_data::files::blocking_io;
use pgha_guard::clock;

use crate::adopt::describe_foreign_server;
use crate::agent::{Agent, Event};
use crate::context::Binaries;
use crate::postgres::{PrimaryRun, Prober, StartDiagnosis, missing_tablespace_dir};

/// Time between two inspections of unusable data.
const UNUSABLE_POLL_INTERVAL: Duration = Duration::from_secs(5);

impl Agent {
    /// Checks whether PostgreSQL's exit was a failed start, in which case the next start is
    /// delayed.
    pub(super) fn check_failed_start(&mut self) {
        // A stalled disk explains it, and reading the log would block the loop.
        if self.local.has_failed_to_start(clock::now()) && !self.local.health.io_stalls() {
            let server = self.worker.as_ref().map(|worker| worker.server());
            let other = server.and_then(|server| describe_foreign_server(server).ok().flatten());
            if let Some(other) = other {
                // The port and lock file mentioned in the log belong to the foreign server.
                self.count_start_failure(other.clone());
                return self.local.record_start_blocked(other);
            }
            let tail = server.map(|server| server.log_tail()).unwrap_or_default();
            if let Some(folder) = missing_tablespace_dir(&tail) {
                return self.create_tablespace_dir(&folder);
            }
            self.count_start_failure(tail);
            self.diagnose_start();
        }
    }

    /// Creates the directory for a tablespace created on the primary, so that replay can continue.
    /// If that fails, an operator has to do it: the data is intact, and a re-clone would need the
    /// directory too.
    fn create_tablespace_dir(&mut self, folder: &Path) {
        let path = folder.display();
        if let Err(error) = blocking_io(|| std::fs::create_dir_all(folder)) {
            let why = format!(
                "could not create missing tablespace directory {path} ({error}): create it and \
                 chown it to the user that runs pgha"
            );
            self.count_start_failure(why.clone());
            self.local.record_start_blocked(why);
        } else {
            tracing::warn!("created missing tablespace directory {path}");
        }
    }

    /// Determines whether the data caused the failed start, so that a missing certificate or a lack
    /// of memory does not trigger a re-clone.
    fn diagnose_start(&self) {
        let Some(worker) = self.worker.clone() else {
            return;
        };
        let events = self.events.0.clone();
        let failures = self.local.faults.start.count;
        tokio::spawn(async move {
            let Ok(_directory) = worker.directory().await else {
                return;
            };
            let diagnosis = worker.exclusive().await.diagnose_start().await;
            let _ = events.send(Event::StartDiagnosed(failures, diagnosis));
        });
    }

    /// Handles the diagnosis made after `failures` failed starts. It is stale if the count has
    /// changed, because another start has failed or PostgreSQL has answered.
    pub(super) fn handle_start_diagnosis(&mut self, failures: u32, diagnosis: StartDiagnosis) {
        if failures != self.local.faults.start.count {
            return;
        }
        match diagnosis {
            StartDiagnosis::CausedByData => self.local.faults.start.unrelated_to_data = false,
            StartDiagnosis::Prevented(why) => {
                tracing::error!(
                    why,
                    "PostgreSQL cannot start on this member, for a reason unrelated to its data"
                );
                self.local.record_start_blocked(why);
            }
            StartDiagnosis::LeftOut(parameters) => {
                let own = &self.local.host.own_parameters;
                let of_cluster = parameters
                    .iter()
                    .filter(|(name, _)| !own.contains_key(*name));
                self.local.host.left_out = of_cluster
                    .map(|(name, left_out)| (name.clone(), left_out.clone()))
                    .collect();
                self.left_out = parameters;
                self.local.faults.start = Failures::default();
            }
        }
    }

    pub(in crate::agent) fn count_start_failure(&mut self, detail: String) {
        tracing::warn!(detail, "PostgreSQL failed to start or exited immediately");
        self.local.record_start_failure(detail, clock::now());
    }

    /// Called when no PostgreSQL process will run again. Discards the run's state and inspects the
    /// data directory again.
    pub(super) fn handle_tree_empty(&mut self) {
        self.last_primary_run = self.exited_primary_run();
        self.unrecorded_stop = self
            .local
            .record_planned_stop(&self.state.borrow().state, &self.me.name);
        self.local.record_exit();
        self.in_flight.assuming = None;
        self.in_flight.stuck = false;
        self.prober = None;
        self.in_flight.library_test = None;
        if let Some(server) = &self.context.node.server {
            server.run.lock().postmaster = None;
        }
        // Parameters that wait for a restart take effect at the next start.
        self.restart_pending.clear();
        self.binaries = Binaries::default();
        // The hung PostgreSQL has exited. If the flag stayed set, this member would not get the
        // lease for its next epoch.
        self.context.holder.hung.store(false, Ordering::Release);
        self.inspect();
    }

    /// What is known about the PostgreSQL that just exited, if it was a primary.
    fn exited_primary_run(&self) -> Option<PrimaryRun> {
        let timeline = match (&self.local.tree, &self.local.run.probe) {
            (Tree::Primary { .. }, Some(probe)) if !probe.in_recovery => probe.timeline,
            _ => return None,
        };
        let flush = self.context.holder.flush_lsn.load(Ordering::Acquire);
        (flush > 0).then(|| PrimaryRun {
            timeline,
            fork: None,
            flush: Some(Lsn(flush)),
            tail: self.prober.as_ref().map(Prober::tail),
        })
    }

    /// The primary that an earlier sidecar of this member ran. Returned only after a failed start,
    /// because reading its WAL is slow and must not delay the first start.
    fn earlier_primary_run(&self) -> Option<PrimaryRun> {
        let state = &self.state.borrow().state;
        let mut entries = state.journal.iter().rev();
        let own = entries.find(|entry| entry.primary.as_ref() == Some(&self.me.name))?;
        // The entry counts even if the epoch is not marked as opened: this member may have served
        // without a quorum learning of it.
        let timeline = own.timeline?;
        (self.local.faults.start.count > 0).then(|| PrimaryRun {
            timeline,
            fork: state.lineage.forks.get(&timeline).cloned(),
            flush: None,
            tail: None,
        })
    }

    /// Inspects the data directory, treating its contents as unknown until the result arrives.
    pub(in crate::agent) fn inspect(&mut self) {
        if self.spawn_inspection() {
            self.local.data = Data::Unknown;
        }
    }

    /// Inspects missing or unusable data again from time to time: its disk may be mounted late, or an
    /// operator may move a foreign directory away.
    pub(in crate::agent) fn inspect_unusable(&mut self, now: Mono) {
        if matches!(self.local.data, Data::Missing | Data::Unusable(_))
            && now >= self.next_data_check
        {
            self.spawn_inspection();
        }
    }

    /// Starts a background inspection unless PostgreSQL is running. Returns whether one was
    /// started.
    fn spawn_inspection(&mut self) -> bool {
        let Some(worker) = &self.worker else {
            return false;
        };
        if !matches!(self.local.tree, Tree::Empty) {
            return false;
        }
        self.next_data_check = clock::now() + UNUSABLE_POLL_INTERVAL;
        let server = worker.server().clone();
        let events = self.events.0.clone();
        let (ended, ran) = (
            self.last_primary_run
                .clone()
                .or_else(|| self.earlier_primary_run()),
            self.has_run_postgres,
        );
        let stop = self.unrecorded_stop.take();
        let has_failed = self.local.has_failed_inspection();
        tokio::task::spawn_blocking(move || {
            let mut found = server.inspect(ended.as_ref(), ran);
            server.read_unstarted(&mut found, has_failed);
            if let Some(epoch) = stop {
                server.record_stop(epoch, &mut found.data);
            }
            let _ = events.send(Event::Inspected(found));
        });
        true
    }
}

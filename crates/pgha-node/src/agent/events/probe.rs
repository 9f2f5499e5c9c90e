//! Handles the prober's reports on a running PostgreSQL.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use pgha_core::Mono;
use pgha_core::decide::{Probe, Tree};
use pgha_core::free_space::FreeSpace;
use pgha_data::clear_rewound;
use pgha_guard::clock;

use crate::agent::Agent;
use crate::operations::local_operations::record_event;
use crate::postgres::ProbeReport;

impl Agent {
    pub(super) fn handle_probe(&mut self, report: ProbeReport) {
        match report {
            ProbeReport::Answer(mut probe, login_hang) => {
                if !self.is_postgres_running() {
                    return;
                }
                if self.local.run.probe.is_none()
                    && let Some(worker) = &self.worker
                {
                    worker.warm_up();
                }
                match login_hang {
                    Some(login_hang) => self.handle_silence(login_hang.since, &login_hang.error),
                    None => self.clear_hung(),
                }
                if self.local.wal.rewound.is_some() {
                    self.has_rewind_marker.store(true, Ordering::Release);
                }
                if self.has_rewind_marker.swap(false, Ordering::AcqRel) {
                    self.remove_rewind_marker();
                }
                self.refusal = None;
                self.log_override(&probe);
                probe.restart_pending = self.restart_pending.keys().cloned().collect();
                // The WAL position must have been read after the wait began.
                let before = self.local.run.probe.as_ref().map(|it| it.at);
                let oldest = self
                    .guard
                    .as_ref()
                    .and_then(|it| it.board().oldest_wait(|it| &it.commits));
                probe.waiting_commit = oldest.filter(|since| Some(*since) <= before);
                self.filter_senders(&mut probe);
                self.times.record_probe(&probe);
                self.local.record_probe(*probe);
            }
            ProbeReport::Refusal(text) => {
                self.local.record_failure(clock::now());
                self.clear_hung();
                self.refusal = Some(text);
            }
            ProbeReport::Silent {
                since,
                error,
                is_timeout,
            } => {
                self.local.record_failure(since);
                if !is_timeout {
                    self.local.health.record_probe_error(clock::now());
                }
                self.handle_silence(since, &error);
            }
            ProbeReport::Login(_) | ProbeReport::RecoveryProgress(_)
                if !self.is_postgres_running() => {}
            ProbeReport::Login(error) => self.local.health.record_login(error, clock::now()),
            // On a full disk recovery polls for space.
            ProbeReport::RecoveryProgress(_)
                if self.local.host.free_space == FreeSpace::Exhausted => {}
            ProbeReport::RecoveryProgress(step) => {
                self.local.health.record_progress(Some(step), clock::now());
            }
            ProbeReport::ShutdownProgress => self.local.record_shutdown_progress(clock::now()),
            ProbeReport::ReplayUnblocked(count) => {
                let node = Arc::clone(&self.context.node);
                let text = format!(
                    "terminated {count} session(s) on {} that blocked WAL replay, because the cluster needs this standby",
                    self.me.name
                );
                tokio::spawn(async move { record_event(&node, "replay_conflict", &text).await });
            }
            ProbeReport::LeftRecovery => {
                self.local.record_recovery_exit(clock::now());
                self.probe_now();
            }
            ProbeReport::Removed => {
                tracing::error!("the data directory has disappeared: stopping PostgreSQL");
                self.local.record_data_removed();
            }
        }
    }

    /// Tells the operator why their `synchronous_standby_names` does not last.
    fn log_override(&self, probe: &Probe) {
        let was_seen = self
            .local
            .run
            .probe
            .as_ref()
            .is_some_and(|it| it.overrides_standbys);
        if probe.overrides_standbys && !probe.in_recovery && !was_seen {
            let node = Arc::clone(&self.context.node);
            let text = format!(
                "synchronous_standby_names was changed on {}, and is reset: use sync.mode and the \
                 related settings instead",
                self.me.name
            );
            tokio::spawn(async move { record_event(&node, "standby_names_reset", &text).await });
        }
    }

    /// Removes the rewind marker. The data is consistent now, so the next start need not attach
    /// PostgreSQL to a primary before it answers.
    fn remove_rewind_marker(&self) {
        let Some(worker) = &self.worker else {
            return;
        };
        let run_dir = worker.server().layout.run_dir.clone();
        let has_marker = Arc::clone(&self.has_rewind_marker);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = clear_rewound(&run_dir) {
                // Retry after the next successful probe.
                has_marker.store(true, Ordering::Release);
                tracing::warn!(%error, "could not remove the rewind marker: the next start may re-clone unnecessarily");
            }
        });
    }

    /// Returns true while PostgreSQL runs or is being started.
    fn is_postgres_running(&self) -> bool {
        matches!(self.local.tree, Tree::Standby { .. } | Tree::Primary { .. })
    }

    pub(in crate::agent) fn tick_health(&mut self) {
        let disks = self.disks.as_ref();
        let mut io = disks.map(|disks| disks.poll(self.is_postgres_running()));
        self.times
            .record_flush(io.as_ref().and_then(|it| it.flushed_in));
        // Only a server that has answered is known to have cleared the waits of its predecessor.
        let guard = self
            .guard
            .as_ref()
            .filter(|_| self.local.run.probe.is_some());
        let logging = guard.and_then(|it| it.board().oldest_wait(|it| &it.log));
        if let (Some(io), Some(since)) = (&mut io, logging)
            && io.pending.as_ref().is_none_or(|it| since < it.0)
        {
            io.pending = Some((since, "a write to PostgreSQL's log is hanging".to_owned()));
        }
        let suspended = self.context.holder.suspended.load(Ordering::Acquire);
        let health = &mut self.local.health;
        health.tick(clock::now(), suspended, &io.unwrap_or_default());
    }

    pub(in crate::agent) fn abandon(&mut self) {
        self.local.abandon();
        let problem = self.local.run.abandoned.clone().unwrap_or_default();
        self.publish_hung(&problem);
    }

    fn clear_hung(&mut self) {
        self.local.set_hung(false);
        self.publish_hung("");
    }

    fn handle_silence(&mut self, since: Mono, error: &str) {
        // This may be the first event after a pause.
        self.tick_health();
        let is_primary = matches!(self.local.tree, Tree::Primary { .. });
        // Only a response clears the hung state.
        if self.local.health.is_silent_too_long(
            self.local.silent_since(since),
            is_primary,
            clock::now(),
        ) {
            self.local.set_hung(true);
            self.publish_hung(error);
        }
    }

    /// Publishes to the lease thread whether PostgreSQL is hung.
    fn publish_hung(&self, error: &str) {
        let hung = self.local.run.hung;
        if !self.context.holder.hung.swap(hung, Ordering::AcqRel) && hung {
            tracing::error!(
                error,
                "PostgreSQL is not responding: no longer renewing the lease"
            );
        }
    }

    pub(in crate::agent) fn probe_now(&self) {
        if let Some(prober) = &self.prober {
            prober.probe_now();
        }
    }
}

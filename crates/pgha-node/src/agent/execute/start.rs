//! Starts PostgreSQL as a standby or as the primary of an epoch, monitors it, and stops it in the
//! decided shutdown mode.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use pgha_core::decide::{JobKind, StopMode, Tree, Upstream};
use pgha_core::lease::TreeDeadlines;
use pgha_core::sync::SyncSet;
use pgha_core::{Epoch, Mono, TimelineId};
use pgha_data::config::{ManagedSettings, NO_STANDBY};
use pgha_data::files::blocking_io;
use pgha_guard::{GuardCommand, GuardHandle, PostmasterSignal, PrimaryEpoch, StartRole, clock};
use pgha_proxy::Postmaster;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::send_command;
use crate::agent::{Agent, Event};
use crate::postgres::{Prober, Worker, wait_for_promotion};

impl Agent {
    /// Starts a standby. `upstream` is set only for rewound data, which needs that primary's WAL to
    /// become consistent.
    pub(super) fn start_standby(
        &mut self,
        pinned: Option<TimelineId>,
        upstream: Option<&Upstream>,
    ) {
        let Some(worker) = self.worker_to_start() else {
            return;
        };
        let Some(guard) = self.ensure_guard() else {
            return;
        };
        let since = clock::now();
        self.local.record_start(Tree::Standby { since, pinned });
        if let Some(upstream) = upstream {
            self.local.set_upstream(upstream.clone(), since);
        }
        let epoch = self.local.epochs.adopted;
        // A standby gets its list of synchronous standbys only once it is promoted.
        let waits = self.state.borrow().state.sync_set().confirmations() > 0;
        self.local.synchronous.record_start(SyncSet::empty(), waits);
        let names = if waits { NO_STANDBY } else { "" };
        let recovery = (pinned, upstream.cloned());
        self.start(
            worker,
            guard,
            StartRole::Standby { epoch },
            recovery,
            |settings| {
                settings.synchronous_standby_names = names.to_owned();
                settings.synchronous_members.clear();
            },
        );
    }

    pub(super) fn start_primary(&mut self) {
        let Some(worker) = self.worker_to_start() else {
            return;
        };
        let Some(guard) = self.ensure_guard() else {
            // Give up the lease, so that another member can serve meanwhile.
            self.lease.drop_lease();
            return;
        };
        let epoch = self.local.lease.epoch;
        let Some(secret) = self.secrets.hand_over(epoch) else {
            // A guard already has the secret.
            return;
        };
        let since = clock::now();
        self.local.record_start(Tree::Primary { epoch, since });
        let route = self.release_route(&self.state.borrow());
        let role = StartRole::Primary(PrimaryEpoch {
            epoch,
            secret,
            route,
        });
        let set = self.state.borrow().state.sync_set();
        self.local
            .synchronous
            .record_start(set.clone(), set.confirmations() > 0);
        self.start(worker, guard, role, (None, None), move |settings| {
            settings.set_synchronous(&set);
        });
    }

    /// Returns the worker, or `None` while PostgreSQL must not be started.
    fn worker_to_start(&self) -> Option<Worker> {
        let is_busy = self.local.run.starting
            || self.in_flight.killing_guard
            || self.local.data_replacement_job().is_some();
        let may_start = !is_busy && matches!(self.local.tree, Tree::Empty);
        self.worker.clone().filter(|_| may_start)
    }

    /// Starts PostgreSQL through the guard. `set_standbys` sets the initial synchronous standbys.
    fn start(
        &mut self,
        worker: Worker,
        guard: Arc<GuardHandle>,
        role: StartRole,
        recovery: (Option<TimelineId>, Option<Upstream>),
        set_standbys: impl FnOnce(&mut ManagedSettings) + Send + 'static,
    ) {
        // The flush position of an earlier run does not apply to the next one.
        self.context.holder.flush_lsn.store(0, Ordering::Release);
        self.watch_postgres();
        self.following.cancel();
        self.synchronizing.cancel();
        self.synchronizing = CancellationToken::new();
        let (events, number) = (self.events.0.clone(), self.guard_number);
        let newest = self.state.clone();
        let context = Arc::clone(&self.context);
        let own = self.own_name().clone();
        tokio::spawn(async move {
            if matches!(role, StartRole::Standby { .. }) {
                wait_for_promotion(newest.clone(), &own).await;
            }
            worker.wait_for_access_writes().await;
            // Write the newest parameters here. The task that applies changes may get the exclusive
            // session only after this start, and would then not reload them.
            let state = Arc::clone(&newest.borrow());
            let mut exclusive = worker.exclusive().await;
            let ineffective = exclusive.set_parameters(&state.state).await;
            context.node.findings.set("settings", ineffective);
            set_standbys(&mut exclusive.settings);
            drop(exclusive);
            blocking_io(|| worker.server().refresh_access(&state.state));
            let send_start = |start| Ok(guard.send(&GuardCommand::Start(start))?);
            let started = async {
                if matches!(role, StartRole::Standby { .. }) {
                    worker.refuse_foreign_writes(&state.state).await?;
                    if state.state.data_members().count() == 1 && state.state.source.is_none() {
                        worker.accept_wal_reset().await?;
                    }
                }
                worker.start(role, recovery, send_start).await
            };
            if let Err(error) = started.await {
                let _ = events.send(Event::StartFailed(number, format!("{error:#}")));
            }
        });
    }

    pub(super) fn watch_postgres(&mut self) {
        let Some(worker) = &self.worker else {
            return;
        };
        let events = self.events();
        let state = self.state.borrow().state.clone();
        let interval = state.settings.lease().renew_interval();
        let is_first = state
            .primary()
            .is_some_and(|record| record.kind == pgha_core::StartKind::Initial);
        let is_first_primary = is_first && matches!(self.local.tree, Tree::Primary { .. });
        self.prober = Some(Prober::start(
            worker.server(),
            Arc::clone(&self.context.holder),
            interval,
            is_first_primary,
            move |report| drop(events.send(Event::Probe(report))),
        ));
    }

    /// Starts the test login, before which the ports hand no client to this postmaster.
    pub(in crate::agent) fn test_library(&mut self, pid: u32) {
        let Some(server) = self.context.node.server.clone() else {
            return;
        };
        let events = self.events();
        let test = tokio::spawn(async move {
            let _ = events.send(Event::LibraryTested(pid, server.test_library().await));
        });
        self.in_flight.library_test = Some((pid, AbortOnDropHandle::new(test)));
    }

    pub(in crate::agent) fn handle_library_test(
        &mut self,
        pid: u32,
        outcome: Result<Postmaster, String>,
    ) {
        if self
            .in_flight
            .library_test
            .take_if(|(of, _)| *of == pid)
            .is_none()
        {
            return;
        }
        match (outcome, &self.context.node.server) {
            (Ok(postmaster), Some(server)) => server.run.lock().postmaster = Some(postmaster),
            (Ok(_), None) => {}
            (Err(why), _) => {
                tracing::error!("{why}");
                self.stop(StopMode::Immediate);
            }
        }
    }

    pub(super) fn assume(&mut self, epoch: Epoch) {
        if self.in_flight.assuming == Some(epoch) || self.local.run.starting {
            return;
        }
        let Some(guard) = self.guard.clone() else {
            return;
        };
        let Some(secret) = self.secrets.hand_over(epoch) else {
            return;
        };
        self.set_deadline(&guard);
        let route = self.release_route(&self.state.borrow().clone());
        self.in_flight.assuming = Some(epoch);
        let assume = GuardCommand::Assume(PrimaryEpoch {
            epoch,
            secret,
            route,
        });
        send_command(&guard, &assume);
    }

    pub(super) fn stop(&mut self, mode: StopMode) {
        let Some(guard) = self.guard.clone() else {
            return;
        };
        self.refuse_late_start(&guard);
        if !self.local.request_stop(mode, clock::now()) {
            return;
        }
        tracing::info!(?mode, "stopping PostgreSQL");
        if self
            .job_kind()
            .is_some_and(|kind| !matches!(kind, JobKind::Checkpoint { .. }))
        {
            self.cancel_job();
        }
        let epoch = self.local.epochs.adopted;
        let signal = |signal| GuardCommand::Signal { epoch, signal };
        let stop = match mode {
            StopMode::Fast => signal(PostmasterSignal::Fast),
            StopMode::Immediate => signal(PostmasterSignal::Immediate),
            StopMode::Kill => GuardCommand::Empty { epoch },
        };
        match self.local.epochs.gate_open {
            Some(open) if mode == StopMode::Fast => self.stop_when_drained(open, guard, stop),
            Some(_) | None => send_command(&guard, &stop),
        }
    }

    /// Clears the deadline so that the guard refuses a pending start as primary whose lease has
    /// expired. A running tree keeps its deadline, as it may be reinstated until then.
    fn refuse_late_start(&self, guard: &GuardHandle) {
        if let Tree::Primary { epoch, .. } = self.local.tree
            && self.local.run.starting
            && !self.local.lease.holds(epoch)
        {
            guard
                .board()
                .set_deadlines(epoch, TreeDeadlines::kill_at(Mono::ZERO));
        }
    }

    /// Cancels the job and kills PostgreSQL. Called on a second shutdown request.
    pub(in crate::agent) fn force_shutdown(&mut self) {
        self.in_flight.forced_shutdown = true;
        self.cancel_job();
        if !matches!(self.local.tree, Tree::Empty | Tree::Unknown) {
            tracing::warn!("forced shutdown: killing PostgreSQL");
            self.stop(StopMode::Kill);
        }
    }
}

//! Configures replication: the WAL receiver's upstream, the slots of downstream members, and the
//! synchronous standbys.

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_core::decide::{JobKind, Probe, SlotComparison, Tree, Upstream};
use pgha_core::sync::SyncSet;
use pgha_core::{Lsn, MemberName};
use pgha_data::files::blocking_io;
use pgha_guard::clock;
use tokio_util::sync::CancellationToken;

use crate::agent::{Agent, Event};
use crate::context::StandbysApplied;
use crate::postgres::Worker;

/// Delay before retrying when PostgreSQL refuses to create or drop slots.
const SLOTS_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Retry delay for user-declared slots, where an operator may have to act first.
const DECLARED_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Interval between comparisons of logical slot copies. A consumer may receive this much twice
/// after a failover.
const SLOT_COMPARE_INTERVAL: Duration = Duration::from_secs(3);
/// Delay after a failed attempt or after terminating streams, to give the standbys time to
/// reconnect.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Probe interval under synchronous replication, so that a stalled standby is dropped within a
/// second.
const SYNC_PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Probe interval during a handover, which waits for the WAL positions of both sides.
const HANDOVER_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Probe interval while clients wait for a primary to open or for the synchronous standbys to
/// change.
const URGENT_PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The kinds of background replication work. Each finishes with an event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::agent) enum ReplicationTask {
    /// The slots of members.
    Slots,
    /// The slots that the users declared.
    DeclaredSlots,
    /// Copies of logical slots.
    SlotCopies,
    /// Which standbys commits wait for.
    Standbys,
}

impl ReplicationTask {
    /// The task that this event finishes.
    pub(in crate::agent) const fn finished_by(event: &Event) -> Option<Self> {
        match event {
            Event::Slots(_) => Some(Self::Slots),
            Event::DeclaredSlots(_) => Some(Self::DeclaredSlots),
            Event::SlotCopiesCompared(..) => Some(Self::SlotCopies),
            Event::Synchronized(_) | Event::Reconnected => Some(Self::Standbys),
            _ => None,
        }
    }
}

impl Agent {
    /// Starts a task unless one of its kind is in progress, or a job has exclusive use of
    /// PostgreSQL.
    fn spawn_replication_task<F>(
        &mut self,
        task: ReplicationTask,
        work: impl FnOnce(&mut Self, Worker) -> F,
    ) where
        F: Future<Output = Event> + Send + 'static,
    {
        let Some(worker) = self.worker.clone() else {
            return;
        };
        let is_exclusive = |kind: &JobKind| !matches!(kind, JobKind::Checkpoint { .. });
        if self.job_kind().is_some_and(is_exclusive)
            || !self.in_flight.replication_tasks.insert(task)
        {
            return;
        }
        let work = work(self, worker);
        self.spawn_task(work);
    }

    pub(super) fn follow(&mut self, upstream: &Upstream) {
        let Some(worker) = self.worker.clone() else {
            return;
        };
        if self.local.run.upstream.as_ref() == Some(upstream) || self.local.job.is_some() {
            return;
        }
        tracing::info!(node = %upstream.node, epoch = %upstream.epoch, slot = upstream.slot, "following upstream");
        let state = self.state.borrow().clone();
        let history = self
            .local
            .history_file(&state.state, upstream, clock::now());
        self.local.set_upstream(upstream.clone(), clock::now());
        let (events, upstream) = (self.events.0.clone(), upstream.clone());
        self.following.cancel();
        self.following = CancellationToken::new();
        let superseded = self.following.clone();
        tokio::spawn(async move {
            let mut exclusive = worker.exclusive().await;
            if superseded.is_cancelled() {
                let why = "superseded by a later command".to_owned();
                let _ = events.send(Event::FollowFailed(upstream, why));
                return;
            }
            if let Err(error) = exclusive
                .follow(&upstream, history, state.state.source.as_ref())
                .await
            {
                let _ = events.send(Event::FollowFailed(upstream, format!("{error:#}")));
            } else if let Ok(pending) = exclusive.pending_restart().await {
                let _ = events.send(Event::Reloaded(pending));
            }
            drop(exclusive);
            blocking_io(|| worker.server().mark(&state.state));
        });
        self.probe_now();
    }

    pub(super) fn reconcile_slots(&mut self, names: &[String]) {
        self.spawn_replication_task(ReplicationTask::Slots, |_, worker| {
            let names = names.to_vec();
            async move {
                let outcome = worker.reconcile_slots(&names).await;
                if outcome.is_err() {
                    // Wait first: the next decision repeats the action immediately.
                    tokio::time::sleep(SLOTS_RETRY_DELAY).await;
                }
                Event::Slots(outcome.map_err(|error| error.to_string()))
            }
        });
    }

    pub(super) fn advance_slots(&mut self, slots: &[(String, Lsn)]) {
        self.spawn_replication_task(ReplicationTask::Slots, |_, worker| {
            let slots = slots.to_vec();
            async move {
                let outcome = worker.exclusive().await.advance_slots(&slots).await;
                // Avoid an immediate retry if PostgreSQL cannot advance a slot that far yet.
                tokio::time::sleep(SLOTS_RETRY_DELAY).await;
                Event::Slots(outcome.map_err(|error| error.to_string()))
            }
        });
    }

    pub(super) fn reconcile_declared_slots(
        &mut self,
        keep: &BTreeMap<String, Option<Lsn>>,
        drop: &[String],
    ) {
        self.spawn_replication_task(ReplicationTask::DeclaredSlots, |agent, worker| {
            let (events, keep, drop) = (agent.events(), keep.clone(), drop.to_vec());
            let state = agent.state.borrow().state.clone();
            async move {
                let (created, error) = worker.reconcile_declared_slots(&state, &keep, &drop).await;
                if !created.is_empty() {
                    let _ = events.send(Event::SlotsCreated(created));
                }
                if error.is_some() {
                    tokio::time::sleep(DECLARED_RETRY_DELAY).await;
                }
                Event::DeclaredSlots(error)
            }
        });
    }

    pub(super) fn compare_slot_copies(
        &mut self,
        upstream: &Upstream,
        copies: &[String],
        load: &[String],
    ) {
        self.spawn_replication_task(ReplicationTask::SlotCopies, |agent, worker| {
            let (upstream, copies, load) = (upstream.clone(), copies.to_vec(), load.to_vec());
            let state = agent.state.borrow().state.clone();
            let safe = agent.local.slots.copies.safe.clone();
            async move {
                tokio::time::sleep(SLOT_COMPARE_INTERVAL).await;
                let found = worker.compare_slot_copies(&state, &upstream, &copies, &load, &safe);
                let found = found.await.map_err(|error| format!("{error:#}"));
                Event::SlotCopiesCompared(upstream, found)
            }
        });
    }

    pub(super) fn synchronize(&mut self, set: &SyncSet<MemberName>, barrier: bool) {
        self.spawn_replication_task(ReplicationTask::Standbys, |agent, worker| {
            agent.local.synchronous.begin_change();
            let (set, tree) = (set.clone(), agent.local.tree.clone());
            let superseded = agent.synchronizing.clone();
            async move {
                let mut exclusive = worker.exclusive().await;
                // Otherwise the next PostgreSQL would wait for different standbys than this member
                // assumes.
                let mut read = match superseded.is_cancelled() {
                    true => Err(anyhow::anyhow!("PostgreSQL was restarted in the meantime")),
                    false => exclusive.synchronize(&set).await,
                };
                drop(exclusive);
                if barrier && read.is_ok() {
                    let waits = worker.await_backends().await;
                    read = read.and_then(|at| waits.map(|()| at));
                }
                if read.is_err() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Event::Synchronized(StandbysApplied {
                    set,
                    barrier,
                    tree,
                    at: read.map_err(|error| format!("{error:#}")),
                })
            }
        });
    }

    pub(super) fn reconnect(&mut self, standbys: &[MemberName]) {
        self.spawn_replication_task(ReplicationTask::Standbys, |agent, worker| {
            agent
                .local
                .synchronous
                .record_reconnect(standbys, clock::now());
            let standbys = standbys.to_vec();
            async move {
                if let Err(error) = worker.exclusive().await.reconnect(&standbys).await {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "could not force standbys to reconnect"
                    );
                }
                tokio::time::sleep(RETRY_DELAY).await;
                Event::Reconnected
            }
        });
    }

    pub(in crate::agent) fn handle_slot_comparison(
        &mut self,
        upstream: Upstream,
        outcome: Result<SlotComparison, String>,
    ) {
        let step = "compare the copies of logical slots with the primary";
        (self.context.node.findings).attempted(step, outcome.as_ref().err());
        // After an error, safe copies remain safe, because the primary retains what they need.
        if let Ok(found) = outcome {
            // A comparison with a former primary does not count.
            let before = self.local.slots.copies.safe.clone();
            self.local
                .record_slot_comparison(upstream, found, clock::now());
            for name in self.local.slots.copies.safe.difference(&before) {
                tracing::info!("logical slot {name} is ready for failover to this member");
            }
        }
    }

    /// Adjusts how often PostgreSQL is probed, depending on what is waiting for the result.
    pub(in crate::agent) fn update_probe_interval(&self) {
        let Some(prober) = &self.prober else {
            return;
        };
        let view = self.state.borrow();
        let is_primary = matches!(self.local.tree, Tree::Primary { .. });
        let synchronous = view.state.synchronous.as_ref().filter(|_| is_primary);
        let interval = synchronous.map(|synchronous| {
            let awaits =
                self.local.epochs.gate_open.is_none() || synchronous.in_force.is_changing();
            if awaits {
                URGENT_PROBE_INTERVAL
            } else {
                SYNC_PROBE_INTERVAL
            }
        });
        let handover = view
            .state
            .handover
            .as_ref()
            .map(|_| HANDOVER_PROBE_INTERVAL);
        prober.watch_locks(handover.is_some() && self.local.planned.has_proxy_sessions);
        prober.set_probe_interval(interval.into_iter().chain(handover).min());
        prober.watch_shutdown(self.local.awaits_shutdown_progress());
    }

    pub(in crate::agent) fn handle_synchronized(&mut self, applied: StandbysApplied) {
        match applied.at {
            Ok(at) if applied.tree == self.local.tree => {
                let synchronous = &mut self.local.synchronous;
                synchronous.record_reload(applied.set, at, applied.barrier, clock::now());
            }
            // If PostgreSQL was promoted meanwhile, it rereads the list.
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(error, "could not apply synchronous_standby_names");
            }
        }
        self.probe_now();
    }

    /// Keeps only the WAL senders for members and for the receiver that commits must wait for.
    pub(in crate::agent) fn filter_senders(&self, probe: &mut Probe) {
        let state = &self.state.borrow().state;
        probe
            .senders
            .retain(|sender| state.may_confirm(&sender.standby));
    }
}

//! Configures replication: the WAL receiver's upstream, the slots of downstream members, and the
//! synchronous standbys.

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_core::decide::{Probe, SlotComparison, Upstream};
use pgha_core::sync::SyncSet;
use pgha_core::{Lsn, MemberName};
use pgha_data::files::blocking_io;
use pgha_guard::clock;
use tokio_util::sync::CancellationToken;

use crate::agent::{Agent, Event};
use crate::context::StandbysApplied;
use crate::postgres::Worker;

/// Delay before retrying when PostgreSQL refuses to create or drop slots.
const SLOTS_PAUSE: Duration = Duration::from_millis(500);
/// Retry delay for user-declared slots, where an operator may have to act first.
const DECLARED_PAUSE: Duration = Duration::from_secs(5);
/// Interval between comparisons of logical slot copies. A consumer may receive this much twice
/// after a failover.
const COPIES_PAUSE: Duration = Duration::from_secs(3);
/// Delay after a failed attempt or after terminating streams, to give the standbys time to
/// reconnect.
const PAUSE: Duration = Duration::from_millis(200);
/// Probe interval under synchronous replication, so that a stalled standby is dropped within a
/// second.
const WATCHED: Duration = Duration::from_millis(200);
/// Probe interval while clients wait for a primary to open or for the synchronous standbys to
/// change.
const AWAITED: Duration = Duration::from_millis(20);

/// The kinds of background replication work. Each finishes with an event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::agent) enum Order {
    /// The slots of members.
    Slots,
    /// The slots that the users declared.
    Declared,
    /// Copies of logical slots.
    Copies,
    /// Which standbys commits wait for.
    Standbys,
}

impl Order {
    /// The task that this event finishes.
    pub(in crate::agent) const fn ended_by(event: &Event) -> Option<Self> {
        match event {
            Event::Slots(_) => Some(Self::Slots),
            Event::Declared(_) => Some(Self::Declared),
            Event::Compared(..) => Some(Self::Copies),
            Event::Synchronized(_) | Event::Reconnected => Some(Self::Standbys),
            _ => None,
        }
    }
}

impl Agent {
    /// Starts a task unless one of its kind is in progress, or a job has exclusive use of
    /// PostgreSQL.
    fn carry_out<F>(&mut self, order: Order, work: impl FnOnce(&mut Self, Worker) -> F)
    where
        F: Future<Output = Event> + Send + 'static,
    {
        let Some(worker) = self.worker.clone() else {
            return;
        };
        if self.local.job.is_some() || !self.busy.orders.insert(order) {
            return;
        }
        let work = work(self, worker);
        self.beside(work);
    }

    pub(super) fn follow(&mut self, upstream: &Upstream) {
        let Some(worker) = self.worker.clone() else {
            return;
        };
        if self.local.upstream.as_ref() == Some(upstream) || self.local.job.is_some() {
            return;
        }
        tracing::info!(node = %upstream.node, epoch = %upstream.epoch, slot = upstream.slot, "following");
        self.local.set_upstream(upstream.clone(), clock::now());
        let (events, upstream) = (self.events.0.clone(), upstream.clone());
        let state = self.state.borrow().clone();
        self.following.cancel();
        self.following = CancellationToken::new();
        let overtaken = self.following.clone();
        tokio::spawn(async move {
            let mut exclusive = worker.exclusive().await;
            if overtaken.is_cancelled() {
                let why = "something else was ordered meanwhile".to_owned();
                let _ = events.send(Event::FollowFailed(upstream, why));
                return;
            }
            if let Err(error) = exclusive
                .follow(&upstream, state.state.source.as_ref())
                .await
            {
                let _ = events.send(Event::FollowFailed(upstream, format!("{error:#}")));
            } else if let Ok(pending) = exclusive.pending_restart().await {
                let _ = events.send(Event::Reloaded(pending));
            }
            drop(exclusive);
            blocking_io(|| worker.server().mark(&state.state));
        });
        self.look_again();
    }

    pub(super) fn keep_slots(&mut self, names: &[String]) {
        self.carry_out(Order::Slots, |_, worker| {
            let names = names.to_vec();
            async move {
                let outcome = worker.exclusive().await.keep_slots(&names).await;
                if outcome.is_err() {
                    // Wait first: the next decision repeats the action immediately, and every
                    // failure is logged.
                    tokio::time::sleep(SLOTS_PAUSE).await;
                }
                Event::Slots(outcome.map_err(|error| error.to_string()))
            }
        });
    }

    pub(super) fn advance_slots(&mut self, slots: &[(String, Lsn)]) {
        self.carry_out(Order::Slots, |_, worker| {
            let slots = slots.to_vec();
            async move {
                let outcome = worker.exclusive().await.advance_slots(&slots).await;
                // Avoid an immediate retry if PostgreSQL cannot advance a slot that far yet.
                tokio::time::sleep(SLOTS_PAUSE).await;
                Event::Slots(outcome.map_err(|error| error.to_string()))
            }
        });
    }

    pub(super) fn keep_declared(&mut self, keep: &BTreeMap<String, Option<Lsn>>, drop: &[String]) {
        self.carry_out(Order::Declared, |agent, worker| {
            let (events, keep, drop) = (agent.events(), keep.clone(), drop.to_vec());
            let state = agent.state.borrow().state.clone();
            async move {
                let (made, error) = worker.keep_declared(&state, &keep, &drop).await;
                if !made.is_empty() {
                    let _ = events.send(Event::SlotsMade(made));
                }
                if error.is_some() {
                    tokio::time::sleep(DECLARED_PAUSE).await;
                }
                Event::Declared(error)
            }
        });
    }

    pub(super) fn compare_copies(
        &mut self,
        upstream: &Upstream,
        copies: &[String],
        load: &[String],
    ) {
        self.carry_out(Order::Copies, |agent, worker| {
            let (upstream, copies, load) = (upstream.clone(), copies.to_vec(), load.to_vec());
            let state = agent.state.borrow().state.clone();
            let safe = agent.local.slot_copies.safe.clone();
            async move {
                tokio::time::sleep(COPIES_PAUSE).await;
                let found = worker.compare_copies(&state, &upstream, &copies, &load, &safe);
                let found = found.await.map_err(|error| format!("{error:#}"));
                Event::Compared(upstream, found)
            }
        });
    }

    pub(super) fn synchronize(&mut self, set: &SyncSet<MemberName>, barrier: bool) {
        self.carry_out(Order::Standbys, |agent, worker| {
            agent.local.synchronous.begin_change();
            let (set, tree) = (set.clone(), agent.local.tree.clone());
            let overtaken = agent.synchronizing.clone();
            async move {
                let mut exclusive = worker.exclusive().await;
                // Otherwise the next PostgreSQL would wait for different standbys than this member
                // assumes.
                let mut read = match overtaken.is_cancelled() {
                    true => Err(anyhow::anyhow!("another PostgreSQL was started meanwhile")),
                    false => exclusive.synchronize(&set).await,
                };
                drop(exclusive);
                if barrier && read.is_ok() {
                    let waits = worker.await_backends().await;
                    read = read.and_then(|at| waits.map(|()| at));
                }
                if read.is_err() {
                    tokio::time::sleep(PAUSE).await;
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
        self.carry_out(Order::Standbys, |agent, worker| {
            agent
                .local
                .synchronous
                .record_reconnect(standbys, clock::now());
            let standbys = standbys.to_vec();
            async move {
                if let Err(error) = worker.exclusive().await.reconnect(&standbys).await {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "standbys were not asked to connect again"
                    );
                }
                tokio::time::sleep(PAUSE).await;
                Event::Reconnected
            }
        });
    }

    pub(in crate::agent) fn take_compared(
        &mut self,
        upstream: Upstream,
        outcome: Result<SlotComparison, String>,
    ) {
        match outcome {
            Ok(found) => {
                for name in found.safe.difference(&self.local.slot_copies.safe) {
                    tracing::info!(
                        "a consumer of the logical slot {name} can go on here after a failover"
                    );
                }
                self.local
                    .record_slot_comparison(upstream, found, clock::now());
                self.seen.copies = None;
            }
            // Leave the slot copies unchanged. Safe ones remain safe, because the primary retains
            // what they need.
            Err(error) if self.seen.copies.as_ref() != Some(&error) => {
                tracing::warn!(
                    error,
                    "copies of logical slots were not compared with the primary's"
                );
                self.seen.copies = Some(error);
            }
            Err(_) => {}
        }
    }

    /// Adjusts how often a primary is probed for its standbys, depending on what is waiting for
    /// them.
    pub(in crate::agent) fn watch_standbys(&self) {
        let Some(prober) = &self.prober else {
            return;
        };
        let view = self.state.borrow();
        let synchronous = view.state.synchronous.as_ref();
        let interval = synchronous.map(|synchronous| {
            let awaits = self.local.gate_open.is_none() || synchronous.in_force.is_changing();
            if awaits { AWAITED } else { WATCHED }
        });
        prober.probes_every(interval);
    }

    pub(in crate::agent) fn take_synchronized(&mut self, told: StandbysApplied) {
        match told.at {
            Ok(at) if told.tree == self.local.tree => {
                let synchronous = &mut self.local.synchronous;
                synchronous.record_reload(told.set, at, told.barrier, clock::now());
            }
            // If PostgreSQL was promoted meanwhile, it rereads the list.
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(error, "PostgreSQL was not told which standbys to wait for");
            }
        }
        self.look_again();
    }

    /// Keeps only the WAL senders for members and for the receiver that commits must wait for.
    pub(in crate::agent) fn sift_senders(&self, probe: &mut Probe) {
        let state = &self.state.borrow().state;
        probe
            .senders
            .retain(|sender| state.may_confirm(&sender.standby));
    }
}

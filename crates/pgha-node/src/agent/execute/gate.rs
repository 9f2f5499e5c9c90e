//! Opens, drains and closes the gate, and creates pgha's roles on a new primary.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pgha_core::gate::GateSetting;
use pgha_core::lease::Hold;
use pgha_core::{Epoch, Phase, StartKind};
use pgha_data::terminate_wal_consumers;
use pgha_guard::{GuardCommand, GuardHandle, clock};
use pgha_postgres::session::SIDECAR_ROLE;
use pgha_proxy::Gate;

use crate::agent::{Agent, Event};
use crate::postgres::CLIENTS_FIRST_DELAY;

const ROLE_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Interval between role checks, and so the longest that a starting replica waits if a role was
/// altered.
const ROLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stop waits for logins in progress, as no other server can continue their handshakes.
/// Only a client stalled mid-handshake takes longer.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Idle sessions are terminated in batches, so that their exit leaves CPU time for the active ones.
const IDLE_BATCH: u32 = 25;
const IDLE_BATCH_DELAY: Duration = Duration::from_millis(20);

impl Agent {
    pub(super) fn open_gate(&mut self, epoch: Epoch) {
        let view = self.lease.view();
        let Hold::Held(deadlines) = view.hold else {
            return;
        };
        let has_ended = |guard: &Arc<GuardHandle>| guard.board().has_ended(epoch);
        if view.epoch != epoch || self.guard.as_ref().is_some_and(has_ended) {
            return;
        }
        if !self.prepare_roles(epoch) {
            return;
        }
        let setting = GateSetting {
            epoch,
            hold_at: deadlines.hold,
            close_at: deadlines.close,
        };
        // The gate closes whenever PostgreSQL exits, so a gate that is still set holds sessions of
        // the current PostgreSQL.
        let opened = match self.local.epochs.gate_open {
            Some(_) => self.context.gate.reinstate(setting),
            None => self.context.gate.set(setting),
        };
        match opened {
            Ok(()) => {
                tracing::info!(%epoch, "now accepting writes");
                self.context
                    .holder
                    .open_epoch
                    .store(epoch.0, Ordering::Release);
                self.local.epochs.gate_open = Some(epoch);
                self.local.epochs.gate_opened_at = Some(clock::now());
                // The downtime ends with the first answer after the opening.
                self.probe_now();
                self.context.node.wake.wake();
                self.mark_data();
            }
            Err(error) => {
                tracing::error!(%epoch, %error, "could not start accepting writes: giving up the primary role");
                self.lease.drop_lease();
            }
        }
    }

    fn mark_data(&self) {
        let Some(worker) = &self.worker else {
            return;
        };
        let server = Arc::clone(worker.server());
        let state = self.state.borrow().clone();
        tokio::task::spawn_blocking(move || server.mark(&state.state));
    }

    /// Starts creating the replication role, and returns whether the gate may open. Only a
    /// cluster's first primary waits for the role: the other members clone it as soon as the gate
    /// opens, and would be refused.
    fn prepare_roles(&mut self, epoch: Epoch) -> bool {
        let view = Arc::clone(&self.state.borrow());
        let is_first =
            matches!(&view.state.phase, Phase::Primary(r) if r.kind == StartKind::Initial);
        let begun = self.in_flight.roles.filter(|(of, _)| *of == epoch);
        if begun.is_none() {
            self.in_flight.roles = Some((epoch, false));
            self.ensure_roles(epoch, is_first);
        }
        !is_first || begun.is_some_and(|(_, tried)| tried)
    }

    /// Creates pgha's roles on every new primary, as the job that initialized the data directory
    /// may have been interrupted first. Keeps restoring them during the epoch: an operator's policy
    /// for all roles may alter them, and then no replica could reconnect.
    fn ensure_roles(&self, epoch: Epoch, is_first: bool) {
        let Some(worker) = self.worker.clone() else {
            return;
        };
        let state = self.state.borrow().clone();
        let (events, newest) = (self.events.0.clone(), self.state.clone());
        let is_current_epoch = move || {
            newest
                .borrow()
                .state
                .primary()
                .is_some_and(|record| record.epoch == epoch)
        };
        tokio::spawn(async move {
            if !is_first {
                tokio::time::sleep(CLIENTS_FIRST_DELAY).await;
            }
            let mut expected: Option<String> = None;
            let mut pause = ROLE_RETRY_DELAY;
            while is_current_epoch() {
                let mut exclusive = worker.exclusive().await;
                if expected.is_some() {
                    let found = exclusive.describe_roles().await.ok().flatten();
                    if found.is_none() || found == expected {
                        drop(exclusive);
                        tokio::time::sleep(ROLE_CHECK_INTERVAL).await;
                        continue;
                    }
                    tracing::warn!("another session altered one of pgha's roles: restoring it");
                }
                let outcome = exclusive.ensure_roles(&state.state).await;
                drop(exclusive);
                // Report failed attempts too, so that clients do not wait for a retry.
                let _ = events.send(Event::RolesTried(epoch));
                match outcome {
                    Ok(now) => expected = now,
                    Err(error) => tracing::warn!(%error, "could not create pgha's roles; retrying"),
                }
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(ROLE_CHECK_INTERVAL);
            }
        });
    }

    pub(super) fn close_gate(&mut self) {
        self.context.holder.open_epoch.store(0, Ordering::Release);
        self.context.gate.close();
        if self.local.epochs.gate_open.take().is_some() {
            tracing::info!("no longer accepting writes");
        }
        self.local.epochs.gate_opened_at = None;
    }

    pub(super) fn disconnect_idle(&mut self) {
        let Some(worker) = self.worker.clone() else {
            return;
        };
        if std::mem::replace(&mut self.in_flight.disconnecting, true) {
            return;
        }
        let node = Arc::clone(&self.context.node);
        self.spawn_task(async move {
            let error = worker
                .exclusive()
                .await
                .terminate_idle(IDLE_BATCH)
                .await
                .err();
            (node.findings).attempted_minor("terminate idle sessions", error);
            tokio::time::sleep(IDLE_BATCH_DELAY).await;
            Event::IdleDisconnected
        });
    }

    /// Sends the stop command once all logins have finished or timed out.
    pub(super) fn stop_when_drained(
        &mut self,
        epoch: Epoch,
        guard: Arc<GuardHandle>,
        command: GuardCommand,
    ) {
        let gate = Arc::clone(&self.context.gate);
        let worker = self.worker.clone();
        let in_place = self
            .state
            .borrow()
            .state
            .cutover_in_progress()
            .map(|it| it.in_place);
        let events = self.events();
        self.local.run.is_stop_delayed = true;
        tokio::spawn(async move {
            let logins = wait_for_logins(&gate, epoch);
            if tokio::time::timeout(LOGIN_TIMEOUT, logins).await.is_err() {
                tracing::warn!(
                    "timed out waiting for client logins to finish: stopping PostgreSQL anyway"
                );
            }
            if let Some(worker) = worker.as_ref().filter(|_| in_place.is_some()) {
                worker.await_consumers().await;
            }
            super::send_command(&guard, &command);
            let _ = events.send(Event::StopSent);
            if let Some(worker) = worker {
                let server = worker.server();
                let mut spared = vec![server.config.postgres.replication_user.as_str()];
                // The shadow instances of an in-place upgrade need the shutdown checkpoint, however
                // long that takes.
                spared.extend((in_place == Some(true)).then_some(SIDECAR_ROLE));
                terminate_wal_consumers(&server.layout.data_dir, &spared).await;
            }
        });
    }
}

/// Waits until no login is in progress. New sessions are already being held.
async fn wait_for_logins(gate: &Gate, epoch: Epoch) {
    while gate.logins(epoch) > 0 {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

//! Handles the guard's events, and cleans up after a dead guard.

use std::time::Duration;

use pgha_core::decide::Releasable;
use pgha_guard::{self as guard, EmptyReport, GuardCommand, clock};

use crate::agent::execute::order;
use crate::agent::{Agent, Event};

/// Timeout for one attempt to kill the processes that a guard left. Failed attempts are retried.
const EMPTY_MAX: Duration = Duration::from_secs(5);

impl Agent {
    pub(super) fn take_guard(&mut self, event: guard::Event) {
        match event {
            guard::Event::Ready { pid, memory_lock } => {
                tracing::debug!(pid, ?memory_lock, "the guard is ready");
            }
            guard::Event::Started {
                pid,
                epoch,
                primary,
            } => {
                tracing::info!(pid, %epoch, primary, "PostgreSQL was started");
                // If this PostgreSQL is not wanted any more, the next decision stops it.
                self.local.confirm_start();
                self.ran = true;
                if self.busy.hurried {
                    self.hurry();
                }
            }
            guard::Event::Assumed { epoch } => {
                self.busy.assuming = None;
                self.local.assume_primary(epoch, clock::now());
            }
            guard::Event::Suspended { epoch } => {
                tracing::warn!(%epoch, "the lease was not renewed in time: PostgreSQL is suspended");
            }
            guard::Event::Resumed {
                epoch,
                suspended_ms,
            } => {
                tracing::info!(%epoch, suspended_ms, "the lease is held again: PostgreSQL was resumed");
            }
            guard::Event::Adopted { .. } | guard::Event::StoodDown { .. } => {}
            guard::Event::Unread { name } => {
                tracing::warn!(
                    name,
                    "the guard is of another version, and says something unknown"
                );
            }
            guard::Event::PostmasterExited { pid, status, .. } => {
                if self.local.stopping.is_some() {
                    tracing::info!(pid, ?status, "PostgreSQL ended");
                } else {
                    tracing::warn!(
                        pid,
                        ?status,
                        "PostgreSQL ended without an order of the sidecar"
                    );
                }
            }
            guard::Event::Refused { command, why } => {
                tracing::error!(order = command, %why, "the guard refused an order");
                if command == "assume" && self.busy.assuming.take().is_some() {
                    // The epoch's secret went to the guard with the command, so the sidecar cannot
                    // release the epoch. Without renewals the lease expires, which is sooner than
                    // the promotion would time out.
                    self.lease.drop_lease();
                }
                // Only a refused start counts as a failed start: the guard may refuse another
                // command because the start has not reached it yet.
                if self.local.starting && command == "start" {
                    self.count_start_failure(why.to_string());
                    self.tree_is_empty();
                }
            }
            guard::Event::Empty(report) => self.take_empty(report),
            guard::Event::Stuck {
                since_us,
                processes,
            } => {
                self.busy.stuck = true;
                tracing::error!(
                    since_us,
                    ?processes,
                    "processes outlive SIGKILL: no release yet"
                );
            }
            guard::Event::ReleaseFinished { epoch, outcome } => {
                tracing::info!(%epoch, ?outcome, "the guard released an epoch by itself");
            }
            guard::Event::GuardGone { status } => {
                tracing::error!(status, "the guard is gone: its tree is killed");
                self.bury_guard();
            }
        }
    }

    fn take_empty(&mut self, report: EmptyReport) {
        tracing::info!(
            epoch = %report.epoch, cause = %report.cause,
            fenced_us = report.seen_to_fenced_us, empty_us = report.seen_to_empty_us,
            "no process of PostgreSQL is left"
        );
        self.context.gate.server_ended(report.epoch);
        self.note_failed_start();
        if report.secret.is_some() {
            let cause = self.local.health_cause();
            let cause = cause.unwrap_or_else(|| self.describe_end(&report));
            self.local.set_releasable(Releasable {
                epoch: report.epoch,
                cause,
                at: clock::now(),
            });
            if let Some(guard) = &self.guard {
                let epoch = report.epoch;
                order(guard, &GuardCommand::Ack { epoch });
            }
            self.secrets.take_back(report);
        }
        self.part_with_adopted_guard();
        self.tree_is_empty();
    }

    fn describe_end(&self, report: &EmptyReport) -> String {
        let lease = self
            .local
            .lease
            .deadlines
            .filter(|at| at.close <= report.seen_at);
        match (report.cause, self.local.stopping) {
            (guard::EmptyCause::Requested, Some(_)) if self.local.hung => {
                "PostgreSQL did not answer any more".to_owned()
            }
            (guard::EmptyCause::Escaped, _) => {
                "it could not renew the lease, and a process of PostgreSQL did not stay suspended"
                    .to_owned()
            }
            (guard::EmptyCause::Deadline | guard::EmptyCause::Requested, _) if lease.is_some() => {
                let timing = self.state.borrow().state.settings.lease();
                let renewed = lease.map_or(report.seen_at, |at| at.close - timing.close_after());
                let seconds = report.seen_at.since(renewed).as_secs_f64();
                format!("it lost contact for {seconds:.1} s, and could not renew the lease")
            }
            (guard::EmptyCause::PostmasterExited, None) => "PostgreSQL ended by itself".to_owned(),
            (guard::EmptyCause::PostmasterExited | guard::EmptyCause::Requested, Some(_)) => {
                "PostgreSQL was stopped".to_owned()
            }
            (cause, _) => cause.to_string(),
        }
    }

    pub(super) fn take_emptied(&mut self, outcome: Result<(), String>) {
        self.busy.guard = false;
        match outcome {
            // The epoch's secret is lost with the guard, so the lease has to expire.
            Ok(()) => {
                self.guard = None;
                // Ignore late events from the dead guard. If mistaken for the next guard's, they
                // would mark a running tree as empty, and this member would report the end of its
                // WAL while still receiving more.
                self.guard_number += 1;
                self.tree_is_empty();
            }
            Err(error) => {
                tracing::error!(error, "what the guard left cannot be killed: trying again");
                self.bury_guard();
            }
        }
    }

    /// Kills a dead or stalled guard's processes. The outcome arrives as [`Event::Emptied`].
    pub(in crate::agent) fn bury_guard(&mut self) {
        let Some(guard) = self.guard.clone() else {
            return;
        };
        if std::mem::replace(&mut self.busy.guard, true) {
            return;
        }
        // No client may write while no guard watches the tree.
        self.context.gate.close();
        self.lease.drop_lease();
        let events = self.events.0.clone();
        tokio::task::spawn_blocking(move || {
            let outcome = guard.kill_and_empty(clock::now() + EMPTY_MAX);
            let outcome = outcome.map(|_| ()).map_err(|error| error.to_string());
            let _ = events.send(Event::Emptied(outcome));
        });
    }
}

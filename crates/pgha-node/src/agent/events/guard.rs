//! Handles the guard's events, and cleans up after a dead guard.

use std::time::Duration;

use pgha_core::decide::{Releasable, Tree};
use pgha_guard::{self as guard, EmptyReport, GuardCommand, Refusal, clock};

use crate::agent::execute::send_command;
use crate::agent::{Agent, Event};
use crate::operations::summary::POSTGRES_EXITED;

/// Timeout for one attempt to kill the processes that a guard left. Failed attempts are retried.
const KILL_TREE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a command only crossed the start or the exit of PostgreSQL. The guard reports either,
/// and the agent acts on that report.
fn is_expected_race(command: &str, why: &Refusal) -> bool {
    matches!(
        (command, why),
        ("empty" | "signal", Refusal::NotRunning)
            | (
                "route",
                Refusal::NotThatPrimary { .. } | Refusal::Stale { .. }
            )
    )
}

impl Agent {
    /// The members may have changed while the guard was not yet running this primary, so that it
    /// has an outdated route.
    fn resend_route(&self) {
        self.reroute_guard(&self.state.borrow());
    }

    pub(super) fn handle_guard_event(&mut self, event: guard::Event) {
        match event {
            guard::Event::Ready { pid, memory_lock } => {
                tracing::debug!(pid, ?memory_lock, "the guard is ready");
            }
            guard::Event::Started {
                pid,
                epoch,
                primary,
            } => {
                tracing::info!(pid, %epoch, primary, "PostgreSQL started");
                // If this PostgreSQL is not wanted any more, the next decision stops it.
                self.local.confirm_start();
                self.has_run_postgres = true;
                self.test_library(pid);
                self.resend_route();
                if self.in_flight.forced_shutdown {
                    self.force_shutdown();
                }
            }
            guard::Event::Assumed { epoch } => {
                self.in_flight.assuming = None;
                self.local.assume_primary(epoch, clock::now());
                self.resend_route();
            }
            guard::Event::Suspended { epoch } => {
                tracing::warn!(%epoch, "could not renew the lease in time: PostgreSQL suspended");
            }
            guard::Event::Resumed {
                epoch,
                suspended_ms,
            } => {
                tracing::info!(%epoch, suspended_ms, "lease renewed: PostgreSQL resumed");
                // Until PostgreSQL answers, the reports say that it acknowledges no commits.
                self.probe_now();
            }
            guard::Event::Adopted { .. } | guard::Event::StoodDown { .. } => {}
            guard::Event::Unread { name } => {
                tracing::warn!(
                    name,
                    "ignoring an unknown message from the guard, which runs a different pgha version"
                );
            }
            guard::Event::PostmasterExited { pid, status, .. } => {
                if self.local.run.stopping.is_some() || self.local.tree == Tree::Empty {
                    tracing::info!(pid, ?status, "PostgreSQL exited");
                } else {
                    tracing::warn!(pid, ?status, "PostgreSQL exited unexpectedly");
                }
            }
            guard::Event::Refused { command, why } => {
                if is_expected_race(&command, &why) {
                    tracing::debug!(order = command, %why, "the guard ignored an outdated command");
                } else {
                    tracing::error!(order = command, %why, "the guard rejected a command");
                }
                if command == "assume" && self.in_flight.assuming.take().is_some() {
                    // The epoch's secret went to the guard with the command, so the sidecar cannot
                    // release the epoch. Without renewals the lease expires, which is sooner than
                    // the promotion would time out.
                    self.lease.drop_lease();
                }
                // Only a refused start counts as a failed start: the guard may refuse another
                // command because the start has not reached it yet.
                if self.local.run.starting && command == "start" {
                    self.count_start_failure(why.to_string());
                    self.handle_tree_empty();
                }
            }
            guard::Event::Halted(report) => {
                tracing::warn!(
                    epoch = %report.epoch, fenced_us = report.seen_to_fenced_us,
                    "PostgreSQL is down: its remaining processes are stopped, and will be killed"
                );
                self.handle_end(report);
                self.local.last_run.exiting_since = Some(clock::now());
            }
            guard::Event::Empty(report) => {
                tracing::info!(
                    epoch = %report.epoch, cause = %report.cause,
                    fenced_us = report.seen_to_fenced_us, empty_us = report.seen_to_empty_us,
                    "all PostgreSQL processes have exited"
                );
                if self.local.last_run.exiting_since.take().is_none() {
                    self.handle_end(report);
                }
                self.in_flight.stuck = false;
                self.drop_adopted_guard();
            }
            guard::Event::Stuck {
                since_us,
                processes,
            } => {
                self.in_flight.stuck = true;
                tracing::error!(
                    since_us,
                    ?processes,
                    "PostgreSQL processes are still running after SIGKILL"
                );
            }
            guard::Event::ReleaseFinished { epoch, outcome } => {
                tracing::info!(%epoch, ?outcome, "the guard attempted to release the lease without the sidecar");
            }
            guard::Event::GuardGone { status } => {
                tracing::error!(
                    status,
                    "the guard exited: killing any remaining PostgreSQL processes"
                );
                self.kill_guard();
            }
        }
    }

    /// Handles the first report that no process of PostgreSQL will run again.
    fn handle_end(&mut self, report: EmptyReport) {
        self.local.record_failure(report.seen_at);
        self.check_failed_start();
        if report.secret.is_some() {
            let cause = self.local.health_cause();
            let cause = cause.unwrap_or_else(|| self.describe_exit(&report));
            self.local.set_releasable(Releasable {
                epoch: report.epoch,
                cause,
                at: clock::now(),
            });
            if let Some(guard) = &self.guard {
                let epoch = report.epoch;
                send_command(guard, &GuardCommand::Ack { epoch });
            }
            self.secrets.take_back(report);
        }
        self.handle_tree_empty();
    }

    fn describe_exit(&self, report: &EmptyReport) -> String {
        let lease = self
            .local
            .lease
            .deadlines
            .filter(|at| at.close <= report.seen_at);
        match (report.cause, self.local.run.stopping) {
            (guard::EmptyCause::Requested, Some(_)) if self.local.run.hung => {
                "PostgreSQL stopped responding".to_owned()
            }
            (guard::EmptyCause::Escaped, _) => {
                "it could not renew the lease, and a PostgreSQL process did not stay suspended"
                    .to_owned()
            }
            (guard::EmptyCause::Deadline | guard::EmptyCause::Requested, _) if lease.is_some() => {
                let timing = self.state.borrow().state.settings.lease();
                let renewed = lease.map_or(report.seen_at, |at| at.close - timing.close_after());
                let seconds = report.seen_at.since(renewed).as_secs_f64();
                format!("it gave up after {seconds:.1} s without contact with a quorum")
            }
            (guard::EmptyCause::PostmasterExited, None) => POSTGRES_EXITED.to_owned(),
            (guard::EmptyCause::PostmasterExited | guard::EmptyCause::Requested, Some(_)) => {
                "PostgreSQL was stopped".to_owned()
            }
            (cause, _) => cause.to_string(),
        }
    }

    pub(super) fn handle_guard_killed(&mut self, outcome: Result<(), String>) {
        self.in_flight.killing_guard = false;
        match outcome {
            // The epoch's secret is lost with the guard, so the lease has to expire.
            Ok(()) => {
                self.guard = None;
                // Ignore late events from the dead guard. If mistaken for the next guard's, they
                // would mark a running tree as empty, and this member would report the end of its
                // WAL while still receiving more.
                self.guard_number += 1;
                self.local.last_run.exiting_since = None;
                self.handle_tree_empty();
            }
            Err(error) => {
                tracing::error!(
                    error,
                    "could not kill the guard's remaining processes; retrying"
                );
                self.kill_guard();
            }
        }
    }

    /// Kills a dead or stalled guard's processes. The outcome arrives as [`Event::Emptied`].
    pub(in crate::agent) fn kill_guard(&mut self) {
        let Some(guard) = self.guard.clone() else {
            return;
        };
        if std::mem::replace(&mut self.in_flight.killing_guard, true) {
            return;
        }
        // No client may write while no guard watches the tree.
        self.context.gate.close();
        self.lease.drop_lease();
        let events = self.events.0.clone();
        tokio::task::spawn_blocking(move || {
            let outcome = guard.kill_and_empty(clock::now() + KILL_TREE_TIMEOUT);
            let outcome = outcome.map(|_| ()).map_err(|error| error.to_string());
            let _ = events.send(Event::Emptied(outcome));
        });
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::Epoch;

    use super::*;

    #[test]
    fn only_a_command_that_crossed_a_start_or_an_exit_is_no_error() {
        let not_primary = Refusal::NotThatPrimary { epoch: Epoch(1) };
        assert!(is_expected_race("empty", &Refusal::NotRunning));
        assert!(is_expected_race("route", &not_primary));
        assert!(!is_expected_race("assume", &Refusal::NotRunning));
        assert!(!is_expected_race("empty", &Refusal::Leaving));
    }
}

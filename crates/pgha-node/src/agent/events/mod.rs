//! Dispatches the agent's events and updates its local state from them.

mod guard;
mod probe;
mod tree;

use pgha_data::tablespaces;
use pgha_guard::clock;

use crate::agent::execute::ReplicationTask;
use crate::agent::{Agent, Event};
use crate::postgres::{Inspection, LIBRARY_UNUSABLE};

impl Agent {
    pub(in crate::agent) fn handle_event(&mut self, event: Event) {
        if let Some(operation) = ReplicationTask::finished_by(&event) {
            self.in_flight.replication_tasks.remove(&operation);
        }
        match event {
            Event::Guard(number, event) if number == self.guard_number => {
                self.handle_guard_event(event);
            }
            Event::Guard(_, event) => {
                tracing::debug!(?event, "ignoring an event from a previous guard");
            }
            Event::Emptied(outcome) => self.handle_guard_killed(outcome),
            Event::Probe(report) => {
                // How the probe's standby information is interpreted depends on whether the lease
                // is being renewed.
                self.local.lease = self.lease.view();
                self.handle_probe(report);
            }
            Event::Job(kind, outcome) => self.handle_job_result(kind, outcome),
            Event::Progress(text) => {
                if let Some(job) = &mut self.local.job {
                    job.progress = Some(text);
                    self.local.health.record_progress(None, clock::now());
                }
            }
            Event::FromRepository(reads) => {
                if let Some(job) = &mut self.local.job {
                    job.from_repository = reads;
                }
            }
            Event::Inspected(Inspection {
                data,
                end,
                unstarted,
            }) => {
                self.local.set_data(data);
                self.local.wal.unstarted = unstarted;
                if let Some((timeline, end)) = end {
                    self.local.record_wal_end(timeline, end);
                }
            }
            Event::StartFailed(number, error) if number != self.guard_number => {
                // The next start may already have begun under another guard. Its PostgreSQL must
                // not be treated as exited.
                tracing::warn!(error, "PostgreSQL failed to start under a previous guard");
            }
            Event::StartFailed(_, error) => {
                tracing::error!(error, "could not start PostgreSQL");
                // A re-clone would not help, or would fill the disk below the empty mount point.
                if [LIBRARY_UNUSABLE, tablespaces::MISSING]
                    .iter()
                    .any(|why| error.starts_with(why))
                {
                    self.local.record_start_blocked(error.clone());
                }
                self.count_start_failure(error);
                self.handle_tree_empty();
            }
            Event::LibraryTested(pid, outcome) => self.handle_library_test(pid, outcome),
            Event::StartDiagnosed(failures, diagnosis) => {
                self.handle_start_diagnosis(failures, diagnosis);
            }
            Event::LeftOutUsable => {
                self.left_out.clear();
                self.local.host.left_out.clear();
                self.handled.parameters = 0;
            }
            Event::FollowFailed(upstream, error) => {
                tracing::warn!(upstream = %upstream.node, error, "could not point the WAL receiver at its upstream");
                self.local.record_follow_failure(&upstream);
            }
            Event::Synchronized(applied) => self.handle_synchronized(applied),
            Event::Reconnected => self.probe_now(),
            Event::LinkTestFailed(port, at) => {
                let last = self.local.host.failed_connections.entry(port).or_default();
                *last = at.max(*last);
            }
            Event::PortTested(epoch, name, result) => {
                self.local.host.port_tests.record(epoch, name, result);
            }
            Event::Slots(outcome) => {
                let findings = &self.context.node.findings;
                findings.attempted("update replication slots", outcome.err());
                self.probe_now();
            }
            Event::SlotsCreated(created) => self.local.record_created_slots(created),
            Event::DeclaredSlots(error) => {
                if let Some(error) = error.as_ref().filter(|_| self.local.slots.error != error) {
                    tracing::warn!(
                        error = error.text,
                        "a replication slot declared in slots.NAME is missing"
                    );
                }
                self.local.slots.error = error;
                self.probe_now();
            }
            Event::SlotCopiesCompared(upstream, outcome) => {
                self.handle_slot_comparison(upstream, outcome);
            }
            Event::RolesTried(epoch) => self.in_flight.roles = Some((epoch, true)),
            Event::IdleDisconnected => self.in_flight.disconnecting = false,
            Event::StopSent => self.local.run.is_stop_delayed = false,
            Event::Proposed(failed) => {
                (self.in_flight.proposing, self.in_flight.failed_proposal) = (false, failed);
            }
            Event::Adopted(epoch) => {
                if self.in_flight.adopting == Some(epoch) {
                    self.in_flight.adopting = None;
                }
            }
            Event::Reloaded(pending) => self.restart_pending = pending,
            // No hash is 0, so the next iteration reapplies the parameters or rewrites the access
            // rules.
            Event::ApplyParameters => self.handled.parameters = 0,
            Event::Altered(altered) => self.altered = altered,
            Event::WriteAccess => self.handled.members = 0,
            Event::ForceShutdown => self.force_shutdown(),
            Event::Pool(report) => self.local.set_pool_report(report),
            Event::Backup(report) => self.local.host.backup = Some(*report),
            Event::Facts(facts) => self.update_silently(|published| published.facts = facts),
            Event::FreeSpace(free_space, absent_wal_max) => {
                self.local
                    .set_free_space(free_space, absent_wal_max, clock::now());
            }
            Event::Integrity(integrity) => self.local.host.integrity = integrity,
            // Until PostgreSQL answers, this may refer to its previous run.
            Event::Binaries(_) if self.local.run.probe.is_none() => {}
            Event::Binaries(binaries) => {
                self.local.run.binary_replaced = binaries.is_replaced;
                self.binaries = binaries;
            }
            Event::Profile(hash) => self.profile = Some(hash),
            Event::Shadow(shadow) => self.local.upgrade.shadow = shadow,
            Event::LocalOperations(operations) => {
                self.update_silently(|published| published.local_operations = operations);
            }
            Event::PoolExited { read_only } => self.local.remove_pool_report(read_only),
            Event::Source(index, answer) => self.handle_source_reply(index, answer),
            Event::Maintain(id, kind) => self.local.request_maintenance(id, kind),
            Event::Withdraw(id) => self.local.requests.withdraw(&id),
            Event::Reload => {
                let own = self.context.node.config.postgres.parameters.get();
                self.local.host.own_parameters = own.redacted();
                self.retry_left_out();
                self.handled.parameters = 0;
                self.handled.members = 0;
                self.reloads += 1;
            }
        }
    }
}

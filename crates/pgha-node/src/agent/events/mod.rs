//! Dispatches the agent's events and updates its local state from them.

mod guard;
mod probe;
mod tree;

use pgha_guard::clock;

use crate::agent::execute::Order;
use crate::agent::{Agent, Event};
use crate::postgres::Found;

impl Agent {
    pub(in crate::agent) fn take(&mut self, event: Event) {
        if let Some(order) = Order::ended_by(&event) {
            self.busy.orders.remove(&order);
        }
        match event {
            Event::Guard(number, event) if number == self.guard_number => self.take_guard(event),
            Event::Guard(_, event) => tracing::debug!(?event, "a guard of the past says something"),
            Event::Emptied(outcome) => self.take_emptied(outcome),
            Event::Probe(report) => {
                // How the probe's standby information is interpreted depends on whether the lease
                // is being renewed.
                self.local.lease = self.lease.view();
                self.take_probe(report);
            }
            Event::Job(kind, outcome) => self.take_job(kind, outcome),
            Event::Progress(text) => {
                if let Some(job) = &mut self.local.job {
                    job.progress = Some(text);
                    self.local.health.record_progress(None, clock::now());
                }
            }
            Event::Inspected(Found { data, end }) => {
                self.local.set_data(data);
                if let Some((timeline, end)) = end {
                    self.local.record_wal_end(timeline, end);
                }
            }
            Event::StartFailed(number, error) if number != self.guard_number => {
                // The next start may already have begun under another guard. Its PostgreSQL must
                // not be treated as exited.
                tracing::warn!(error, "a start failed whose guard is gone");
            }
            Event::StartFailed(_, error) => {
                tracing::error!(error, "PostgreSQL cannot be started");
                if error.starts_with(pgha_data::tablespaces::MISSING) {
                    // A re-clone would fill the disk below the empty mount point.
                    self.local.record_start_blocked(error.clone());
                }
                self.count_start_failure(error);
                self.tree_is_empty();
            }
            Event::StartJudged(failures, judged) => self.take_judged_start(failures, judged),
            Event::StartsWithAll => {
                self.left_out.clear();
                self.local.left_out.clear();
                self.seen.parameters = 0;
            }
            Event::FollowFailed(upstream, error) => {
                tracing::warn!(upstream = %upstream.node, error, "the receiver was not pointed");
                self.local.record_follow_failure(&upstream);
            }
            Event::Synchronized(told) => self.take_synchronized(told),
            Event::Reconnected => self.look_again(),
            Event::Slots(outcome) => {
                if let Err(error) = outcome {
                    tracing::warn!(error, "replication slots are not what they should be");
                }
                self.look_again();
            }
            Event::SlotsMade(made) => self.local.record_created_slots(made),
            Event::Declared(error) => {
                if let Some(error) = error.as_ref().filter(|_| self.seen.declared != error) {
                    tracing::warn!(
                        error = error.text,
                        "a slot that was declared by slots.NAME is not there"
                    );
                }
                self.seen.declared = error;
                self.look_again();
            }
            Event::Compared(upstream, outcome) => self.take_compared(upstream, outcome),
            Event::RolesTried(epoch) => self.busy.roles = Some((epoch, true)),
            Event::Proposed => self.busy.proposing = false,
            Event::Adopted(epoch) => {
                if self.busy.adopting == Some(epoch) {
                    self.busy.adopting = None;
                }
            }
            Event::Reloaded(pending) => self.restart_pending = pending,
            // No hash is 0, so the next iteration reapplies the parameters or rewrites the access
            // rules.
            Event::ApplyParameters => self.seen.parameters = 0,
            Event::Altered(altered) => self.altered = altered,
            Event::WriteAccess => self.seen.members = 0,
            Event::Hurry => self.hurry(),
            Event::Pool(report) => self.local.set_pool_report(report),
            Event::Backup(report) => self.local.backup = Some(*report),
            Event::Facts(facts) => self.keep(|published| published.facts = facts),
            Event::Room(room, absent_wal_max) => {
                self.local
                    .set_free_space(room, absent_wal_max, clock::now());
            }
            Event::Pages(flaws) => self.local.integrity = flaws,
            // Until PostgreSQL answers, this may refer to its previous run.
            Event::Binaries(_) if self.local.probe.is_none() => {}
            Event::Binaries(binaries) => {
                self.local.binary_replaced = binaries.is_replaced;
                self.binaries = binaries;
            }
            Event::Profile(hash) => self.profile = Some(hash),
            Event::Twin(twin) => self.local.shadow = twin,
            Event::OwnOrders(orders) => self.keep(|published| published.own_orders = orders),
            Event::PoolEnded { read_only } => self.local.remove_pool_report(read_only),
            Event::Source(index, answer) => self.take_source(index, answer),
            Event::Maintain(order) => {
                self.local.request_maintenance(order);
                self.orders += 1;
            }
            Event::Reload => {
                self.try_left_out();
                self.seen.parameters = 0;
                self.seen.members = 0;
                self.orders += 1;
            }
        }
    }
}

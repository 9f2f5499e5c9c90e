//! Executes the actions of a decision. Every action is idempotent. Slow ones run in the background
//! and return their result as an event.

mod gate;
mod guard;
mod job;
mod replication;
mod start;

use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::decide::Action;
use pgha_core::{Command, MemberName};
use pgha_guard::clock;
use pgha_raft::ProposeError;

use super::{Agent, Event};
use crate::context::PROPOSE_TIMEOUT;

pub(super) use guard::{EpochSecrets, send_command};
pub(super) use job::RunningJob;
pub(super) use replication::ReplicationTask;

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed proposal. Without a quorum Raft refuses proposals immediately, so a
/// leader short of CPU would spend what it has on retries.
const PROPOSAL_PAUSE_MAX: Duration = Duration::from_millis(100);

impl Agent {
    pub(super) fn execute(&mut self, action: &Action) {
        match action {
            Action::Adopt(epoch) => self.adopt_epoch(*epoch),
            Action::HoldLease(epoch) => {
                let timing = self.state.borrow().state.settings.lease();
                let hash = self.secrets.generate(*epoch);
                self.lease.hold(*epoch, timing, hash);
            }
            Action::DropLease => self.lease.drop_lease(),
            Action::OpenGate(epoch) => self.open_gate(*epoch),
            Action::DrainGate(epoch) => self.context.gate.drain(*epoch),
            Action::DisconnectIdle => self.disconnect_idle(),
            Action::CloseGate => self.close_gate(),
            Action::StartStandby { pinned } => self.start_standby(*pinned, None),
            Action::StartAttached(upstream) => self.start_standby(None, Some(upstream)),
            Action::StartPrimary(_) => self.start_primary(),
            Action::Assume(epoch) => self.assume(*epoch),
            Action::Stop(mode) => self.stop(*mode),
            Action::Follow(upstream) => self.follow(upstream),
            Action::Begin(kind) => self.start_job(kind.clone()),
            Action::CancelJob => self.cancel_job(),
            Action::Abandon => self.abandon(),
            Action::StepDown(step) => {
                let cause = step.impairment.cause();
                tracing::error!(epoch = %step.epoch, cause = cause.as_str(), "stepping down");
                self.local.epochs.stepped_down = Some(*step);
            }
            Action::UnblockReplay => self.prober.iter().for_each(|it| it.unblock_replay()),
            Action::KeepSlots(names) => self.reconcile_slots(names),
            Action::AdvanceSlots(slots) => self.advance_slots(slots),
            Action::KeepDeclared { keep, drop } => self.reconcile_declared_slots(keep, drop),
            Action::CompareCopies {
                upstream,
                copies,
                load,
            } => self.compare_slot_copies(upstream, copies, load),
            Action::Synchronize { set, barrier } => self.synchronize(set, *barrier),
            Action::ReconnectStandbys(standbys) => self.reconnect(standbys),
            Action::GiveTurn(name) => self.local.set_clone_turn(name.clone(), clock::now()),
            Action::Repair(corruption) => {
                tracing::warn!("found corrupt pages: re-cloning from a healthy member");
                self.local.request_repair(*corruption);
                self.context.node.wake.wake();
            }
            Action::Maintain(id, kind) => {
                tracing::info!(operation = %id.operation, "{kind} requested");
                self.local.request_maintenance(id.clone(), *kind);
                self.context.node.wake.wake();
            }
            Action::Withdraw(id) => {
                tracing::info!(operation = %id.operation, "giving up a request, because its operation has ended");
                self.local.requests.withdraw(id);
                self.context.node.wake.wake();
            }
            Action::ExpectTimeline(timeline, fork) => self.local.expect_timeline(*timeline, fork),
            Action::RequestFetch(fetch) => self.local.request_fetch(fetch.clone(), clock::now()),
            Action::PausePools(index) => self.local.planned.pausing = Some((*index, clock::now())),
            Action::Release { epoch, why } => self.release(*epoch, why),
            Action::Propose(command) => self.propose(command),
            Action::TransferLeadership(name) => self.transfer_leadership(name),
        }
    }

    pub(super) fn propose(&mut self, command: &Command) {
        let (kind, now) = (discriminant(command), clock::now());
        // Only the kind of command that keeps failing waits for long, so that a failover does not.
        let failed = self.in_flight.failed_proposal;
        if failed.is_some_and(|(failed, retry_at)| failed == kind && now < retry_at)
            || std::mem::replace(&mut self.in_flight.proposing, true)
        {
            return;
        }
        self.noticed.record_proposal(command, now);
        let (raft, command) = (Arc::clone(&self.joined.raft), command.clone());
        let node = Arc::clone(&self.context.node);
        self.spawn_task(async move {
            tracing::debug!(?command, "proposed");
            let error = match raft.propose(command, PROPOSE_TIMEOUT).await {
                Ok(applied) => applied.err().map(|refusal| refusal.to_string()),
                Err(error @ ProposeError::TooLarge(_)) => Some(error.to_string()),
                // `status` already explains a missing quorum or leader, and either may end any time.
                Err(error) => {
                    tracing::warn!(%error, "could not confirm a Raft proposal");
                    if !matches!(error, ProposeError::TimedOut(_)) {
                        tokio::time::sleep(PROPOSAL_PAUSE_MAX).await;
                    }
                    return Event::Proposed(None);
                }
            };
            let step = "commit a change of the cluster state";
            let delay = node.findings.attempted(step, error.as_ref());
            let Some(error) = error else {
                return Event::Proposed(None);
            };
            let retry_at = clock::now() + delay;
            if delay < PROPOSAL_PAUSE_MAX {
                tracing::info!(error, "Raft proposal rejected");
            }
            tokio::time::sleep(delay.min(PROPOSAL_PAUSE_MAX)).await;
            Event::Proposed(Some((kind, retry_at)))
        });
    }

    pub(super) fn transfer_leadership(&mut self, name: &MemberName) {
        self.handled.transfer_tried = Some(clock::now());
        let role = self.role.borrow().clone();
        let target = role
            .members
            .iter()
            .find(|(_, peer)| peer.name == *name)
            .map(|(id, _)| *id);
        let Some(target) = target else { return };
        let (raft, name) = (Arc::clone(&self.joined.raft), name.clone());
        tokio::spawn(async move {
            match raft.transfer_leadership(target, TRANSFER_TIMEOUT).await {
                Ok(()) => tracing::info!(to = %name, "transferred Raft leadership"),
                Err(error) => {
                    tracing::info!(to = %name, %error, "could not transfer Raft leadership");
                }
            }
        });
    }
}

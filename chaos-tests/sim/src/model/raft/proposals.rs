//! Proposing and committing commands, and the effects of a commit.

use pgha_core::major_upgrade::UpgradeStep;
use pgha_core::operation::Change;
use pgha_core::{Command, StartKind};

use super::Entry;
use super::apply::forget_unopened_timelines;
use crate::faults::fault::Fault;
use crate::kinds::Kind;
use crate::model::World;
use crate::model::event::{Event, NodeEvent, Proposal};
use crate::model::observation::Observation;
use crate::mutant::Mutant;

const PROPOSAL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

impl World {
    /// Proposes a command on a Raft leader.
    pub fn propose(&mut self, node: usize, command: Command) {
        let now = self.nodes[node].now(self.now);
        let number = self.fresh_id();
        let forgets = self.is_mutant(Mutant::LossForgotten);
        let term = self.nodes[node].disk.term;
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        if forgets && matches!(command, Command::Lost { .. }) {
            return;
        }
        let pending = sidecar.raft.proposal;
        if pending.is_some_and(|(_, at)| now.since(at) < PROPOSAL_TIMEOUT) {
            return;
        }
        sidecar.raft.proposal = Some((number, now));
        let nonce = sidecar.me.nonce;
        sidecar.noticed.record_proposal(&command, now);
        if let Command::Primary(primary) = &command {
            self.observe(Observation::Proposed(node, primary));
        }
        let level = self.nodes[node].disk.state.level;
        let mut rest = match command.into_entries(level) {
            Ok(entries) => entries.into_iter(),
            Err(error) => return self.observe(Observation::TooLarge(node, error)),
        };
        let Some(command) = rest.next() else { return };
        let delay = self.random_delay(1, 15);
        let proposal = Proposal {
            by: node,
            nonce,
            number,
            term,
            command,
            rest,
            tries: 0,
        };
        self.queue
            .push(self.now + delay, Event::Commit(Box::new(proposal)));
    }

    /// Tries to commit a proposal with a quorum.
    pub fn commit(&mut self, mut proposal: Proposal) {
        let by = proposal.by;
        let leads = self.raft.term == proposal.term
            && self.raft.leader == Some(by)
            && self.nonce(by) == Some(proposal.nonce);
        // A membership that is not committed yet comes before it in the log.
        let next = self.nodes[by].disk.tail.is_none();
        if leads && next && self.has_stored_quorum(by) {
            // This leader's earlier entries would have committed first, and conflicting entries on
            // other members are truncated.
            self.raft.uncommitted.clear();
            self.raft.settled_term = proposal.term;
            self.append(by, Entry::Command(proposal.command));
            self.send_heartbeats(by);
            self.apply_soon(by);
            if let Some(command) = proposal.rest.next() {
                let next = Proposal {
                    command,
                    tries: 0,
                    ..proposal
                };
                let delay = self.random_delay(1, 15);
                self.queue
                    .push(self.now + delay, Event::Commit(Box::new(next)));
            } else if !self.fault_chance(5) {
                let delay = self.random_delay(0, 5);
                let known = NodeEvent::Proposed(proposal.nonce, proposal.number);
                self.schedule_sidecar(by, delay, known);
            }
        } else if leads && proposal.tries < 8 {
            proposal.tries += 1;
            let delay = self.random_delay(20, 200);
            self.queue
                .push(self.now + delay, Event::Commit(Box::new(proposal)));
        } else {
            self.count("proposal without quorum");
            if proposal.term >= self.raft.settled_term {
                self.raft
                    .uncommitted
                    .push((proposal.term, proposal.command));
            }
        }
    }

    /// Whether a change of the synchronous standbys is proposed, and may still be committed.
    pub fn may_change_standbys(&self) -> bool {
        let uncommitted = self.raft.uncommitted.iter().map(|(_, command)| command);
        (uncommitted.chain(self.queue.proposals())).any(|it| matches!(it, Command::Synchronize(_)))
    }

    /// Handles a newly committed entry.
    pub(super) fn on_committed(&mut self, index: usize) {
        let entry = self.raft.log[index - 1].clone();
        if self.is_mutant(Mutant::TimelineReused) && matches!(entry, Entry::Command(_)) {
            forget_unopened_timelines(&mut self.truth);
        }
        let before = self.truth.clone();
        let applied = match &entry {
            Entry::Command(command) => self.apply_to_truth(index, command),
            Entry::Voters(membership) => {
                let sets = &membership.sets;
                self.trace(None, || format!("committed {index}: voters {sets:?}"));
                true
            }
        };
        if applied {
            self.observe(Observation::Committed(index, &before));
            self.run_commit_effects(&entry);
        }
    }

    /// Applies a command to the true state. False if the state refuses it.
    fn apply_to_truth(&mut self, index: usize, command: &Command) -> bool {
        let result = self.truth.apply(index as u64, command);
        self.trace(None, || match &result {
            Ok(()) => format!("committed {index}: {command:?}"),
            Err(refusal) => format!("committed {index}, refused ({refusal}): {command:?}"),
        });
        self.transcribe_commit(command, result.as_ref().err());
        if let Err(refusal) = &result {
            self.count(&format!("refusal {}", refusal.kind()));
        }
        result.is_ok()
    }

    /// Runs the side effects of a committed entry on the model.
    fn run_commit_effects(&mut self, entry: &Entry) {
        let Entry::Command(command) = entry else {
            return;
        };
        if let Some(fault) = Fault::from_command(command).filter(|_| self.healed.is_none()) {
            self.count_fault(fault);
        }
        match command {
            Command::Primary(primary) if primary.kind == StartKind::Promotion => {
                self.fork_timeline_of(&primary.node);
            }
            Command::Primary(primary) if primary.late_opening.is_some() => {
                self.on_opening_committed();
            }
            Command::Opened(_) => self.on_opening_committed(),
            Command::Part(part) if part.number + 1 == part.count => self.count("command in parts"),
            Command::Operation(operation) => match operation.change {
                Change::Upgrade(UpgradeStep::Cutover { .. }) => self.inject_cutover_fault(),
                Change::Upgrade(UpgradeStep::Exchange { .. }) => {
                    self.cut_over_history();
                    self.inject_cutover_fault();
                }
                _ => {}
            },
            _ => {}
        }
    }

    /// The proposing member learns the outcome of its proposal.
    pub fn on_proposal_result(&mut self, node: usize, number: u64) {
        if let Some(sidecar) = &mut self.nodes[node].sidecar
            && sidecar.raft.proposal.is_some_and(|(own, _)| own == number)
        {
            sidecar.raft.proposal = None;
            self.mark_dirty(node);
        }
    }
}

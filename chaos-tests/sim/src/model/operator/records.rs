//! Operations with a record.

use pgha_core::operation::{Change, Maintenance, Record, Transition, Update};
use pgha_core::steps::{Requested, RollingRestart, View};
use pgha_core::{Command, MemberKind};

use crate::faults::fault::OPERATOR;
use crate::kinds::Kind;
use crate::model::World;
use crate::time::{Nanos, SECOND};

/// After the last fault, an operator waits this long for an operation that may never succeed, such
/// as a switchover to a broken member.
const CANCEL_AFTER: Nanos = 20 * SECOND;

pub(super) fn track(update: Update) -> Command {
    Command::Track(Box::new(update))
}

impl World {
    pub(super) fn requested(&mut self) -> Requested {
        Requested {
            id: self.fresh_id().to_string().into(),
            by: OPERATOR.to_owned(),
            at: String::new(),
        }
    }

    pub(super) fn recording_leader(&self) -> Option<usize> {
        self.raft.leader.filter(|leader| self.has_quorum(*leader))
    }

    /// Gives an operator's command its record. Half of the switchovers stay without one and skip
    /// its checks, as when a host shuts down.
    pub(super) fn with_record(&mut self, leader: usize, command: Command) -> Command {
        let Some(operation) = command
            .operation()
            .filter(|_| self.recording_leader().is_some())
        else {
            return command;
        };
        let requested = self.requested();
        let state = &self.nodes[leader].disk.state;
        match (&operation.change, state.primary()) {
            (
                Change::Switchover {
                    to, deadline_ms, ..
                },
                Some(primary),
            ) if deadline_ms.is_multiple_of(2) => {
                let record = Record {
                    handover_ms: Some(*deadline_ms),
                    ..requested.switchover(primary, to.clone())
                };
                track(Update::start(record, None))
            }
            (Change::Switchover { .. }, _) => command,
            (change, _) => {
                let view = View {
                    state,
                    reports: Vec::new(),
                };
                let record = view.plan_change(requested.record("change", change.kind()), change);
                track(Update::start(record, Some(change.clone())))
            }
        }
    }

    /// Starts a restart, re-clone or rolling restart, or cancels one. Returns false if the cluster
    /// cannot record it.
    pub(super) fn start_maintenance(&mut self, node: usize, kind: Maintenance) -> bool {
        let has_data = self.nodes[node].kind == MemberKind::Data;
        let Some(leader) = self.recording_leader().filter(|_| has_data) else {
            return false;
        };
        if self.chance(30) {
            self.cancel_operation(leader);
        }
        let requested = self.requested();
        let record = if kind == Maintenance::Restart && self.chance(50) {
            let primary = self.truth.primary().map(|record| record.node.clone());
            let names = self.truth.data_members().map(|(name, _)| name.clone());
            let replicas: Vec<_> = names
                .filter(|name| Some(name) != primary.as_ref())
                .collect();
            let in_place = replicas.is_empty() || self.chance(20);
            let plan = RollingRestart {
                replicas,
                primary,
                in_place,
                lowers_limit: in_place && self.chance(50),
                raises_limit: false,
            };
            requested.rolling_restart(&plan, None)
        } else if kind == Maintenance::Reinit && self.seed % 3 == 1 {
            requested.reinit_in_place(&self.nodes[node].name)
        } else {
            requested.maintenance(&self.nodes[node].name, kind)
        };
        self.propose(leader, track(Update::start(record, None)));
        true
    }

    pub(super) fn cancel_stuck_operation(&mut self) {
        let is_due = self
            .healed
            .is_some_and(|healed| self.now > healed + CANCEL_AFTER);
        if let Some(leader) = self.recording_leader().filter(|_| is_due) {
            self.cancel_operation(leader);
        }
    }

    pub(super) fn cancel_operation(&mut self, leader: usize) {
        let running = self
            .truth
            .operations
            .running()
            .find(|it| it.canceled_by.is_none());
        let cancel = |record| {
            Update::of(
                record,
                String::new(),
                Transition::Cancel(OPERATOR.to_owned()),
                None,
            )
        };
        if let Some(update) = running.map(cancel) {
            self.propose(leader, track(update));
        }
    }
}

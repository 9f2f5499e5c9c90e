//! Operations on members and on the cluster: stop, pause, scheduled switchover, restart, re-clone,
//! removal and readmission.

use pgha_core::operation::{Change, Maintenance, Operation, RequestId, Scheduled};
use pgha_core::settings::OnDivergence;
use pgha_core::{Command, Member, MemberKind, MemberName, Secret, Source, Tags};
use rand::RngExt;

use crate::faults::fault::{Fault, OPERATOR};
use crate::kinds::Kind;
use crate::model::World;
use crate::model::event::Event;
use crate::time::SECOND;

/// Wraps a change as an operator's operation.
pub(crate) fn as_operation(change: Change) -> Operation {
    Operation {
        by: OPERATOR.to_owned(),
        at: String::new(),
        change,
    }
}

/// Wraps a change as the command for an operator's operation.
pub(crate) fn operation_command(change: Change) -> Command {
    Command::Operation(as_operation(change))
}

impl World {
    /// Requests a random operation, with `node` as its target if it needs one.
    pub(crate) fn request_random_operation(&mut self, node: usize) {
        if self.chance(25) {
            return self.maintain(node);
        }
        let revert = self.next_revert().filter(|_| self.chance(30));
        let change = revert.unwrap_or_else(|| self.random_change(node));
        self.propose_operation(change);
    }

    /// Picks a random change, which may be a no-op.
    fn random_change(&mut self, node: usize) -> Change {
        let name = self.nodes[node].name.clone();
        let in_seconds = self.now / SECOND + self.rng.random_range(0..8);
        match self.rng.random_range(0..12) {
            // The source never exists, so the cluster is idle until it is promoted again.
            11 => Change::DemoteCluster(Box::new(Source {
                addresses: vec!["elsewhere:5432".to_owned()],
                user: "site".to_owned(),
                password: Secret::default(),
                slots: false,
                require_tls: false,
                system_identifier: self.truth.system_identifier.unwrap_or_default(),
                index: 0,
                consent: None,
            })),
            0 | 1 => Change::Stop([name].into()),
            2 => Change::Stop(self.data_members()),
            3 => Change::Start(self.data_members()),
            4 | 5 => Change::Pause {
                until: self.chance(30).then_some(in_seconds),
            },
            6 => Change::Resume,
            7 => self.random_tag_change(name),
            8 | 9 if self.may_be_removed(node) => Change::Remove {
                raft_id: self.nodes[node].disk.raft_id.unwrap_or_default(),
                may_return: self.chance(50),
                name,
            },
            _ => Change::Schedule(Scheduled {
                at: in_seconds,
                to: self.chance(50).then_some(name),
            }),
        }
    }

    /// Picks a new priority and perhaps an upstream, which may be the primary, the member itself or
    /// one that streams from it. Priority 0 is used only if another member can still become
    /// primary.
    fn random_tag_change(&mut self, name: MemberName) -> Change {
        let member = self.truth.members.get(&name);
        let mut tags = member.map(|member| member.tags.clone()).unwrap_or_default();
        let all: Vec<MemberName> = self.data_members();
        let from = self.rng.random_range(0..=all.len());
        tags.replicate_from = all.get(from).cloned();
        let leads = |(other, member): (&MemberName, &Member)| {
            *other != name && member.no_failover_reason().is_none()
        };
        let another_leads = self.truth.data_members().any(leads);
        let priority = match another_leads && self.chance(30) {
            true => 0,
            false => self.rng.random_range(1..200),
        };
        Change::Tag {
            tags,
            priority,
            name,
        }
    }

    fn data_members<T: FromIterator<MemberName>>(&self) -> T {
        let names = self.truth.data_members().map(|(name, _)| name.clone());
        names.collect()
    }

    /// Sends the operation to the Raft leader, if there is one and the feature level allows it.
    pub(super) fn propose_operation(&mut self, change: Change) {
        let leader = self.raft.leader.filter(|leader| self.has_quorum(*leader));
        let operation = operation_command(change);
        if let Some(leader) = leader
            && self.nodes[leader].disk.state.level >= operation.level()
        {
            let command = self.with_record(leader, operation);
            self.propose(leader, command);
        }
    }

    /// A change that reverts one of the operations in force.
    fn next_revert(&self) -> Option<Change> {
        let state = &self.truth;
        if state.source.is_some() {
            return Some(Change::PromoteCluster);
        }
        if state.settings.on_divergence == OnDivergence::Wait {
            return self.divergence_setting("auto");
        }
        if state.paused {
            return Some(Change::Resume);
        }
        if state.data_members().any(|(_, member)| member.tags.stopped) {
            return Some(Change::Start(self.data_members()));
        }
        if let Some(change) = self.tag_revert() {
            return Some(change);
        }
        if let Some(name) = self.removed_member() {
            return Some(Change::Admit(name));
        }
        let why = "an operator gave it up".to_owned();
        state.scheduled.as_ref()?;
        Some(Change::Unschedule { why })
    }

    /// A change that resets a member's tags. With an upstream tag it would still switch upstreams
    /// 30 s after the last fault; with priority 0 it might be the last member with the data.
    fn tag_revert(&self) -> Option<Change> {
        let mut members = self.truth.data_members();
        let tagged = |member: &Member| member.tags.replicate_from.is_some() || member.priority == 0;
        let (name, member) = members.find(|(_, member)| tagged(member))?;
        Some(Change::Tag {
            name: name.clone(),
            priority: member.priority.max(1),
            tags: Tags {
                replicate_from: None,
                ..member.tags.clone()
            },
        })
    }

    /// A removed member that cannot rejoin until an operator admits it.
    fn removed_member(&self) -> Option<MemberName> {
        let state = &self.truth;
        let mut removed = state.removed.iter();
        let away = removed.find(|removed| {
            let known = state.members.contains_key(&removed.name);
            !removed.may_return && !known && !state.admitted.contains(&removed.name)
        });
        away.map(|removed| removed.name.clone())
    }

    /// Reverts one operation at a time after the faults have healed. Keeps polling, as an operation
    /// may commit late.
    pub(crate) fn revert_operations(&mut self) {
        self.cancel_stuck_operation();
        if let Some(change) = self.upgrade_acceptance().or_else(|| self.next_revert()) {
            self.propose_operation(change);
        }
        self.queue.push(self.now + SECOND, Event::RevertOperations);
    }

    /// Requests a restart or re-clone. A member that is asked directly refuses it if its role does not
    /// allow it.
    fn maintain(&mut self, node: usize) {
        let operation = match self.chance(60) {
            true => Maintenance::Restart,
            false => Maintenance::Reinit,
        };
        if self.chance(80) && self.start_maintenance(node, operation) {
            return;
        }
        let id = RequestId::unrecorded(&self.fresh_id().to_string());
        let n = &mut self.nodes[node];
        let able = n.kind == MemberKind::Data && n.sidecar_runs() && n.cleanup.is_none();
        let record = n.disk.state.primary();
        let serves = record.is_some_and(|record| record.opened);
        let is_named = record.is_some_and(|record| record.node == n.name);
        let allows = match operation {
            Maintenance::Restart => !is_named,
            Maintenance::Reinit => !is_named && serves,
        };
        if let Some(sidecar) = n.sidecar.as_mut().filter(|_| able && allows) {
            sidecar.local.request_maintenance(id, operation);
            self.count_fault(Fault::Order);
            self.count(&format!("maintenance {}", operation.kind()));
            self.mark_dirty(node);
        }
    }
}

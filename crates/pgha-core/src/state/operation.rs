//! Applies the operations that operators request.

use std::collections::BTreeSet;

use super::refusal::{Applied, Refusal};
use super::{ClusterState, Phase};
use crate::operation::{Change, Event, Operation, Removed};
use crate::{Level, MemberName, OperationId, RaftId, Tags, TimelineId};

/// How many recent operations are kept, and separately how many changes of settings.
const EVENTS_MAX: usize = 100;
/// The limit on retained text about changes of settings. Every snapshot contains it.
const SUMMARY_BYTES_MAX: usize = 256 << 10;
/// How many removed members are remembered. A forgotten one is unknown, and may not join either.
const REMOVED_MAX: usize = 50;
/// How many records of discarded WAL are kept.
const DISCARDED_MAX: usize = 50;
/// The maximum number of revoked identity names. Every snapshot contains them.
const REVOKED_MAX: usize = 1000;

impl ClusterState {
    pub(super) fn apply_operation(
        &mut self,
        index: u64,
        operation: &Operation,
        id: Option<&OperationId>,
    ) -> Applied {
        let before = self.clone();
        self.apply_change(index, operation)?;
        if *self == before {
            // A proposal that is retried after a lost answer counts as one operation.
            return Err(Refusal::Unchanged);
        }
        let change = match &operation.change {
            Change::Settings(change) => Change::Settings(Box::new(change.for_event())),
            Change::DemoteCluster(source) => Change::DemoteCluster(Box::new(source.redacted())),
            other => other.clone(),
        };
        let operation = Operation {
            change,
            ..operation.clone()
        };
        self.events.push(Event {
            index,
            operation,
            id: id.cloned(),
        });
        self.prune_events();
        Ok(())
    }

    /// Keeps the newest operations. Changes of settings are counted separately, so that a busy week
    /// does not push out the history of a setting.
    fn prune_events(&mut self) {
        let (mut operations, mut slots, mut settings, mut bytes) = (0, 0, 0, 0);
        let level = self.level;
        let is_new = |event: &Event| match &event.operation.change {
            Change::Settings(change) => {
                settings += 1;
                bytes += change.summary_bytes();
                settings == 1 || (settings <= EVENTS_MAX && bytes <= SUMMARY_BYTES_MAX)
            }
            Change::SlotMade(_) if level >= Level::V0_7 => {
                slots += 1;
                slots <= EVENTS_MAX
            }
            _ => {
                operations += 1;
                operations <= EVENTS_MAX
            }
        };
        let newest_first = std::mem::take(&mut self.events).into_iter().rev();
        self.events = newest_first.filter(is_new).collect();
        self.events.reverse();
    }

    fn apply_change(&mut self, index: u64, operation: &Operation) -> Applied {
        match &operation.change {
            Change::Admit(name) => self.admit(name),
            Change::Remove {
                name,
                raft_id,
                may_return,
            } => self.remove(name, *raft_id, *may_return),
            Change::Tag {
                name,
                priority,
                tags,
            } => self.tag(name, *priority, tags),
            Change::Stop(names) => self.set_stopped(names, true),
            Change::Start(names) => self.set_stopped(names, false),
            Change::Pause { until } => {
                self.paused = true;
                self.pause_ends = *until;
                Ok(())
            }
            Change::Resume => {
                if std::mem::take(&mut self.paused) {
                    self.renew_comparison(index);
                }
                self.pause_ends = None;
                Ok(())
            }
            Change::Schedule(scheduled) => {
                if let Some(target) = &scheduled.to {
                    self.expect_data_member(target)?;
                }
                self.scheduled = Some(scheduled.clone());
                Ok(())
            }
            Change::Unschedule { .. } => match self.scheduled.take() {
                Some(_) => Ok(()),
                None => Err(self.out_of_phase("cancel a scheduled switchover")),
            },
            Change::BeginScheduled { epoch, deadline_ms } => {
                let Some(scheduled) = self.scheduled.clone() else {
                    return Err(self.out_of_phase("start a scheduled switchover"));
                };
                self.begin_handover(index, *epoch, scheduled.to.as_ref(), *deadline_ms)?;
                self.scheduled = None;
                self.set_handover_requester(&operation.by);
                Ok(())
            }
            Change::Switchover {
                epoch,
                to,
                deadline_ms,
            } => {
                self.begin_handover(index, *epoch, to.as_ref(), *deadline_ms)?;
                self.set_handover_requester(&operation.by);
                Ok(())
            }
            Change::Failover(revoke) => {
                self.revoke(index, revoke)?;
                if let Some(entry) = self.journal.last_mut() {
                    entry.by = Some(operation.by.clone());
                }
                Ok(())
            }
            Change::SlotMade(made) => {
                let known = &self.settings.slots;
                self.slots_made.retain(|slot, _| known.contains_key(slot));
                self.slots_missing
                    .retain(|slot, _| known.contains_key(slot) && *slot != made.slot);
                self.slots_made.insert(made.slot.clone(), made.clone());
                Ok(())
            }
            Change::Settings(change) => self.change_settings(change),
            Change::RotateSecret { to } => {
                self.next_secret = Some(to.clone());
                Ok(())
            }
            Change::RevokeIdentity(name) => {
                if self.revoked_identities.len() >= REVOKED_MAX {
                    return Err(Refusal::Revoked { max: REVOKED_MAX });
                }
                self.revoked_identities.insert(name.clone());
                Ok(())
            }
            Change::RestoreIdentity(name) => {
                self.revoked_identities.remove(name);
                Ok(())
            }
            Change::DemoteCluster(source) => self.demote(index, source, &operation.by),
            Change::PromoteCluster => {
                self.promote(index, operation)?;
                // The consumers' positions stayed with the source.
                let slots = self.settings.declared_slots();
                let lost =
                    slots.filter(|(_, slot)| self.level >= Level::V0_7 && !slot.is_physical());
                let lost: Vec<_> = lost.map(|(name, _)| (name.clone(), self.epoch)).collect();
                self.slots_missing.extend(lost);
                Ok(())
            }
            Change::Upgrade(step) => self.upgrade_step(index, operation, step),
            Change::WalDiscarded(wal) => {
                if !self.discarded.contains(wal) {
                    self.discarded.push(*wal.clone());
                    self.discarded
                        .drain(..self.discarded.len().saturating_sub(DISCARDED_MAX));
                }
                Ok(())
            }
            Change::SkipToTimeline(first) => {
                self.timeline_min = self.timeline_min.max(Some(*first));
                self.lineage.highest = self
                    .lineage
                    .highest
                    .max(TimelineId(first.0.saturating_sub(1)));
                Ok(())
            }
            Change::Drill(report) => {
                self.drill = Some(*report.clone());
                Ok(())
            }
        }
    }

    fn set_handover_requester(&mut self, by: &str) {
        if let Some(handover) = &mut self.handover {
            handover.by = Some(by.to_owned());
        }
    }

    fn admit(&mut self, name: &MemberName) -> Applied {
        if self.members.contains_key(name) {
            return Err(member_refusal(name, "it is already a member"));
        }
        // Keep the record of its removal, so that its old Raft id is never reused.
        self.admitted.insert(name.clone());
        Ok(())
    }

    /// Removes a member, but only while another one is the primary. Without a primary, its data may
    /// be the best there is.
    fn remove(&mut self, name: &MemberName, raft_id: RaftId, may_return: bool) -> Applied {
        if self.admitted.remove(name) {
            let before = self.removed.iter_mut().filter(|was| was.name == *name);
            before.for_each(|was| was.may_return = false);
            return Ok(());
        }
        let known = self.members.get(name).map(|member| member.raft_id);
        if known != Some(raft_id) {
            return Err(member_refusal(
                name,
                "its Raft id does not match the member to be removed",
            ));
        }
        match &self.phase {
            Phase::Primary(record) if record.opened && record.node != *name => {}
            Phase::Primary(record) if record.node == *name => {
                return Err(member_refusal(name, "it is the primary"));
            }
            _ => return Err(member_refusal(name, "the cluster currently has no primary")),
        }
        self.members.remove(name);
        self.removed.retain(|removed| removed.name != *name);
        self.removed.push(Removed {
            name: name.clone(),
            raft_id,
            may_return,
        });
        let excess = self.removed.len().saturating_sub(REMOVED_MAX);
        self.removed.drain(..excess);
        Ok(())
    }

    fn tag(&mut self, name: &MemberName, priority: u32, tags: &Tags) -> Applied {
        let known = self.members.get_mut(name);
        let member = known.ok_or_else(|| member_refusal(name, "there is no such member"))?;
        member.priority = priority;
        member.tags = Tags {
            stopped: member.tags.stopped,
            ..tags.clone()
        };
        Ok(())
    }

    fn set_stopped(&mut self, names: &BTreeSet<MemberName>, stopped: bool) -> Applied {
        for name in names {
            self.expect_data_member(name)?;
        }
        for (name, member) in &mut self.members {
            if names.contains(name) {
                member.tags.stopped = stopped;
            }
        }
        Ok(())
    }

    /// The record of a removed member.
    pub fn removal(&self, raft_id: RaftId) -> Option<&Removed> {
        self.removed
            .iter()
            .find(|removed| removed.raft_id == raft_id)
    }
}

fn member_refusal(name: &MemberName, why: &str) -> Refusal {
    Refusal::Member {
        name: name.clone(),
        why: why.to_owned(),
    }
}

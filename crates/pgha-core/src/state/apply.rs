//! The only code that changes the replicated state. It checks a command first, and then changes
//! without failing.

use std::collections::BTreeMap;

use super::refusal::{Applied, Refusal};
use super::{ClusterState, Phase};
use crate::command::{Command, Create};
use crate::settings::{Preferred, SettingsChange, released};
use crate::{Epoch, Level, Member, MemberName, RaftId, Settings};

impl ClusterState {
    /// Applies one committed command. The result is the same on every member: it depends on no
    /// clock and no random value. `index` is the Raft index of the command's entry.
    pub fn apply(&mut self, index: u64, command: &Command) -> Applied {
        match command {
            Command::Create(create) => self.create(index, create),
            Command::Bootstrap { expected, node } => self.bootstrap(*expected, node),
            Command::Revoke(revoke) => self.revoke(index, revoke),
            Command::Primary(primary) => self.name_primary(index, primary),
            Command::Opened(opened) => self.apply_opened(opened),
            Command::Writable {
                epoch,
                downtime_ms,
                routed_ms,
            } => self.record_writable(*epoch, *downtime_ms, *routed_ms),
            Command::Handover {
                epoch,
                target,
                deadline_ms,
            } => self.begin_handover(index, *epoch, target.as_ref(), *deadline_ms),
            Command::HandoverEnd { epoch, .. } => self.end_handover(*epoch),
            Command::RaiseLevel {
                expected,
                level,
                members,
            } => self.raise_level(*expected, *level, members),
            Command::ChangeSettings(change) => self.change_settings(change),
            Command::SetSettings {
                expected_version,
                set,
                unset,
            } => {
                self.expect_version(*expected_version)?;
                let changed = released::change(&self.settings, set, unset);
                self.settings = Settings {
                    version: self.settings.version + 1,
                    ..changed.map_err(Refusal::Setting)?
                };
                Ok(())
            }
            Command::PutMember {
                name,
                replaces,
                member,
                knows,
            } => self.put_member(name, *replaces, member, *knows),
            Command::Operation(operation) => self.apply_operation(index, operation, None),
            Command::Track(update) => self.update_record(index, update),
            Command::Recover(recover) => self.recover(index, recover),
            Command::Lost { epoch, range, by } => self.record_loss(*epoch, *range, by),
            Command::LostCommits { epoch, commits, by } => {
                self.record_lost_commits(*epoch, *commits, by)
            }
            Command::Synchronize(change) => self.synchronize(index, change),
            Command::Unconfirmed { epoch, commits } => self.record_unconfirmed(*epoch, *commits),
            Command::LocalCommits { epoch, value } => {
                self.record_local_commits(*epoch, value.clone())
            }
            Command::Source { index, history } => self.adopt_history(*index, history),
            Command::SlotMissing { epoch, slot } => {
                self.expect_epoch(*epoch)?;
                self.slots_missing.insert(slot.clone(), *epoch);
                Ok(())
            }
            Command::LowerLeaseCeiling { epoch, version } => {
                self.expect_epoch(*epoch)?;
                self.expect_version(*version)?;
                self.settings.lease_ceiling_ms = self.settings.lease_ms;
                Ok(())
            }
            Command::Notification(notification) => self.add_notification(index, notification),
            Command::Notified { target, upto } => self.mark_notified(target, *upto),
            Command::RaiseReplicationLimit(limit) => self.raise_replication_limit(*limit),
            Command::Part(part) => {
                let whole = self.partial_command.add(part)?;
                // A cluster whose first command comes in parts begins at their level.
                self.level = self.level.max(command.level());
                whole.map_or(Ok(()), |whole| self.apply(index, &whole))
            }
        }
    }

    pub(super) fn change_settings(&mut self, change: &SettingsChange) -> Applied {
        self.expect_version(change.expected_version)?;
        if self.level >= Level::V0_7 {
            // A new declaration asks for a new slot, even if the former one was lost.
            for (name, declared) in change.settings.declared_slots() {
                if self.settings.slots.get(name).and_then(Option::as_ref) != Some(declared) {
                    self.slots_made.remove(name);
                    self.slots_missing.remove(name);
                }
            }
        }
        self.settings.apply_change(change);
        Ok(())
    }

    fn create(&mut self, index: u64, create: &Create) -> Applied {
        if self.is_created() {
            return Err(Refusal::Exists);
        }
        self.cluster.clone_from(&create.cluster);
        self.cluster_id = create.cluster_id.clone();
        self.generation = create.generation;
        self.members.clone_from(&create.members);
        self.settings = create.settings.clone();
        let lost = std::mem::take(&mut self.settings.lost_slots).into_iter();
        self.slots_missing = lost.map(|name| (name, self.epoch)).collect();
        self.replication_secret = create.replication_secret.clone();
        // Formation has checked that every member's binary supports this level.
        self.level = self.level.max(create.level());
        if let Some(source) = &create.source {
            self.form_as_standby(index, source, create.adopted.as_ref());
        } else if let Some(adopted) = &create.adopted {
            self.epoch = self.epoch.next();
            self.phase = Phase::Bootstrap {
                node: adopted.node.clone(),
                adopted: Some(adopted.clone()),
            };
        }
        Ok(())
    }

    fn bootstrap(&mut self, expected: Epoch, node: &MemberName) -> Applied {
        self.expect_epoch(expected)?;
        self.expect_data_member(node)?;
        let may_be_made = matches!(
            self.phase,
            Phase::Empty | Phase::Bootstrap { adopted: None, .. }
        );
        if self.system_identifier.is_some() || !may_be_made {
            return Err(self.out_of_phase("bootstrap the cluster"));
        }
        self.epoch = expected.next();
        self.phase = Phase::Bootstrap {
            node: node.clone(),
            adopted: None,
        };
        Ok(())
    }

    fn put_member(
        &mut self,
        name: &MemberName,
        replaces: Option<RaftId>,
        member: &Member,
        knows: Level,
    ) -> Applied {
        let wrong = |why: &str| Refusal::Member {
            name: name.clone(),
            why: why.to_owned(),
        };
        if self.members.get(name).map(|known| known.raft_id) != replaces {
            return Err(wrong(
                "its Raft id does not match the member to be replaced",
            ));
        }
        if knows < self.level {
            return Err(wrong(&format!(
                "its pgha binary supports feature level {knows}, but the cluster is at level {}",
                self.level
            )));
        }
        let id_taken = |(other, known): (&MemberName, &Member)| {
            known.raft_id == member.raft_id && (other != name || known.store_id != member.store_id)
        };
        let is_old = self.ruled_out.contains(&member.raft_id);
        if is_old || self.removal(member.raft_id).is_some() || self.members.iter().any(id_taken) {
            return Err(wrong("its Raft id has already been used"));
        }
        if self.level >= Level::V0_2 && replaces.is_none() && !self.admitted.remove(name) {
            return Err(wrong("it has not been admitted to the cluster"));
        }
        self.members.insert(name.clone(), member.clone());
        Ok(())
    }

    fn raise_level(
        &mut self,
        expected: Level,
        level: Level,
        members: &BTreeMap<MemberName, RaftId>,
    ) -> Applied {
        if expected != self.level || level <= self.level || *members != self.voting_members() {
            return Err(Refusal::Level {
                level,
                found: self.level,
            });
        }
        // A cluster that has served without `failover.prefer` keeps its election order. Members of
        // 0.3.0 do not apply this rule, so it cannot hold for a rise to their level.
        if self.level < Level::V0_3 && level > Level::V0_3 && self.last_primary.is_some() {
            self.settings.failover_prefer = Preferred::Priority;
            self.settings.version += 1;
        }
        self.level = level;
        Ok(())
    }

    pub(super) fn expect_epoch(&self, expected: Epoch) -> Applied {
        if expected == self.epoch {
            return Ok(());
        }
        Err(Refusal::Epoch {
            expected,
            found: self.epoch,
        })
    }

    pub(super) const fn expect_version(&self, expected: u64) -> Applied {
        if expected == self.settings.version {
            return Ok(());
        }
        Err(Refusal::SettingsVersion {
            expected,
            found: self.settings.version,
        })
    }

    pub(super) fn expect_data_member(&self, name: &MemberName) -> Applied {
        match self.members.get(name) {
            Some(member) if member.has_data() => Ok(()),
            Some(_) | None => Err(Refusal::NoSuchMember(name.clone())),
        }
    }

    pub(super) fn out_of_phase(&self, what: &str) -> Refusal {
        Refusal::Phase {
            epoch: self.epoch,
            what: what.to_owned(),
        }
    }
}

//! Directives for operator actions on PostgreSQL and on the cluster.

use std::collections::BTreeMap;

use pgha_core::command::Revoke;
use pgha_core::journal::Cause;
use pgha_core::major_upgrade::{AcceptedDifferences, RowCheck, UpgradeStep};
use pgha_core::operation::Change;
use pgha_core::{Command, Tags};

use crate::model::World;
use crate::model::operator::operations::operation_command;
use crate::script::play::{DirectiveResult, ScriptRunner};
use crate::script::{Directive, MemberRef};

/// How long a switchover may take.
const HANDOVER_MS: u64 = 10_000;

impl ScriptRunner {
    pub(super) fn operate(&mut self, directive: Directive) -> DirectiveResult {
        match directive {
            Directive::PromoteManually(who) => {
                let node = self.resolve(&who)?;
                self.simulation.world.promote_manually(node);
            }
            Directive::ForkTimeline => self.simulation.world.manual_promotion_armed = true,
            Directive::RecoverQuorum(who) => {
                let node = self.resolve(&who)?;
                let refused = self.simulation.world.recover_quorum(node).err();
                return Ok(refused
                    .map(|why| format!("refused: {why}"))
                    .into_iter()
                    .collect());
            }
            Directive::RevokeLate => self.simulation.world.revoke_late(),
            Directive::TransferLeadership(who) => {
                self.simulation.world.raft.transfer = Some(self.resolve(&who)?);
            }
            Directive::StreamFrom(who, from) => {
                let (node, from) = (self.resolve(&who)?, self.resolve(&from)?);
                let nodes = &self.simulation.world.nodes;
                let (name, from) = (nodes[node].name.clone(), nodes[from].name.clone());
                return Ok(self.propose(|world, _| {
                    let member = world.truth.members.get(&name);
                    operation_command(Change::Tag {
                        priority: member.map_or(100, |member| member.priority),
                        tags: Tags {
                            replicate_from: Some(from),
                            ..member.map(|member| member.tags.clone()).unwrap_or_default()
                        },
                        name,
                    })
                }));
            }
            Directive::KeepFromLeading(who) => {
                let node = self.resolve(&who)?;
                let name = self.simulation.world.nodes[node].name.clone();
                return Ok(self.propose(|world, _| {
                    let member = world.truth.members.get(&name);
                    operation_command(Change::Tag {
                        priority: 0,
                        tags: member.map(|member| member.tags.clone()).unwrap_or_default(),
                        name,
                    })
                }));
            }
            Directive::MajorUpgrade(who) => {
                let (node, world) = (self.resolve(&who)?, &mut self.simulation.world);
                world.profile.upgrades = true;
                let step = world.begin_upgrade_step(world.nodes[node].name.clone(), false);
                return Ok(self.propose(|_, _| operation_command(Change::Upgrade(step))));
            }
            Directive::Rollback => {
                let upgrade = self.simulation.world.truth.upgrade.as_ref();
                let index = upgrade.ok_or("no change of version is under way")?.index;
                let rows = Some(RowCheck::DEFAULT);
                return Ok(self.propose(|_, _| {
                    operation_command(Change::Upgrade(UpgradeStep::Rollback {
                        index,
                        rows,
                        accepted: AcceptedDifferences::default(),
                    }))
                }));
            }
            Directive::Switchover(to) => return self.switch_over(to.as_ref()),
            Directive::Failover {
                to,
                allow_data_loss,
            } => return self.fail_over(&to, allow_data_loss),
            Directive::Set(key, value) => {
                let (before, level) = {
                    let truth = &self.simulation.world.truth;
                    (truth.settings.clone(), truth.level)
                };
                let set = BTreeMap::from([(key, value)]);
                let changed = before.changed(&set, &[]);
                let change = changed.and_then(|changed| before.change_to(&changed, level));
                let command = Command::ChangeSettings(change.map_err(|error| error.to_string())?);
                return Ok(self.propose(|_, _| command));
            }
            _ => {}
        }
        Ok(Vec::new())
    }

    fn switch_over(&mut self, to: Option<&MemberRef>) -> DirectiveResult {
        let target = to.map(|who| self.resolve(who)).transpose()?;
        let target = target.map(|node| self.simulation.world.nodes[node].name.clone());
        Ok(self.propose(|world, _| Command::Handover {
            epoch: world.truth.epoch,
            target,
            deadline_ms: HANDOVER_MS,
        }))
    }

    fn fail_over(&mut self, to: &MemberRef, allow_data_loss: bool) -> DirectiveResult {
        let node = self.resolve(to)?;
        let target = self.simulation.world.nodes[node].name.clone();
        Ok(self.propose(|world, leader| {
            Command::Revoke(Revoke {
                expected: world.truth.epoch,
                cause: Cause::OperatorFailover {
                    target,
                    allow_data_loss,
                },
                leader: world.nodes[leader].name.clone(),
                at: String::new(),
                steps: Vec::new(),
            })
        }))
    }

    fn propose(&mut self, command: impl FnOnce(&World, usize) -> Command) -> Vec<String> {
        let world = &mut self.simulation.world;
        let Some(leader) = world.raft.leader.filter(|leader| world.has_quorum(*leader)) else {
            return vec!["not taken: no raft leader has a quorum".to_owned()];
        };
        let command = command(world, leader);
        world.propose(leader, command);
        Vec::new()
    }
}

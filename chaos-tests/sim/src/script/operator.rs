//! Directives for operator actions on PostgreSQL and on the cluster.

use std::collections::BTreeMap;

use pgha_core::command::Revoke;
use pgha_core::journal::Cause;
use pgha_core::major_upgrade::{RowCheck, UpgradeStep};
use pgha_core::operation::Change;
use pgha_core::{Command, Tags};

use crate::model::World;
use crate::model::operator::operations::ordered;
use crate::script::play::{Stage, Told};
use crate::script::{Order, Who};

/// How long a switchover may take.
const HANDOVER_MS: u64 = 10_000;

impl Stage {
    pub(super) fn operate(&mut self, order: Order) -> Told {
        match order {
            Order::PromoteByHand(who) => {
                let node = self.who(&who)?;
                self.trial.world.promote_by_hand(node);
            }
            Order::PromoteTwin => self.trial.world.by_hand_meanwhile = true,
            Order::RecoverQuorum(who) => {
                let node = self.who(&who)?;
                let refused = self.trial.world.recover_quorum(node).err();
                return Ok(refused
                    .map(|why| format!("refused: {why}"))
                    .into_iter()
                    .collect());
            }
            Order::RevokeLate => self.trial.world.revoke_late(),
            Order::Lead(who) => self.trial.world.raft.transfer = Some(self.who(&who)?),
            Order::StreamFrom(who, from) => {
                let (node, from) = (self.who(&who)?, self.who(&from)?);
                let nodes = &self.trial.world.nodes;
                let (name, from) = (nodes[node].name.clone(), nodes[from].name.clone());
                return Ok(self.propose(|world, _| {
                    let member = world.truth.members.get(&name);
                    ordered(Change::Tag {
                        priority: member.map_or(100, |member| member.priority),
                        tags: Tags {
                            replicate_from: Some(from),
                            ..member.map(|member| member.tags.clone()).unwrap_or_default()
                        },
                        name,
                    })
                }));
            }
            Order::KeepFromLeading(who) => {
                let node = self.who(&who)?;
                let name = self.trial.world.nodes[node].name.clone();
                return Ok(self.propose(|world, _| {
                    let member = world.truth.members.get(&name);
                    ordered(Change::Tag {
                        priority: 0,
                        tags: member.map(|member| member.tags.clone()).unwrap_or_default(),
                        name,
                    })
                }));
            }
            Order::ChangeVersion(who) => {
                let (node, world) = (self.who(&who)?, &mut self.trial.world);
                world.profile.upgrades = true;
                let step = world.next_version(world.nodes[node].name.clone(), false);
                return Ok(self.propose(|_, _| ordered(Change::Upgrade(step))));
            }
            Order::GoBack => {
                let upgrade = self.trial.world.truth.upgrade.as_ref();
                let index = upgrade.ok_or("no change of version is under way")?.index;
                let rows = self.trial.world.row_check(RowCheck::DEFAULT);
                return Ok(self.propose(|_, _| {
                    ordered(Change::Upgrade(UpgradeStep::Rollback { index, rows }))
                }));
            }
            Order::Switchover(to) => return self.switch(to.as_ref()),
            Order::Failover {
                to,
                allow_data_loss,
            } => return self.fail_over(&to, allow_data_loss),
            Order::Set(key, value) => {
                let (before, level) = {
                    let truth = &self.trial.world.truth;
                    (truth.settings.clone(), truth.level)
                };
                let set = BTreeMap::from([(key, value)]);
                let changed = before.changed(&set, &[]);
                let command = changed.and_then(|changed| before.change_to(&changed, level));
                let command = command.map_err(|error| error.to_string())?;
                return Ok(self.propose(|_, _| command));
            }
            _ => {}
        }
        Ok(Vec::new())
    }

    fn switch(&mut self, to: Option<&Who>) -> Told {
        let target = to.map(|who| self.who(who)).transpose()?;
        let target = target.map(|node| self.trial.world.nodes[node].name.clone());
        Ok(self.propose(|world, _| Command::Handover {
            epoch: world.truth.epoch,
            target,
            deadline_ms: HANDOVER_MS,
        }))
    }

    fn fail_over(&mut self, to: &Who, allow_data_loss: bool) -> Told {
        let node = self.who(to)?;
        let target = self.trial.world.nodes[node].name.clone();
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
        let world = &mut self.trial.world;
        let Some(leader) = world.raft.leader.filter(|leader| world.has_quorum(*leader)) else {
            return vec!["not taken: no raft leader has a quorum".to_owned()];
        };
        let command = command(world, leader);
        world.propose(leader, command);
        Vec::new()
    }
}

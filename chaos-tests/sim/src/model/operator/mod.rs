//! Operators: operations sent to the Raft leader, accepted losses, and manual promotions that
//! bypass pgha.

pub(crate) mod operations;
mod records;
mod recovery;
mod upgrade;

use std::collections::BTreeMap;

use pgha_core::command::Revoke;
use pgha_core::decide::Tree;
use pgha_core::journal::Cause;
use pgha_core::operation::Change;
use pgha_core::state::parts::ENTRY_BYTES_MAX;
use pgha_core::{Command, Level, MemberKind, Reason};
use rand::RngExt;

use crate::faults::fault::Fault;
use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::observation::Observation;
use crate::model::operator::operations::operation_command;
use crate::model::wal::RecordKind;
use crate::time::{MS, Nanos, SECOND};

impl World {
    /// Manually promotes a standby, once per run and only while another member has the data. An
    /// unassigned timeline may never become primary, so the run would otherwise just wait for an
    /// operator.
    pub(crate) fn try_manual_promotion(&mut self, node: usize) {
        let others = (0..self.nodes.len()).filter(|other| {
            let receiver = self.nodes[*other].postgres.as_ref().map(|p| &p.receiver);
            let elsewhere =
                matches!(receiver, Some(Some(r)) if r.attached.is_some() && r.from != node);
            *other != node && elsewhere
        });
        if others.count() == 0 || self.was_promoted_manually() {
            return;
        }
        self.promote_manually(node);
    }

    /// If a manual promotion is armed, promotes another replica to the same timeline number as the
    /// member just named.
    pub fn fork_timeline_of(&mut self, named: &pgha_core::MemberName) {
        let data = |node: &usize| self.nodes[*node].kind == MemberKind::Data;
        let others: Vec<usize> = (0..self.nodes.len())
            .filter(data)
            .filter(|node| self.nodes[*node].name != *named && self.nodes[*node].postgres_runs())
            .collect();
        let first = !self.was_promoted_manually();
        let enough = (0..self.nodes.len()).filter(data).count() > 2;
        if let (true, true, Some(replica)) = (first, enough, others.first())
            && std::mem::take(&mut self.manual_promotion_armed)
        {
            self.count_fault(Fault::HandPromotionMeanwhile);
            let after = self.random_delay(1, 150);
            self.schedule_tree(*replica, after, NodeEvent::PromotedManually);
        }
    }

    fn was_promoted_manually(&self) -> bool {
        self.nodes.iter().any(|n| n.promoted_manually)
    }

    /// Runs a bare `pg_ctl promote`.
    pub fn promote_manually(&mut self, node: usize) {
        let origin = self.fresh_id();
        let n = &mut self.nodes[node];
        let (Some(postgres), Some(data)) = (&mut n.postgres, &mut n.disk.data) else {
            return;
        };
        if !postgres.ready || postgres.writable || postgres.hung || n.frozen {
            return;
        }
        let timeline = data.newest_history.max(data.timeline()).next();
        n.promoted_manually = true;
        postgres.writable = true;
        postgres.receiver = None;
        data.was_primary = true;
        data.newest_history = timeline;
        data.append(96, timeline, RecordKind::EndOfRecovery, origin);
        self.observe(Observation::PromotedManually(node));
        self.detect_manual_promotion(node);
        self.count("promotion by hand");
        self.transcribe(node, || {
            format!("PostgreSQL is promoted by hand to timeline {timeline}")
        });
    }

    pub(crate) fn request_shutdown(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        if let Some(sidecar) = &mut n.sidecar {
            sidecar.local.planned.shutting_down = true;
            let nonce = sidecar.me.nonce;
            self.schedule_sidecar(node, 100 * MS, NodeEvent::PollShutdown(nonce, 300));
            self.mark_dirty(node);
        }
    }

    /// Checks whether a sidecar that is shutting down can exit.
    pub fn poll_shutdown(&mut self, node: usize, tries: u32) {
        let n = &mut self.nodes[node];
        let Some(sidecar) = &n.sidecar else { return };
        let nonce = sidecar.me.nonce;
        let empty = matches!(sidecar.local.tree, Tree::Empty) && n.postgres.is_none();
        let witness = n.kind == MemberKind::Witness;
        if (empty || witness) && sidecar.local.epochs.releasable.is_none() {
            self.count("orderly end");
            self.crash(node, false);
        } else if tries == 0 {
            self.count("orderly end without patience");
            self.crash(node, false);
        } else {
            self.schedule_sidecar(node, 100 * MS, NodeEvent::PollShutdown(nonce, tries - 1));
        }
    }

    /// An operator's command reaches the raft leader, if there is one.
    pub(crate) fn operate(&mut self, fault: Fault) {
        let Some(leader) = self.raft.leader.filter(|l| self.has_quorum(*l)) else {
            return;
        };
        let index = self.rng.random_range(0..self.nodes.len());
        let target = self.nodes[index].name.clone();
        let any = self.chance(30);
        let command = match fault {
            Fault::Switchover => operation_command(Change::Switchover {
                epoch: self.truth.epoch,
                to: (!any).then_some(target),
                deadline_ms: self.rng.random_range(500..20_000),
            }),
            Fault::OperatorFailover => operation_command(Change::Failover(Box::new(Revoke {
                expected: self.truth.epoch,
                cause: Cause::OperatorFailover {
                    target,
                    allow_data_loss: self.chance(50),
                },
                leader: self.nodes[leader].name.clone(),
                at: String::new(),
                steps: Vec::new(),
            }))),
            _ => match self.random_settings_change(leader) {
                Some(command) => command,
                None => return,
            },
        };
        let command = self.with_record(leader, command);
        self.propose(leader, command);
    }

    /// A random settings change, encoded as the leader's binary would; `None` if it rejects the
    /// value.
    fn random_settings_change(&mut self, leader: usize) -> Option<Command> {
        let long = self.profile.long_leases;
        let (key, value) = match self.rng.random_range(0..4) {
            1.. if long && self.chance(60) => {
                let lease_ms = self.rng.random_range(10_000..=15_000);
                ("lease_ms", lease_ms.to_string())
            }
            0 => ("lease_ms", self.rng.random_range(1010..4000).to_string()),
            1 => {
                let crash = ["auto", "restart", "failover"][self.rng.random_range(0..3)];
                ("on_primary_crash", crash.to_owned())
            }
            2 => ("lease_ms", "10".to_owned()),
            _ => {
                let bytes = [0, 1000, 16 << 20][self.rng.random_range(0..3)];
                ("max_lag_on_failover", bytes.to_string())
            }
        };
        let mut set = BTreeMap::from([(key.to_owned(), value)]);
        let mut state = self.nodes[leader].disk.state.clone();
        if state.level >= Level::V0_7 && state.settings.version % 4 == 1 {
            let large = state.epoch.to_string().repeat(ENTRY_BYTES_MAX / 2);
            set.insert("postgres.parameters.app.large".to_owned(), large);
        }
        // Another change may have been committed first.
        state.settings.version -= u64::from(self.chance(20)).min(state.settings.version);
        let changed = state.settings.changed(&set, &[]).ok()?;
        let change = state.settings.change_to(&changed, state.level).ok()?;
        self.count("settings resolved");
        Some(operation_command(Change::Settings(Box::new(change))))
    }
}

/// How long an operator waits before intervening.
const OPERATOR_DELAY: Nanos = 10 * SECOND;

impl World {
    /// An operator accepts a loss beyond the limit, or the lack of a target.
    pub(crate) fn unblock_by_operator(&mut self) {
        let healed = self.recovery_start().unwrap_or(self.now);
        if self.now < healed + OPERATOR_DELAY * u64::from(self.operator_interventions + 1) {
            return;
        }
        let Some(leader) = self.raft.leader else {
            return;
        };
        let stuck = self.nodes[leader].sidecar.as_ref().and_then(|s| {
            let (reason, text) = s.why.cluster.as_ref()?;
            let needs_operator = matches!(
                reason,
                Reason::LagTooHigh
                    | Reason::StandbysMissing
                    | Reason::NoCandidate
                    | Reason::StartFailed
            );
            needs_operator.then_some((*reason, text.clone()))
        });
        // The operator follows the message's advice; diverged data may be all that is left.
        let advised = |text: &str, name: &str| {
            text.contains(&format!("--to {name} "))
                || text.contains(&format!(
                    "{name}: it diverged from the cluster's timeline history"
                ))
        };
        let target = stuck.and_then(|(reason, text)| {
            if reason == Reason::StartFailed
                && let Some(best) = self.best_healthy_member()
            {
                return Some((reason, best));
            }
            let mut names = self.nodes.iter().map(|n| n.name.clone());
            Some((reason, names.find(|name| advised(&text, name.as_str()))?))
        });
        if let Some((reason, target)) = target {
            self.operator_interventions += 1;
            self.observe(Observation::LossAccepted(reason));
            let cause = Cause::OperatorFailover {
                target,
                allow_data_loss: true,
            };
            let command = Command::Revoke(Revoke {
                expected: self.truth.epoch,
                cause,
                leader: self.nodes[leader].name.clone(),
                at: String::new(),
                steps: Vec::new(),
            });
            self.propose(leader, command);
        }
    }
}

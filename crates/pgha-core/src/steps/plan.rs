//! The steps and locks of each kind of operation.

use std::collections::BTreeSet;

use super::view::View;
use crate::journal::{Cause, Restore};
use crate::major_upgrade::UpgradeStep;
use crate::operation::{Attempt, Change, Lock, Maintenance, OnPrimary, Record, Step};
use crate::state::PrimaryRecord;
use crate::{MemberName, OperationId};

/// A replica stops replaying if one of these is lower than on its primary (manual, 27.4.3
/// "Administrator's Overview"). So they are raised on the replicas first, and lowered on the
/// primary first.
const HOT_STANDBY_LIMITS: [&str; 5] = [
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_wal_senders",
    "max_worker_processes",
];

/// An operation that is about to be planned.
#[derive(Clone, Debug)]
pub struct Requested {
    /// Its id.
    pub id: OperationId,
    /// Its requester.
    pub by: String,
    /// The time, RFC 3339.
    pub at: String,
}

impl Requested {
    /// An operation without steps or locks.
    pub fn record(self, kind: &str, title: &str) -> Record {
        Record::new(self.id, kind, title, self.by, self.at)
    }

    /// A restart or re-clone of one replica.
    pub fn maintenance(self, name: &MemberName, what: Maintenance) -> Record {
        let (kind, step) = match what {
            Maintenance::Restart => ("restart", Step::Restart(name.clone(), OnPrimary::Refuse)),
            Maintenance::Reinit => ("reinit", Step::Reinit(name.clone())),
        };
        Record {
            steps: vec![step, Step::AwaitServing(name.clone())],
            ..self
                .record(kind, &format!("{what} of {name}"))
                .locking([name.clone()])
        }
    }

    /// A re-clone that overwrites the replica's data with what differs in the last backup.
    pub fn reinit_in_place(self, name: &MemberName) -> Record {
        let record = self.maintenance(name, Maintenance::Reinit);
        Record {
            in_place: true,
            title: format!("{} in place", record.title),
            ..record
        }
    }

    /// A switchover, or a restart in place if `to` is the primary.
    pub fn switchover(self, primary: &PrimaryRecord, to: Option<MemberName>) -> Record {
        let from = &primary.node;
        let title = match &to {
            Some(to) if to == from => format!("restart of the primary {from}"),
            Some(to) => format!("switchover from {from} to {to}"),
            None => format!("switchover from {from} to the best replica"),
        };
        let record = Record {
            locks: [Lock::Primary].into(),
            steps: vec![Step::ChangePrimary(primary.epoch, to.clone())],
            ..self.record("switchover", &title)
        };
        record.locking(to.into_iter().chain([from.clone()]))
    }

    /// A switchover, after which the former primary is drained.
    pub fn drain(self, primary: &PrimaryRecord, to: Option<MemberName>) -> Record {
        let mut record = self.switchover(primary, to);
        record.steps.push(Step::Drain(primary.node.clone()));
        Record {
            kind: "drain".to_owned(),
            title: format!("drain of {}", primary.node),
            ..record
        }
    }

    /// The replacement of the cluster's data with restored data.
    pub fn restore(self, restore: &Restore) -> Record {
        let record = Record {
            locks: [Lock::Primary].into(),
            steps: vec![
                Step::InstallRestore(restore.clone()),
                Step::PromoteRestore(restore.clone()),
            ],
            ..self.record(
                "restore_accept",
                &format!("restore of the cluster to {}", restore.target),
            )
        };
        record.locking([restore.member.clone()])
    }

    /// A rolling restart, or a minor upgrade to `version`.
    pub fn rolling_restart(self, plan: &RollingRestart, version: Option<&str>) -> Record {
        let members: BTreeSet<_> = plan.replicas.iter().chain(&plan.primary).cloned().collect();
        let names = join(&members);
        let (record, success) = match version {
            Some(version) => (
                self.record(
                    "minor_upgrade",
                    &format!("upgrade of {names} to PostgreSQL {version}"),
                ),
                format!("{names} upgraded to PostgreSQL {version}"),
            ),
            None => (
                self.record("rolling_restart", &format!("rolling restart of {names}")),
                format!("{names} restarted"),
            ),
        };
        let mut steps = plan.steps();
        if let Some(version) = version {
            steps.extend(
                members
                    .iter()
                    .map(|name| Step::AwaitVersion(name.clone(), version.to_owned())),
            );
        }
        let record = Record {
            locks: [Lock::Primary].into(),
            steps,
            success: Some(success),
            ..record
        };
        record.locking(members)
    }
}

fn join(names: &BTreeSet<MemberName>) -> String {
    names
        .iter()
        .map(MemberName::as_str)
        .collect::<Vec<_>>()
        .join(", ")
}

impl View<'_> {
    /// Adds the locks that `change` needs, and the steps that observe its effect.
    pub fn plan_change(&self, mut record: Record, change: &Change) -> Record {
        let state = self.state;
        match change {
            Change::Stop(names) => {
                record.steps = self
                    .reachable_first(names)
                    .map(Step::AwaitStopped)
                    .collect();
                record.success = Some(format!("PostgreSQL has stopped on {}", join(names)));
                return record.locking(names.clone());
            }
            Change::Start(names) => {
                record.steps = self
                    .reachable_first(names)
                    .map(Step::AwaitRunning)
                    .collect();
                let all_run = state
                    .data_members()
                    .all(|(name, it)| names.contains(name) || !it.tags.stopped);
                let has_primary = state
                    .last_primary
                    .as_ref()
                    .is_some_and(|it| names.contains(&it.node));
                if all_run && has_primary && state.source.is_none() {
                    record.steps.push(Step::AwaitPrimary);
                }
                record.success = Some(format!("PostgreSQL is running on {}", join(names)));
                return record.locking(names.clone());
            }
            Change::Remove { name, .. } => return record.locking([name.clone()]),
            // An emergency must not wait for a lock.
            Change::Failover(revoke) => {
                if let Cause::OperatorFailover { target, .. } = &revoke.cause {
                    record.steps = vec![Step::ChangePrimary(revoke.expected, Some(target.clone()))];
                    record.attempt = Some(Attempt::Failover(revoke.expected));
                }
            }
            Change::DemoteCluster(_) => {
                (record.steps, record.locks) = (vec![Step::AwaitDemotion], [Lock::Primary].into());
            }
            Change::PromoteCluster => {
                (record.steps, record.locks) = (vec![Step::AwaitPrimary], [Lock::Primary].into());
            }
            Change::Upgrade(UpgradeStep::Begin {
                rehearsal: true, ..
            }) => record.locks = [Lock::Primary].into(),
            Change::Upgrade(step) => {
                let major = match step {
                    UpgradeStep::Begin { to, .. } => Some(*to),
                    UpgradeStep::Rollback { .. } => state.upgrade.as_ref().map(|it| it.other),
                    UpgradeStep::Accept { .. } | UpgradeStep::End { .. } => None,
                    _ => return record,
                };
                record.locks.extend(major.map(|_| Lock::Primary));
                record.steps = vec![Step::AwaitUpgrade(major)];
            }
            _ => {}
        }
        record
    }

    /// An operation that fails for an unreachable member can then say what became of the others.
    fn reachable_first(&self, names: &BTreeSet<MemberName>) -> impl Iterator<Item = MemberName> {
        let mut names: Vec<_> = names.iter().cloned().collect();
        names.sort_by_key(|name| self.report(name).is_none());
        names.into_iter()
    }
}

/// Which members a rolling restart covers, and what decides their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RollingRestart {
    /// The replicas, in order.
    pub replicas: Vec<MemberName>,
    /// The primary, if it restarts too.
    pub primary: Option<MemberName>,
    /// Whether the primary restarts without a switchover.
    pub in_place: bool,
    /// A hot standby limit decreases on the primary.
    pub lowers_limit: bool,
    /// A hot standby limit increases on some member.
    pub raises_limit: bool,
}

impl RollingRestart {
    /// Takes account of a parameter that waits for the restart of `member`.
    pub fn add_pending(&mut self, member: &str, parameter: &str, running: &str, configured: &str) {
        if let (Ok(running), Ok(configured)) = (running.parse::<u64>(), configured.parse::<u64>())
            && HOT_STANDBY_LIMITS.contains(&parameter)
        {
            let is_primary = self
                .primary
                .as_ref()
                .is_some_and(|it| it.as_str() == member);
            self.lowers_limit |= is_primary && configured < running;
            self.raises_limit |= configured > running;
            self.in_place |= self.lowers_limit;
        }
    }

    /// The steps, in order.
    pub fn steps(&self) -> Vec<Step> {
        let on_primary = if self.in_place {
            OnPrimary::InPlace
        } else {
            OnPrimary::Switchover
        };
        let restart = |name: &MemberName| {
            [
                Step::Restart(name.clone(), on_primary),
                Step::AwaitServing(name.clone()),
            ]
        };
        let replicas = || self.replicas.iter().flat_map(restart);
        let mut steps = Vec::new();
        if !self.lowers_limit || self.raises_limit {
            steps.extend(replicas());
        }
        steps.extend(self.primary.iter().flat_map(restart));
        if self.lowers_limit {
            // At startup a replica needs at least the last values that it replayed.
            steps.extend(self.replicas.iter().cloned().map(Step::AwaitReplay));
            steps.extend(replicas());
        }
        steps
    }
}

//! The target of a fault: a role in the schedule, resolved to member names at injection.

use std::fmt;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::member::Member;
use crate::sampler::open_epoch;
use crate::{http, wait};

const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Limit on the polls for whether a member is serving.
const POLLS_MAX: usize = 10;
const ROLES_TIMEOUT: Duration = Duration::from_secs(20);

/// The role that a member has when the fault is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultTarget {
    /// The current or last known primary.
    Primary,
    /// The replica at this index in name order, or the last if there are fewer.
    Replica(usize),
    /// The current or last known Raft leader.
    RaftLeader,
    /// The primary and a replica.
    PrimaryAndReplica(usize),
    /// Both replicas of three members.
    Replicas,
    /// All members.
    All,
}

impl fmt::Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Primary => f.write_str("the primary"),
            Self::Replica(index) => write!(f, "replica {index}"),
            Self::RaftLeader => f.write_str("the raft leader"),
            Self::PrimaryAndReplica(index) => write!(f, "the primary and replica {index}"),
            Self::Replicas => f.write_str("the replicas"),
            Self::All => f.write_str("all"),
        }
    }
}

/// The last known roles of the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Roles {
    /// The names of all members.
    pub names: Vec<String>,
    /// The primary.
    pub primary: String,
    /// The raft leader.
    pub leader: String,
    /// The member that reported an open gate at the last poll, and its epoch.
    pub open: Option<(String, u64)>,
}

impl Roles {
    /// Queries a healthy cluster, with retries because the Raft leader may be changing.
    pub async fn of(cluster: &Cluster) -> anyhow::Result<Self> {
        wait::until("a primary and a raft leader", ROLES_TIMEOUT, || async {
            let status = cluster.status().await?;
            Ok(Self {
                names: cluster.names().into_iter().collect(),
                primary: status.primary.context("no primary is known")?,
                leader: status.raft.leader.context("no raft leader is known")?,
                open: None,
            })
        })
        .await
    }

    /// Polls all health checks concurrently, so that unresponsive members do not delay a fault.
    /// Unreported roles keep their last value, but the open gate must be current, and is polled
    /// again while unknown. Recent victims are expected not to respond. Returns false if it stays
    /// unknown.
    pub async fn refresh(&mut self, cluster: &Cluster, victims: &[String]) -> bool {
        for _ in 0..POLLS_MAX {
            let requests = cluster
                .members
                .iter()
                .map(|member| query_role(cluster, member));
            let answers = join_all(requests).await;
            self.update(&answers);
            if is_serving_state_known(&answers, victims) {
                return true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }

    fn update(&mut self, answers: &[RoleReport]) {
        self.open = None;
        for answer in answers {
            if let Some(epoch) = answer.open {
                self.primary.clone_from(&answer.name);
                self.open = Some((answer.name.clone(), epoch));
            }
            if answer.is_raft_leader {
                self.leader.clone_from(&answer.name);
            }
        }
    }

    /// Returns the names of the members that have this role.
    pub fn resolve(&self, target: FaultTarget) -> Vec<String> {
        let replicas: Vec<&String> = self.names.iter().filter(|n| **n != self.primary).collect();
        let replica = |index: usize| {
            replicas
                .get(index)
                .or_else(|| replicas.last())
                .copied()
                .cloned()
        };
        let primary = Some(self.primary.clone());
        match target {
            FaultTarget::Primary => primary.into_iter().collect(),
            FaultTarget::Replica(index) => replica(index).into_iter().collect(),
            FaultTarget::RaftLeader => vec![self.leader.clone()],
            FaultTarget::PrimaryAndReplica(index) => {
                [primary, replica(index)].into_iter().flatten().collect()
            }
            FaultTarget::Replicas => replicas.into_iter().cloned().collect(),
            FaultTarget::All => self.names.clone(),
        }
    }
}

/// What a member reported about its own role.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RoleReport {
    name: String,
    /// It did not respond.
    silent: bool,
    /// The epoch for which its gate is open.
    open: Option<u64>,
    /// It is the Raft leader.
    is_raft_leader: bool,
}

/// Returns true if a member is serving, or all members that can respond deny it. A cluster without
/// a fault must have a primary.
fn is_serving_state_known(answers: &[RoleReport], victims: &[String]) -> bool {
    let is_accounted_for = |answer: &RoleReport| !answer.silent || victims.contains(&answer.name);
    answers.iter().any(|answer| answer.open.is_some())
        || !victims.is_empty() && answers.iter().all(is_accounted_for)
}

async fn query_role(cluster: &Cluster, member: &Member) -> RoleReport {
    let from = cluster.client();
    let at = member.addresses.http;
    let requests = async {
        let metrics = http::get_from(from, at, "/metrics");
        let primary = http::get_from(from, at, "/primary");
        tokio::try_join!(metrics, primary)
    };
    let answers = tokio::time::timeout(RESPONSE_TIMEOUT, requests).await;
    let answers = answers.ok().and_then(Result::ok);
    let open = answers
        .as_ref()
        .filter(|(_, primary)| primary.status == 200)
        .and_then(|(_, primary)| open_epoch(&primary.body));
    let is_leader = |metrics: &str| http::metric(metrics, "pgha_raft_is_leader") == Some(1.0);
    RoleReport {
        name: member.name.clone(),
        silent: answers.is_none(),
        open,
        is_raft_leader: answers.is_some_and(|(metrics, _)| is_leader(&metrics.body)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unresponsive_member_may_be_serving() {
        let answer = |name: &str, silent, open| RoleReport {
            name: name.to_owned(),
            silent,
            open,
            is_raft_leader: false,
        };
        let closed = || answer("n1", false, None);
        let silent = || answer("n2", true, None);
        let open = || answer("n3", false, Some(4));
        let n1 = ["n1".to_owned()];
        let n2 = ["n2".to_owned()];
        assert!(is_serving_state_known(&[closed(), silent(), open()], &[]));
        assert!(!is_serving_state_known(&[closed(), silent()], &n1));
        assert!(is_serving_state_known(&[closed(), silent()], &n2));
        // Before any fault, some member must be serving.
        assert!(!is_serving_state_known(&[closed(), closed()], &[]));
        assert!(is_serving_state_known(&[closed(), closed()], &n1));
    }

    #[test]
    fn targets_resolve_to_names() {
        let roles = Roles {
            names: ["n1", "n2", "n3"].map(str::to_owned).to_vec(),
            primary: "n2".to_owned(),
            leader: "n3".to_owned(),
            open: None,
        };
        for (target, names) in [
            (FaultTarget::Primary, vec!["n2"]),
            (FaultTarget::Replica(0), vec!["n1"]),
            (FaultTarget::Replica(1), vec!["n3"]),
            (FaultTarget::Replica(9), vec!["n3"]),
            (FaultTarget::RaftLeader, vec!["n3"]),
            (FaultTarget::PrimaryAndReplica(0), vec!["n2", "n1"]),
            (FaultTarget::Replicas, vec!["n1", "n3"]),
            (FaultTarget::All, vec!["n1", "n2", "n3"]),
        ] {
            assert_eq!(roles.resolve(target), names, "{target}");
        }
    }
}

//! Where a fault happens: a role in the schedule, a name when it strikes.

use std::fmt;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::member::Member;
use crate::sampler::open_epoch;
use crate::{http, wait};

const ANSWER_WITHIN: Duration = Duration::from_millis(300);
const ASKED_EVERY: Duration = Duration::from_millis(50);
/// A member that has not said by then whether it serves is not asked any more.
const ASKED_MAX: usize = 10;
const KNOWN_WITHIN: Duration = Duration::from_secs(20);

/// A role that a member has at the moment of the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Place {
    /// Who serves writes, or did last.
    Primary,
    /// The replica of that index by name, where there are so many, else the last.
    Replica(usize),
    /// Who leads the Raft group, or did last.
    RaftLeader,
    /// The primary and a replica.
    PrimaryAndReplica(usize),
    /// Both replicas of three members.
    Replicas,
    /// All members.
    All,
}

impl fmt::Display for Place {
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

/// Who had which role when somebody last knew.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lay {
    /// Everybody, by name.
    pub names: Vec<String>,
    /// The primary.
    pub primary: String,
    /// The raft leader.
    pub leader: String,
    /// Who said at the last look that its gate is open, and for which epoch.
    pub open: Option<(String, u64)>,
}

impl Lay {
    /// Asks a healthy cluster; the lead of the Raft group may just be changing hands.
    pub async fn of(cluster: &Cluster) -> anyhow::Result<Self> {
        wait::until("a primary and a raft leader", KNOWN_WITHIN, || async {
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

    /// Asks every member's health check, all at once: faults do not wait for those who are silent. What
    /// no member says stays as it was, but for who serves: that is known of now or not at all, and where it is not
    /// known, somebody is asked again. `struck` are those whose silence says nothing. False where it stays
    /// unknown.
    pub async fn refresh(&mut self, cluster: &Cluster, struck: &[String]) -> bool {
        for _ in 0..ASKED_MAX {
            let asked = cluster.members.iter().map(|member| ask(cluster, member));
            let answers = join_all(asked).await;
            self.hear(&answers);
            if knows_who_serves(&answers, struck) {
                return true;
            }
            tokio::time::sleep(ASKED_EVERY).await;
        }
        false
    }

    fn hear(&mut self, answers: &[Answer]) {
        self.open = None;
        for answer in answers {
            if let Some(epoch) = answer.open {
                self.primary.clone_from(&answer.name);
                self.open = Some((answer.name.clone(), epoch));
            }
            if answer.leads {
                self.leader.clone_from(&answer.name);
            }
        }
    }

    /// The names of that place.
    pub fn names_at(&self, place: Place) -> Vec<String> {
        let replicas: Vec<&String> = self.names.iter().filter(|n| **n != self.primary).collect();
        let replica = |index: usize| {
            replicas
                .get(index)
                .or_else(|| replicas.last())
                .copied()
                .cloned()
        };
        let primary = Some(self.primary.clone());
        match place {
            Place::Primary => primary.into_iter().collect(),
            Place::Replica(index) => replica(index).into_iter().collect(),
            Place::RaftLeader => vec![self.leader.clone()],
            Place::PrimaryAndReplica(index) => {
                [primary, replica(index)].into_iter().flatten().collect()
            }
            Place::Replicas => replicas.into_iter().cloned().collect(),
            Place::All => self.names.clone(),
        }
    }
}

/// What a member said of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Answer {
    name: String,
    /// It said nothing.
    silent: bool,
    /// The epoch for which its gate is open.
    open: Option<u64>,
    /// It leads the Raft group.
    leads: bool,
}

/// Somebody serves, or all who could say so deny it. A cluster that nothing has struck has a primary.
fn knows_who_serves(answers: &[Answer], struck: &[String]) -> bool {
    let told = |answer: &Answer| !answer.silent || struck.contains(&answer.name);
    answers.iter().any(|answer| answer.open.is_some())
        || !struck.is_empty() && answers.iter().all(told)
}

async fn ask(cluster: &Cluster, member: &Member) -> Answer {
    let from = cluster.client();
    let at = member.addresses.http;
    let asked = async {
        let metrics = http::get_from(from, at, "/metrics");
        let primary = http::get_from(from, at, "/primary");
        tokio::try_join!(metrics, primary)
    };
    let answers = tokio::time::timeout(ANSWER_WITHIN, asked).await;
    let answers = answers.ok().and_then(Result::ok);
    let open = answers
        .as_ref()
        .filter(|(_, primary)| primary.status == 200)
        .and_then(|(_, primary)| open_epoch(&primary.body));
    let leads = |metrics: &str| http::metric(metrics, "pgha_raft_is_leader") == Some(1.0);
    Answer {
        name: member.name.clone(),
        silent: answers.is_none(),
        open,
        leads: answers.is_some_and(|(metrics, _)| leads(&metrics.body)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_silent_may_serve() {
        let answer = |name: &str, silent, open| Answer {
            name: name.to_owned(),
            silent,
            open,
            leads: false,
        };
        let closed = || answer("n1", false, None);
        let silent = || answer("n2", true, None);
        let open = || answer("n3", false, Some(4));
        let n1 = ["n1".to_owned()];
        let n2 = ["n2".to_owned()];
        assert!(knows_who_serves(&[closed(), silent(), open()], &[]));
        assert!(!knows_who_serves(&[closed(), silent()], &n1));
        assert!(knows_who_serves(&[closed(), silent()], &n2));
        // Nothing has happened yet: somebody has to serve.
        assert!(!knows_who_serves(&[closed(), closed()], &[]));
        assert!(knows_who_serves(&[closed(), closed()], &n1));
    }

    #[test]
    fn places_have_names() {
        let lay = Lay {
            names: ["n1", "n2", "n3"].map(str::to_owned).to_vec(),
            primary: "n2".to_owned(),
            leader: "n3".to_owned(),
            open: None,
        };
        for (place, names) in [
            (Place::Primary, vec!["n2"]),
            (Place::Replica(0), vec!["n1"]),
            (Place::Replica(1), vec!["n3"]),
            (Place::Replica(9), vec!["n3"]),
            (Place::RaftLeader, vec!["n3"]),
            (Place::PrimaryAndReplica(0), vec!["n2", "n1"]),
            (Place::Replicas, vec!["n1", "n3"]),
            (Place::All, vec!["n1", "n2", "n3"]),
        ] {
            assert_eq!(lay.names_at(place), names, "{place}");
        }
    }
}

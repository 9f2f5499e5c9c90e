//! The JSON output of `pgha-ctl`: the status, and the journal of changes of primary.

use std::collections::BTreeSet;
use std::str::FromStr;

use pgha_core::Lsn;
use pgha_core::membership::VOTERS_MAX;
use serde::{Deserialize, Deserializer};

/// The output of `pgha-ctl status`.
#[derive(Debug, Clone, Deserialize)]
pub struct Status {
    /// Name of the cluster.
    pub cluster: String,
    /// Null before formation.
    pub cluster_id: Option<String>,
    /// Raised by the recovery of a lost quorum.
    pub generation: u64,
    /// Whether the responding member is in contact with a quorum.
    pub quorum: bool,
    /// PostgreSQL's system identifier; null before formation.
    pub system_identifier: Option<serde_json::Value>,
    /// Null before formation.
    pub epoch: Option<u64>,
    /// Timeline of the primary.
    pub timeline: Option<u32>,
    /// Null where no member is known to hold a lease.
    pub primary: Option<String>,
    /// The Raft group.
    pub raft: Raft,
    /// Which replicas commits wait for.
    pub sync: Sync,
    /// One for each member of the list.
    pub members: Vec<MemberStatus>,
    /// Why there is no cluster or no primary.
    #[serde(default)]
    pub reason: Option<String>,
    /// Details of the reason, with names and numbers.
    #[serde(default)]
    pub detail: Option<String>,
    /// The feature level that all members have agreed on; absent in versions that do not negotiate
    /// one.
    #[serde(default)]
    pub feature_level: Option<u64>,
}

/// The Raft group.
#[derive(Debug, Clone, Deserialize)]
pub struct Raft {
    /// The raft leader; null where none is known.
    pub leader: Option<String>,
    /// Members that vote.
    pub voters: Vec<String>,
    /// Members that only receive the log.
    pub learners: Vec<String>,
}

/// Synchronous replication.
#[derive(Debug, Clone, Deserialize)]
pub struct Sync {
    /// `async`, `sync` or `strict`.
    pub mode: String,
    /// The current synchronous standbys. A commit waits for all or some of them.
    pub standbys: Vec<String>,
    /// Whether a failover would lose no commit; absent in release 0.1.0.
    #[serde(default)]
    pub keeps_commits: bool,
}

/// One member.
#[derive(Debug, Clone, Deserialize)]
pub struct MemberStatus {
    /// Its name.
    pub name: String,
    /// `data` or `witness`.
    pub kind: String,
    /// `primary`, `replica`, `witness`, `none`.
    pub role: String,
    /// `running`, `streaming`, `fenced` ...
    pub state: String,
    /// A documented reason code.
    pub reason: Option<String>,
    /// Details of the reason, with names and numbers.
    #[serde(default)]
    pub detail: Option<String>,
    /// Timeline of its PostgreSQL.
    pub timeline: Option<u32>,
    /// Received and flushed WAL.
    pub received_lsn: Option<String>,
    /// Replication lag behind the primary.
    pub lag_bytes: Option<u64>,
    /// Whether it has granted the primary's lease; null if it does not report, and in release
    /// 0.1.0.
    #[serde(default)]
    pub supports_primary: Option<bool>,
}

impl Status {
    /// The member of that name.
    pub fn member(&self, name: &str) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Returns why the cluster is unhealthy, if it is. Healthy means a quorum, a running primary,
    /// and all others streaming.
    pub fn unhealthy_reason(&self, names: &BTreeSet<String>) -> Option<String> {
        let voters: BTreeSet<String> = self.raft.voters.iter().cloned().collect();
        let is_complete = voters.is_subset(names) && voters.len() == names.len().min(VOTERS_MAX);
        self.unhealthy_reason_among(names)
            .or_else(|| (!is_complete).then(|| format!("voters are {voters:?}, not {names:?}")))
    }

    /// Returns true if the cluster is synchronous, and a replica is not a synchronous standby.
    pub fn lacks_standby(&self) -> bool {
        let sync = &self.sync;
        let mut replicas = self.members.iter().filter(|it| it.role == "replica");
        sync.mode != "async"
            && replicas.any(|it| !sync.keeps_commits || !sync.standbys.contains(&it.name))
    }

    /// Like `unhealthy_reason`, for the named members while the others are down.
    pub fn unhealthy_reason_among(&self, names: &BTreeSet<String>) -> Option<String> {
        let Some(primary) = &self.primary else {
            return Some(format!(
                "no primary (reason {:?}, quorum {})",
                self.reason, self.quorum
            ));
        };
        if !self.quorum {
            return Some("no quorum".to_owned());
        }
        names.iter().find_map(|name| {
            let Some(member) = self.member(name) else {
                return Some(format!("{name} is not listed"));
            };
            let expected = if name == primary {
                ("primary", "running")
            } else {
                ("replica", "streaming")
            };
            let seen = (member.role.as_str(), member.state.as_str());
            (seen != expected).then(|| format!("{name} is {seen:?}, reason {:?}", member.reason))
        })
    }
}

/// One change of primary.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct HistoryEntry {
    /// The epoch that began.
    pub epoch: u64,
    /// The timeline of the new primary.
    pub timeline: u32,
    /// Who became primary.
    pub primary: String,
    /// The previous primary; null for the first entry.
    pub previous_primary: Option<String>,
    /// Why the primary changed.
    pub cause: String,
    /// Where the new timeline leaves the old one.
    #[serde(default, deserialize_with = "lsn")]
    pub fork_lsn: Option<Lsn>,
    /// Start of what the old primary wrote and the new one lacks.
    #[serde(default, deserialize_with = "lsn")]
    pub lost_from_lsn: Option<Lsn>,
    /// End of the lost WAL range.
    #[serde(default, deserialize_with = "lsn")]
    pub lost_to_lsn: Option<Lsn>,
    /// Size of the lost WAL range.
    pub lost_bytes: Option<u64>,
    /// False until the old primary's own WAL was seen again.
    pub lost_final: Option<bool>,
    /// The number of commits in the lost range, once known.
    #[serde(default)]
    pub lost_commits: Option<u64>,
    /// Milliseconds from the fault to the end of each step.
    #[serde(default)]
    pub steps_ms: serde_json::Value,
}

impl HistoryEntry {
    /// Example for checker tests: a failover from `n1` to `n2` that forked the timeline at 100, or
    /// permanently lost the given range.
    pub fn example(timeline: u32, lost: Option<(u64, u64)>) -> Self {
        Self {
            epoch: 2,
            timeline,
            primary: "n2".to_owned(),
            previous_primary: Some("n1".to_owned()),
            cause: "released".to_owned(),
            fork_lsn: Some(Lsn(lost.map_or(100, |(from, _)| from))),
            lost_from_lsn: lost.map(|(from, _)| Lsn(from)),
            lost_to_lsn: lost.map(|(_, to)| Lsn(to)),
            lost_bytes: lost.map(|(from, to)| to - from),
            lost_final: lost.map(|_| true),
            lost_commits: None,
            steps_ms: serde_json::Value::Null,
        }
    }

    /// Returns the steps in completion order.
    pub fn steps(&self) -> Vec<(String, u64)> {
        let mut steps: Vec<(String, u64)> = self
            .steps_ms
            .as_object()
            .into_iter()
            .flatten()
            .filter_map(|(name, ms)| Some((name.clone(), ms.as_u64()?)))
            .collect();
        steps.sort_by(|one, other| one.1.cmp(&other.1).then_with(|| one.0.cmp(&other.0)));
        steps
    }
}

fn lsn<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Lsn>, D::Error> {
    Option::<String>::deserialize(deserializer)?
        .map(|text| Lsn::from_str(&text).map_err(serde::de::Error::custom))
        .transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = r#"{"cluster":"main","cluster_id":"c","generation":1,"quorum":true,
        "stale_ms":0,"system_identifier":"7","epoch":3,"timeline":3,"primary":"n2","paused":false,
        "raft":{"leader":"n1","term":5,"voters":["n1","n2"],"learners":[]},
        "sync":{"mode":"async","standbys":[]},
        "members":[{"name":"n1","kind":"data","role":"replica","state":"streaming","reason":null,
          "timeline":3,"received_lsn":"0/5000148","replayed_lsn":"0/5000148","lag_bytes":0,
          "raft":"127.0.0.1:7401","postgres":"127.0.0.1:5501","http":"127.0.0.1:8101",
          "proxy_rw":"127.0.0.1:6501","proxy_ro":"127.0.0.1:6601","tags":{}},
          {"name":"n2","kind":"data","role":"primary","state":"running","reason":null,
          "timeline":3,"received_lsn":"0/5000148","replayed_lsn":"0/5000148","lag_bytes":0,
          "tags":{}}]}"#;

    fn names(list: &[&str]) -> BTreeSet<String> {
        list.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn the_documented_example_is_healthy() -> anyhow::Result<()> {
        let status: Status = serde_json::from_str(EXAMPLE)?;
        assert_eq!(status.unhealthy_reason(&names(&["n1", "n2"])), None);
        Ok(())
    }

    #[test]
    fn every_unhealthy_state_is_reported() -> anyhow::Result<()> {
        let broken = |from: &str, to: &str| -> anyhow::Result<Option<String>> {
            let status: Status = serde_json::from_str(&EXAMPLE.replace(from, to))?;
            Ok(status.unhealthy_reason(&names(&["n1", "n2"])))
        };
        for (from, to) in [
            (r#""primary":"n2""#, r#""primary":null"#),
            (r#""quorum":true"#, r#""quorum":false"#),
            (r#"["n1","n2"]"#, r#"["n1"]"#),
            (r#""streaming""#, r#""cloning""#),
            (r#""running""#, r#""fenced""#),
        ] {
            assert!(broken(from, to)?.is_some(), "{to}");
        }
        Ok(())
    }

    #[test]
    fn steps_come_in_order_and_lsns_as_numbers() -> anyhow::Result<()> {
        let entry: HistoryEntry = serde_json::from_str(
            r#"{"epoch":2,"timeline":2,"primary":"n2","previous_primary":"n1","cause":"released",
                "at":"2026-01-01T00:00:00Z","fork_lsn":"0/3000060","lost_from_lsn":null,
                "lost_to_lsn":null,"lost_bytes":null,"lost_final":null,
                "steps_ms":{"promoted":200,"seen":3,"fenced":40}}"#,
        )?;
        assert_eq!(entry.fork_lsn, Some(Lsn(0x300_0060)));
        let steps = entry.steps();
        let order: Vec<_> = steps.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(order, ["seen", "fenced", "promoted"]);
        Ok(())
    }
}

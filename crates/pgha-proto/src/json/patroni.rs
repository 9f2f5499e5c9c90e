//! Responses in the formats of Patroni's REST API, for existing dashboards and checks. As in
//! Patroni, inapplicable fields are omitted, and a replica that reports no position has `unknown`.

use std::collections::BTreeMap;
use std::fmt;

use pgha_core::Lsn;
use serde::{Serialize, Serializer};

/// The emulated Patroni version. Clients use it to decide which fields to expect.
pub const VERSION: &str = "4.1.0";

/// `GET /cluster`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Cluster {
    /// The reachable data members, sorted by name.
    pub members: Vec<Member>,
    /// Whether automatic failover is paused.
    #[serde(skip_serializing_if = "is_false")]
    pub pause: bool,
    /// The name of the cluster.
    pub scope: String,
    /// The switchover that is planned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled_switchover: Option<ScheduledSwitchover>,
}

/// A switchover that is planned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ScheduledSwitchover {
    /// When.
    pub at: String,
    /// The current primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The next primary; absent if the best member is to be chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// `GET /config`: the cluster-wide settings that have a Patroni equivalent.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Configuration {
    /// The lease, in whole seconds.
    pub ttl: u64,
    /// How much WAL a replica may lack and still be promoted automatically.
    pub maximum_lag_on_failover: u64,
    /// Whether automatic failover is paused.
    #[serde(skip_serializing_if = "is_false")]
    pub pause: bool,
    /// The PostgreSQL settings.
    pub postgresql: Postgresql,
}

/// PostgreSQL's part of the configuration.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Postgresql {
    /// A former primary is rewound where that is possible.
    pub use_pg_rewind: bool,
    /// Replicas have slots.
    pub use_slots: bool,
    /// The parameters that an operator has set for all members.
    pub parameters: BTreeMap<String, String>,
}

/// Tags by the names that Patroni has for them, and others by their own.
pub type Tags = BTreeMap<String, Tag>;

/// The value of a tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Tag {
    /// A boolean.
    Flag(bool),
    /// A number.
    Number(u64),
    /// Anything else.
    Text(String),
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(flag) => flag.fmt(f),
            Self::Number(number) => number.fmt(f),
            Self::Text(text) => f.write_str(text),
        }
    }
}

/// The tags of a member, from those that `pgha-ctl member list` shows.
pub fn tags(shown: &BTreeMap<String, String>) -> Tags {
    let named = shown.iter().map(|(name, value)| {
        let text = || Tag::Text(value.clone());
        let (name, value) = match (name.as_str(), value.as_str()) {
            ("priority", "0") => ("nofailover", Tag::Flag(true)),
            ("priority", _) => {
                let priority = value.parse().map_or_else(|_| text(), Tag::Number);
                ("failover_priority", priority)
            }
            ("no_load_balance", _) => ("noloadbalance", Tag::Flag(true)),
            ("no_sync", _) => ("nosync", Tag::Flag(true)),
            ("replicate_from", _) => ("replicatefrom", text()),
            (name, "true") => (name, Tag::Flag(true)),
            (name, _) => (name, text()),
        };
        (name.to_owned(), value)
    });
    named.collect()
}

/// One member of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// `leader`, `standby_leader`, `sync_standby`, `quorum_standby` or `replica`.
    pub role: &'static str,
    /// The state of its PostgreSQL; `streaming` for a replica that follows the leader.
    pub state: &'static str,
    /// Where it answers `GET /patroni`.
    pub api_url: String,
    /// The host of its PostgreSQL.
    pub host: String,
    /// The port of its PostgreSQL.
    pub port: u16,
    /// The timeline of its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeline: Option<u32>,
    /// Whether a parameter waits for a restart of PostgreSQL.
    #[serde(skip_serializing_if = "is_false")]
    pub pending_restart: bool,
    /// Its tags.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: Tags,
    /// The replica's lag; absent for the leader.
    #[serde(flatten)]
    pub behind: Option<ReplicaLag>,
}

/// A replica's WAL positions, and its lag behind the leader in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct ReplicaLag {
    /// WAL on its disk.
    #[serde(serialize_with = "position")]
    pub receive_lsn: Option<Lsn>,
    /// WAL that it has not received.
    #[serde(serialize_with = "bytes")]
    pub receive_lag: Option<u64>,
    /// WAL that it replayed.
    #[serde(serialize_with = "position")]
    pub replay_lsn: Option<Lsn>,
    /// WAL that it has not replayed.
    #[serde(serialize_with = "bytes")]
    pub replay_lag: Option<u64>,
    /// The greater of the received and replayed positions.
    #[serde(serialize_with = "position")]
    pub lsn: Option<Lsn>,
    /// The lag of the greater position: what would be lost if the replica were promoted now.
    #[serde(serialize_with = "bytes")]
    pub lag: Option<u64>,
}

/// One element of `GET /history`: a timeline switch. Serialized as an array.
#[derive(Clone, Debug, PartialEq)]
pub struct TimelineSwitch {
    /// The old timeline.
    pub timeline: u32,
    /// The switch point.
    pub lsn: Lsn,
    /// Why.
    pub reason: String,
    /// The time and the new leader; absent if no longer known.
    pub next: Option<(String, String)>,
}

impl Serialize for TimelineSwitch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (timeline, lsn, reason) = (self.timeline, self.lsn.0, &self.reason);
        match &self.next {
            Some((at, leader)) => (timeline, lsn, reason, at, leader).serialize(serializer),
            None => (timeline, lsn, reason).serialize(serializer),
        }
    }
}

/// `GET /patroni`: the member that answers.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Node {
    /// The state of its PostgreSQL.
    pub state: &'static str,
    /// `primary`, `standby_leader`, `replica`, or `uninitialized` where there is no data.
    pub role: &'static str,
    /// How far its WAL goes; absent while PostgreSQL does not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub xlog: Option<Xlog>,
    /// The timeline of its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeline: Option<u32>,
    /// `streaming` for a replica that follows the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_state: Option<&'static str>,
    /// Whether commits wait for this replica.
    #[serde(skip_serializing_if = "is_false")]
    pub sync_standby: bool,
    /// Whether this replica is one of the standbys for quorum commit.
    #[serde(skip_serializing_if = "is_false")]
    pub quorum_standby: bool,
    /// Whether automatic failover is paused.
    #[serde(skip_serializing_if = "is_false")]
    pub pause: bool,
    /// Whether no member serves writes.
    #[serde(skip_serializing_if = "is_false")]
    pub cluster_unlocked: bool,
    /// When the member last saw a quorum, in seconds since 1970; 0 if it never did.
    pub dcs_last_seen: u64,
    /// A string, because the identifier has 64 bits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database_system_identifier: Option<String>,
    /// Whether a parameter waits for a restart of PostgreSQL.
    #[serde(skip_serializing_if = "is_false")]
    pub pending_restart: bool,
    /// Its tags.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: Tags,
    /// The version, cluster name and member name.
    pub patroni: PatroniInfo,
}

/// Positions in the WAL, as numbers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Xlog {
    /// A primary's position.
    Primary {
        /// The end of its WAL.
        location: Lsn,
    },
    /// A replica's positions.
    Replica {
        /// WAL on its disk.
        received_location: Lsn,
        /// WAL that it replayed.
        replayed_location: Lsn,
    },
}

/// The `patroni` object, which identifies the answering member.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PatroniInfo {
    /// [`VERSION`].
    pub version: &'static str,
    /// The name of the cluster.
    pub scope: String,
    /// The name of the member.
    pub name: String,
}

const UNKNOWN: &str = "unknown";

fn position<S: Serializer>(position: &Option<Lsn>, serializer: S) -> Result<S::Ok, S::Error> {
    match position {
        Some(position) => serializer.collect_str(position),
        None => serializer.serialize_str(UNKNOWN),
    }
}

fn bytes<S: Serializer>(bytes: &Option<u64>, serializer: S) -> Result<S::Ok, S::Error> {
    match bytes {
        Some(bytes) => serializer.serialize_u64(*bytes),
        None => serializer.serialize_str(UNKNOWN),
    }
}

/// Patroni writes a flag only where it is set.
fn is_false(flag: &bool) -> bool {
    !flag
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_have_patronis_names() {
        let tag = |name: &str, value: &str| {
            let shown = BTreeMap::from([(name.to_owned(), value.to_owned())]);
            tags(&shown).pop_first()
        };
        let entry = |name: &str, value| Some((name.to_owned(), value));
        assert_eq!(tag("priority", "0"), entry("nofailover", Tag::Flag(true)));
        let priority = entry("failover_priority", Tag::Number(7));
        assert_eq!(tag("priority", "7"), priority);
        let balance = entry("noloadbalance", Tag::Flag(true));
        assert_eq!(tag("no_load_balance", "true"), balance);
        assert_eq!(tag("site", "a"), entry("site", Tag::Text("a".to_owned())));
        assert_eq!(tag("drained", "true"), entry("drained", Tag::Flag(true)));
    }
}

//! Member records of the replicated state, and the names of their replication slots.

use serde::{Deserialize, Serialize};

use crate::{MemberName, RaftId, StoreId, TimelineId};

/// Whether a member is a data member or a witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberKind {
    /// A PostgreSQL, and a vote.
    Data,
    /// A vote only.
    Witness,
}

/// Where a member is reached; each is `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Addresses {
    /// gRPC of the sidecar: peers and `pgha-ctl`.
    pub raft: String,
    /// The PostgreSQL itself, for replication.
    pub postgres: String,
    /// Health checks and metrics.
    pub http: String,
    /// The port that always routes to the primary.
    pub proxy_read_write: String,
    /// The port that spreads reads over replicas.
    pub proxy_read_only: String,
}

/// One member of the cluster, as committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Data or witness.
    pub kind: MemberKind,
    /// Its id in the Raft group. A member whose store was lost gets a new one.
    pub raft_id: RaftId,
    /// The store that holds its vote.
    pub store_id: StoreId,
    /// Where it is reached.
    pub addresses: Addresses,
    /// Of members with equal WAL, the one with the higher priority is promoted.
    #[serde(default = "default_priority")]
    pub priority: u32,
    /// Never promoted automatically.
    #[serde(default)]
    pub excluded: bool,
    /// The tags set by an operator.
    #[serde(default, skip_serializing_if = "Tags::is_default")]
    pub tags: Tags,
}

/// Per-member options set by an operator.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Tags {
    /// The read-only ports of other members do not route here.
    #[serde(skip_serializing_if = "is_false")]
    pub no_load_balance: bool,
    /// The member to clone from. Defaults to the best one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clone_from: Option<MemberName>,
    /// The replica to stream from (cascading replication). Defaults to the primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicate_from: Option<MemberName>,
    /// Do not fall back to another upstream while `replicate_from` is unavailable.
    #[serde(skip_serializing_if = "is_false")]
    pub no_fallback: bool,
    /// The replay delay, in milliseconds.
    #[serde(skip_serializing_if = "is_zero")]
    pub apply_delay_ms: u64,
    /// The availability zone, for display and for cross-site synchronous replication.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub site: String,
    /// Never a synchronous standby.
    #[serde(skip_serializing_if = "is_false")]
    pub no_sync: bool,
    /// The host is about to be taken down, so the member serves nothing that another member can
    /// serve.
    #[serde(skip_serializing_if = "is_false")]
    pub drained: bool,
    /// Its PostgreSQL is stopped until an operator starts it again.
    #[serde(skip_serializing_if = "is_false")]
    pub stopped: bool,
}

impl Tags {
    /// Whether ordinary readers may be sent to the member.
    pub const fn allow_reads(&self) -> bool {
        !self.no_load_balance && !self.drained && self.apply_delay_ms == 0
    }

    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
pub(crate) const fn is_false(value: &bool) -> bool {
    !*value
}

pub(crate) fn is_zero<T: From<u8> + PartialEq>(value: &T) -> bool {
    *value == 0.into()
}

const fn default_priority() -> u32 {
    100
}

impl Member {
    /// A member with the default priority.
    pub fn new(kind: MemberKind, raft_id: RaftId, store_id: StoreId, addresses: Addresses) -> Self {
        Self {
            kind,
            raft_id,
            store_id,
            addresses,
            priority: default_priority(),
            excluded: false,
            tags: Tags::default(),
        }
    }

    /// Why the member must not be promoted automatically, if an operator configured that.
    pub fn no_failover_reason(&self) -> Option<&'static str> {
        let tags = &self.tags;
        let why = [
            (self.excluded, "it is excluded"),
            (self.priority == 0, "its priority is 0"),
            (tags.apply_delay_ms > 0, "it is a delayed replica"),
            (tags.drained, "it is drained"),
            (tags.stopped, "an operator stopped it"),
        ];
        why.into_iter()
            .find_map(|(holds, why)| holds.then_some(why))
    }

    /// Whether the member can be a synchronous standby. A cascading replica is one only if it
    /// streams from the primary after all.
    pub const fn can_be_sync_standby(&self) -> bool {
        let tags = &self.tags;
        tags.apply_delay_ms == 0 && !tags.no_sync && !tags.drained && !tags.stopped
    }

    /// Whether it is meant to stream from another member than `primary`.
    pub fn cascades(&self, primary: &MemberName) -> bool {
        self.tags
            .replicate_from
            .as_ref()
            .is_some_and(|it| it != primary)
    }

    /// Whether it has a PostgreSQL.
    pub fn has_data(&self) -> bool {
        self.kind == MemberKind::Data
    }
}

/// The name of `member`'s slot on the primary of `timeline`. An earlier primary has no slot of that
/// name.
pub fn slot_name(timeline: TimelineId, member: &MemberName) -> String {
    // A slot's name has lower-case letters, digits and `_` only (manual, 27.2.6).
    let safe: String = member
        .as_str()
        .chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() {
                c.to_ascii_lowercase()
            } else {
                '_'
            }
        })
        .collect();
    format!("pgha_t{timeline}_{safe}")
}

/// Whether this is the name of a member's slot, on any timeline. All other slots belong to users.
pub fn is_member_slot(name: &str) -> bool {
    let rest = name
        .strip_prefix("pgha_t")
        .and_then(|rest| rest.split_once('_'));
    rest.is_some_and(|(timeline, member)| {
        let is_number = !timeline.is_empty() && timeline.bytes().all(|b| b.is_ascii_digit());
        is_number && !member.is_empty()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_slots_are_recognized_by_name() {
        let member = MemberName::from("db-1.example");
        assert!(is_member_slot(&slot_name(TimelineId(12), &member)));
        for users in [
            "pgha_backup",
            "pgha_t_n1",
            "pgha_test_1",
            "pgha_t4_",
            "backup",
        ] {
            assert!(!is_member_slot(users), "{users}");
        }
    }
}

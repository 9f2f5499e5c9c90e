//! JSON for the cluster status, the health checks, and the data that an operator needs for quorum
//! recovery.

use std::collections::BTreeMap;

use pgha_core::Lsn;
use pgha_core::report::{Facts, state_label};
use serde::Serialize;

use super::{lsn, time};
use crate::v1;

/// The start of the `detail` of `no_quorum` when a majority of the voters answers. It replaces the
/// reason's usual hint.
pub const SLOW_DISKS: &str = "the members answer, but Raft waits for their disks";

/// `pgha-ctl status --output json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Status {
    /// The name of the cluster.
    pub cluster: String,
    /// Null before the cluster is formed.
    pub cluster_id: Option<String>,
    /// Incremented by each quorum recovery.
    pub generation: u64,
    /// Whether the member that answers sees a quorum.
    pub quorum: bool,
    /// The age of its view.
    pub stale_ms: u64,
    /// A string, because it has 64 bits and many JSON parsers keep only 53.
    pub system_identifier: Option<String>,
    /// The newest epoch.
    pub epoch: Option<u64>,
    /// The cluster's current timeline.
    pub timeline: Option<u32>,
    /// The member that serves writes now.
    pub primary: Option<String>,
    /// Whether automatic failover is paused.
    pub paused: bool,
    /// The Raft group.
    pub raft: v1::RaftStatus,
    /// Synchronous replication.
    pub sync: v1::SyncStatus,
    /// All members, by name.
    pub members: Vec<Member>,
    /// The reason code for having no primary or no cluster.
    pub reason: Option<String>,
    /// The reason as a sentence, with names and numbers.
    pub detail: Option<String>,
    /// The member that answers.
    pub answered_by: String,
    /// The feature level that every member's binary supports. Null before there is a cluster.
    pub feature_level: Option<u32>,
    /// When the pause expires, in seconds since 1970.
    pub pause_ends: Option<u64>,
    /// When the pause expires, RFC 3339.
    pub pause_until: Option<String>,
    /// When a switchover is planned, in seconds since 1970.
    pub switchover_at: Option<u64>,
    /// When a switchover is planned, RFC 3339.
    pub switchover_planned: Option<String>,
    /// The target of the planned switchover; null for the best replica.
    pub switchover_to: Option<String>,
    /// Names under which a new member may join.
    pub admitted: Vec<String>,
    /// Messages for operators about a cluster that is otherwise serving.
    pub notices: Vec<String>,
    /// Whether the answering member accepts unauthenticated callers.
    pub open: bool,
    /// The running operations.
    pub operations: Vec<v1::Operation>,
}

impl Status {
    /// The member of this name.
    pub fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }
}

/// One member.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// `data` or `witness`.
    pub kind: String,
    /// `primary`, `replica`, `witness` or `none`.
    pub role: String,
    /// Its state, such as `running` or `streaming`.
    pub state: String,
    /// The reason code for its state.
    pub reason: Option<String>,
    /// The timeline of its data.
    pub timeline: Option<u32>,
    /// WAL on its disk; of a primary the current position.
    #[serde(serialize_with = "lsn")]
    pub received_lsn: Option<Lsn>,
    /// WAL that it replayed; of a primary the current position.
    #[serde(serialize_with = "lsn")]
    pub replayed_lsn: Option<Lsn>,
    /// WAL of the primary that it has not replayed.
    pub lag_bytes: Option<u64>,
    /// Address of its sidecar, for members and `pgha-ctl`.
    pub raft: Option<String>,
    /// Address of its PostgreSQL, for replication.
    pub postgres: Option<String>,
    /// Address of its health checks.
    pub http: Option<String>,
    /// Address of its read-write port.
    pub proxy_rw: Option<String>,
    /// Address of its read-only port.
    pub proxy_ro: Option<String>,
    /// The tags that differ from their defaults.
    pub tags: BTreeMap<String, String>,
    /// The progress of a job, or the last error: a sentence.
    pub detail: Option<String>,
    /// Its pgha version. Null if it does not answer.
    pub version: Option<String>,
    /// Whether the member, as a voter, supports the primary.
    pub supports_primary: Option<bool>,
    /// PostgreSQL parameters that wait for a restart there.
    pub restart_pending: Vec<String>,
    /// The running and configured values of parameters that wait for a restart.
    pub restart_values: BTreeMap<String, v1::WaitingValue>,
    /// PostgreSQL parameters from its own configuration, which override the cluster's. Commands are
    /// redacted.
    pub own_parameters: BTreeMap<String, String>,
    /// Fingerprints of the cluster secrets that it accepts, its own first.
    pub secrets: Vec<String>,
    /// Its connection poolers.
    pub pools: Vec<v1::Pool>,
    /// Findings that need an operator.
    pub troubles: Vec<v1::Trouble>,
    /// The facts that it reports about itself.
    #[serde(flatten)]
    pub facts: Facts,
}

impl Member {
    /// Whether a replica does its job: it streams, or waits for its `apply_delay`.
    pub fn is_following(&self) -> bool {
        self.state == "streaming"
            || self.reason.as_deref() == Some(pgha_core::Reason::ApplyDelay.code())
    }

    /// The state as shown to humans.
    pub fn state_label(&self) -> &str {
        state_label(&self.role, &self.state)
    }
}

impl From<v1::StatusReply> for Status {
    fn from(reply: v1::StatusReply) -> Self {
        Self {
            cluster: reply.cluster,
            cluster_id: reply.cluster_id,
            generation: reply.generation,
            quorum: reply.quorum,
            stale_ms: reply.stale_ms,
            system_identifier: reply.system_identifier.map(|id| id.to_string()),
            epoch: reply.epoch,
            timeline: reply.timeline,
            primary: reply.primary,
            paused: reply.paused,
            raft: reply.raft.unwrap_or_default(),
            sync: reply.sync.unwrap_or_default(),
            members: reply.members.into_iter().map(Member::from).collect(),
            reason: reply.reason,
            detail: reply.detail,
            answered_by: reply.answered_by,
            feature_level: reply.feature_level,
            pause_ends: reply.pause_ends,
            pause_until: reply.pause_ends.and_then(time),
            switchover_at: reply.switchover_at,
            switchover_planned: reply.switchover_at.and_then(time),
            switchover_to: reply.switchover_to,
            admitted: reply.admitted,
            notices: reply.notices,
            open: reply.open.unwrap_or(true),
            operations: reply.operations,
        }
    }
}

impl From<v1::MemberStatus> for Member {
    fn from(member: v1::MemberStatus) -> Self {
        let addresses = member.addresses.unwrap_or_default();
        Self {
            name: member.name,
            kind: member.kind,
            role: member.role,
            state: member.state,
            reason: member.reason,
            timeline: member.timeline,
            received_lsn: member.received_lsn.map(Lsn),
            replayed_lsn: member.replayed_lsn.map(Lsn),
            lag_bytes: member.lag_bytes,
            raft: address(addresses.raft),
            postgres: address(addresses.postgres),
            http: address(addresses.http),
            proxy_rw: address(addresses.proxy_read_write),
            proxy_ro: address(addresses.proxy_read_only),
            tags: member.tags,
            detail: member.detail,
            version: member.version,
            supports_primary: member.supports_primary,
            restart_pending: member.restart_pending,
            secrets: member.secrets,
            pools: member.pools,
            troubles: member.troubles,
            restart_values: member.restart_values,
            own_parameters: member.own_parameters,
            // An unreachable member has no facts.
            facts: serde_json::from_str(&member.facts).unwrap_or_default(),
        }
    }
}

/// Converts an empty address to `None`, for example a witness's PostgreSQL address.
fn address(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

/// The body of `GET /primary` and the other health checks, whose HTTP status is the answer.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Check {
    /// The epoch for which the gate is open, else the newest that the member knows. Null before the
    /// cluster is formed.
    pub epoch: Option<u64>,
    /// Whether the member serves writes.
    pub gate_open: bool,
    /// WAL of the primary that the member has not replayed.
    pub lag_bytes: Option<u64>,
    /// The member that answers.
    pub name: String,
    /// `primary`, `replica`, `witness` or `none`.
    pub role: String,
    /// The member's state, such as `running` or `streaming`.
    pub state: String,
}

/// The age that a member reports if it has had no contact with a Raft leader since it started.
const NEVER_MS: u64 = u64::MAX / 2;

/// `pgha-ctl quorum show --output json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Quorum {
    /// The name of the cluster.
    pub cluster: String,
    /// The cluster id, which the operator repeats to confirm a recovery.
    pub cluster_id: String,
    /// The generation that would end.
    pub generation: u64,
    /// The member that is asked.
    pub name: String,
    /// Its state.
    pub state: String,
    /// Whether it sees a quorum.
    pub quorum: bool,
    /// The Raft leader that it follows.
    pub leader: Option<String>,
    /// The epoch of the newest entry in its log.
    pub epoch: u64,
    /// The highest epoch that it adopted.
    pub adopted_epoch: u64,
    /// The timeline of its data.
    pub timeline: Option<u32>,
    /// How far its data goes.
    #[serde(serialize_with = "lsn")]
    pub end_of_wal: Option<Lsn>,
    /// The last primary that it knows of.
    pub last_primary: Option<String>,
    /// How far that primary had written, as it last reported to this member.
    #[serde(serialize_with = "lsn")]
    pub primary_flush_lsn: Option<Lsn>,
    /// Where the member's data diverged from the cluster's timeline history, if it did.
    #[serde(serialize_with = "lsn")]
    pub left_line_at: Option<Lsn>,
    /// The WAL that the member is known to lack. Null if it never received the primary's position.
    pub known_loss_bytes: Option<u64>,
    /// The age of its view. Null if it has had no contact with a Raft leader since it started.
    pub stale_ms: Option<u64>,
    /// The newest entry of its log, by Raft index.
    pub last_index: u64,
    /// The newest entry that it knows to be committed. Recovery keeps the later ones too.
    pub committed_index: u64,
    /// All members.
    pub members: Vec<v1::QuorumMember>,
    /// Why the quorum cannot be recovered from this member; null if it can.
    pub obstacle: Option<String>,
}

impl From<v1::QuorumReply> for Quorum {
    fn from(reply: v1::QuorumReply) -> Self {
        let has = reply.left_line_at.or(reply.end_of_wal);
        let loss = reply.primary_flush_lsn.zip(has);
        let itself =
            reply.last_primary.as_ref() == Some(&reply.name) && reply.left_line_at.is_none();
        Self {
            cluster: reply.cluster,
            cluster_id: reply.cluster_id,
            generation: reply.generation,
            name: reply.name,
            state: reply.state,
            quorum: reply.quorum,
            leader: reply.leader,
            epoch: reply.epoch,
            adopted_epoch: reply.adopted_epoch,
            timeline: reply.timeline,
            end_of_wal: reply.end_of_wal.map(Lsn),
            last_primary: reply.last_primary,
            primary_flush_lsn: reply.primary_flush_lsn.map(Lsn),
            known_loss_bytes: if itself {
                Some(0)
            } else {
                loss.map(|(flushed, has)| Lsn(has).bytes_behind(Lsn(flushed)))
            },
            left_line_at: reply.left_line_at.map(Lsn),
            stale_ms: (reply.stale_ms < NEVER_MS).then_some(reply.stale_ms),
            last_index: reply.last_index,
            committed_index: reply.committed_index,
            members: reply.members,
            obstacle: reply.obstacle,
        }
    }
}

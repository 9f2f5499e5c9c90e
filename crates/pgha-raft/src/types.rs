//! openraft's type parameters for pgha, and the few types that the store and the wire share.

use std::collections::{BTreeMap, BTreeSet};

use openraft::impls::leader_id_adv::LeaderId;
use openraft::type_config::alias;
use pgha_core::{Applied, ClusterId, Command, Generation, MemberName, RaftId, StoreId};
use pgha_proto::v1;
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// openraft's parameters: commands of the core in, their outcome out.
    pub(crate) TypeConfig:
        D = Command,
        R = Applied,
        NodeId = u64,
        Node = Peer,
);

pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, Peer>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, Vec<u8>>;

/// A member of the Raft group, as recorded in membership entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Its name.
    pub name: MemberName,
    /// The store that holds the member's vote. The address is no identity, because another member
    /// may have it by now.
    pub store_id: StoreId,
    /// The gRPC address, as `host:port`.
    pub address: String,
}

/// A member as listed when the cluster was formed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormedMember {
    /// Its name.
    pub name: MemberName,
    /// Its Raft id.
    pub raft_id: RaftId,
    /// Its store.
    pub store_id: StoreId,
    /// The gRPC address, as `host:port`.
    pub address: String,
    /// Whether it is a witness: it votes and has no PostgreSQL.
    pub witness: bool,
}

impl From<&FormedMember> for Peer {
    fn from(member: &FormedMember) -> Self {
        Self {
            name: member.name.clone(),
            store_id: member.store_id.clone(),
            address: member.address.clone(),
        }
    }
}

/// The cluster that a store belongs to, and the member's Raft id in it. Persisted before the member
/// answers under that identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    /// The cluster's name.
    pub cluster: String,
    /// Its identity.
    pub cluster_id: ClusterId,
    /// Incremented by each quorum recovery.
    pub generation: Generation,
    /// This member's Raft id.
    pub raft_id: RaftId,
    /// The member list from cluster formation, or from the invitation to join.
    pub members: Vec<FormedMember>,
}

/// The id of the entry that the leader `node_id` wrote at `index` in `term`.
pub(crate) fn entry_id(term: u64, node_id: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id }, index)
}

/// Converts a log id to its wire type, which is also the public one.
pub(crate) fn log_id_to_proto(id: &LogId) -> v1::LogId {
    v1::LogId {
        term: id.leader_id.term,
        leader_raft_id: id.leader_id.node_id,
        index: id.index,
    }
}

/// The voter sets: one, or two during joint consensus.
pub(crate) fn voter_sets(membership: &Membership) -> Vec<BTreeSet<RaftId>> {
    let ids = |set: &BTreeSet<u64>| set.iter().copied().map(RaftId).collect();
    membership.get_joint_config().iter().map(ids).collect()
}

/// All members, with and without a vote.
pub(crate) fn members(membership: &Membership) -> BTreeMap<RaftId, Peer> {
    let members = membership.nodes();
    members
        .map(|(&id, peer)| (RaftId(id), peer.clone()))
        .collect()
}

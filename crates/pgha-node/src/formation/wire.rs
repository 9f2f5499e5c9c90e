//! Converts names, addresses and members to and from their wire format.

use pgha_core::command::Adopted;
use pgha_core::formation::{ExistingData, Hello, StorageState};
use pgha_core::{
    Addresses, ClusterId, Generation, Level, Lsn, Member, MemberKind, MemberName, RaftId, StoreId,
    SystemIdentifier, TimelineId,
};
use pgha_proto::v1;
use pgha_raft::FormedMember;

use crate::peers::PeerAddresses;

pub(super) fn hello(reply: &v1::HelloReply) -> Hello {
    use v1::hello_reply::State;
    let cluster_id = ClusterId(reply.cluster_id.clone());
    let data = reply.data_directory.as_ref();
    let data = data.filter(|data| data.system_identifier != 0);
    Hello {
        cluster: reply.cluster.clone(),
        name: reply.name.as_str().into(),
        store_id: StoreId(reply.store_id.clone()),
        peers: reply
            .peers
            .iter()
            .map(|p| (p.name.as_str().into(), p.address.clone()))
            .collect(),
        storage_state: match reply.state() {
            State::Nothing => StorageState::Nothing,
            State::Bound => StorageState::Bound(cluster_id),
            State::Member => StorageState::Member {
                cluster_id,
                confirmed: reply.quorum_confirmed,
            },
            State::Damaged | State::Unspecified => StorageState::Corrupt,
            State::Lost => StorageState::Lost,
        },
        generation: Generation(reply.generation),
        data: data.map(|data| ExistingData {
            system_identifier: SystemIdentifier(data.system_identifier),
            timeline: TimelineId(data.timeline),
            end: Lsn(data.lsn),
            is_primary: data.is_primary,
            is_untouched: data.is_untouched,
        }),
        is_witness: reply.witness,
        has_source: reply.has_source,
        knows: Level::from_wire(reply.knows),
        newest_setting: None,
    }
}

/// Encodes the adopted data, with the parameters reported by the member that has it.
pub(super) fn wire_adopted(
    adopted: &Adopted,
    owner_reply: Option<&v1::HelloReply>,
) -> v1::AdoptedData {
    let data = owner_reply.and_then(|reply| reply.data_directory.as_ref());
    v1::AdoptedData {
        node: adopted.node.0.clone(),
        system_identifier: adopted.system_identifier.0,
        timeline: adopted.timeline.0,
        is_standby: adopted.is_standby,
        parameters: data.map(|data| data.parameters.clone()).unwrap_or_default(),
    }
}

pub(super) fn adopted(wire: &v1::AdoptedData) -> Adopted {
    Adopted {
        node: MemberName(wire.node.clone()),
        system_identifier: SystemIdentifier(wire.system_identifier),
        timeline: TimelineId(wire.timeline),
        is_standby: wire.is_standby,
    }
}

pub(super) fn wire_peers(peers: &PeerAddresses) -> Vec<v1::PeerAddress> {
    let peer = |(name, address): (&MemberName, &String)| v1::PeerAddress {
        name: name.0.clone(),
        address: address.clone(),
    };
    peers.iter().map(peer).collect()
}

/// A listed member as the cluster will know it.
pub fn member(listed: &v1::FormMember) -> Member {
    let addresses = listed.addresses.clone().unwrap_or_default();
    let mut member = Member::new(
        if listed.witness {
            MemberKind::Witness
        } else {
            MemberKind::Data
        },
        RaftId(listed.raft_id),
        StoreId(listed.store_id.clone()),
        Addresses {
            raft: listed.address.clone(),
            postgres: addresses.postgres,
            http: addresses.http,
            proxy_read_write: addresses.proxy_read_write,
            proxy_read_only: addresses.proxy_read_only,
        },
    );
    for (key, value) in &listed.tags {
        // `check_member` has validated them.
        let _valid = member.set_tag(key, value);
    }
    member
}

pub(super) fn formed(listed: &v1::FormMember) -> FormedMember {
    FormedMember {
        name: listed.name.as_str().into(),
        raft_id: RaftId(listed.raft_id),
        store_id: StoreId(listed.store_id.clone()),
        address: listed.address.clone(),
        witness: listed.witness,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Only a member that reports `Nothing` may form a cluster. An unknown state from a later
        /// version must not decode as that.
        #[test]
        fn any_hello_is_decoded_conservatively(
            state in -1_i32..9,
            words: [String; 4],
            identifier: Option<u64>,
            generation: u64,
            quorum_confirmed: bool,
        ) {
            let [cluster, name, store_id, cluster_id] = words;
            let reply = v1::HelloReply {
                cluster,
                name,
                store_id,
                cluster_id,
                state,
                generation,
                quorum_confirmed,
                data_directory: identifier.map(|system_identifier| v1::DataDirectory {
                    system_identifier,
                    ..v1::DataDirectory::default()
                }),
                ..v1::HelloReply::default()
            };
            let heard = hello(&reply);
            let id = || ClusterId(reply.cluster_id.clone());
            let standing = match state {
                1 => StorageState::Nothing,
                2 => StorageState::Bound(id()),
                3 => StorageState::Member { cluster_id: id(), confirmed: quorum_confirmed },
                5 => StorageState::Lost,
                _ => StorageState::Corrupt,
            };
            prop_assert_eq!(heard.storage_state, standing);
            prop_assert_eq!((heard.name.0, heard.store_id.0), (reply.name, reply.store_id));
            prop_assert_eq!((heard.cluster, heard.generation.0), (reply.cluster, generation));
            let found = heard.data.map(|found| found.system_identifier.0);
            prop_assert_eq!(found, identifier.filter(|identifier| *identifier != 0));
        }

        #[test]
        fn any_listed_member_round_trips(
            witness: bool,
            raft_id: u64,
            store_id: String,
            address: String,
            others: Option<[String; 4]>,
        ) {
            let others = others.map(|[postgres, http, proxy_read_write, proxy_read_only]| v1::Addresses {
                raft: address.clone(),
                postgres,
                http,
                proxy_read_write,
                proxy_read_only,
            });
            let listed = v1::FormMember {
                witness,
                raft_id,
                store_id,
                address: address.clone(),
                addresses: others.clone(),
                ..v1::FormMember::default()
            };
            let known = member(&listed);
            let only_raft = v1::Addresses { raft: address, ..v1::Addresses::default() };
            prop_assert_eq!(v1::Addresses::from(&known.addresses), others.unwrap_or(only_raft));
            prop_assert_eq!((known.raft_id.0, known.store_id.0), (raft_id, listed.store_id));
            prop_assert_eq!(known.kind == MemberKind::Witness, witness);
        }
    }
}

//! Any peer message is either decoded or rejected, and this member's messages round-trip.

mod released;

use std::collections::BTreeMap;

use pgha_core::Epoch;
use proptest::option;
use proptest::prelude::*;

use super::*;

/// Generates boundary values, and small numbers that are likely to match each other.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![4 => 0..4_u64, 1 => u64::MAX - 2..=u64::MAX, 1 => any::<u64>()]
}

fn wire_log_id() -> impl Strategy<Value = v1::LogId> {
    (number(), number(), number()).prop_map(|(term, leader_raft_id, index)| v1::LogId {
        term,
        leader_raft_id,
        index,
    })
}

fn wire_membership() -> impl Strategy<Value = v1::Membership> {
    let voters = prop::collection::vec(prop::collection::vec(number(), 0..4), 0..3);
    let members = prop::collection::vec((number(), any::<String>()), 0..5);
    (voters, members).prop_map(|(voters, members)| v1::Membership {
        voters: voters
            .into_iter()
            .map(|raft_ids| v1::VoterSet { raft_ids })
            .collect(),
        members: members
            .into_iter()
            .map(|(raft_id, text)| v1::RaftMember {
                raft_id,
                name: text.clone(),
                store_id: text.clone(),
                address: text,
            })
            .collect(),
    })
}

fn wire_payload() -> impl Strategy<Value = v1::entry::Payload> {
    use v1::entry::Payload;
    prop_oneof![
        Just(Payload::Blank(v1::Blank {})),
        prop::collection::vec(any::<u8>(), 0..40).prop_map(Payload::CommandJson),
        Just(Payload::CommandJson(
            br#"{"handover_end":{"epoch":1,"why":""}}"#.to_vec()
        )),
        wire_membership().prop_map(Payload::Membership),
    ]
}

prop_compose! {
    fn wire_append()(
        vote in option::of((number(), number(), any::<bool>())),
        previous in option::of(wire_log_id()),
        committed in option::of(wire_log_id()),
        entries in prop::collection::vec((option::of(wire_log_id()), option::of(wire_payload())), 0..4),
        consecutive in any::<bool>(),
    ) -> v1::AppendRequest {
        let first = previous.map_or(0, |id| id.index.wrapping_add(1));
        let entries = entries.into_iter().zip(0_u64..).map(|((mut log_id, payload), at)| {
            if let Some(id) = log_id.as_mut().filter(|_| consecutive) {
                id.index = first.wrapping_add(at);
            }
            v1::Entry { log_id, payload }
        });
        v1::AppendRequest {
            identity: None,
            vote: vote.map(|(term, raft_id, committed)| v1::Vote { term, raft_id, committed }),
            previous,
            entries: entries.collect(),
            committed,
        }
    }
}

fn entry() -> impl Strategy<Value = EntryPayload<Command, Membership>> {
    let command = any::<(u64, String)>().prop_map(|(epoch, why)| {
        let epoch = Epoch(epoch);
        EntryPayload::Normal(Command::HandoverEnd { epoch, why })
    });
    let membership = prop::collection::btree_set(1..6_u64, 1..4).prop_map(|voters| {
        let nodes: BTreeMap<u64, Peer> = (1..6).map(|id| (id, Peer::default())).collect();
        EntryPayload::Membership(Membership::new(vec![voters], nodes).unwrap())
    });
    prop_oneof![Just(EntryPayload::Blank), command, membership]
}

/// A deposed leader's task may send entries that its successor wrote into its log. A member unaware
/// of the successor would treat them as committed in the old term.
#[test]
fn entries_of_a_later_leader_are_refused_from_an_earlier_one() {
    let id = |term, index| {
        log_id_from_proto(&v1::LogId {
            term,
            leader_raft_id: 1,
            index,
        })
    };
    let blank = |log_id| Entry {
        log_id,
        payload: EntryPayload::Blank,
    };
    let request = |vote, terms: [u64; 3]| AppendRequest {
        vote: Vote::new_committed(vote, 1),
        prev_log_id: Some(id(terms[0], 7)),
        entries: vec![blank(id(terms[1], 8)), blank(id(terms[2], 9))],
        leader_commit: None,
    };
    for (vote, terms, good) in [
        (3, [1, 2, 3], true),
        (3, [3, 3, 3], true),
        (2, [1, 2, 3], false),
        (3, [2, 1, 3], false),
        (3, [1, 3, 2], false),
    ] {
        let wire = append_to_proto(v1::Identity::default(), &request(vote, terms)).unwrap();
        assert_eq!(append_from_proto(&wire).is_ok(), good, "{vote} {terms:?}");
    }
}

proptest! {
    #[test]
    fn an_append_of_any_peer_is_decoded_or_refused(request in wire_append()) {
        if let Ok(decoded) = append_from_proto(&request) {
            let again = append_to_proto(v1::Identity::default(), &decoded).unwrap();
            prop_assert_eq!(format!("{:?}", append_from_proto(&again).unwrap()), format!("{decoded:?}"));
        }
    }

    #[test]
    fn append_round_trips(
        (term, first) in (1..9_u64, 0..u64::MAX - 9),
        payloads in prop::collection::vec(entry(), 0..6),
        leader_commit in option::of(0..99_u64),
    ) {
        let id = |index| log_id_from_proto(&v1::LogId { term, leader_raft_id: 1, index });
        let request = AppendRequest {
            vote: Vote::new_committed(term, 1),
            prev_log_id: first.checked_sub(1).map(id),
            entries: payloads
                .into_iter()
                .zip(first..)
                .map(|(payload, index)| Entry { log_id: id(index), payload })
                .collect(),
            leader_commit: leader_commit.map(id),
        };
        let wire = append_to_proto(v1::Identity::default(), &request).unwrap();
        prop_assert_eq!(format!("{:?}", append_from_proto(&wire).unwrap()), format!("{request:?}"));
    }

    #[test]
    fn a_snapshot_of_any_peer_is_decoded_or_refused(
        last_log in option::of(wire_log_id()),
        membership_log in option::of(wire_log_id()),
        membership in option::of(wire_membership()),
        snapshot_id: String,
    ) {
        let head = v1::SnapshotHead {
            snapshot_id,
            last_log,
            membership_log,
            membership,
            ..v1::SnapshotHead::default()
        };
        if let Ok(meta) = snapshot_meta_from_proto(&head) {
            let again = snapshot_meta_from_proto(&snapshot_head_to_proto(&meta, b"")).unwrap();
            prop_assert_eq!(again, meta);
        }
    }

    #[test]
    fn votes_and_replies_of_any_peer_are_decoded_or_refused(
        vote in option::of((number(), number(), any::<bool>())),
        last_log in option::of(wire_log_id()),
        granted: bool,
    ) {
        let vote = vote.map(|(term, raft_id, committed)| v1::Vote { term, raft_id, committed });
        let request = v1::VoteRequest { vote, last_log, ..v1::VoteRequest::default() };
        prop_assert_eq!(vote_request_from_proto(&request).is_ok(), vote.is_some());
        let reply = v1::VoteReply { vote, granted, last_log };
        if let Ok(decoded) = vote_reply_from_proto(&reply) {
            prop_assert_eq!(vote_reply_to_proto(&decoded), reply);
        }
        let heartbeat = AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        for outcome in [
            None,
            last_log.map(v1::append_reply::Outcome::PartialSuccess),
            vote.map(v1::append_reply::Outcome::HigherVote),
        ] {
            let reply = v1::AppendReply { outcome };
            if let Ok(decoded) = append_reply_from_proto(&reply, &heartbeat) {
                prop_assert_eq!(append_reply_to_proto(&decoded, None), reply);
            }
        }
    }
}

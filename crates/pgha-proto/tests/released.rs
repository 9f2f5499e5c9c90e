//! Messages of released versions: the present code reads the same in them.

use std::collections::BTreeSet;
use std::fmt::Debug;

use pgha_proto::v1;
use prost::Message;

/// One message as the released code wrote it: its bytes, and what it had in them.
struct Block<'a> {
    name: &'a str,
    bytes: Vec<u8>,
    shown: &'a str,
}

fn block(text: &str) -> Block<'_> {
    let (name, rest) = text.split_once('\n').expect("a name");
    let (hex, shown) = rest.split_once('\n').expect("bytes");
    let hex = hex.strip_prefix("bytes ").expect("bytes").as_bytes();
    let byte = |digits: &[u8]| {
        let digits = std::str::from_utf8(digits).expect("digits");
        u8::from_str_radix(digits, 16).expect("a byte")
    };
    Block {
        name,
        bytes: hex.chunks(2).map(byte).collect(),
        shown: shown.trim_end(),
    }
}

/// Every line of the released message has to come, in its order. Lines in between are fields that
/// came later.
fn check<M: Message + Default + Debug>(block: &Block<'_>) {
    let name = block.name;
    let message = M::decode(&block.bytes[..]).unwrap_or_else(|error| panic!("{name}: {error}"));
    let shown = format!("{message:#?}");
    let mut present = shown.lines();
    for line in block.shown.lines() {
        assert!(
            // A message without fields is shown without a brace.
            present.any(|found| found == line || found.strip_suffix(" {") == Some(line)),
            "{name} has no `{}` in its place any more; it is read as\n{shown}",
            line.trim()
        );
    }
}

/// Checks the block as the message whose name it has.
macro_rules! check_as {
    ($block:expr, $($message:ident)+) => {
        match $block.name {
            $(stringify!($message) => check::<v1::$message>($block),)+
            "AppendReply.Success" => check::<v1::append_reply::Success>($block),
            "AppendReply.Conflict" => check::<v1::append_reply::Conflict>($block),
            other => panic!("{other} is not tested"),
        }
    };
}

#[test]
fn every_released_message_is_read_as_it_was_written() {
    let text = include_str!("../../../fixtures/0.1.0/messages/messages.txt");
    let blocks = text.split("message ").skip(1).map(block);
    let mut count = 0;
    for block in blocks {
        let block = &block;
        check_as!(
            block,
            Identity LogId Addresses Vote RaftMember Membership VoterSet Entry Blank AppendRequest
            AppendReply VoteRequest VoteReply PreVoteRequest PreVoteReply SnapshotChunk SnapshotHead
            SnapshotReply ElectRequest ElectReply PeerAddress HelloRequest HelloReply DataDirectory
            FormRequest FormMember FormReply RejoinRequest RejoinReply WatchRequest Report ClusterReason
            RenewRequest RenewReply ReleaseRequest ReleaseReply StatusRequest StatusReply RaftStatus
            SyncStatus MemberStatus HistoryRequest HistoryReply HistoryEntry Step ExplainRequest
            ExplainReply DoctorRequest DoctorReply Finding SettingsRequest SettingsReply
            SetSettingsRequest SwitchoverRequest FailoverRequest Progress Outcome QuorumRequest
            QuorumReply QuorumMember RecoverQuorumRequest RecoverQuorumReply
        );
        count += 1;
    }
    assert_eq!(count, 69);
}

/// Each call with its service, as the path of a request names them.
fn calls(files: &[&str]) -> BTreeSet<String> {
    let mut service = "";
    let mut calls = BTreeSet::new();
    for line in files.iter().flat_map(|file| file.lines()).map(str::trim) {
        if let Some(rest) = line.strip_prefix("service ") {
            service = rest;
        } else if line.starts_with("rpc ") {
            calls.insert(format!("{service} {line}"));
        }
    }
    calls
}

#[test]
fn every_released_call_is_answered_under_its_name() {
    macro_rules! files {
        ($path:literal) => {
            [
                include_str!(concat!($path, "/admin.proto")),
                include_str!(concat!($path, "/member.proto")),
                include_str!(concat!($path, "/raft.proto")),
            ]
        };
    }
    let released = calls(&files!("../../../fixtures/0.1.0/proto"));
    let present = calls(&files!("../../../proto/pgha/v1"));
    assert_eq!(released.len(), 21);
    let gone: Vec<_> = released.difference(&present).collect();
    assert!(gone.is_empty(), "{gone:#?}");
}

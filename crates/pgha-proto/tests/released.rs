//! Checks that the current code decodes the messages of released versions unchanged.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

use pgha_proto::v1;
use prost::Message;

/// Each release that runs beside this one, with the number of its messages and calls in `fixtures/`.
const RELEASES: [(&str, usize, usize); 1] = [("0.6.0", 197, 50)];

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path)
}

/// One message as a release wrote it: its bytes and its debug output.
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

/// Each line of a message's debug output, after the lines that enclose it.
fn paths(shown: &str) -> BTreeSet<String> {
    let mut path = Vec::new();
    let paths = shown.lines().map(|line| {
        path.truncate((line.len() - line.trim_start().len()) / 4);
        // A message without fields is shown without a brace.
        path.push(line.trim_matches([' ', '{', ',']));
        path.join(" ")
    });
    paths.collect()
}

/// Every field must have its released value. Later versions may add fields, and declare them in
/// another order.
fn check<M: Message + Default + Debug>(block: &Block<'_>) {
    let name = block.name;
    let message = M::decode(&block.bytes[..]).unwrap_or_else(|error| panic!("{name}: {error}"));
    let shown = format!("{message:#?}");
    let gone = &paths(block.shown) - &paths(&shown);
    assert!(gone.is_empty(), "{gone:?} is missing in\n{shown}");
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

fn check_by_name(block: &Block<'_>) {
    check_as!(
        block,
        Addresses AdoptedData AppendReply AppendRequest ApplyObjectsReply ApplyObjectsRequest
        Awaited BackupSet BeginUpgrade Blank ChangedSetting ChangedSettings ClusterReason
        DataDirectory DemoteCluster DoctorReply DoctorRequest ElectReply ElectRequest Entry Event
        EventsReply EventsRequest ExamineReply ExamineRequest ExamineVersionReply
        ExamineVersionRequest ExplainReply ExplainRequest FailoverRequest Finding FormMember
        FormReply FormRequest HelloReply HelloRequest HistoryEntry HistoryReply HistoryRequest
        HotPagesRequest Identity LastRehearsalRequest ListBackupsReply ListBackupsRequest LogId
        MaintainRequest MemberSizes MemberStatus Membership Names NoteRehearsalRequest Nothing
        Notified OrderReply OrderRequest Outcome OwnParameters Parameters Pause PeerAddress Pool
        PreVoteReply PreVoteRequest Progress PromoteCluster Proof QuorumMember QuorumReply
        QuorumRequest RaftMember RaftStatus Reach RecoverQuorumReply RecoverQuorumRequest Rehearsal
        RehearseReply RehearseRequest RehearsedStep RejoinReply RejoinRequest ReleaseReply
        ReleaseRequest RemoteBytes RenewReply RenewRequest Report Restored RotateSecretRequest
        RunBackupRequest Schedule SetSettingsRequest SetTags SettingsReply SettingsRequest
        SettledReply SettledRequest Size SizesRequest SnapshotChunk SnapshotHead SnapshotReply
        StatusReply StatusRequest Step SurveyReply SurveyRequest SwitchoverRequest SyncStatus
        TakeSecretsReply TakeSecretsRequest TestNotifyReply TestNotifyRequest Trouble
        TrySettingsReply TwinStatus UpgradePostgres UpgradeState UpgradeStateRequest VersionCheck
        Vote VoteReply VoteRequest VoterSet WaitingValue WalRange WatchRequest WorsePlan
        CompareVersionsRequest Following Keepalive RollbackTrial RowCheck UnloggedTablesReply
        UnloggedTablesRequest VersionComparison CancelRequest DiscardedWal MemberStatusRequest
        Operation OperationsReply OperationsRequest RecoveryWindow RecoveryWindows
        RollingRestartRequest TrackRequest
    );
}

#[test]
fn every_released_message_is_read_as_it_was_written() {
    for (release, count, _) in RELEASES {
        let path = in_repository(&format!("fixtures/{release}/messages/messages.txt"));
        let text = format!("\n{}", fs::read_to_string(path).expect("there"));
        let blocks: Vec<_> = text.split("\nmessage ").skip(1).map(block).collect();
        assert_eq!(blocks.len(), count, "{release}");
        blocks.iter().for_each(check_by_name);
    }
}

/// Each call with its service, as the path of a request names them.
fn calls(directory: &str) -> BTreeSet<String> {
    let files = fs::read_dir(in_repository(directory)).expect("there");
    let text: String = files
        .map(|file| fs::read_to_string(file.expect("listed").path()).expect("read"))
        .collect();
    let mut service = "";
    let mut calls = BTreeSet::new();
    for line in text.lines().map(str::trim) {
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
    let present = calls("proto/pgha/v1");
    for (release, _, count) in RELEASES {
        let released = calls(&format!("fixtures/{release}/proto"));
        assert_eq!(released.len(), count, "{release}");
        let gone: Vec<_> = released.difference(&present).collect();
        assert!(gone.is_empty(), "{release}: {gone:#?}");
    }
}

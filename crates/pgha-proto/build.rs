//! Generates the Rust code of `proto/pgha/v1` without an installed `protoc`.

use std::error::Error;

const ROOT: &str = "../../proto";
const FILES: [&str; 9] = [
    "pgha/v1/common.proto",
    "pgha/v1/raft.proto",
    "pgha/v1/member.proto",
    "pgha/v1/admin.proto",
    "pgha/v1/operate.proto",
    "pgha/v1/backup.proto",
    "pgha/v1/upgrade.proto",
    "pgha/v1/readiness.proto",
    "pgha/v1/objects.proto",
];

/// Messages that are serialized directly as JSON output, so the names and order of their fields are
/// a contract.
const JSON: [&str; 25] = [
    "ChangedSetting",
    "DiscardedWal",
    "Finding",
    "Following",
    "HistoryEntry",
    "MemberSizes",
    "Operation",
    "Pool",
    "Proof",
    "QuorumMember",
    "RaftStatus",
    "Rehearsal",
    "RehearsedStep",
    "Restored",
    "RollbackTrial",
    "SettingsReply",
    "Size",
    "SyncStatus",
    "Trouble",
    "TwinStatus",
    "UpgradeState",
    "VersionCheck",
    "VersionComparison",
    "WaitingValue",
    "WorsePlan",
];
/// Fields that JSON has in another form.
const JSON_FIELDS: [(&str, &str); 9] = [
    (
        "ChangedSetting.why",
        "skip_serializing_if = \"Option::is_none\"",
    ),
    (
        "HistoryEntry.fork_lsn",
        "serialize_with = \"crate::json::wire_lsn\"",
    ),
    (
        "HistoryEntry.lost_from_lsn",
        "serialize_with = \"crate::json::wire_lsn\"",
    ),
    (
        "HistoryEntry.lost_to_lsn",
        "serialize_with = \"crate::json::wire_lsn\"",
    ),
    (
        "HistoryEntry.steps",
        "rename = \"steps_ms\", serialize_with = \"crate::json::steps\"",
    ),
    ("Proof.at", "serialize_with = \"crate::json::at\""),
    ("QuorumMember.address", "rename = \"raft\""),
    (
        "QuorumMember.end_of_wal",
        "serialize_with = \"crate::json::wire_lsn\"",
    ),
    (
        "SettingsReply.own_parameters",
        "serialize_with = \"crate::json::by_member\"",
    ),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={ROOT}");
    let descriptors = protox::compile(FILES, [ROOT])?;
    let mut code = tonic_prost_build::configure().btree_map(".");
    for message in JSON {
        code = code.type_attribute(message, "#[derive(serde::Serialize)]");
    }
    for (field, form) in JSON_FIELDS {
        code = code.field_attribute(field, format!("#[serde({form})]"));
    }
    // Raft orders log ids by term, then leader, then index (Raft paper, 5.4.1; the leader breaks
    // ties between several leaders of one term, which openraft's default mode allows).
    let code = code.type_attribute("LogId", "#[derive(PartialOrd, Ord)]");
    code.compile_fds(descriptors)?;
    Ok(())
}

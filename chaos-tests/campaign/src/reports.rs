//! The JSON output of the read-only `pgha-ctl` commands.

use pgha_harness::status::HistoryEntry;
use serde::Deserialize;
use serde_json::Value;

/// An entry of `history`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct PrimaryChange {
    #[serde(flatten)]
    pub(crate) entry: HistoryEntry,
    pub(crate) at: String,
    pub(crate) by: Option<String>,
    pub(crate) loss_text: String,
    pub(crate) downtime_ms: Option<u64>,
}

impl PrimaryChange {
    /// A switchover that had to continue as a failover has a different report of data loss.
    pub(crate) fn is_completed_switchover(&self) -> bool {
        self.entry.cause == "switchover"
            && self.entry.lost_from_lsn.is_none()
            && ["none", "none for synchronous commits"].contains(&self.loss_text.as_str())
            && self.entry.previous_primary.as_ref() != Some(&self.entry.primary)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct Event {
    pub(crate) at: String,
    pub(crate) by: String,
    pub(crate) kind: String,
    pub(crate) member: Option<String>,
    pub(crate) text: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Operation {
    pub(crate) id: String,
    pub(crate) kind: String,
    pub(crate) by: String,
    pub(crate) outcome: String,
    pub(crate) steps: Vec<String>,
}

impl Operation {
    pub(crate) fn is_running(&self) -> bool {
        self.outcome == "running"
    }
}

/// An entry of `settings history`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct SettingsVersion {
    pub(crate) version: u64,
    pub(crate) at: String,
    pub(crate) by: String,
    pub(crate) changes: Vec<SettingChange>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct SettingChange {
    pub(crate) key: String,
    pub(crate) to: Option<String>,
}

/// A result of `doctor`.
#[derive(Debug, Deserialize)]
pub(crate) struct Finding {
    pub(crate) level: String,
    pub(crate) check: String,
    pub(crate) text: String,
}

impl Finding {
    pub(crate) fn claims_writes(&self) -> bool {
        self.check == "primary" && self.level == "ok"
    }

    /// Returns true for a problem or warning about the cluster's present state.
    pub(crate) fn is_current(&self) -> bool {
        /// These checks rightly remember what the campaign did.
        const OF_THE_PAST: [&str; 3] = ["loss", "hiccups", "rehearsal"];
        /// Properties of a loaded test machine, of a seed, and of PostgreSQL before version 17.
        const OF_THE_SETUP: [&str; 7] = [
            "automatic failover, with possible data loss",
            "too few standbys remain for sync.mode=strict",
            "slowest Raft store fsync",
            "longest round trip",
            "Top usage: other files",
            "any host that can reach the gRPC port",
            "can get ahead of the replicas",
        ];
        self.level != "ok"
            && !OF_THE_PAST.contains(&self.check.as_str())
            && !OF_THE_SETUP.iter().any(|words| self.text.contains(words))
    }
}

/// The members in the output of `status`.
pub(crate) fn members(status: &Value) -> impl Iterator<Item = &Value> {
    status["members"].as_array().into_iter().flatten()
}

/// One member in the output of `status`, or null.
pub(crate) fn member<'a>(status: &'a Value, name: &str) -> &'a Value {
    members(status)
        .find(|member| member["name"] == name)
        .unwrap_or(&Value::Null)
}

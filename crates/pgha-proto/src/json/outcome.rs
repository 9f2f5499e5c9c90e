//! The results of operations, and other JSON output that `pgha-ctl` builds itself.

use serde::Serialize;

use crate::v1;

/// `pgha-ctl switchover` and `failover` with `--output json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Change {
    /// `done`, or `submitted` where the outcome is not waited for.
    pub outcome: &'static str,
    /// The outcome as a sentence.
    pub text: String,
    /// The change of primary, once it is done.
    pub entry: Option<v1::HistoryEntry>,
    /// The command to run next; `text` names the host.
    pub command: Option<String>,
}

/// An operation that did not complete.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Refusal {
    /// `refused` if nothing was changed, `failed`, or `unknown` if it may still take effect.
    pub outcome: &'static str,
    /// The reason code.
    pub reason: String,
    /// The reason as a sentence.
    pub text: String,
}

/// `pgha-ctl quorum recover --output json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Recovery {
    /// `done`, or `submitted` where the outcome is not waited for.
    pub outcome: &'static str,
    /// The outcome as a sentence.
    pub text: String,
    /// The surviving member.
    pub primary: String,
    /// The generation that begins.
    pub generation: u64,
    /// The newest epoch.
    pub epoch: u64,
}

/// A change of settings whose outcome is not waited for. Otherwise the answer is the settings.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct SettingsChange {
    /// `submitted`.
    pub outcome: &'static str,
    /// The outcome as a sentence.
    pub text: &'static str,
}

/// One line of `pgha-ctl events --output json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Event {
    /// When, RFC 3339.
    pub at: String,
    /// Who requested the operation.
    pub by: String,
    /// A description of the change.
    pub text: String,
    /// The index in the cluster's log, higher for later operations. Maintenance on one member has
    /// the index of the preceding entry.
    pub index: u64,
    /// The kind of operation.
    pub kind: Option<String>,
    /// The affected member, if any.
    pub member: Option<String>,
    /// The id of the operation that the event belongs to.
    pub operation: Option<String>,
    /// Set on the event that ends an operation.
    pub outcome: Option<String>,
    /// The settings that it changed.
    pub changes: Vec<v1::ChangedSetting>,
}

impl v1::ChangedSettings {
    /// Replaces the values that not everyone may see.
    pub fn redact(&mut self) {
        for change in &mut self.changes {
            for value in change.from.iter_mut().chain(&mut change.to) {
                *value = pgha_core::redact::value(&change.key, value).to_owned();
            }
        }
    }
}

impl From<v1::Event> for Event {
    fn from(mut event: v1::Event) -> Self {
        event
            .settings
            .iter_mut()
            .for_each(v1::ChangedSettings::redact);
        let v1::Event {
            index,
            at,
            by,
            text,
            settings,
            kind,
            member,
            operation,
            outcome,
        } = event;
        Self {
            at,
            by,
            text,
            index,
            kind: Some(kind).filter(|kind| !kind.is_empty()),
            member,
            operation,
            outcome,
            changes: settings.unwrap_or_default().changes,
        }
    }
}

/// One line of `pgha-ctl settings history --output json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct SettingsEntry {
    /// The settings version after the change.
    pub version: u64,
    /// When, RFC 3339.
    pub at: String,
    /// Who changed them.
    pub by: String,
    /// What changed.
    pub changes: Vec<v1::ChangedSetting>,
}

impl SettingsEntry {
    /// Returns `None` for an event that changed no settings.
    pub fn from_event(event: v1::Event) -> Option<Self> {
        let settings = event.settings?;
        Some(Self {
            version: settings.version,
            at: event.at,
            by: event.by,
            changes: settings.changes,
        })
    }
}

/// `pgha-ctl settings apply --dry-run --output json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Trial {
    /// `tried`: nothing was changed.
    pub outcome: &'static str,
    /// What would change.
    pub changes: Vec<v1::ChangedSetting>,
    /// The changed PostgreSQL parameters that need a restart.
    pub restarts: Vec<String>,
}

/// `pgha-ctl explain --output json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Explanation {
    /// The change that is explained.
    pub entry: Option<v1::HistoryEntry>,
    /// What the Raft leader saw and committed, oldest first: a sentence each.
    pub lines: Vec<String>,
    /// The current problems, one sentence each.
    pub wrong: Vec<String>,
}

/// A connection string in both notations (PostgreSQL manual, 34.1.1 "Connection Strings").
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Dsn {
    /// `host=... port=...`
    pub libpq: String,
    /// `postgresql://...`
    pub uri: String,
}

/// `pgha-ctl upgrade --check --output json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Rollout {
    /// The newest version that is known: of `pgha-ctl`, or of a member.
    pub target: String,
    /// The feature level that every member's binary supports.
    pub feature_level: u32,
    /// Whether every member runs the target.
    pub done: bool,
    /// What must be fixed before the next member is upgraded.
    pub obstacles: Vec<String>,
    /// The member whose turn it is; null where there are obstacles, or nothing is left to do.
    pub next: Option<String>,
    /// Whether the next member is the primary, which hands over before its sidecar exits.
    pub next_is_primary: bool,
    /// All members, by name.
    pub members: Vec<MemberVersion>,
}

/// The pgha version that a member runs.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct MemberVersion {
    /// Its name.
    pub name: String,
    /// `primary`, `replica`, `witness` or `none`.
    pub role: String,
    /// Null where the member does not answer.
    pub version: Option<String>,
}

//! Settings of the whole cluster: replicated, versioned, validated together.

mod change;
mod hba_lines;
mod keys;
mod kind;
mod parameters;
mod portable;
pub mod redact;
pub(crate) mod released;
mod scoped;
mod slots;
mod table;
#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lease::{LEASE_MS_MAX, LeaseTiming};

pub use change::{SETTINGS_BYTES_MAX, SettingsChange, ValueChange};
pub use hba_lines::{HBA_PREFIX, IDENT_PREFIX};
pub use keys::{PARAMETER_PREFIX, SettingError, split_pair};
pub use kind::{display_value, format_size, parse_size};
pub use parameters::{ParameterNameError, parameter_name, parse_pg_bool, waits_for_replicas};
pub use scoped::{MEMBER_PREFIX, ROLE_PREFIX, matching_members};
pub use slots::SLOT_PREFIX;
pub use table::{KEYS, Key, LISTEN_ADDRESSES, Settings};

/// What to do when the primary's PostgreSQL crashes while its node stays up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnPrimaryCrash {
    /// Whichever is surely faster.
    Auto,
    /// Start it again where it is.
    Restart,
    /// Promote a replica.
    Failover,
}

impl OnPrimaryCrash {
    const WORDS: &[(&str, Self)] = &[
        ("auto", Self::Auto),
        ("restart", Self::Restart),
        ("failover", Self::Failover),
    ];
}

/// What a member does if it has commits that the cluster's timeline history lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnDivergence {
    /// Wait in a standby cluster, and otherwise rewind.
    #[default]
    Auto,
    /// Save their WAL, and rejoin.
    Rewind,
    /// Keep the data until an operator decides.
    Wait,
}

impl OnDivergence {
    const WORDS: &[(&str, Self)] = &[
        ("auto", Self::Auto),
        ("rewind", Self::Rewind),
        ("wait", Self::Wait),
    ];
}

/// The first tie-breaker among replicas with the same WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Preferred {
    /// The site of the last primary. A member there fetches the WAL that it lacks.
    #[default]
    Site,
    /// The priority.
    Priority,
}

impl Preferred {
    const WORDS: &[(&str, Self)] = &[("site", Self::Site), ("priority", Self::Priority)];
}

/// Where memory parameters that are not set explicitly get their values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sizes {
    /// PostgreSQL's defaults.
    #[default]
    Postgres,
    /// Each member fits them to its memory.
    Host,
}

impl Sizes {
    const WORDS: &[(&str, Self)] = &[("postgres", Self::Postgres), ("host", Self::Host)];
}

/// How often the cluster runs a failover drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrillInterval {
    /// Only on request.
    #[default]
    Never,
    /// Each day.
    Daily,
    /// Every 7 days.
    Weekly,
    /// Every 30 days.
    Monthly,
}

impl DrillInterval {
    const WORDS: &[(&str, Self)] = &[
        ("never", Self::Never),
        ("daily", Self::Daily),
        ("weekly", Self::Weekly),
        ("monthly", Self::Monthly),
    ];

    /// The interval in seconds.
    pub const fn seconds(self) -> Option<u64> {
        const DAY: u64 = 24 * 60 * 60;
        match self {
            Self::Never => None,
            Self::Daily => Some(DAY),
            Self::Weekly => Some(7 * DAY),
            Self::Monthly => Some(30 * DAY),
        }
    }
}

/// Whether a commit waits for replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncMode {
    /// Commits never wait.
    #[default]
    Async,
    /// Commits wait while a replica is available.
    Sync,
    /// Commits wait even if no replica is left.
    Strict,
}

impl SyncMode {
    const WORDS: &[(&str, Self)] = &[
        ("async", Self::Async),
        ("sync", Self::Sync),
        ("strict", Self::Strict),
    ];

    /// The value as written in the settings.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Async => "async",
            Self::Sync => "sync",
            Self::Strict => "strict",
        }
    }
}

/// The site in which synchronous standbys must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncSite {
    /// Anywhere.
    #[default]
    Any,
    /// In another site than the primary.
    Other,
    /// In the primary's site. Needs feature level 10.
    Same,
    /// In another site while that has enough standbys, if there are 3 or more sites. Needs feature
    /// level 10.
    Auto,
}

impl SyncSite {
    const WORDS: &[(&str, Self)] = &[
        ("any", Self::Any),
        ("other", Self::Other),
        ("same", Self::Same),
        ("auto", Self::Auto),
    ];
}

/// Which members serve the read-only port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadMode {
    /// Every replica within the lag limits.
    #[default]
    Any,
    /// The replicas that every commit waits for.
    Sync,
    /// The primary.
    Primary,
}

impl ReadMode {
    const WORDS: &[(&str, Self)] = &[
        ("any", Self::Any),
        ("sync", Self::Sync),
        ("primary", Self::Primary),
    ];
}

/// What holds back vacuum, from the least to the most costly to remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HolderKind {
    /// A session: its transaction is rolled back.
    #[default]
    Session,
    /// A prepared transaction: its coordinator may have committed it elsewhere.
    Prepared,
    /// A slot: its consumer has to start over.
    Slot,
}

impl HolderKind {
    const WORDS: &[(&str, Self)] = &[
        ("sessions", Self::Session),
        ("prepared", Self::Prepared),
        ("all", Self::Slot),
    ];
}

/// A slot that exists on every member and follows a change of primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeclaredSlot {
    /// A physical slot.
    Physical,
    /// A physical slot for a synchronous WAL receiver, which identifies itself by the slot's name.
    Synchronous,
    /// A logical slot.
    Logical {
        /// The database whose changes it has.
        database: String,
        /// The output plugin.
        plugin: String,
    },
}

impl Settings {
    /// The lease time with its deadlines.
    pub fn lease(&self) -> LeaseTiming {
        // Checked when it was set; a state that carries another value is from a newer version.
        LeaseTiming::from_millis(self.lease_ms)
            .or_else(|_| LeaseTiming::from_millis(LEASE_MS_MAX))
            .expect("the longest lease is valid")
            .with_failover_delay(self.failover_delay_ms)
    }

    /// How long a voter grants to no new holder after a start or a change of membership: the
    /// longest promise that it may have given and forgotten.
    pub fn start_wait(&self) -> Duration {
        LeaseTiming::from_millis(self.lease_ceiling_ms.max(self.lease_ms)).map_or(
            Duration::from_millis(LEASE_MS_MAX * 2),
            LeaseTiming::promise,
        )
    }
}

/// The values that a new cluster gets, where the default of [`Settings`] is that of older clusters.
pub const NEW_CLUSTER_DEFAULTS: [(&str, &str); 6] = [
    ("implicit_reject", "true"),
    ("proxy.client_addresses", "true"),
    ("read.prefer_site", "true"),
    ("sizes", "host"),
    ("sync.mode", "sync"),
    ("sync.site", "auto"),
];

/// Whether formation, rather than an operator, has probably chosen this value. Only the cluster
/// knows that of `sync.mode`.
pub fn is_set_by_formation(key: &str, value: &str) -> bool {
    (key, value) == ("require_secret", "true")
        || key != "sync.mode" && NEW_CLUSTER_DEFAULTS.contains(&(key, value))
}

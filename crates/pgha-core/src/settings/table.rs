//! The one table of the cluster's settings. Their place in the replicated state, their defaults,
//! what is accepted, the texts about them and the reference in `docs/reference/settings.md` all
//! come from it.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::kind::{
    Kind, LeaseTime, LongSpan, Milliseconds, Networks, Number, NumberOrNone, ShortSpan,
    ShortSpanOr, Size, SizeOrNone, Switch, Word,
};
use super::{
    DeclaredSlot, DrillInterval, HolderKind, OnDivergence, OnPrimaryCrash, Preferred, ReadMode,
    Sizes, SyncMode, SyncSite, kind,
};
use crate::Level;
use crate::lease::FAILOVER_DELAY_MS_MAX;
use crate::member::{is_false, is_zero};
use crate::sync::Method;

/// One week. A member that is absent for longer is unlikely to return, and what its slot retains
/// costs more every day.
const SLOT_TTL_MS: u64 = 7 * 24 * 60 * 60 * 1000;
const METHODS: &[(&str, Method)] = &[("quorum", Method::Quorum), ("priority", Method::Priority)];
/// The same limit as in release 0.1.0.
const MAX_SLOT_WAL: u64 = 16 << 30;
const VERIFY_EVERY_MS: u64 = 7 * 24 * 60 * 60 * 1000;
const VERIFY_RATE: u64 = 8 << 20;
const QUIET_WRITES: u64 = 10;
const RETURN_MS: u64 = 30_000;
const PREWARM_EVERY_MS: u64 = 5 * 60 * 1000;
const PREWARM_RATE: u64 = 16 << 20;

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
const fn is<const DEFAULT: u64>(value: &u64) -> bool {
    *value == DEFAULT
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
const fn is_true(is_on: &bool) -> bool {
    *is_on
}

/// A setting as operators know it.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Its name.
    pub name: &'static str,
    /// The lowest feature level that supports the key. Below it, the key keeps its default.
    pub level: Level,
    /// What it is for.
    pub help: &'static str,
    accepted: fn() -> String,
    /// Its value as it would be typed.
    pub(super) show: fn(&Settings) -> String,
    /// Parses and stores a value, or explains why it is refused.
    pub(super) read: fn(&mut Settings, &str) -> Result<(), String>,
}

impl Key {
    /// The lowest feature level that supports its value in `settings`, which is not the default.
    pub(super) fn non_default_level(&self, settings: &Settings) -> Level {
        match self.name {
            "sync.site" if settings.sync_site != SyncSite::Other => Level::V0_5,
            // Earlier releases do not store this value, which was their default.
            "read.max_age" if settings.read_max_age().is_zero() => Level::V0_7,
            // Release 0.1.0 has the key, and shows it, but accepts nothing but `async`.
            "sync.mode" => Level::V0_2,
            _ => self.level,
        }
    }

    /// Describes the accepted values.
    pub fn accepted(&self) -> String {
        let words = kind::keywords(self.name).into_iter().map(str::to_owned);
        words
            .chain([(self.accepted)()])
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// The default of `read.max_age`.
const READ_MAX_AGE_MS: u64 = 30_000;

/// The setting that an adopted server's `listen_addresses` becomes.
pub const LISTEN_ADDRESSES: &str = "proxy.listen_addresses";

impl Settings {
    /// The members' own addresses at which the ports accept clients. `None` stands for all.
    pub fn listen_networks(&self) -> Option<Vec<IpNet>> {
        let listed = self.listen_addresses.as_ref()?.split(',');
        Some(listed.filter_map(|it| it.parse().ok()).collect())
    }

    /// The age of the oldest data that a new reader may get. Zero means any.
    pub fn read_max_age(&self) -> std::time::Duration {
        std::time::Duration::from_millis(self.read_max_age_ms.unwrap_or(READ_MAX_AGE_MS))
    }
}

macro_rules! settings {
    ($(
        $(#[$attribute:meta])*
        $field:ident: $type:ty = $default:expr
        $(, $name:literal, $kind:expr, $level:expr, $help:literal)?;
    )+) => {
        /// The settings, all valid.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct Settings {
            $($(#[$attribute])* $(#[doc = $help])? pub $field: $type,)+
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { $($field: $default,)+ }
            }
        }

        /// Every key that can be set, beside those that begin with a prefix and have a name.
        pub const KEYS: &[Key] = &[$($(Key {
            name: $name,
            level: $level,
            help: $help,
            accepted: || $kind.accepted(),
            show: |settings| $kind.show(Clone::clone(&settings.$field)),
            read: |settings, text| {
                settings.$field = $kind.read(text)?;
                Ok(())
            },
        },)?)+];
    };
}

// The order is that of the serialised form. A key above the first level needs
// `#[serde(skip_serializing_if = ...)]` for its default: members of a lower level have no field for
// it, so it would be missing in their snapshots only.
settings! {
    /// Raised by each change.
    version: u64 = 0;
    lease_ms: u64 = 1500,
        "lease_ms", LeaseTime, Level::V0_1,
        "How long the primary's lease stays valid without renewal";
    /// The longest lease for which a promise may have been given that has not lapsed yet, in
    /// milliseconds.
    lease_ceiling_ms: u64 = 1500;
    max_lag_on_failover: u64 = 16 << 20,
        "max_lag_on_failover", Size, Level::V0_1,
        "Maximum lag of a replica that can be promoted automatically, measured against the WAL position known to a quorum";
    proxy_hold_ms: u64 = 10_000,
        "proxy.hold_ms", Milliseconds(600_000), Level::V0_1,
        "How long to hold a new connection while there is no primary";
    read_fallback_to_primary: bool = true,
        "read.fallback_to_primary", Switch, Level::V0_1,
        "Whether the read-only port falls back to the primary when no replica is available";
    read_max_lag: u64 = 16 << 20,
        "read.max_lag", Size, Level::V0_1,
        "Maximum lag, in bytes of WAL, at which a replica still serves reads";
    on_primary_crash: OnPrimaryCrash = OnPrimaryCrash::Auto,
        "on_primary_crash", Word(OnPrimaryCrash::WORDS), Level::V0_1,
        "Action to take when PostgreSQL on the primary crashes but its host stays up";
    /// PostgreSQL parameters of every member.
    postgres_parameters: BTreeMap<String, String> = BTreeMap::new();
    #[serde(skip_serializing_if = "is_zero")]
    member_ttl_ms: u64 = 0,
        "member_ttl", LongSpan, Level::V0_2,
        "How long a member can be unreachable before it is removed; 0 for never. It rejoins automatically when it returns";
    #[serde(skip_serializing_if = "is::<SLOT_TTL_MS>")]
    slot_ttl_ms: u64 = SLOT_TTL_MS,
        "slot_ttl", LongSpan, Level::V0_2,
        "How long the primary retains WAL for an unreachable member; 0 for no limit";
    #[serde(skip_serializing_if = "is::<MAX_SLOT_WAL>")]
    max_slot_wal: u64 = MAX_SLOT_WAL,
        "max_slot_wal", SizeOrNone { min: 64 << 20, max: 1 << 50 }, Level::V0_2,
        "Maximum WAL retained by a replication slot; 0 for no limit. A member that needs more is re-cloned. The default is lowered on small disks. During a clone, slots can use half of the free space";
    /// Slots that the users declared, by name. None: it was declared once, and the replicas have to
    /// drop it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    slots: BTreeMap<String, Option<DeclaredSlot>> = BTreeMap::new();
    #[serde(skip_serializing_if = "is_zero")]
    clone_max_rate: u64 = 0,
        "clone.max_rate", SizeOrNone { min: 32 << 10, max: 1 << 30 }, Level::V0_2,
        "Maximum transfer rate when cloning a member, in bytes per second; 0 for no limit";
    #[serde(skip_serializing_if = "is_true")]
    use_slots: bool = true,
        "use_slots", Switch, Level::V0_2,
        "Whether the primary uses replication slots to retain WAL for disconnected members; otherwise `wal_keep_size` sets the amount retained";
    /// Lines for `pg_hba.conf` and `pg_ident.conf` of every member, by key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    lines: BTreeMap<String, String> = BTreeMap::new();
    /// Parameters of PostgreSQL for one member or one role, by key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    scoped_parameters: BTreeMap<String, String> = BTreeMap::new();
    #[serde(skip_serializing_if = "is_false")]
    require_secret: bool = false,
        "require_secret", Switch, Level::V0_2,
        "Whether members and `pgha-ctl` must authenticate; becomes true once every member has started with a secret";
    #[serde(skip_serializing_if = "is_false")]
    client_addresses: bool = false,
        "proxy.client_addresses", Switch, Level::V0_3,
        "Confirms that `pg_hba.conf` rules are written for the real addresses of clients. False in clusters formed before 0.3, whose ports then serve no clients if a rule names an address; cannot be turned off again";
    #[serde(skip_serializing_if = "is_default")]
    sync_mode: SyncMode = SyncMode::Async,
        "sync.mode", Word(SyncMode::WORDS), Level::V0_1,
        "When commits wait for a synchronous standby: `async` (never), `sync` (while one is available) or `strict` (always). A cluster that was formed before 0.5 or from a Patroni file defaults to `async`";
    /// Whether this cluster's default for `sync.mode` is `sync`. Fixed at formation, and needs
    /// [`Level::V0_5`].
    #[serde(skip_serializing_if = "is_false")]
    sync_by_default: bool = false;
    /// The cluster was restored from one in `strict` mode, to which it returns once it has the
    /// standbys. Needs [`Level::V0_7`].
    #[serde(skip_serializing_if = "is_false")]
    returns_to_strict: bool = false;
    /// Only in the first command of a restored cluster: its logical slots, which no backup has.
    /// Needs [`Level::V0_7`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    lost_slots: BTreeSet<String> = BTreeSet::new();
    #[serde(skip_serializing_if = "is_default")]
    read_mode: ReadMode = ReadMode::Any,
        "read.mode", Word(ReadMode::WORDS), Level::V0_2,
        "Members that serve the read-only port: `any` (any replica), `sync` (standbys that must confirm every commit) or `primary`";
    #[serde(skip_serializing_if = "Option::is_none")]
    read_max_age_ms: Option<u64> = None,
        "read.max_age", ShortSpanOr(READ_MAX_AGE_MS), Level::V0_2,
        "Maximum lag, as a duration, at which a replica still serves reads; 0 for no limit";
    #[serde(skip_serializing_if = "is_false")]
    read_prefer_site: bool = false,
        "read.prefer_site", Switch, Level::V0_5,
        "Whether a member's read-only port uses replicas in other sites only if its own site has none. False in clusters formed before 0.5";
    #[serde(skip_serializing_if = "is_default")]
    sync_site: SyncSite = SyncSite::Any,
        "sync.site", Word(SyncSite::WORDS), Level::V0_2,
        "Location of synchronous standbys: `any`, `other` (not the primary's site), `same` (the primary's site) or `auto` (prefer `other` with 3 or more sites). A cluster formed before 0.5 has `any`";
    #[serde(skip_serializing_if = "is::<1>")]
    sync_count: u64 = 1,
        "sync.count", Number { min: 1, max: 8 }, Level::V0_2,
        "Number of synchronous standbys that must confirm a commit, if synchronous replication is on";
    #[serde(skip_serializing_if = "is_default")]
    sync_method: Method = Method::Quorum,
        "sync.method", Word(METHODS), Level::V0_2,
        "How synchronous standbys are chosen: `quorum` (the first to confirm) or `priority` (those with the highest priority)";
    #[serde(skip_serializing_if = "is::<VERIFY_EVERY_MS>")]
    verify_every_ms: u64 = VERIFY_EVERY_MS,
        "verify.every", LongSpan, Level::V0_3,
        "Interval between scrubs, in which each member checks all its pages for corruption; 0 to disable";
    #[serde(skip_serializing_if = "is::<VERIFY_RATE>")]
    verify_max_rate: u64 = VERIFY_RATE,
        "verify.max_rate", SizeOrNone { min: 1 << 20, max: 1 << 30 }, Level::V0_3,
        "Maximum read rate of a scrub, in bytes per second; 0 for half of the disk's throughput";
    #[serde(skip_serializing_if = "is_zero")]
    vacuum_hold_max: u64 = 0,
        "vacuum.hold_max", NumberOrNone { min: 10_000, max: 2_000_000_000 }, Level::V0_3,
        "How far, in transactions, vacuum can be held back before pgha removes the blocker (see `vacuum.ends`); 0 for no limit";
    #[serde(skip_serializing_if = "is_default")]
    vacuum_ends: HolderKind = HolderKind::Session,
        "vacuum.ends", Word(HolderKind::WORDS), Level::V0_3,
        "Blockers that pgha removes at `vacuum.hold_max`: `sessions`, `prepared` (also prepared transactions) or `all` (also inactive replication slots)";
    #[serde(skip_serializing_if = "is_zero")]
    lock_queue_max_ms: u64 = 0,
        "lock_queue_max", ShortSpan, Level::V0_3,
        "How long a schema change can wait for a table lock, with other sessions queued behind it, before pgha cancels it; 0 for no limit";
    #[serde(skip_serializing_if = "is_default")]
    failover_prefer: Preferred = Preferred::Site,
        "failover.prefer", Word(Preferred::WORDS), Level::V0_3,
        "First criterion for choosing among replicas that would lose no data: `site` (the same site as the last primary) or `priority`";
    #[serde(skip_serializing_if = "is_default")]
    rehearse: DrillInterval = DrillInterval::Never,
        "rehearse", Word(DrillInterval::WORDS), Level::V0_3,
        "How often to run an automatic failover drill: a switchover to each replica and back, during a quiet minute";
    #[serde(skip_serializing_if = "is::<QUIET_WRITES>")]
    rehearse_max_writes: u64 = QUIET_WRITES,
        "rehearse.max_writes", Number { min: 1, max: 1_000_000 }, Level::V0_3,
        "Maximum write transactions per second for a minute to count as quiet enough for an automatic failover drill";
    #[serde(skip_serializing_if = "is::<RETURN_MS>")]
    rehearse_wait_ms: u64 = RETURN_MS,
        "rehearse.wait", ShortSpan, Level::V0_3,
        "How long a failover drill waits for applications to reconnect after each switchover; 0 to skip this check";
    #[serde(skip_serializing_if = "is::<PREWARM_EVERY_MS>")]
    prewarm_every_ms: u64 = PREWARM_EVERY_MS,
        "prewarm.every", ShortSpan, Level::V0_3,
        "How often replicas prewarm their cache with the pages cached on the primary; 0 to disable";
    #[serde(skip_serializing_if = "is::<PREWARM_RATE>")]
    prewarm_max_rate: u64 = PREWARM_RATE,
        "prewarm.max_rate", SizeOrNone { min: 1 << 20, max: 1 << 30 }, Level::V0_3,
        "Maximum disk read rate of a replica while prewarming, in bytes per second; 0 for no limit";
    #[serde(skip_serializing_if = "is_default")]
    sizes: Sizes = Sizes::Postgres,
        "sizes", Word(Sizes::WORDS), Level::V0_3,
        "Source of memory settings that are not set explicitly: `postgres` (PostgreSQL's defaults) or `host` (auto-tuned for each member's host). A cluster formed before 0.3 or from existing data has `postgres`";
    #[serde(skip_serializing_if = "is_zero")]
    failover_delay_ms: u64 = 0,
        "failover_delay_ms", Milliseconds(FAILOVER_DELAY_MS_MAX), Level::V0_4,
        "How long the other members wait for an unreachable primary before failing over; they always wait at least 3/4 of `lease_ms`. A longer delay does not increase data loss";
    #[serde(skip_serializing_if = "is_default")]
    on_divergence: OnDivergence = OnDivergence::Auto,
        "on_divergence", Word(OnDivergence::WORDS), Level::V0_5,
        "What a member does with commits that the primary lacks: `rewind` (save their WAL and rejoin), `wait` (keep its data for an operator) or `auto` (`wait` in a standby cluster, otherwise `rewind`)";
    #[serde(skip_serializing_if = "is_false")]
    implicit_reject: bool = false,
        "implicit_reject", Switch, Level::V0_7,
        "Whether a role that an allowing `pg_hba.conf` rule names is rejected if no rule matches. False in clusters formed before 0.7";
    #[serde(skip_serializing_if = "Option::is_none")]
    listen_addresses: Option<String> = None,
        "proxy.listen_addresses", Networks, Level::V0_7,
        "The members' own addresses at which the ports accept applications, unless `proxy.read_write` names one. An adopted server keeps its `listen_addresses`";
}

//! The one table of the cluster's settings. Their place in the replicated state, their defaults,
//! what is accepted, the texts about them and the reference in `docs/reference/settings.md` all
//! come from it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::kind::{
    Kind, LeaseTime, LongSpan, Milliseconds, Number, NumberOrNone, ShortSpan, Size, SizeOrNone,
    Switch, Word,
};
use super::{
    DeclaredSlot, DrillInterval, HolderKind, OnPrimaryCrash, Preferred, ReadMode, Sizes, SyncMode,
    SyncSite, kind,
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
    /// The lowest feature level that supports non-default values.
    pub(super) fn non_default_level(&self) -> Level {
        match self.name {
            // Release 0.1.0 has the key, and shows it, but accepts nothing but `async`.
            "sync.mode" => Level::SECOND,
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
            show: |settings| $kind.show(settings.$field),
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
        "lease_ms", LeaseTime, Level::FIRST,
        "How long the right to be primary lasts without renewal";
    /// The longest lease for which a promise may have been given that has not lapsed yet, in
    /// milliseconds.
    lease_ceiling_ms: u64 = 1500;
    max_lag_on_failover: u64 = 16 << 20,
        "max_lag_on_failover", Size, Level::FIRST,
        "How much of the WAL that a quorum knows of a replica may lack and be promoted without an order";
    proxy_hold_ms: u64 = 10_000,
        "proxy.hold_ms", Milliseconds(600_000), Level::FIRST,
        "How long a new connection waits while there is no primary";
    read_fallback_to_primary: bool = true,
        "read.fallback_to_primary", Switch, Level::FIRST,
        "Whether the read-only port serves from the primary where there is no replica";
    read_max_lag: u64 = 16 << 20,
        "read.max_lag", Size, Level::FIRST,
        "How much WAL a replica may be behind and still serve reads";
    on_primary_crash: OnPrimaryCrash = OnPrimaryCrash::Auto,
        "on_primary_crash", Word(OnPrimaryCrash::WORDS), Level::FIRST,
        "What to do when PostgreSQL crashes and its node lives";
    /// PostgreSQL parameters of every member.
    postgres_parameters: BTreeMap<String, String> = BTreeMap::new();
    #[serde(skip_serializing_if = "is_zero")]
    member_ttl_ms: u64 = 0,
        "member_ttl", LongSpan, Level::SECOND,
        "After which time without an answer a member is taken out, 0 for never; it joins again by itself";
    #[serde(skip_serializing_if = "is::<SLOT_TTL_MS>")]
    slot_ttl_ms: u64 = SLOT_TTL_MS,
        "slot_ttl", LongSpan, Level::SECOND,
        "How long the primary keeps WAL for a member that does not answer, 0 for ever";
    #[serde(skip_serializing_if = "is::<MAX_SLOT_WAL>")]
    max_slot_wal: u64 = MAX_SLOT_WAL,
        "max_slot_wal", SizeOrNone { min: 64 << 20, max: 1 << 50 }, Level::SECOND,
        "How much WAL a slot keeps at most, 0 for any amount; a member that needs more copies the data anew. With the default a small disk lowers it";
    /// Slots that the users declared, by name. None: it was declared once, and the replicas have to
    /// drop it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    slots: BTreeMap<String, Option<DeclaredSlot>> = BTreeMap::new();
    #[serde(skip_serializing_if = "is_zero")]
    clone_max_rate: u64 = 0,
        "clone.max_rate", SizeOrNone { min: 32 << 10, max: 1 << 30 }, Level::SECOND,
        "How many bytes a second a member copies at most when it clones another one, 0 for any number";
    #[serde(skip_serializing_if = "is_true")]
    use_slots: bool = true,
        "use_slots", Switch, Level::SECOND,
        "Whether the primary keeps WAL in slots for members that are away; if not, `wal_keep_size` says how much it keeps";
    /// Lines for `pg_hba.conf` and `pg_ident.conf` of every member, by key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    lines: BTreeMap<String, String> = BTreeMap::new();
    /// Parameters of PostgreSQL for one member or one role, by key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    scoped_parameters: BTreeMap<String, String> = BTreeMap::new();
    #[serde(skip_serializing_if = "is_false")]
    require_secret: bool = false,
        "require_secret", Switch, Level::SECOND,
        "Whether members and `pgha-ctl` have to prove that they belong to the cluster; true from the start where it was formed with a secret";
    #[serde(skip_serializing_if = "is_false")]
    client_addresses: bool = false,
        "proxy.client_addresses", Switch, Level::THIRD,
        "Whether lines of `pg_hba.conf` judge the clients of the ports by their own addresses, as a server without pgha does; true in new clusters, and it stays true";
    #[serde(skip_serializing_if = "is_default")]
    sync_mode: SyncMode = SyncMode::Async,
        "sync.mode", Word(SyncMode::WORDS), Level::FIRST,
        "Whether a commit waits for replicas: `async` never, `sync` while there is one, `strict` always";
    #[serde(skip_serializing_if = "is_default")]
    read_mode: ReadMode = ReadMode::Any,
        "read.mode", Word(ReadMode::WORDS), Level::SECOND,
        "Which members serve the read-only port: `any` replica, `sync` those that every commit waits for, or the `primary`";
    #[serde(skip_serializing_if = "is_zero")]
    read_max_age_ms: u64 = 0,
        "read.max_age", ShortSpan, Level::SECOND,
        "How old the data of a replica may be that still serves reads, 0 for any age";
    #[serde(skip_serializing_if = "is_default")]
    sync_site: SyncSite = SyncSite::Any,
        "sync.site", Word(SyncSite::WORDS), Level::SECOND,
        "Where these replicas stand: `any` site, or an `other` one than the primary";
    #[serde(skip_serializing_if = "is::<1>")]
    sync_count: u64 = 1,
        "sync.count", Number { min: 1, max: 8 }, Level::SECOND,
        "How many replicas a commit waits for, where it waits for any";
    #[serde(skip_serializing_if = "is_default")]
    sync_method: Method = Method::Quorum,
        "sync.method", Word(METHODS), Level::SECOND,
        "Which replicas these are: `quorum` the first that confirm, `priority` those with the highest priority";
    #[serde(skip_serializing_if = "is::<VERIFY_EVERY_MS>")]
    verify_every_ms: u64 = VERIFY_EVERY_MS,
        "verify.every", LongSpan, Level::THIRD,
        "How often each member reads all of its pages to find damaged ones, 0 for never";
    #[serde(skip_serializing_if = "is::<VERIFY_RATE>")]
    verify_max_rate: u64 = VERIFY_RATE,
        "verify.max_rate", SizeOrNone { min: 1 << 20, max: 1 << 30 }, Level::THIRD,
        "How many bytes a second it reads for that at most, 0 for half of what the disk gives";
    #[serde(skip_serializing_if = "is_zero")]
    vacuum_hold_max: u64 = 0,
        "vacuum.hold_max", NumberOrNone { min: 10_000, max: 2_000_000_000 }, Level::THIRD,
        "By how many transactions something may hold vacuum back before pgha ends it, 0 for any number";
    #[serde(skip_serializing_if = "is_default")]
    vacuum_ends: HolderKind = HolderKind::Session,
        "vacuum.ends", Word(HolderKind::WORDS), Level::THIRD,
        "What pgha ends then: `sessions`, `prepared` transactions too, or `all`, which includes slots without a reader";
    #[serde(skip_serializing_if = "is_zero")]
    lock_queue_max_ms: u64 = 0,
        "lock_queue_max", ShortSpan, Level::THIRD,
        "How long a schema change may wait for a table while others queue behind it before pgha cancels it, 0 for any time";
    #[serde(skip_serializing_if = "is_default")]
    failover_prefer: Preferred = Preferred::Site,
        "failover.prefer", Word(Preferred::WORDS), Level::THIRD,
        "What counts first among replicas that lose nothing: the `site` of the last primary, or `priority`";
    #[serde(skip_serializing_if = "is_default")]
    rehearse: DrillInterval = DrillInterval::Never,
        "rehearse", Word(DrillInterval::WORDS), Level::THIRD,
        "How often the primary goes to each replica and back by itself, in a quiet minute";
    #[serde(skip_serializing_if = "is::<QUIET_WRITES>")]
    rehearse_max_writes: u64 = QUIET_WRITES,
        "rehearse.max_writes", Number { min: 1, max: 1_000_000 }, Level::THIRD,
        "How many writing transactions a second a quiet minute has at most";
    #[serde(skip_serializing_if = "is::<RETURN_MS>")]
    rehearse_wait_ms: u64 = RETURN_MS,
        "rehearse.wait", ShortSpan, Level::THIRD,
        "How long a rehearsal waits for programs to connect again after each switchover, 0 to leave them out";
    #[serde(skip_serializing_if = "is::<PREWARM_EVERY_MS>")]
    prewarm_every_ms: u64 = PREWARM_EVERY_MS,
        "prewarm.every", ShortSpan, Level::THIRD,
        "How often replicas read the pages that the primary has in memory, 0 for never";
    #[serde(skip_serializing_if = "is::<PREWARM_RATE>")]
    prewarm_max_rate: u64 = PREWARM_RATE,
        "prewarm.max_rate", SizeOrNone { min: 1 << 20, max: 1 << 30 }, Level::THIRD,
        "How many bytes a second a replica reads from its disk for that at most, 0 for any number";
    #[serde(skip_serializing_if = "is_default")]
    sizes: Sizes = Sizes::Postgres,
        "sizes", Word(Sizes::WORDS), Level::THIRD,
        "Where sizes of memory come from that are set nowhere: the defaults of `postgres`, or each member's `host`; `host` in new clusters";
    #[serde(skip_serializing_if = "is_zero")]
    failover_delay_ms: u64 = 0,
        "failover_delay_ms", Milliseconds(FAILOVER_DELAY_MS_MAX), Level::FOURTH,
        "How long the other members wait for a silent primary before they replace it; at least 3/4 of `lease_ms`. A longer wait loses no more writes";
}

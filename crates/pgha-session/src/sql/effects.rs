//! The changes that a statement or a function may make to its session.

use std::collections::BTreeSet;

use super::lexer::Token;
use super::modes::Modes;
use super::objects::Objects;
use super::work::Work;

bitflags::bitflags! {
    /// What a statement may do to its session.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub(crate) struct Effects: u16 {
        /// Changes settings that are known by name.
        const NAMED_SETTINGS = 1;
        /// Changes any built-in setting.
        const SETTINGS = 1 << 1;
        const PREPARED = 1 << 2;
        const ADVISORY_LOCKS = 1 << 3;
        const LISTEN = 1 << 4;
        const TEMPORARY = 1 << 5;
        const HELD_CURSORS = 1 << 6;
        /// Creates state that cannot be read back, like `setseed`.
        const UNTRACKED = 1 << 7;
        /// Resets settings.
        const RESET = 1 << 8;
        /// Releases state that cannot move.
        const RELEASE = 1 << 9;
        /// Runs a prepared statement.
        const EXECUTE = 1 << 10;
        /// May lower `synchronous_commit`. This counts only where the server cannot be asked.
        const ASYNC_COMMIT = 1 << 11;
        /// Runs code that the lexer does not understand, and so may change any state.
        const OPAQUE = 1 << 12;
    }
}

impl Effects {
    /// All state that can be read back.
    pub(crate) const READABLE: Self = Self::from_bits_retain(Self::UNTRACKED.bits() - 1);
    pub(crate) const MAY_LOWER_DURABILITY: Self = Self::ASYNC_COMMIT.union(Self::OPAQUE);
}

/// How many setting names are tracked.
const NAMES_MAX: usize = 1024;
const NAME_BYTES_MAX: usize = 1024;

/// The changes that a statement may make to its session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    pub(crate) effects: Effects,
    /// The settings that it names, in lowercase.
    pub(crate) names: BTreeSet<Vec<u8>>,
    /// The parameters that hold the name of a setting, each with whether the change is local.
    pub(crate) name_parameters: BTreeSet<(usize, bool)>,
    /// It may change a date format. The server does not report a change that ends with its request.
    pub(crate) sets_date_format: bool,
    pub(crate) modes: Modes,
    pub(crate) work: Work,
    /// The functions that it may call.
    pub(crate) calls: Objects,
    /// The tables that it may use. Any word may be the name of one.
    pub(crate) tables: Objects,
}

impl Changes {
    pub(crate) fn merge(&mut self, other: &Self) {
        self.effects |= other.effects;
        self.sets_date_format |= other.sets_date_format;
        self.work |= other.work;
        self.calls.merge(&other.calls);
        self.tables.merge(&other.tables);
        for name in &other.names {
            self.add_name(name.clone());
        }
    }

    fn add_name(&mut self, name: Vec<u8>) {
        if self.names.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX {
            self.names.insert(name);
        } else if !self.names.contains(&name) {
            self.effects |= Effects::UNTRACKED;
        }
    }

    /// Records the change of a setting to an unknown value.
    pub(crate) fn add_setting(&mut self, name: &[u8], is_local: bool) {
        self.add_setting_to(name, None, is_local);
    }

    /// Records the change of a setting whose name is not known.
    pub(crate) fn add_computed_setting(&mut self, is_local: bool) {
        self.sets_date_format = true;
        self.effects |= if is_local {
            Effects::ASYNC_COMMIT
        } else {
            Effects::UNTRACKED
        };
    }

    pub(super) fn add_setting_to(&mut self, name: &[u8], value: Option<Token<'_>>, is_local: bool) {
        let name = name.to_ascii_lowercase();
        let waits = value.is_some_and(|it| it.has_value(&["on", "remote_apply", "default"]));
        match &name[..] {
            b"synchronous_commit" if !waits => self.effects |= Effects::ASYNC_COMMIT,
            b"seed" => self.effects |= Effects::UNTRACKED,
            b"transaction_isolation" | b"transaction_read_only" | b"transaction_deferrable" => {
                self.modes.is_unknown = true;
            }
            name => self.sets_date_format |= is_date_format(name),
        }
        if !is_local {
            self.effects |= Effects::NAMED_SETTINGS;
        }
        // After a local change, a custom setting is empty instead of undefined.
        if !is_local || is_custom_setting(&name) {
            self.add_name(name);
        }
    }
}

/// Custom settings are missing from `pg_settings`, and can only be read by name.
pub(crate) fn is_custom_setting(name: &[u8]) -> bool {
    name.contains(&b'.')
}

/// Whether the setting affects how PostgreSQL reads a date, time or interval.
pub(crate) fn is_date_format(name: &[u8]) -> bool {
    ["DateStyle", "IntervalStyle", "TimeZone"]
        .iter()
        .any(|format| name.eq_ignore_ascii_case(format.as_bytes()))
}

//! The session's settings, including its role.

use std::collections::BTreeMap;

use crate::batch::Batch;
use crate::sql::{Dialect, Effects, is_custom_setting, is_date_format};
use crate::wire::Writer;

/// The values of ParameterStatus messages, by name.
pub(crate) type Parameters = BTreeMap<Vec<u8>, Vec<u8>>;

const NAMES_MAX: usize = 1024;
/// Missing from `pg_settings`. Restored last and in this order, because they drop privileges.
const ROLES: [&[u8]; 2] = [b"session_authorization", b"role"];
/// These end with the transaction, although `pg_settings` attributes them to the session.
const OF_TRANSACTION: [&[u8]; 3] = [
    b"transaction_isolation",
    b"transaction_read_only",
    b"transaction_deferrable",
];
/// Drivers rely on these, so they keep their values even if the new server has other defaults.
const FORMATS: [&[u8]; 5] = [
    b"client_encoding",
    b"DateStyle",
    b"IntervalStyle",
    b"TimeZone",
    b"standard_conforming_strings",
];
/// Restored after everything else, which they could interrupt.
const TIMEOUTS: [&[u8]; 2] = [b"statement_timeout", b"transaction_timeout"];
/// Read even if the session has not set them. `ALTER ROLE` may have changed the default path, and
/// the proxy disables the timeout for its slower queries.
const ALWAYS_READ: [&[u8]; 2] = [b"search_path", b"statement_timeout"];

const BY_NAME: &[u8] =
    b"/* pgha proxy */ SELECT 'setting', n, pg_catalog.current_setting(n, true) \
    FROM pg_catalog.unnest(pg_catalog.string_to_array($1, pg_catalog.chr(1))) n";
/// Takes about a millisecond, so it runs only for a setting that is not known yet.
pub(super) const BUILT_IN: &[u8] =
    b"/* pgha proxy */ SELECT 'setting', name, pg_catalog.current_setting(name) \
    FROM pg_catalog.pg_settings WHERE source OPERATOR(pg_catalog.=) 'session' \
    AND name OPERATOR(pg_catalog.<>) 'statement_timeout'";
const SET: &[u8] = b"/* pgha proxy */ SELECT pg_catalog.set_config($1, $2, false)";
const SET_IF_DIFFERENT: &[u8] = b"/* pgha proxy */ SELECT pg_catalog.set_config($1, $2, false) \
    WHERE (pg_catalog.current_setting($1, true) OPERATOR(pg_catalog.=) $2) IS NOT TRUE";

#[derive(Clone, Default)]
pub(super) struct Settings {
    /// By lowercase name. A custom setting has no value until it is read.
    values: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The values that the client has received.
    reported: Parameters,
    /// The values that the open transaction has replaced in `reported`.
    replaced: Parameters,
    pub(super) dialect: Dialect,
}

impl Settings {
    pub(super) fn get(&self, name: &str) -> Option<&[u8]> {
        self.values.get(name.as_bytes())?.as_deref()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Starts tracking a setting, and returns what has to be read if it is new.
    pub(super) fn track(&mut self, name: &[u8]) -> Effects {
        if self.values.contains_key(name) || ROLES.contains(&name) {
            Effects::empty()
        } else if !is_custom_setting(name) {
            Effects::SETTINGS
        } else if self.values.len() < NAMES_MAX {
            self.values.insert(name.to_vec(), None);
            Effects::NAMED_SETTINGS
        } else {
            Effects::UNTRACKED
        }
    }

    /// Records a ParameterStatus for the client. Returns true if it changes a value.
    pub(super) fn report(&mut self, name: &[u8], value: &[u8]) -> bool {
        match name {
            b"standard_conforming_strings" => self.dialect.has_backslash_escapes = value == b"off",
            b"client_encoding" => {
                self.dialect.is_encoding_unsafe = matches!(
                    value,
                    b"SJIS" | b"SHIFT_JIS_2004" | b"BIG5" | b"GBK" | b"GB18030" | b"JOHAB"
                );
            }
            _ => {}
        }
        let before = self.reported.insert(name.to_vec(), value.to_vec());
        let Some(before) = before.filter(|before| before != value) else {
            return false;
        };
        self.replaced.entry(name.to_vec()).or_insert(before);
        true
    }

    /// Whether the open transaction has left a date format with another value.
    pub(super) fn has_changed_date_format(&self) -> bool {
        let mut replaced = self.replaced.iter();
        replaced
            .any(|(name, before)| is_date_format(name) && self.reported.get(name) != Some(before))
    }

    /// Returns what has to be read because reported values have changed for good.
    pub(super) fn end_transaction(&mut self) -> Effects {
        let mut effects = Effects::empty();
        for (name, before) in std::mem::take(&mut self.replaced) {
            if self.reported.get(&name) != Some(&before) {
                effects |= Effects::NAMED_SETTINGS | self.track(&name.to_ascii_lowercase());
            }
        }
        effects
    }

    /// Forgets what the open transaction has reported and named.
    pub(super) fn rewind(&mut self) {
        for (name, before) in std::mem::take(&mut self.replaced) {
            self.report(&name, &before);
        }
        self.replaced.clear();
        self.values.retain(|_, value| value.is_some());
    }

    /// Reads the known settings, or only those that [`BUILT_IN`] does not show.
    pub(super) fn read_by_name(&self, omits_built_in: bool, to: &mut Writer) {
        let names = self.values.keys().map(Vec::as_slice);
        let names = names.filter(|name| !omits_built_in || is_custom_setting(name));
        let names: Vec<_> = names.chain(ROLES).chain(ALWAYS_READ).collect();
        to.execute(BY_NAME, &[&names.join(&1)]);
    }

    pub(super) fn replace(&mut self, found: &BTreeMap<&[u8], Option<&[u8]>>) {
        let lasting = found
            .iter()
            .filter(|(name, value)| value.is_some() && !OF_TRANSACTION.contains(name));
        let owned = lasting.map(|(name, value)| (name.to_ascii_lowercase(), value.map(Vec::from)));
        self.values = owned.collect();
    }

    /// Adds one request that restores all but the timeouts, on a server that reported `defaults`.
    pub(super) fn restore(&self, defaults: &Parameters, batch: &mut Batch) {
        // This starts with the encoding that the other values are in.
        for name in FORMATS {
            let value = self.replaced.get(name).or_else(|| self.reported.get(name));
            if let Some(value) = value.filter(|it| defaults.get(name) != Some(it)) {
                batch.requests.execute(SET, &[name, value]);
            }
        }
        let names = self.values.keys().map(Vec::as_slice);
        let others = names.filter(|name| !ROLES.contains(name) && !TIMEOUTS.contains(name));
        self.set(others.chain(ROLES), batch);
    }

    pub(super) fn restore_timeouts(&self, batch: &mut Batch) {
        self.set(TIMEOUTS.into_iter(), batch);
    }

    fn set<'a>(&self, names: impl Iterator<Item = &'a [u8]>, batch: &mut Batch) {
        for name in names {
            // What is only known by name may be a default that the role is not allowed to set.
            let may_be_default =
                is_custom_setting(name) || ROLES.contains(&name) || ALWAYS_READ.contains(&name);
            if let Some(Some(value)) = self.values.get(name) {
                let sql = if may_be_default {
                    SET_IF_DIFFERENT
                } else {
                    SET
                };
                batch.requests.execute(sql, &[name, value]);
            }
        }
        batch.sync();
    }

    /// Tells the client which of a new server's values differ from those that it has.
    pub(super) fn announce(&mut self, current: &Parameters, to: &mut Writer) {
        for (name, value) in current {
            if self.reported.get(name) != Some(value) {
                self.report(name, value);
                to.message(b'S', &[name, b"\0", value, b"\0"]);
            }
        }
        self.replaced.clear();
    }
}

//! Sets, unsets and shows settings by their user-facing keys.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::hba_lines::is_line;
use super::scoped::is_scoped;
use super::{
    HBA_PREFIX, IDENT_PREFIX, KEYS, MEMBER_PREFIX, ROLE_PREFIX, SLOT_PREFIX, Settings, kind,
};

/// A setting was refused; nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("invalid setting {key} = {value}: {accepted}")]
pub struct SettingError {
    /// The key as it was given.
    pub key: String,
    /// The value as it was given.
    pub value: String,
    /// What is accepted, or what to do instead.
    pub accepted: String,
}

/// Prefix of the keys that are PostgreSQL's own parameters.
pub const PARAMETER_PREFIX: &str = "postgres.parameters.";

/// Splits `KEY=VALUE`. Whitespace in the value is kept, because a PostgreSQL parameter may need it.
/// A space before `=` marks the space after it as formatting too. A single word or number is
/// trimmed, because PostgreSQL refuses `off `.
pub fn split_pair(text: &str) -> Option<(&str, &str)> {
    let (key, value) = text.split_once('=')?;
    let is_spaced = key.ends_with(char::is_whitespace);
    let word = value.trim();
    let is_word = word
        .chars()
        .all(|c| c.is_alphanumeric() || "._+-".contains(c));
    let value = match (is_word, is_spaced) {
        (true, _) => word,
        (false, true) => value.trim_start(),
        (false, false) => value,
    };
    Some((key.trim(), value))
}

impl Settings {
    /// Sets one key. The caller raises the version.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), SettingError> {
        let known = KEYS.iter().find(|known| known.name == key);
        let done = if let Some(known) = known {
            (known.read)(self, kind::resolve_keyword(key, value.trim()))
        } else if let Some(name) = key.strip_prefix(PARAMETER_PREFIX) {
            self.set_parameter(name, value)
        } else if let Some(name) = key.strip_prefix(SLOT_PREFIX) {
            self.declare_slot(name, value.trim())
        } else if is_line(key) {
            self.set_line(key, value)
        } else if is_scoped(key) {
            self.set_scoped(key, value)
        } else {
            Err(no_such_key())
        };
        done.map_err(|accepted| SettingError {
            key: key.to_owned(),
            value: value.to_owned(),
            accepted,
        })?;
        // Promises that were given for a longer lease have not lapsed yet.
        self.lease_ceiling_ms = self.lease_ceiling_ms.max(self.lease_ms);
        Ok(())
    }

    /// Sets one key back to its default.
    pub fn unset(&mut self, key: &str) -> Result<(), SettingError> {
        if let Some(name) = key.strip_prefix(PARAMETER_PREFIX) {
            // The name is stored in lower case, as PostgreSQL does not distinguish upper from lower
            // case in it.
            self.postgres_parameters.remove(&name.to_ascii_lowercase());
            return Ok(());
        }
        if let Some(name) = key.strip_prefix(SLOT_PREFIX) {
            self.undeclare_slot(name);
            return Ok(());
        }
        if is_line(key) {
            self.lines.remove(key);
            return Ok(());
        }
        if is_scoped(key) {
            self.unset_scoped(key);
            return Ok(());
        }
        let default = Self::default().values().remove(key).unwrap_or_default();
        self.set(key, &default)
    }

    /// Every key with its value as it would be typed.
    pub fn values(&self) -> BTreeMap<String, String> {
        let own = KEYS
            .iter()
            .map(|key| (key.name.to_owned(), (key.show)(self)));
        let parameters = self.postgres_parameters.iter();
        let parameters =
            parameters.map(|(name, value)| (format!("{PARAMETER_PREFIX}{name}"), value.clone()));
        let slots = self.declared_slots();
        let slots = slots.map(|(name, slot)| (format!("{SLOT_PREFIX}{name}"), slot.to_string()));
        let lines = self.lines.iter();
        let lines = lines.map(|(key, line)| (key.clone(), line.clone()));
        let scoped = self.scoped_parameters.iter();
        let scoped = scoped.map(|(key, value)| (key.clone(), value.clone()));
        own.chain(parameters)
            .chain(slots)
            .chain(lines)
            .chain(scoped)
            .collect()
    }
}

fn no_such_key() -> String {
    let known: Vec<&str> = KEYS.iter().map(|key| key.name).collect();
    let known = known.join(", ");
    format!(
        "unknown key; valid keys are {known}, {SLOT_PREFIX}NAME, {PARAMETER_PREFIX}NAME, \
         {MEMBER_PREFIX}MEMBER.NAME, {ROLE_PREFIX}primary|replica.NAME, {HBA_PREFIX}NAME and \
         {IDENT_PREFIX}NAME"
    )
}

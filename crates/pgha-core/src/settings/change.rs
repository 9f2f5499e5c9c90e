//! Changes of settings, which the proposing member validates and resolves once before they enter
//! the log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{KEYS, Key, SLOT_PREFIX, SettingError, Settings};
use crate::Level;

/// The limit on all keys and values together. Several messages carry all settings.
pub const SETTINGS_BYTES_MAX: usize = 1 << 20;

/// A change of settings as stored in the log. Members apply it unchecked, because validation rules
/// that differ between versions must not affect the state.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SettingsChange {
    /// The version that the change was made from.
    pub expected_version: u64,
    /// The new values of all pgha settings, without PostgreSQL's parameters and lines, of which
    /// there may be many.
    pub settings: Settings,
    /// PostgreSQL's parameters that change, by name; null for one that goes back to its default.
    #[serde(default)]
    pub parameters: BTreeMap<String, Option<String>>,
    /// Lines that change, by key; null removes one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lines: BTreeMap<String, Option<String>>,
    /// Parameters of one member or one role that change, by key; null removes one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub scoped: BTreeMap<String, Option<String>>,
    /// The changes by user-facing key; for display only.
    #[serde(rename = "told", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub summary: BTreeMap<String, ValueChange>,
}

/// The old and new value of a setting, as typed. Absent if unset.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ValueChange {
    /// Its value before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Its value after.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// PostgreSQL's error about the old value, if pgha itself reverted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

impl SettingsChange {
    /// The part that the cluster's events keep. The rest is already applied, and may be large.
    #[must_use]
    pub(crate) fn for_event(&self) -> Self {
        Self {
            expected_version: self.expected_version,
            summary: self.summary.clone(),
            ..Self::default()
        }
    }

    /// The size of the summary, in bytes.
    pub(crate) fn summary_bytes(&self) -> usize {
        let length = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let summary = self.summary.iter();
        summary
            .map(|(key, summary)| {
                key.len() + length(&summary.from) + length(&summary.to) + length(&summary.why)
            })
            .sum()
    }
}

impl Settings {
    /// These settings with the changes applied, by the current rules. The caller raises the
    /// version.
    pub fn changed(
        &self,
        set: &BTreeMap<String, String>,
        unset: &[String],
    ) -> Result<Self, SettingError> {
        let mut changed = self.clone();
        unset.iter().try_for_each(|key| changed.unset(key))?;
        set.iter()
            .try_for_each(|(key, value)| changed.set(key, value))?;
        changed.check_size(self)?;
        Ok(changed)
    }

    /// Refuses settings that have grown beyond the limit since `before`. The error names the longest.
    pub fn check_size(&self, before: &Self) -> Result<(), SettingError> {
        let length = |(key, value): &(String, String)| key.len() + value.len();
        let size = |of: &Self| of.values().into_iter().map(|it| length(&it)).sum();
        let bytes: usize = size(self);
        if bytes <= SETTINGS_BYTES_MAX.max(size(before)) {
            return Ok(());
        }
        let longest = self.values().into_iter().max_by_key(length);
        let (key, value) = longest.unwrap_or_default();
        Err(SettingError {
            key,
            value: format!("({} bytes)", value.len()),
            accepted: format!(
                "all keys and values together would have {bytes} bytes, and the limit is \
                 {SETTINGS_BYTES_MAX}; shorten or unset some"
            ),
        })
    }

    /// The change that turns these settings into `changed`, if a cluster at `level` supports it.
    pub fn change_to(&self, changed: &Self, level: Level) -> Result<SettingsChange, SettingError> {
        changed.check_level(level)?;
        Ok(self.resolved(changed))
    }

    /// The change that turns these settings into `changed`.
    pub(crate) fn resolved(&self, changed: &Self) -> SettingsChange {
        SettingsChange {
            expected_version: self.version,
            parameters: delta(&self.postgres_parameters, &changed.postgres_parameters),
            lines: delta(&self.lines, &changed.lines),
            scoped: delta(&self.scoped_parameters, &changed.scoped_parameters),
            summary: self.summarize_changes(changed),
            settings: Self {
                postgres_parameters: BTreeMap::new(),
                lines: BTreeMap::new(),
                scoped_parameters: BTreeMap::new(),
                ..changed.clone()
            },
        }
    }

    /// Refuses a key that some member's binary may not know, because it would be missing from that
    /// member's state.
    fn check_level(&self, level: Level) -> Result<(), SettingError> {
        match self.highest_level_key().filter(|(needs, _)| *needs > level) {
            Some((_, key)) => Err(SettingError {
                value: self.values().remove(&key).unwrap_or_default(),
                key,
                accepted: "not all members support this setting: upgrade every member first"
                    .to_owned(),
            }),
            None => Ok(()),
        }
    }

    /// The setting that needs the highest feature level, if it is above the first. A stored
    /// `Create` derives the cluster's first level from this.
    pub fn highest_level_key(&self) -> Option<(Level, String)> {
        let defaults = Self::default();
        let is_set = |key: &&Key| (key.show)(self) != (key.show)(&defaults);
        let own = KEYS.iter().filter(is_set);
        let own = own.map(|key| (key.non_default_level(self), key.name.to_owned()));
        let slots = self.declared_slots();
        let slots = slots.map(|(name, _)| format!("{SLOT_PREFIX}{name}"));
        let lines = self.lines.keys().cloned();
        let scoped = self.scoped_parameters.keys().cloned();
        let named = slots.chain(lines).chain(scoped);
        let named = named.map(|key| (Level::V0_2, key));
        let newer = own.chain(named).filter(|(level, _)| !level.is_first());
        newer.max_by_key(|(level, _)| *level)
    }

    fn summarize_changes(&self, changed: &Self) -> BTreeMap<String, ValueChange> {
        let (mut old, new) = (self.values(), changed.values());
        let mut summary = BTreeMap::new();
        for (key, to) in new {
            let from = old.remove(&key);
            if from.as_ref() != Some(&to) {
                let to = Some(to);
                summary.insert(
                    key,
                    ValueChange {
                        from,
                        to,
                        why: None,
                    },
                );
            }
        }
        let gone = old.into_iter();
        summary.extend(gone.map(|(key, from)| {
            let from = Some(from);
            let gone = ValueChange {
                from,
                ..ValueChange::default()
            };
            (key, gone)
        }));
        summary
    }

    /// Applies the change without validation.
    pub(crate) fn apply_change(&mut self, change: &SettingsChange) {
        let mut parameters = std::mem::take(&mut self.postgres_parameters);
        let mut lines = std::mem::take(&mut self.lines);
        apply_delta(&mut parameters, &change.parameters);
        apply_delta(&mut lines, &change.lines);
        let mut scoped = std::mem::take(&mut self.scoped_parameters);
        apply_delta(&mut scoped, &change.scoped);
        *self = Self {
            version: change.expected_version + 1,
            postgres_parameters: parameters,
            lines,
            scoped_parameters: scoped,
            ..change.settings.clone()
        };
    }
}

type Texts = BTreeMap<String, String>;
type Delta = BTreeMap<String, Option<String>>;

/// The difference that turns `old` into `new`.
fn delta(old: &Texts, new: &Texts) -> Delta {
    let gone = old.keys().filter(|name| !new.contains_key(*name));
    let set = new
        .iter()
        .filter(|(name, value)| old.get(*name) != Some(value));
    gone.map(|name| (name.clone(), None))
        .chain(set.map(|(name, value)| (name.clone(), Some(value.clone()))))
        .collect()
}

fn apply_delta(texts: &mut Texts, delta: &Delta) {
    for (name, value) in delta {
        match value {
            Some(value) => texts.insert(name.clone(), value.clone()),
            None => texts.remove(name),
        };
    }
}

#[cfg(test)]
mod tests;

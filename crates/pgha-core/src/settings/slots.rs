//! Replication slots of the users that the cluster keeps: `slots.NAME=physical`, `synchronous` or
//! `logical:DATABASE:PLUGIN`.

use std::fmt;

use super::{DeclaredSlot, Settings};
use crate::member::is_member_slot;

/// Prefix of the keys that declare slots.
pub const SLOT_PREFIX: &str = "slots.";

/// PostgreSQL truncates longer names (manual, 4.1.1 "Identifiers and Key Words").
const NAME_MAX: usize = 63;
/// More slots than any real PostgreSQL server is configured for.
const SLOTS_MAX: usize = 100;
const ACCEPTED: &str =
    "physical, synchronous, or logical:DATABASE:PLUGIN, for example logical:shop:pgoutput";

impl DeclaredSlot {
    /// Whether the slot is physical rather than logical.
    pub const fn is_physical(&self) -> bool {
        match self {
            Self::Physical | Self::Synchronous => true,
            Self::Logical { .. } => false,
        }
    }

    fn parse(text: &str) -> Option<Self> {
        match text {
            "physical" => return Some(Self::Physical),
            "synchronous" => return Some(Self::Synchronous),
            _ => {}
        }
        let (database, plugin) = text.strip_prefix("logical:")?.rsplit_once(':')?;
        let is_name = !database.is_empty()
            && database.len() <= NAME_MAX
            && !database.chars().any(char::is_control);
        // PostgreSQL loads the plugin as a library: no path, so that only an installed one is
        // loaded.
        let is_library = !plugin.is_empty()
            && plugin.len() <= NAME_MAX
            && plugin
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b == b'_');
        (is_name && is_library).then(|| Self::Logical {
            database: database.to_owned(),
            plugin: plugin.to_owned(),
        })
    }
}

impl fmt::Display for DeclaredSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Physical => f.write_str("physical"),
            Self::Synchronous => f.write_str("synchronous"),
            Self::Logical { database, plugin } => write!(f, "logical:{database}:{plugin}"),
        }
    }
}

impl Settings {
    pub(super) fn declare_slot(&mut self, name: &str, value: &str) -> Result<(), String> {
        let fits = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
        if name.is_empty() || name.len() > NAME_MAX || !name.bytes().all(fits) {
            return Err(format!(
                "a slot name must be 1 to {NAME_MAX} characters: lower-case letters, digits or _"
            ));
        }
        if is_member_slot(name) {
            return Err(
                "this slot name is reserved for members: choose a different name".to_owned(),
            );
        }
        let slot = DeclaredSlot::parse(value).ok_or_else(|| format!("expected {ACCEPTED}"))?;
        let other = self.synchronous_slot().filter(|other| *other != name);
        if let Some(other) = other.filter(|_| slot == DeclaredSlot::Synchronous) {
            return Err(format!(
                "only one slot can be synchronous, and {other} already is: set that slot to physical first"
            ));
        }
        if self.slots.len() >= SLOTS_MAX && !self.slots.contains_key(name) {
            self.slots.retain(|_, slot| slot.is_some());
            if self.slots.len() >= SLOTS_MAX {
                return Err(format!(
                    "the limit of {SLOTS_MAX} slots has been reached: unset one first"
                ));
            }
        }
        self.slots.insert(name.to_owned(), Some(slot));
        Ok(())
    }

    /// Leaves a tombstone, because the replicas still have the slot and would retain WAL for it
    /// forever.
    pub(super) fn undeclare_slot(&mut self, name: &str) {
        if let Some(slot) = self.slots.get_mut(name) {
            *slot = None;
        }
    }

    /// The slot whose reader commits wait for.
    pub fn synchronous_slot(&self) -> Option<&str> {
        let mut slots = self.declared_slots();
        let slot = slots.find(|(_, slot)| **slot == DeclaredSlot::Synchronous);
        slot.map(|(name, _)| name.as_str())
    }

    /// The slots that the users declared.
    pub fn declared_slots(&self) -> impl Iterator<Item = (&String, &DeclaredSlot)> {
        let slots = self.slots.iter();
        slots.filter_map(|(name, slot)| Some((name, slot.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_shown_as_it_was_declared() {
        let mut settings = Settings::default();
        for value in [
            "physical",
            "synchronous",
            "logical:shop:pgoutput",
            "logical:a:b c:wal2json",
        ] {
            settings.set("slots.orders", value).expect(value);
            assert_eq!(settings.values()["slots.orders"], value);
        }
        settings.unset("slots.orders").expect("declared");
        assert!(!settings.values().contains_key("slots.orders"));
        assert_eq!(
            settings.slots["orders"], None,
            "the replicas have to drop it"
        );
        settings.unset("slots.never").expect("nothing to do");
        assert!(!settings.slots.contains_key("never"));
    }

    #[test]
    fn errors_name_the_accepted_values() {
        for (name, value, expected) in [
            ("slots.Orders", "physical", "lower-case"),
            ("slots.", "physical", "lower-case"),
            ("slots.pgha_t4_n2", "physical", "reserved for members"),
            ("slots.orders", "logical", "logical:DATABASE:PLUGIN"),
            (
                "slots.orders",
                "logical:shop:/tmp/evil",
                "logical:DATABASE:PLUGIN",
            ),
            (
                "slots.orders",
                "logical:sh\nop:pgoutput",
                "logical:DATABASE:PLUGIN",
            ),
        ] {
            let refused = Settings::default().set(name, value).expect_err(value);
            assert!(refused.to_string().contains(expected), "{refused}");
        }
        let mut full = Settings::default();
        for number in 0..SLOTS_MAX {
            full.set(&format!("slots.s{number}"), "physical")
                .expect("room");
        }
        assert!(full.set("slots.more", "physical").is_err());
        full.unset("slots.s7").expect("declared");
        full.set("slots.more", "physical").expect("room again");
    }
}

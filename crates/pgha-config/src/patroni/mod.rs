//! Translates the configuration files of Patroni (`patroni.yml`) and its predecessor Governor
//! (`postgres0.yml`).
//!
//! Keys with a counterpart are translated. Relevant keys without one are reported with a hint, and
//! a new member refuses to start if ignoring them would reduce safety or widen access. The rest is
//! irrelevant to pgha. Patroni keeps member addresses in its DCS rather than in the file, so the
//! peers come from flags.

mod bootstrap;
mod cluster;
mod merged;
mod node;
mod own_keys;
mod parameters;
mod rules;
mod standby;
mod tags;
mod translator;

use std::collections::{BTreeMap, BTreeSet};

use pgha_input::yaml::Node;

use crate::backup::ARCHIVE_PARAMETERS;
use crate::ignored::Severity;
use crate::keys::FileValues;
use crate::names::slot_form;
use crate::resolver::GivenItems;
use translator::Translator;

pub(super) use own_keys::refuse_moved_data;

/// The section that every Patroni or Governor file has, and no pgha file.
const MARKER_SECTION: &str = "postgresql";
/// Top-level keys of both Patroni and pgha.
pub(crate) const SHARED: [&str; 4] = ["name", "site", "tags", "watchdog"];

/// Values that take precedence over a Patroni file.
#[derive(Clone, Copy)]
pub(crate) struct Overrides<'a> {
    /// Patroni's environment variables, without their prefix.
    pub(crate) variables: &'a BTreeMap<String, String>,
    /// Initial settings from flags or variables. The file's are merged in, so that one flag cannot
    /// drop the cluster's synchronous mode.
    pub(crate) initial: &'a [String],
}

/// The content of a file, translated to pgha's keys.
#[derive(Debug, Default)]
pub(crate) struct Content {
    pub(crate) values: FileValues,
    /// The keys that the file has under pgha's own names.
    pub(crate) own_keys: BTreeSet<&'static str>,
    /// The values, possibly empty, that Patroni's part of the file gives to the keys in `own_keys`.
    pub(crate) overridden: FileValues,
    /// The keys whose values come from Patroni's variables, which override the file.
    pub(crate) from_variables: BTreeSet<&'static str>,
    /// Whether this is a Patroni or Governor file.
    pub(crate) is_patroni: bool,
    /// Patroni keys that are irrelevant to pgha.
    pub(crate) irrelevant: Vec<String>,
    /// Keys that matter but are not translated.
    pub(crate) unsupported: Vec<UnsupportedKey>,
    /// Where a value has typographic quotes. Earlier releases ran with them.
    pub(crate) typographic_quotes: Option<String>,
}

/// A key that matters but is not translated.
#[derive(Debug)]
pub(crate) struct UnsupportedKey {
    pub(crate) key: String,
    /// How to get the same effect in pgha.
    pub(crate) instead: String,
    pub(crate) severity: Severity,
}

impl Content {
    /// Removes translated values that conflict with the `given` keys of pgha.
    pub(crate) fn yield_to(&mut self, given: &BTreeSet<&str>) {
        for (key, translated) in [
            ("scripts.max_ms", "scripts.callback_max_ms"),
            (
                "postgres.superuser_password_file",
                "postgres.superuser_password",
            ),
        ] {
            if given.contains(key) && !given.contains(translated) {
                self.values.remove(translated);
            }
        }
        let parameters = self.values.get_mut("postgres.parameters");
        if let Some(items) = parameters.filter(|_| given.contains("backup.repository")) {
            let archives =
                |item: &mut String| ARCHIVE_PARAMETERS.contains(&own_keys::name_of(item).as_str());
            let removed = items.extract_if(.., archives).map(|item| UnsupportedKey {
                key: format!("postgresql.parameters.{}", own_keys::name_of(&item)),
                instead: "pgha archives WAL to backup.repository".to_owned(),
                severity: Severity::Minor,
            });
            self.unsupported.extend(removed);
        }
    }
}

/// Whether the file was made for Patroni or Governor.
pub(crate) fn is_patroni(entries: &[(String, Node)]) -> bool {
    entries.iter().any(|(name, node)| match node {
        // In a container, all the rest often comes from the environment.
        Node::Map(keys) if name == "bootstrap" => keys.iter().any(|(key, _)| key == "dcs"),
        _ => name == MARKER_SECTION,
    })
}

/// Translates Patroni's `entries`. The keys of pgha in the same file, `own`, take precedence.
pub(crate) fn translate(
    entries: Vec<(String, Node)>,
    mut own: FileValues,
    overrides: Overrides<'_>,
) -> Content {
    let is_ambiguous =
        |(name, _): &(String, Node)| [MARKER_SECTION, "name", "watchdog"].contains(&name.as_str());
    let is_typo =
        !own.is_empty() && overrides.variables.is_empty() && entries.iter().all(is_ambiguous);
    let initial = &own_keys::merge_pairs(
        overrides.initial,
        &own.remove("initial").unwrap_or_default(),
    );
    let overrides = Overrides {
        initial,
        ..overrides
    };
    let mut content = translate_with(entries.clone(), overrides);
    if is_typo {
        let unsupported = UnsupportedKey {
            key: MARKER_SECTION.to_owned(),
            instead: "pgha's section is named `postgres`; a Patroni file must also have `scope`"
                .to_owned(),
            severity: Severity::Critical,
        };
        content.unsupported.insert(0, unsupported);
    }
    if !overrides.variables.is_empty() {
        // A value that is also in the file is attributed to the file, since its readers can see it
        // there.
        let variables = &BTreeMap::new();
        let of_file = translate_with(
            entries,
            Overrides {
                variables,
                ..overrides
            },
        )
        .values;
        let values = content.values.iter();
        let others = values.filter(|(key, items)| of_file.get(*key) != Some(*items));
        content.from_variables = others.map(|(key, _)| *key).collect();
    }
    for (key, mut items) in own {
        let translated = content.values.remove(key).unwrap_or_default();
        if key == "postgres.parameters" {
            items = own_keys::merge_pairs(&items, &translated);
        }
        content.values.insert(key, items);
        content.from_variables.remove(key);
        content.own_keys.insert(key);
        content.overridden.insert(key, translated);
    }
    content
}

fn translate_with(entries: Vec<(String, Node)>, overrides: Overrides<'_>) -> Content {
    let (file, unreadable) = merged::merged(Node::Map(entries), overrides.variables);
    let mut file = Translator::new(file, overrides.initial.to_vec());
    if let Some(why) = unreadable {
        let why = format!(
            "could not read this file, which contains the cluster's current rules and settings: {why}"
        );
        file.refuse(merged::DYNAMIC_CONFIG_FILE, why);
    }
    node::translate(&mut file);
    rules::translate(&mut file);
    cluster::translate(&mut file);
    standby::translate(&mut file);
    tags::translate(&mut file);
    parameters::translate(&mut file);
    bootstrap::translate(&mut file);
    file.content()
}

/// Replaces permanent slots named after members with `slot_ttl=0`. In Patroni they retain WAL for
/// absent members; pgha's members have their own slots, so these would never be read.
pub(crate) fn translate_member_slots(given: &mut BTreeMap<&'static str, GivenItems>) {
    let peers = given
        .get("peers")
        .into_iter()
        .flat_map(|peers| &peers.items);
    let names = peers.filter_map(|peer| peer.split('=').next());
    let slot = |name: &str| format!("slots.{}=physical", slot_form(&name.trim().into()));
    let slots: Vec<String> = names.map(slot).collect();
    let Some(initial) = given.get_mut("initial") else {
        return;
    };
    let before = initial.items.len();
    initial.items.retain(|item| !slots.contains(item));
    let mut items = initial.items.iter();
    let is_set = items.any(|item| item.starts_with("slot_ttl="));
    if initial.items.len() < before && !is_set {
        initial.items.push("slot_ttl=0".to_owned());
    }
}

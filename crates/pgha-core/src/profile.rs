//! Configuration drift: what must match on all members for a failover, and how members are compared
//! (decision 0049).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::MemberName;

/// The item in which the primary is always right: a replica with other rules admits other clients.
pub const RULES: &str =
    "authentication rules (pgha.hba, pgha.ident, and reject rules in its configuration)";

/// How well a member would replace the primary, best first. It ranks candidates, and never rules
/// one out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    /// No known problems.
    #[default]
    Ready,
    /// A check has no result, or its binaries were replaced while it runs.
    Doubtful,
    /// It lacks something that other members have.
    Differs,
}

impl Readiness {
    /// Returns true for [`Self::Ready`].
    pub fn is_ready(&self) -> bool {
        *self == Self::Ready
    }
}

/// The properties of a member that are compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    /// The version of pgha. Another version may describe the same host differently, and is not
    /// compared.
    pub pgha: String,
    /// The major and minor version of the running PostgreSQL.
    pub postgres: Option<(u32, u32)>,
    /// Settings and files by name. An empty value is one that the member lacks; a name that does
    /// not apply is left out.
    pub items: BTreeMap<String, String>,
    /// The host names in the certificate that clients verify.
    pub certificate_names: BTreeSet<String>,
}

/// Describes each way in which `member` falls short of the others. Having a setting or file wins
/// over lacking it. Between values the majority wins, and the `primary` breaks ties.
pub fn differences(
    member: &MemberName,
    profiles: &BTreeMap<MemberName, Profile>,
    primary: Option<&MemberName>,
) -> Vec<String> {
    let Some(own) = profiles.get(member) else {
        return Vec::new();
    };
    let all: Vec<_> = profiles
        .iter()
        .filter(|(_, it)| it.pgha == own.pgha)
        .collect();
    let items = own.items.iter().filter_map(|(key, value)| {
        let values = all
            .iter()
            .filter_map(|(name, it)| Some((*name, it.items.get(key)?)));
        let values = values.filter(|(_, value)| !value.is_empty());
        let (other, expected) = values.clone().max_by_key(|(name, value)| {
            let votes = values.clone().filter(|(_, it)| it == value).count();
            let is_primary = Some(*name) == primary;
            (
                is_primary && key == RULES,
                votes,
                is_primary,
                Reverse(*name),
            )
        })?;
        (value != expected).then(|| match value.is_empty() {
            true => format!("lacks {key}, which {other} has"),
            false => format!("has {key} = {value}, but {other} has {expected}"),
        })
    });
    let version = own.postgres.and_then(|(major, minor)| {
        let versions = all
            .iter()
            .filter_map(|(name, it)| Some((it.postgres?, name)));
        let ((_, newest), other) = versions.filter(|(it, _)| it.0 == major).max()?;
        (newest > minor)
            .then(|| format!("runs PostgreSQL {major}.{minor}, but {other} runs {major}.{newest}"))
    });
    let others = all.iter().filter(|(name, _)| *name != member);
    let name = missing_host_name(own, others.map(|(_, it)| *it));
    let name = name
        .map(|name| format!("has a certificate without the name {name}, which all others have"));
    items.chain(version).chain(name).collect()
}

/// Finds a name that all other certificates have and this one lacks. At least two are needed,
/// because a name in only one may be that host's own.
fn missing_host_name<'a>(
    own: &Profile,
    others: impl Iterator<Item = &'a Profile>,
) -> Option<&'a String> {
    let others = others
        .map(|it| &it.certificate_names)
        .filter(|it| !it.is_empty());
    let others: Vec<_> = others.collect();
    if others.len() < 2 || own.certificate_names.is_empty() {
        return None;
    }
    let mut shared = others[0]
        .iter()
        .filter(|name| others.iter().all(|it| it.contains(*name)));
    shared.find(|name| !own.certificate_names.contains(*name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings of n1, n2, ... with n2 as the primary.
    fn compare<const N: usize>(profiles: [Profile; N]) -> Vec<String> {
        let names = (1..).map(|id| MemberName(format!("n{id}")));
        let profiles: BTreeMap<_, _> = names.zip(profiles).collect();
        let of = |name| differences(name, &profiles, Some(&"n2".into())).join("; ");
        profiles.keys().map(of).collect()
    }

    fn with(value: &str) -> Profile {
        Profile {
            items: [("key".to_owned(), value.to_owned())].into(),
            ..Profile::default()
        }
    }

    #[test]
    fn lacking_is_wrong_even_for_the_primary_and_the_majority() {
        let lacks = "lacks key, which n3 has";
        assert_eq!(compare(["", "", "a"].map(with)), [lacks, lacks, ""]);
        assert_eq!(compare(["", ""].map(with)), ["", ""]);
    }

    #[test]
    fn the_majority_is_right_and_then_the_primary() {
        assert_eq!(
            compare(["a", "b", "a"].map(with)),
            ["", "has key = b, but n1 has a", ""]
        );
        assert_eq!(
            compare(["a", "b"].map(with)),
            ["has key = a, but n2 has b", ""]
        );
    }

    #[test]
    fn a_witness_and_another_version_of_pgha_do_not_differ() {
        let newer = Profile {
            pgha: "9.0.0".to_owned(),
            ..with("")
        };
        assert_eq!(
            compare([Profile::default(), with("a"), newer]),
            ["", "", ""]
        );
    }

    #[test]
    fn an_older_minor_version_differs() {
        let running = |version| Profile {
            postgres: Some(version),
            ..Profile::default()
        };
        let found = compare([(15, 20), (15, 9), (18, 1)].map(running));
        assert_eq!(found, ["", "runs PostgreSQL 15.9, but n1 runs 15.20", ""]);
    }

    #[test]
    fn a_certificate_needs_the_names_that_all_others_share() {
        let named = |names: &str| Profile {
            certificate_names: names.split(' ').map(str::to_owned).collect(),
            ..Profile::default()
        };
        assert_eq!(compare(["n1 db", "n2"].map(named)), ["", ""]);
        let lacks = "has a certificate without the name db, which all others have";
        assert_eq!(
            compare(["n1 db", "n2 db", "n3"].map(named)),
            ["", "", lacks]
        );
    }
}

//! The state of both servers at the start of a logical migration. The target has its own roles and
//! objects, and the cutover needs this baseline to distinguish them from lost changes.

use std::collections::{BTreeMap, BTreeSet};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::compare::DifferenceKind;
use super::facts::{ATTRIBUTE, Fact, Globals, Mismatch};

/// Stored as JSON on the source.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Baseline {
    /// The roles that already existed on the target. The migration does not change them later.
    target_roles: BTreeSet<String>,
    /// A hash of each fact that was equal.
    equal: BTreeMap<String, Vec<u8>>,
    /// The facts and schema objects that differed.
    pub different: BTreeSet<String>,
}

/// What the cutover of a migration does about a fact that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resolution {
    /// The fact is unrelated to the migrated database.
    Ignore,
    /// It is reported as not compared.
    List,
    /// Only the source has changed it.
    Copy,
    Refuse,
}

fn hash(fact: &Fact) -> Vec<u8> {
    digest(&SHA256, fact.value.as_bytes()).as_ref()[..16].to_vec()
}

fn concerns(fact: &Fact, database: &str) -> bool {
    fact.database.as_ref().is_none_or(|it| it == database)
}

/// Whether the start of a migration fixes this mismatch on the target. The target's existing facts,
/// `before`, stay unchanged.
pub(super) fn is_copied_at_start(
    it: &Mismatch<'_>,
    before: &Globals,
    roles_before: &BTreeSet<&str>,
    database: &str,
) -> bool {
    let had_role = it
        .fact
        .role
        .as_deref()
        .is_some_and(|role| roles_before.contains(role));
    concerns(it.fact, database)
        && match it.change {
            // A new database grants access to every role; the source's may not.
            DifferenceKind::Extra => it.fact.database.is_some() && it.name.ends_with(" TO PUBLIC"),
            _ => !(before.0.contains_key(it.name) || had_role && it.fact.step == ATTRIBUTE),
        }
}

impl Baseline {
    pub(super) fn new(source: &Globals, before: &Globals, after: &Globals) -> Self {
        let different: BTreeSet<_> = source
            .mismatches(after)
            .iter()
            .map(|it| it.name.to_owned())
            .collect();
        let equal = source
            .0
            .iter()
            .filter(|(name, _)| !different.contains(*name));
        Self {
            target_roles: before.roles().into_iter().map(str::to_owned).collect(),
            equal: equal
                .map(|(name, fact)| (name.clone(), hash(fact)))
                .collect(),
            different,
        }
    }

    /// Decides on each fact that differs.
    pub(super) fn resolve<'a>(
        &self,
        source: &'a Globals,
        target: &'a Globals,
        database: &str,
    ) -> Vec<(Mismatch<'a>, Resolution)> {
        let source_roles = source.roles();
        let resolve = |it: &Mismatch<'_>| {
            let (role, earlier) = (it.fact.role.as_deref(), self.equal.get(it.name));
            let is_targets_own =
                earlier.is_none() && role.is_some_and(|role| !source_roles.contains(role));
            // The cutover sets this on the source.
            let stops_writes = it
                .name
                .starts_with("the setting default_transaction_read_only of ROLE ALL IN ");
            let may_change = it.fact.database.is_some()
                || role.is_some_and(|role| !self.target_roles.contains(role));
            if !concerns(it.fact, database) || is_targets_own || stops_writes {
                Resolution::Ignore
            } else if self.different.contains(it.name) {
                Resolution::List
            } else if may_change && target.0.get(it.name).map(hash).as_ref() == earlier {
                Resolution::Copy
            } else if is_password(it.name) {
                Resolution::List
            } else {
                Resolution::Refuse
            }
        };
        let all = source.mismatches(target).into_iter();
        all.map(|it| (resolve(&it), it))
            .map(|(resolution, it)| (it, resolution))
            .collect()
    }
}

/// Hashes of the same password differ by their salt, and hosted servers do not show them.
pub(super) fn is_password(fact: &str) -> bool {
    fact.starts_with("PASSWORD of ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: (u8, &str, &str, &str) = (2, "old", "", "old");
    const APP: (u8, &str, &str, &str) = (2, "app", "", "app");

    #[test]
    fn existing_target_role_gets_no_source_attributes() {
        let source = Globals::of(&[
            OLD,
            APP,
            (3, "SUPERUSER", "", "old"),
            (3, "LOGIN", "", "app"),
        ]);
        let target = Globals::of(&[OLD, (2, "other", "", "other")]);
        let mut all = source.mismatches(&target);
        all.retain(|it| is_copied_at_start(it, &target, &target.roles(), "shop"));
        assert_eq!(
            all.iter().map(|it| it.name).collect::<Vec<_>>(),
            ["app", "LOGIN"]
        );
    }

    #[test]
    fn only_source_changes_to_migrated_roles_are_copied() {
        let shared = [
            OLD,
            APP,
            (4, "revoked", "", "app"),
            (4, "revoked of old", "", "old"),
        ];
        let with = |base: &[_], more: &[_]| Globals::of(&[base, more].concat());
        let refused = (3, "SUPERUSER", "", "app");
        let baseline = Baseline::new(
            &with(&shared, &[refused]),
            &Globals::of(&[OLD]),
            &Globals::of(&shared),
        );
        let source = Globals::of(&[OLD, APP, refused, (2, "new", "", "new")]);
        let target = with(
            &shared,
            &[
                (2, "own", "", "own"),
                (3, "PASSWORD of app", "x", "app"),
                (4, "planted", "", "app"),
            ],
        );
        let all = baseline.resolve(&source, &target, "shop");
        let all: BTreeMap<_, _> = all
            .iter()
            .map(|(it, resolution)| (it.name, *resolution))
            .collect();
        let expected = [
            ("revoked", Resolution::Copy),
            ("new", Resolution::Copy),
            ("revoked of old", Resolution::Refuse),
            ("planted", Resolution::Refuse),
            ("SUPERUSER", Resolution::List),
            ("PASSWORD of app", Resolution::List),
            ("own", Resolution::Ignore),
        ];
        assert_eq!(all, expected.into());
    }
}

//! Facts about global objects, such as roles: which of them differ between two servers, and the
//! order in which to copy them.

use std::collections::{BTreeMap, BTreeSet};

use super::compare::{Difference, DifferenceKind};

/// The steps of `globals.sql` for databases and tablespaces, for roles, and for their attributes.
const FIXED: u8 = 1;
const ROLE: u8 = 2;
pub(super) const ATTRIBUTE: u8 = 3;

/// A row of `globals.sql`. It has no `Debug`, as it may hold a password.
#[derive(Clone, Default)]
pub(super) struct Fact {
    pub(super) step: u8,
    pub(super) value: String,
    pub(super) make: Option<String>,
    pub(super) undo: Option<String>,
    /// The role that it is about.
    pub(super) role: Option<String>,
    /// The database that it is about. Empty for a tablespace.
    pub(super) database: Option<String>,
}

/// The global objects of a server.
#[derive(Clone, Default)]
pub(crate) struct Globals(pub(super) BTreeMap<String, Fact>);

/// A fact that differs.
pub(super) struct Mismatch<'a> {
    pub(super) name: &'a str,
    /// The source's version of the fact, or the copy's if the source has none.
    pub(super) fact: &'a Fact,
    pub(super) change: DifferenceKind,
}

impl Mismatch<'_> {
    /// The statement that fixes it in the copy.
    pub(super) fn statement(&self) -> Option<&str> {
        match self.change {
            DifferenceKind::Extra => self.fact.undo.as_deref(),
            _ => self.fact.make.as_deref(),
        }
    }

    pub(super) fn difference(&self) -> Difference {
        Difference {
            object: self.name.to_owned(),
            change: self.change.clone(),
        }
    }
}

impl Globals {
    /// What differs in `copy`, in the order in which it can be fixed.
    pub(super) fn mismatches<'a>(&'a self, copy: &'a Self) -> Vec<Mismatch<'a>> {
        let wanted = self.0.iter().filter_map(|(name, fact)| {
            let change = match copy.0.get(name) {
                None => DifferenceKind::Missing,
                Some(found) if found.value != fact.value => {
                    DifferenceKind::Altered("value".to_owned())
                }
                Some(_) => return None,
            };
            Some(Mismatch { name, fact, change })
        });
        let extra = copy
            .0
            .iter()
            .filter(|(name, _)| !self.0.contains_key(*name));
        let extra = extra.map(|(name, fact)| Mismatch {
            name,
            fact,
            change: DifferenceKind::Extra,
        });
        let mut all: Vec<_> = wanted.chain(extra).collect();
        all.sort_by_key(|it| match (&it.change, it.fact.step) {
            // A role can be dropped once another one owns its databases.
            (DifferenceKind::Extra, ROLE) => i16::MAX,
            (DifferenceKind::Extra, step) => -i16::from(step),
            (_, step) => i16::from(step),
        });
        all
    }

    /// Finds a database or tablespace that was created, dropped or moved, which cannot be
    /// replicated.
    pub(crate) fn structural_change(&self, copy: &Self) -> Option<Difference> {
        let all = self.mismatches(copy);
        all.iter()
            .find(|it| it.fact.step == FIXED)
            .map(Mismatch::difference)
    }

    pub(super) fn roles(&self) -> BTreeSet<&str> {
        let roles = self.0.values().filter(|fact| fact.step == ROLE);
        roles.filter_map(|fact| fact.role.as_deref()).collect()
    }
}

/// Quoted role names by OID. `pg_upgrade` keeps these.
#[derive(Clone, Debug, Default)]
pub(crate) struct RoleNames(pub(super) BTreeMap<u32, String>);

impl RoleNames {
    /// The old and the new name of each role that has another name in `earlier`.
    pub(crate) fn renamed<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = (&'a String, &'a String)> {
        let pairs = self
            .0
            .iter()
            .filter_map(|(oid, name)| Some((earlier.0.get(oid)?, name)));
        pairs.filter(|(old, new)| old != new)
    }

    /// The renames that `copy` lacks. Roles that were created later may share an OID by chance.
    pub(super) fn renames_for<'a>(&'a self, copy: &'a Self) -> Vec<(&'a String, &'a String)> {
        let lacks = |roles: &Self, name: &String| roles.0.values().all(|it| it != name);
        self.renamed(copy)
            .filter(|(old, new)| lacks(self, old) && lacks(copy, new))
            .collect()
    }
}

#[cfg(test)]
impl Globals {
    /// Builds facts from tuples of step, name, value and role.
    pub(super) fn of(facts: &[(u8, &str, &str, &str)]) -> Self {
        let fact = |&(step, name, value, role): &(u8, &str, &str, &str)| {
            let (value, role) = (value.to_owned(), Some(role.to_owned()));
            (
                name.to_owned(),
                Fact {
                    step,
                    value,
                    role,
                    ..Fact::default()
                },
            )
        };
        Self(facts.iter().map(fact).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_are_revoked_first_and_roles_dropped_last() {
        let source = Globals::of(&[
            (2, "heir", "", ""),
            (5, "owner", "heir", ""),
            (7, "same", "1", ""),
        ]);
        let copy = Globals::of(&[
            (2, "leaver", "", ""),
            (5, "owner", "leaver", ""),
            (4, "member", "", ""),
            (7, "same", "1", ""),
        ]);
        let names: Vec<_> = source.mismatches(&copy).iter().map(|it| it.name).collect();
        assert_eq!(names, ["member", "heir", "owner", "leaver"]);
        assert_eq!(source.structural_change(&copy), None);
        assert!(
            Globals::of(&[(1, "database", "", "")])
                .structural_change(&copy)
                .is_some()
        );
    }

    #[test]
    fn coincidentally_shared_oid_is_not_a_rename() {
        let roles = |names: [&str; 3]| RoleNames((1..).zip(names.map(str::to_owned)).collect());
        let (source, copy) = (roles(["new", "a", "b"]), roles(["old", "b", "a"]));
        assert_eq!(
            source.renames_for(&copy),
            [(&"old".to_owned(), &"new".to_owned())]
        );
    }
}

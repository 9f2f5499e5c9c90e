//! PostgreSQL parameters for one member or one role. They override the cluster-wide ones.

use std::collections::{BTreeMap, BTreeSet};

use super::{Settings, parameter_name};
use crate::MemberName;

/// Prefix of the keys that are parameters of one member: its name and the parameter's follow.
pub const MEMBER_PREFIX: &str = "postgres.member.";
/// Prefix of the keys that are parameters of one role: `primary` or `replica` and the parameter's
/// name follow.
pub const ROLE_PREFIX: &str = "postgres.role.";

/// A generous limit on scoped parameters, all of which are in every snapshot.
const SCOPED_MAX: usize = 1000;

/// Whether the key names a parameter of one member or of one role.
pub(super) fn is_scoped(key: &str) -> bool {
    key.starts_with(MEMBER_PREFIX) || key.starts_with(ROLE_PREFIX)
}

/// The key as stored. Parameter names are case-insensitive, but member names are not.
fn normalize_key(key: &str) -> String {
    key.rsplit_once('.')
        .map_or_else(String::new, |(scope, name)| {
            format!("{scope}.{}", name.to_ascii_lowercase())
        })
}

/// Checks what follows the prefix. Member and parameter names may both contain dots, so only
/// callers that know the members can resolve the member.
fn check(key: &str) -> Result<(), String> {
    if let Some(rest) = key.strip_prefix(ROLE_PREFIX) {
        return match rest.split_once('.') {
            Some(("primary" | "replica", name)) => {
                parameter_name(name).map_err(|error| error.to_string())?;
                Ok(())
            }
            _ => Err(format!(
                "expected {ROLE_PREFIX}primary.NAME or {ROLE_PREFIX}replica.NAME"
            )),
        };
    }
    let rest = key.strip_prefix(MEMBER_PREFIX).unwrap_or_default();
    let dots = rest.rmatch_indices('.').take(2);
    let mut names = dots
        .filter(|(at, _)| *at > 0)
        .map(|(at, _)| &rest[at + 1..]);
    let form = || Err(format!("expected {MEMBER_PREFIX}MEMBER.NAME"));
    let first = names.next().map_or_else(form, |name| {
        parameter_name(name).map_err(|error| error.to_string())
    });
    match first {
        Err(_) if names.any(|name| parameter_name(name).is_ok()) => Ok(()),
        other => other.map(drop),
    }
}

impl Settings {
    /// Sets a scoped parameter. Its value is validated by `pgha-postgres` and by PostgreSQL itself.
    pub(super) fn set_scoped(&mut self, key: &str, value: &str) -> Result<(), String> {
        check(key)?;
        if value.chars().any(char::is_control) {
            return Err(
                "the value must not contain line breaks or other control characters".to_owned(),
            );
        }
        let key = normalize_key(key);
        if !self.scoped_parameters.contains_key(&key) && self.scoped_parameters.len() >= SCOPED_MAX
        {
            return Err(format!(
                "a cluster can have at most {SCOPED_MAX} per-member and per-role parameters"
            ));
        }
        self.scoped_parameters.insert(key, value.to_owned());
        Ok(())
    }

    pub(super) fn unset_scoped(&mut self, key: &str) {
        self.scoped_parameters.remove(&normalize_key(key));
    }

    /// The names of the role parameters that were added or changed since `before`.
    pub fn changed_role_parameters(&self, before: &Self) -> BTreeSet<String> {
        let of_roles = |settings: &Self| -> BTreeSet<(String, String)> {
            let scopes = ["primary", "replica"].map(|role| format!("{ROLE_PREFIX}{role}."));
            let given = scopes.iter().flat_map(|scope| settings.scoped_to(scope));
            given
                .map(|(name, (key, value))| (name, format!("{key}={value}")))
                .collect()
        };
        let new = &of_roles(self) - &of_roles(before);
        new.into_iter().map(|(name, _)| name).collect()
    }

    /// The parameters whose keys begin with `scope`, with their keys.
    pub(crate) fn scoped_to(&self, scope: &str) -> BTreeMap<String, (&String, &String)> {
        let after = self.scoped_parameters.range(scope.to_owned()..);
        let own = after.take_while(|(key, _)| key.starts_with(scope));
        own.filter_map(|(key, value)| {
            let name = parameter_name(&key[scope.len()..]).ok()?;
            Some((name, (key, value)))
        })
        .collect()
    }
}

/// The members whose parameter the key may name. More than one where the name of one begins with
/// another's and a dot.
pub fn matching_members<'a>(
    key: &str,
    members: impl IntoIterator<Item = &'a MemberName>,
) -> Vec<(&'a MemberName, String)> {
    let rest = key.strip_prefix(MEMBER_PREFIX).unwrap_or_default();
    let matching = members.into_iter().filter_map(|member| {
        let name = rest.strip_prefix(member.as_str())?.strip_prefix('.')?;
        Some((member, parameter_name(name).ok()?))
    });
    matching.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_what_names_no_parameter() {
        for (key, word) in [
            (
                "postgres.role.witness.work_mem",
                "postgres.role.primary.NAME",
            ),
            ("postgres.role.primary", "postgres.role.primary.NAME"),
            ("postgres.role.primary.fsync", "managed by pgha"),
            ("postgres.member.n2", "postgres.member.MEMBER.NAME"),
            ("postgres.member.n2.fsync", "managed by pgha"),
            ("postgres.member.n2.work mem", "expected a parameter name"),
        ] {
            let refused = Settings::default().set(key, "1").expect_err(key);
            assert!(refused.accepted.contains(word), "{refused}");
        }
        let key = "postgres.member.n2.work_mem";
        Settings::default().set(key, "1\n2").expect_err("two lines");
    }
}

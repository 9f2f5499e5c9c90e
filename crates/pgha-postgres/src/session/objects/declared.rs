//! The declared state of roles and databases. An omitted value is left unchanged.

use std::collections::BTreeMap;

use pgha_core::Secret;
use serde::Deserialize;

use crate::session::SIDECAR_ROLE;

/// PostgreSQL truncates a longer name, so the file and the catalog would always differ.
const NAME_BYTES_MAX: usize = 63;
/// Databases that must not be dropped, because pgha and `CREATE DATABASE` need them.
const PROTECTED_DATABASES: [&str; 3] = ["postgres", "template0", "template1"];

/// Parameter values by name. `None` resets the parameter.
pub(super) type Parameters = BTreeMap<String, Option<String>>;

/// All declared roles and databases.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Objects {
    pub(super) roles: BTreeMap<String, Role>,
    pub(super) databases: BTreeMap<String, Database>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Role {
    pub(super) absent: bool,
    pub(super) password: Option<Secret>,
    pub(super) login: Option<bool>,
    pub(super) superuser: Option<bool>,
    pub(super) createdb: Option<bool>,
    pub(super) createrole: Option<bool>,
    pub(super) replication: Option<bool>,
    pub(super) bypassrls: Option<bool>,
    pub(super) inherit: Option<bool>,
    pub(super) connection_limit: Option<i32>,
    pub(super) member_of: Option<Vec<String>>,
    pub(super) parameters: Parameters,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Database {
    pub(super) absent: bool,
    pub(super) owner: Option<String>,
    pub(super) encoding: Option<String>,
    pub(super) locale: Option<String>,
    pub(super) connection_limit: Option<i32>,
    pub(super) parameters: Parameters,
    pub(super) schemas: BTreeMap<String, Schema>,
    pub(super) extensions: BTreeMap<String, Extension>,
    pub(super) grants: BTreeMap<String, Level>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Schema {
    pub(super) absent: bool,
    pub(super) owner: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Extension {
    pub(super) absent: bool,
    pub(super) version: Option<String>,
    pub(super) schema: Option<String>,
}

/// What a role may do with the tables of a database. `privileges.sql` has the same numbers.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Level {
    None = 0,
    Read = 1,
    Write = 2,
}

impl Objects {
    /// Reads the JSON of `pgha-ctl apply`. An error names the place in the file.
    pub fn parse(json: &str, replication_role: &str) -> Result<Self, String> {
        let mut json = serde_json::Deserializer::from_str(json);
        let objects: Self = serde_path_to_error::deserialize(&mut json).map_err(|error| {
            let why = error.inner().to_string();
            let why = why.rsplit_once(" at line ").map_or(&*why, |(why, _)| why);
            format!("{}: {why}", error.path())
        })?;
        let is_own = |name: &&String| [SIDECAR_ROLE, replication_role].contains(&name.as_str());
        if let Some(name) = objects.named_roles().find(is_own) {
            return Err(format!(
                "role {name} is reserved for pgha; remove it from the file"
            ));
        }
        let is_protected = |(name, it): &(&String, &Database)| {
            it.absent && PROTECTED_DATABASES.contains(&name.as_str())
        };
        if let Some((name, _)) = objects.databases.iter().find(is_protected) {
            return Err(format!(
                "cannot drop database {name} because pgha requires it; remove `absent`"
            ));
        }
        let inside = objects.databases.values().flat_map(|it| it.schemas.keys());
        let names = objects.named_roles().chain(objects.databases.keys());
        let is_invalid = |name: &&String| {
            !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control)
        };
        if let Some(name) = names.chain(inside).find(is_invalid) {
            return Err(format!(
                "invalid name {name:?}: expected 1 to {NAME_BYTES_MAX} bytes without control characters"
            ));
        }
        Ok(objects)
    }

    fn named_roles(&self) -> impl Iterator<Item = &String> {
        self.roles.keys().chain(self.needed_roles())
    }

    /// The roles that other declared objects depend on.
    pub(super) fn needed_roles(&self) -> impl Iterator<Item = &String> {
        let groups = self.roles.values().filter(|it| !it.absent);
        let groups = groups.flat_map(|it| it.member_of.iter().flatten());
        let databases = self.databases.values().filter(|it| !it.absent);
        groups.chain(databases.flat_map(|it| {
            let owners = it.schemas.values().flat_map(|schema| &schema.owner);
            let granted = it
                .grants
                .iter()
                .filter(|(_, it)| !matches!(it, Level::None));
            owners.chain(&it.owner).chain(granted.map(|(name, _)| name))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_its_location() {
        let long = format!(r#"{{"databases": {{"{}": {{}}}}}}"#, "x".repeat(64));
        for (json, expected) in [
            (
                r#"{"roles": {"app": {"logn": true}}}"#,
                "roles.app.logn: unknown field",
            ),
            (
                r#"{"databases": {"a": {"grants": {"b": "all"}}}}"#,
                "databases.a.grants.b: unknown variant `all`",
            ),
            (
                r#"{"roles": {"app": {"member_of": ["pgha_sidecar"]}}}"#,
                "reserved for pgha",
            ),
            (
                r#"{"roles": {"copier": {"absent": true}}}"#,
                "reserved for pgha",
            ),
            (
                r#"{"databases": {"postgres": {"absent": true}}}"#,
                "pgha requires",
            ),
            (&long, "1 to 63 bytes"),
        ] {
            let refusal = Objects::parse(json, "copier").unwrap_err();
            assert!(refusal.contains(expected), "{refusal}");
        }
    }
}

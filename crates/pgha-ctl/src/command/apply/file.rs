//! The file of `pgha-ctl apply`. The primary judges what it says of roles and databases.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Map, Value, json};

use crate::command::settings::file::{as_shown, refusal, text_of, yaml};
use crate::error::Result;

/// No value stands for the default.
pub(super) type Pairs = BTreeMap<String, Option<String>>;

/// What a file asks for, with the passwords that it refers to.
#[derive(Default, PartialEq)]
pub(super) struct Wanted {
    pub(super) settings: Pairs,
    pub(super) tags: BTreeMap<String, Pairs>,
    /// As `Objects.Apply` takes them.
    pub(super) objects: Option<String>,
}

pub(super) fn read(path: &Path) -> Result<Wanted> {
    let directory = path.parent().unwrap_or(path);
    parse(&text_of(path)?, directory).map_err(|why| refusal(path, &why))
}

fn parse(text: &str, directory: &Path) -> Result<Wanted, String> {
    let (mut wanted, mut objects) = (Wanted::default(), Map::new());
    for (key, value) in entries("the file", yaml(text)?)? {
        match key.as_str() {
            "settings" => wanted.settings = pairs(&key, value)?.into_iter().map(shown).collect(),
            "members" => {
                for (name, tags) in entries(&key, value)? {
                    let tags = pairs(&format!("{key}.{name}"), tags)?;
                    wanted.tags.insert(name, tags);
                }
            }
            "roles" | "databases" => {
                objects.insert(key.clone(), named(&key, value, directory)?);
            }
            _ => {
                return Err(format!(
                    "there is no key `{key}`: expected settings, members, roles or databases"
                ));
            }
        }
    }
    wanted.objects = (!objects.is_empty()).then(|| Value::Object(objects).to_string());
    match wanted == Wanted::default() {
        true => Err("it has no settings, members, roles or databases".to_owned()),
        false => Ok(wanted),
    }
}

fn shown((key, value): (String, Option<String>)) -> (String, Option<String>) {
    let (key, shown) = as_shown(key, value.clone().unwrap_or_default());
    (key, value.map(|_| shown))
}

fn entries(place: &str, value: Value) -> Result<Map<String, Value>, String> {
    match value {
        Value::Object(entries) => Ok(entries),
        Value::Null => Ok(Map::new()),
        _ => Err(format!("{place}: expected lines such as `name: value`")),
    }
}

/// Nested keys get dots between them.
fn pairs(place: &str, value: Value) -> Result<Pairs, String> {
    let mut all = Pairs::new();
    for (key, value) in entries(place, value)? {
        let place = format!("{place}.{key}");
        let found = match value {
            Value::Object(_) => {
                let nested = pairs(&place, value)?.into_iter();
                nested
                    .map(|(name, value)| (format!("{key}.{name}"), value))
                    .collect()
            }
            Value::Array(_) => return Err(format!("{place}: expected one value, such as `a, b`")),
            Value::Null => vec![(key, None)],
            Value::String(text) => vec![(key, Some(text))],
            _ => vec![(key, Some(value.to_string()))],
        };
        for (key, value) in found {
            if all.insert(key.clone(), value).is_some() {
                return Err(format!("{key} stands there twice"));
            }
        }
    }
    Ok(all)
}

/// Roles, databases, schemas or extensions: by name with their keys, or a list of names.
fn named(place: &str, value: Value, directory: &Path) -> Result<Value, String> {
    let all = match value {
        Value::Array(names) => {
            let entry = |name: Value| Some((name.as_str()?.to_owned(), Value::Null));
            let all: Option<Map<_, _>> = names.into_iter().map(entry).collect();
            all.ok_or_else(|| {
                format!(
                    "{place}: a list has only names; write `name: {{key: value}}` without the dash"
                )
            })?
        }
        value => entries(place, value)?,
    };
    let mut objects = Map::new();
    for (name, keys) in all {
        let mut keys = entries(&format!("{place}.{name}"), keys)?;
        for (key, value) in &mut keys {
            let place = format!("{place}.{name}.{key}");
            *value = match (key.as_str(), value.take()) {
                ("schemas" | "extensions", value) => named(&place, value, directory)?,
                ("parameters", value) => json!(pairs(&place, value)?),
                ("password", value) => {
                    let password = password(&value, directory);
                    password.map_err(|why| format!("{place}: {why}"))?.into()
                }
                ("version", Value::Number(_)) => {
                    return Err(format!(
                        "{place}: put it in quotes, as YAML reads 1.10 as 1.1"
                    ));
                }
                (_, value) => value,
            };
        }
        objects.insert(name, keys.into());
    }
    Ok(objects.into())
}

fn password(reference: &Value, directory: &Path) -> Result<String, String> {
    let text = match (reference["file"].as_str(), reference["env"].as_str()) {
        (Some(file), None) => text_of(&directory.join(file)).map_err(|error| {
            let why = error.to_string();
            why.trim_end_matches("; nothing was changed").to_owned()
        })?,
        (None, Some(name)) => {
            std::env::var(name).map_err(|_| format!("the variable {name} is not set"))?
        }
        _ => {
            return Err(
                "expected `{file: PATH}` or `{env: NAME}`, so that the file holds no password"
                    .to_owned(),
            );
        }
    };
    match text.trim_end_matches('\n') {
        "" => Err("it is empty".to_owned()),
        text if text.starts_with("SCRAM-SHA-256$") => {
            Err("it is a verifier: give the password itself".to_owned())
        }
        text => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_forms_become_what_the_primary_takes() {
        let disk = tempfile::tempdir().unwrap();
        std::fs::write(disk.path().join("app"), "s e \r\n").unwrap();
        let text = "settings: {sync: {mode: sync}, max_slot_wal: 1GB, lease_ms: null}\n\
                    roles: {app: {password: {file: app}, parameters: {work_mem: 64}}, staff: }\n\
                    databases: {shop: {extensions: [pg_trgm]}}";
        let wanted = parse(text, disk.path()).unwrap();
        let settings = json!({"lease_ms": null, "max_slot_wal": "1GiB", "sync.mode": "sync"});
        assert_eq!(json!(wanted.settings), settings);
        let objects = json!({
            "roles": {"app": {"password": "s e ", "parameters": {"work_mem": "64"}}, "staff": {}},
            "databases": {"shop": {"extensions": {"pg_trgm": {}}}},
        });
        assert_eq!(
            serde_json::from_str::<Value>(&wanted.objects.unwrap()).unwrap(),
            objects
        );
    }

    #[test]
    fn a_refusal_names_its_place_and_no_password() {
        for (text, expected) in [
            ("# nothing", "it has no settings"),
            (
                "databases: {a: {extensions: {b: {version: 1.10}}}}",
                "in quotes",
            ),
            ("role: {}", "there is no key `role`"),
            (
                "roles: {app: {password: hunter2}}",
                "roles.app.password: expected `{file",
            ),
            (
                "roles: {app: {password: {file: gone}}}",
                "gone: No such file",
            ),
            ("roles: [{name: app}]", "a list has only names"),
            ("settings: {sync.mode: sync, sync: {mode: async}}", "twice"),
        ] {
            let refusal = parse(text, Path::new("")).err().unwrap();
            assert!(
                refusal.contains(expected) && !refusal.contains("hunter2"),
                "{refusal}"
            );
        }
    }
}

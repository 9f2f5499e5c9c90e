//! The configuration file: YAML, flattened to the keys of the table.

use std::path::Path;

use super::error::ConfigError;
use super::keys::{FileValues, KEYS, Key, Kind, closest, find};
use super::node::{self, Node};
use super::paths::read_text;
use super::patroni::{self, Before, Content};

/// Reads the file. `before` counts if it was made for Patroni.
pub(super) fn read(path: &Path, before: Before<'_>) -> Result<Content, ConfigError> {
    let text = read_text(path).map_err(|error| ConfigError::Unreadable {
        key: "config",
        path: path.to_owned(),
        error,
    })?;
    parse(path, &text, before)
}

/// Reads the text of a file that was found at `path`.
fn parse(path: &Path, text: &str, before: Before<'_>) -> Result<Content, ConfigError> {
    let syntax = |what: String| {
        let what = what.split_whitespace().collect::<Vec<_>>().join(" ") + &odd_space(text);
        ConfigError::File {
            path: path.to_owned(),
            what: format!("{what}; expected YAML such as `cluster: main`"),
        }
    };
    let root = node::parse(text).map_err(|error| syntax(explain(error.without_snippet())))?;
    let mut values = FileValues::new();
    match root {
        Node::Null => {}
        Node::Map(entries) if patroni::is_theirs(&entries) => {
            return Ok(patroni::translate(entries, before));
        }
        Node::Map(entries) => collect(path, "", entries, &mut values)?,
        Node::Text(_) | Node::Plain { .. } | Node::List(_) => {
            return Err(syntax("the top level is not a mapping of keys".to_owned()));
        }
    }
    Ok(Content {
        values,
        ..Content::default()
    })
}

/// Names a space that came with a copy from a page: it looks like any other, and YAML takes it for a letter.
fn odd_space(text: &str) -> String {
    let is_odd = |c: char| c.is_whitespace() && !c.is_ascii();
    let odd = text
        .lines()
        .zip(1..)
        .find(|(line, _)| line.contains(is_odd));
    odd.map_or_else(String::new, |(_, number)| {
        format!("; line {number} has a space that is none for YAML: type it again")
    })
}

/// The library's message, except where only a programmer could follow it.
fn explain(error: &serde_saphyr::Error) -> String {
    let serde_saphyr::Error::DuplicateMappingKey {
        key: Some(key),
        location,
    } = error
    else {
        return error.to_string();
    };
    let line = location.line();
    format!("key `{key}` stands there twice, the second time in line {line}; keep one")
}

fn collect(
    path: &Path,
    section: &str,
    entries: Vec<(String, Node)>,
    values: &mut FileValues,
) -> Result<(), ConfigError> {
    for (name, node) in entries {
        let name = below(section, name);
        if let Some((key, rest)) = within_pairs(&name) {
            let more = pairs(key, "", vec![(rest.to_owned(), node)])?;
            values.entry(key.name).or_default().extend(more);
            continue;
        }
        let is_section = KEYS.iter().any(|key| within(key, &name));
        match (find(&name), node) {
            // A key without a value reads as null: as good as absent.
            (Some(_), Node::Null) => {}
            (Some(key), node) if key.kind == Kind::Pairs => {
                // One setting that is given twice is refused where all of them are read.
                let items = items(key, node)?;
                values.entry(key.name).or_default().extend(items);
            }
            (Some(key), node) => {
                let items = items(key, node)?;
                if values.insert(key.name, items).is_some() {
                    let what = "it stands twice in the file, nested and with dots; keep one";
                    return Err(ConfigError::refused(key.name, what));
                }
            }
            (None, Node::Null) if is_section => {}
            (None, Node::Map(nested)) if is_section => collect(path, &name, nested, values)?,
            (None, _) => return Err(unknown(path, section, name)),
        }
    }
    Ok(())
}

fn below(section: &str, name: String) -> String {
    match section {
        "" => name,
        section => format!("{section}.{name}"),
    }
}

/// `postgres.parameters.work_mem` is one item of `postgres.parameters`.
fn within_pairs(name: &str) -> Option<(&'static Key, &str)> {
    let mut pairs = KEYS.iter().filter(|key| key.kind == Kind::Pairs);
    pairs.find_map(|key| Some((key, name.strip_prefix(key.name)?.strip_prefix('.')?)))
}

fn within(key: &Key, section: &str) -> bool {
    key.name
        .strip_prefix(section)
        .is_some_and(|rest| rest.starts_with('.'))
}

fn unknown(path: &Path, section: &str, name: String) -> ConfigError {
    let siblings = KEYS.iter();
    let siblings = siblings.filter(|key| section.is_empty() || within(key, section));
    let siblings: Vec<&str> = siblings.map(|key| key.name).collect();
    // The user may have written the name of the flag or of the variable.
    let as_flag = name.replace('_', "-");
    let meant = KEYS.iter().find(|key| key.flag() == Some(&as_flag));
    let hint = meant.map(|key| key.name);
    let hint = hint.or_else(|| closest(&name, KEYS.iter().map(|key| key.name)));
    let hint = hint.map_or_else(String::new, |hint| format!(", did you mean `{hint}`?"));
    let accepted = siblings.join(", ");
    ConfigError::File {
        path: path.to_owned(),
        what: format!("unknown key `{name}`{hint}; accepted are: {accepted}"),
    }
}

fn items(key: &'static Key, node: Node) -> Result<Vec<String>, ConfigError> {
    let refused = |what: String| Err(ConfigError::refused(key.name, what));
    match (key.kind, node) {
        (Kind::Pairs, Node::Map(entries)) => pairs(key, "", entries),
        (Kind::Peers, Node::Map(entries)) => entries
            .into_iter()
            .map(|(name, node)| Ok(format!("{name}={}", text(key, node)?)))
            .collect(),
        (Kind::Pairs | Kind::Peers | Kind::Hosts | Kind::Lines, Node::List(nodes)) => {
            nodes.into_iter().map(|node| text(key, node)).collect()
        }
        (Kind::Pairs, Node::Text(_) | Node::Plain { .. }) => refused(
            "expected a mapping such as `lease_ms: 1500`, or a list of `key=value`".to_owned(),
        ),
        (_, Node::Plain { read, .. }) if key.is_number() => Ok(key.split(&read)),
        (_, Node::Text(text) | Node::Plain { typed: text, .. }) => Ok(key.split(&text)),
        (_, Node::Map(_)) => refused(format!("found a mapping, expected {}", key.value)),
        (_, Node::List(_)) => refused(format!("found a list, expected {}", key.value)),
        (_, Node::Null) => Ok(Vec::new()),
    }
}

/// Settings nested as `sync: {mode: async}` mean the same as `sync.mode: async`.
fn pairs(
    key: &'static Key,
    section: &str,
    entries: Vec<(String, Node)>,
) -> Result<Vec<String>, ConfigError> {
    let mut items = Vec::new();
    for (name, node) in entries {
        let name = below(section, name);
        match node {
            Node::Map(nested) => items.extend(pairs(key, &name, nested)?),
            Node::Text(_) | Node::Plain { .. } => {
                let value = node.setting(&name).unwrap_or_default();
                items.push(format!("{name}={value}"));
            }
            Node::Null | Node::List(_) => {
                let what = format!("`{name}` needs one value, for example `{name}: 1`");
                return Err(ConfigError::refused(key.name, what));
            }
        }
    }
    Ok(items)
}

fn text(key: &'static Key, node: Node) -> Result<String, ConfigError> {
    node.typed().ok_or_else(|| {
        let what = format!("an item is not plain text; expected {}", key.value);
        ConfigError::refused(key.name, what)
    })
}

//! Parses the given keys, and records each effective value and its source.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use pgha_core::duration::parse_setting;
use serde_json::{Value, json};

use crate::Config;
use crate::error::{ConfigError, Source};
use crate::keys::{KEYS, find};

pub(super) use pgha_input::parse_bool;

/// A key with its effective value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effective {
    pub key: &'static str,
    /// The value as it would be written; secrets are redacted.
    pub value: String,
    pub source: Source,
}

/// The items that a key was given, and their source.
#[derive(Clone, Debug)]
pub(crate) struct GivenItems {
    pub(crate) items: Vec<String>,
    pub(crate) source: Source,
}

pub(crate) struct Resolver {
    given: BTreeMap<&'static str, GivenItems>,
    effective: Vec<Effective>,
}

impl Resolver {
    pub(crate) fn new(given: BTreeMap<&'static str, GivenItems>) -> Self {
        Self {
            given,
            effective: Vec::new(),
        }
    }

    /// Takes all recorded values, in the order of the key table.
    pub(crate) fn take_effective(&mut self) -> Vec<Effective> {
        let mut effective = std::mem::take(&mut self.effective);
        effective.sort_by_key(|entry| KEYS.iter().position(|known| known.name == entry.key));
        effective
    }

    /// Continues as if the key had not been given.
    pub(crate) fn remove(&mut self, key: &str) {
        self.given.remove(key);
        self.effective.retain(|entry| entry.key != key);
    }

    pub(crate) fn is_given(&self, key: &str) -> bool {
        self.given.contains_key(key)
    }

    pub(crate) fn source(&self, key: &str) -> Source {
        self.given
            .get(key)
            .map_or(Source::Default, |given| given.source)
    }

    /// Records a key's effective value.
    pub(crate) fn record(&mut self, key: &'static str, value: impl Display) {
        let source = self.source(key);
        self.effective.push(Effective {
            key,
            value: value.to_string(),
            source,
        });
    }

    /// The one text that was given, if any.
    pub(crate) fn text(&self, key: &'static str) -> Option<&str> {
        self.items(key).first().map(String::as_str)
    }

    /// All items that were given.
    pub(crate) fn items(&self, key: &str) -> &[String] {
        self.given.get(key).map_or(&[], |given| &given.items)
    }

    /// An error that rejects the key's whole value.
    pub(crate) fn refusal(&self, key: &'static str, accepted: impl Into<String>) -> ConfigError {
        self.refusal_of(key, self.items(key).join(","), accepted)
    }

    /// An error that rejects one item.
    pub(crate) fn refusal_of(
        &self,
        key: &'static str,
        item: impl Into<String>,
        accepted: impl Into<String>,
    ) -> ConfigError {
        ConfigError::Value {
            key,
            value: item.into(),
            origin: self.source(key),
            accepted: accepted.into(),
        }
    }

    /// Parses the value if the key was given. The caller records the effective value.
    pub(crate) fn given<T>(
        &self,
        key: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        let parsed = self.text(key).map(parse).transpose();
        parsed.map_err(|accepted| self.refusal(key, accepted))
    }

    /// Parses and records an optional value.
    pub(crate) fn optional<T: Display>(
        &mut self,
        key: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        let value = self.given(key, parse)?;
        let shown = value.as_ref().map(ToString::to_string);
        self.record(key, shown.unwrap_or_default());
        Ok(value)
    }

    /// Parses and records the value, or the table's default.
    pub(crate) fn required<T: Display>(
        &mut self,
        key: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        let text = self.text(key).or_else(|| find(key).map(|key| key.default));
        let parsed = parse(text.unwrap_or_default());
        let value = parsed.map_err(|accepted| self.refusal(key, accepted))?;
        self.record(key, &value);
        Ok(value)
    }

    /// Parses and records an optional path, made absolute.
    pub(crate) fn optional_path(
        &mut self,
        key: &'static str,
    ) -> Result<Option<PathBuf>, ConfigError> {
        let path = self.given(key, parse_path)?;
        let shown = path.as_ref().map(|path| path.display().to_string());
        self.record(key, shown.unwrap_or_default());
        Ok(path)
    }

    /// Parses and records a path, made absolute.
    pub(crate) fn path(
        &mut self,
        key: &'static str,
        default: &Path,
    ) -> Result<PathBuf, ConfigError> {
        let path = self.given(key, parse_path)?;
        let path = path.unwrap_or_else(|| default.to_owned());
        self.record(key, path.display());
        Ok(path)
    }

    /// Parses and records a number within `range`.
    pub(crate) fn number<N: Display + FromStr + PartialOrd>(
        &mut self,
        key: &'static str,
        range: RangeInclusive<N>,
    ) -> Result<N, ConfigError> {
        self.required(key, |text| {
            let number = text.parse().ok().filter(|number| range.contains(number));
            let (least, most) = (range.start(), range.end());
            number.ok_or_else(|| format!("expected a number from {least} to {most}"))
        })
    }

    /// Parses and records a duration, in milliseconds unless it has a unit.
    pub(crate) fn millis(
        &mut self,
        key: &'static str,
        range: RangeInclusive<u64>,
    ) -> Result<Duration, ConfigError> {
        let millis = self.required(key, |text| {
            let millis = parse_setting(text).and_then(|it| u64::try_from(it.as_millis()).ok());
            let (least, most) = (range.start(), range.end());
            let expected = || format!("expected a number from {least} to {most}");
            millis.filter(|it| range.contains(it)).ok_or_else(expected)
        });
        millis.map(Duration::from_millis)
    }
}

/// A path, made absolute: the daemon may change its directory.
pub(crate) fn parse_path(text: &str) -> Result<PathBuf, String> {
    let accepted = "expected a path without line breaks";
    if text.chars().any(char::is_control) {
        return Err(accepted.to_owned());
    }
    // Expand `~` here: no shell does so in a file or in `--data-dir=~/pgha`.
    let at_home = text
        .strip_prefix('~')
        .filter(|rest| rest.is_empty() || rest.starts_with('/'));
    if let Some(rest) = at_home {
        let home = std::env::home_dir().filter(|home| home.is_absolute());
        let home =
            home.ok_or("could not determine the home directory for `~`; specify an absolute path")?;
        return Ok(home.join(rest.trim_start_matches('/')));
    }
    let path = std::path::absolute(text).map_err(|error| format!("{error}; {accepted}"))?;
    match unexpanded_shell_syntax(text) {
        // Accept the odd path if it already exists.
        Some(_) if path.exists() => Ok(path),
        Some(why) => Err(why.to_owned()),
        None => Ok(path),
    }
}

/// Detects quotes, spaces or variables that a shell would have processed, but that would become
/// part of the name here.
fn unexpanded_shell_syntax(text: &str) -> Option<&'static str> {
    let is_variable = |part: &str| {
        let name = part
            .strip_prefix('$')
            .map(|name| name.trim_start_matches('{'));
        name.is_some_and(|name| name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_'))
    };
    if text.starts_with(['"', '\'']) {
        return Some("the quotes would become part of the path: remove them");
    }
    if text.trim() != text {
        return Some("path has leading or trailing white space: remove it");
    }
    text.split('/')
        .any(is_variable)
        .then_some("variables are not expanded here: specify the literal path")
}

/// The output format of a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum ReportFormat {
    /// Human-readable text.
    #[default]
    Table,
    /// One JSON object.
    Json,
}

/// What `pgha check-config` prints; secrets are redacted.
pub fn report(config: &Config, format: ReportFormat) -> String {
    match format {
        ReportFormat::Table => table(config),
        ReportFormat::Json => format!("{:#}\n", object(config)),
    }
}

fn table(config: &Config) -> String {
    let effective = config.effective.get();
    let widths = effective.iter().map(|entry| entry.key.len());
    let key_width = widths.max().unwrap_or(0);
    let mut text = String::new();
    for entry in &effective {
        let (source, key) = (entry.source, entry.key);
        let value = match entry.value.as_str() {
            "" => "-",
            value => value,
        };
        // A Patroni file yields dozens of these.
        let next_line = format!("\n{:1$}", "", key_width + 10);
        let value = match key {
            "initial" => value.replace(';', &next_line),
            "postgres.server_hba" => value.replace(" | ", &next_line),
            _ => value.to_owned(),
        };
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{source:<8} {key:<key_width$} {value}");
    }
    for warning in config.warnings.get() {
        let _ = writeln!(text, "warning: {warning}");
    }
    text
}

fn object(config: &Config) -> Value {
    let entry = |entry: &Effective| {
        let shown = json!({"value": entry.value, "source": entry.source.as_str()});
        (entry.key.to_owned(), shown)
    };
    let keys: serde_json::Map<String, Value> = config.effective.get().iter().map(entry).collect();
    let warnings: Vec<String> = config
        .warnings
        .get()
        .iter()
        .map(ToString::to_string)
        .collect();
    json!({"keys": keys, "warnings": warnings})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_unexpanded_shell_syntax() {
        for text in [
            "$HOME/n1",
            "/srv/${NAME}",
            "\"/srv/n1\"",
            "'/srv'",
            "/srv ",
            " n1",
        ] {
            assert!(unexpanded_shell_syntax(text).is_some(), "{text}");
        }
        for text in ["/srv/a b", "/srv/a$b", "/srv/$", "~/n1", "/srv/it's"] {
            assert!(unexpanded_shell_syntax(text).is_none(), "{text}");
        }
    }
}

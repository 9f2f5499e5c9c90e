//! The command line, made from the table of keys.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

use crate::keys::{KEYS, Key, Kind};

const CONFIG: &str = "config";
const HEADING: &str = "Member configuration (--help lists all flags)";
/// The keys whose flags `-h` shows.
const COMMON_KEYS: [&str; 11] = [
    "backup.repository",
    "cluster",
    "data_dir",
    "initial",
    "join",
    "name",
    "peers",
    "postgres.data_dir",
    "secret_file",
    "site",
    "witness",
];

/// The configuration flags; flattened into the subcommands that need a configuration.
#[derive(Clone, Debug, Default)]
pub struct ConfigArgs {
    /// The configuration file.
    pub file: Option<PathBuf>,
    /// Items of each key that was given, by the key's name.
    pub(crate) given: BTreeMap<&'static str, Vec<String>>,
}

impl ConfigArgs {
    /// Returns these arguments with a default for `advertise`, which a check of the local host does
    /// not need.
    pub fn for_local_check(&self) -> Self {
        let mut args = self.clone();
        let here = || vec!["127.0.0.1:7400".to_owned()];
        args.given.entry("advertise").or_insert_with(here);
        args
    }
}

impl FromArgMatches for ConfigArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut args = Self::default();
        args.update_from_arg_matches(matches)?;
        Ok(args)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        if let Some(file) = matches.get_one::<PathBuf>(CONFIG) {
            self.file = Some(file.clone());
        }
        for key in KEYS.iter().filter(|key| key.flag().is_some()) {
            if let Some(texts) = matches.get_many::<String>(key.name) {
                self.given
                    .insert(key.name, texts.flat_map(|text| items(key, text)).collect());
            }
        }
        Ok(())
    }
}

/// A repeated flag needs no separator, so its value may hold any character.
fn items(key: &Key, text: &str) -> Vec<String> {
    match key.kind {
        Kind::Pairs => vec![text.to_owned()],
        Kind::Text | Kind::Switch | Kind::Peers | Kind::Hosts | Kind::Lines | Kind::Secret => {
            key.split(text)
        }
    }
}

impl Args for ConfigArgs {
    fn augment_args(command: Command) -> Command {
        let config = Arg::new(CONFIG)
            .long(CONFIG)
            .value_name("FILE")
            .help_heading(HEADING)
            .value_parser(clap::value_parser!(PathBuf))
            .help("Configuration file (YAML); each flag below has a corresponding key [env: PGHA_CONFIG]");
        command.arg(config).args(KEYS.iter().filter_map(argument)).after_help(
            "Every flag can also be set as an environment variable or in the configuration file. \
             Flags override variables, and variables override the file. Set the superuser \
             password with PGHA_PG_SUPERUSER_PASSWORD.",
        )
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn argument(key: &'static Key) -> Option<Arg> {
    let (flag, variable) = (key.flag()?, key.variable());
    let help = format!("{} [env: {variable}] [default: {}]", key.help, key.default);
    // Leaking is fine: the command is built once, and needs its names until the process exits.
    let regular = key.regular_flag().map(|flag| &*flag.leak());
    let argument = Arg::new(key.name)
        .long(flag)
        .aliases(regular)
        .value_name(key.value)
        .allow_hyphen_values(key.value == "ARGS")
        .help_heading(HEADING)
        .hide_short_help(!COMMON_KEYS.contains(&key.name))
        .help(key.help.split([';', ':']).next().unwrap_or_default())
        .long_help(help);
    Some(match key.kind {
        Kind::Switch => argument
            .num_args(0..=1)
            .default_missing_value("true")
            .action(ArgAction::Set),
        Kind::Pairs | Kind::Lines => argument.action(ArgAction::Append),
        Kind::Text | Kind::Peers | Kind::Hosts | Kind::Secret => argument.action(ArgAction::Set),
    })
}

impl ConfigArgs {
    /// The values of this key's flag.
    pub fn get(&self, key: &str) -> Option<&[String]> {
        self.given.get(key).map(Vec::as_slice)
    }

    /// Sets a key as its flag would.
    pub fn set(&mut self, key: &'static str, items: Vec<String>) {
        debug_assert!(crate::keys::find(key).is_some(), "{key}");
        self.given.insert(key, items);
    }

    /// Leaves a key to its default.
    pub fn unset(&mut self, key: &str) {
        self.given.remove(key);
    }

    /// Renders the flags of the keys that `is_wanted`, quoted for a shell and each after a space.
    pub fn as_flags(&self, is_wanted: impl Fn(&str, &[String]) -> bool) -> String {
        let mut text = String::new();
        for key in KEYS {
            let items = self
                .get(key.name)
                .filter(|items| is_wanted(key.name, items));
            let Some((flag, items)) = key.flag().zip(items) else {
                continue;
            };
            let values = match key.kind {
                Kind::Peers | Kind::Hosts => vec![items.join(",")],
                _ => items.to_vec(),
            };
            for value in values {
                let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.,:/=".contains(c);
                let value = match value.chars().all(is_plain) {
                    true => value,
                    false => format!("'{}'", value.replace('\'', r"'\''")),
                };
                // Writing to a string cannot fail.
                let _ = write!(text, " --{flag} {value}");
            }
        }
        text
    }

    /// Renders these flags as an equivalent configuration file.
    pub fn as_file(&self) -> String {
        let mut text = String::new();
        for key in KEYS {
            let Some(items) = self.given.get(key.name) else {
                continue;
            };
            // Writing to a string cannot fail.
            let _ = match key.kind {
                Kind::Text | Kind::Switch | Kind::Secret => {
                    writeln!(text, "{}: {}", key.name, quoted(&items.concat()))
                }
                Kind::Peers | Kind::Hosts | Kind::Pairs | Kind::Lines => {
                    let items = items.iter().map(|item| format!("\n  - {}", quoted(item)));
                    writeln!(text, "{}:{}", key.name, items.collect::<String>())
                }
            };
        }
        text
    }
}

/// Quotes as a JSON string, which is always valid YAML.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn flags_round_trip_through_file() {
        let mut flags = ConfigArgs::default();
        for (key, items) in [
            ("name", vec!["1.50"]),
            ("peers", vec!["1.50=[fd00::1]:7400", "b=b:7400"]),
            ("witness", vec!["true"]),
            (
                "postgres.parameters",
                vec!["search_path=\"$user\", public # x"],
            ),
        ] {
            flags.set(key, items.into_iter().map(str::to_owned).collect());
        }
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), flags.as_file()).expect("written");
        let nothing = super::super::patroni::Overrides {
            variables: &BTreeMap::new(),
            initial: &[],
        };
        let read = super::super::file::read(file.path(), nothing).expect("valid");
        assert_eq!(read.values, flags.given);
    }
}

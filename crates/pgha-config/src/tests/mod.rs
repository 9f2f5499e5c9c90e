//! What is accepted, what is rejected, and which source takes precedence.

mod access;
mod addresses;
mod file;
mod patroni;
mod properties;
mod reference;
mod refusals;
mod rollout;
mod secrets;

use std::ffi::OsString;
use std::io::Write;

use clap::{Args, Command, FromArgMatches};

use crate::*;

const PEERS: &str = "--peers n2=10.0.0.2:7400,n1=10.0.0.1:7400,n3=10.0.0.3:7400";

/// Parses flags from a shell-style command line.
fn args(line: &str) -> ConfigArgs {
    args_of(shlex::split(line).expect("closed quotes"))
}

fn args_of(words: Vec<String>) -> ConfigArgs {
    let command = ConfigArgs::augment_args(Command::new("pgha").no_binary_name(true));
    let matches = command.try_get_matches_from(words).expect("known flags");
    ConfigArgs::from_arg_matches(&matches).expect("flags")
}

fn env_with(variables: &[(&str, &str)]) -> ProcessEnv {
    let variables = variables
        .iter()
        .map(|(name, value)| (OsString::from(name), OsString::from(value)));
    ProcessEnv::new(variables, Some("n1".to_owned())).expect("text")
}

fn load(flags: &str, variables: &[(&str, &str)], file: &str) -> Result<Config, ConfigError> {
    let mut on_disk = tempfile::NamedTempFile::new().expect("a file");
    on_disk.write_all(file.as_bytes()).expect("written");
    let mut args = args(flags);
    args.file = Some(on_disk.path().to_owned());
    Config::load(&args, &env_with(variables))
}

fn flags(line: &str) -> Result<Config, ConfigError> {
    Config::load(&args(line), &env_with(&[]))
}

/// Returns a member's directory, with a Raft store unless `is_new`, and the flags that use it.
fn member(is_new: bool) -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().expect("a directory");
    if !is_new {
        std::fs::create_dir(dir.path().join(RAFT_DIR)).expect("made");
    }
    let flags = format!("--advertise a:1 --data-dir {}", dir.path().display());
    (dir, flags)
}

/// Returns the error message, which must be one line.
fn refusal(result: Result<Config, ConfigError>) -> String {
    let text = result.expect_err("refused").to_string();
    // Several errors are listed, each on a line of its own.
    let is_listed = |line: &str| line.starts_with("  ");
    assert!(text.lines().skip(1).all(is_listed), "{text:?}");
    text
}

/// Checks a table of `input => expected error text` lines. In the input, `\n` starts a new line of
/// a file.
fn assert_refuses(table: &str, load: impl Fn(&str) -> Result<Config, ConfigError>) {
    for line in table.trim().lines() {
        let (given, expected) = line.split_once("=>").expect(line);
        assert_contains(&refusal(load(&given.trim().replace("\\n", "\n"))), expected);
    }
}

/// Asserts that `text` contains each of the `|`-separated fragments.
fn assert_contains(text: &str, words: &str) {
    for word in words.split('|') {
        assert!(text.contains(word.trim()), "{word} in {text}");
    }
}

fn warnings(config: &Config) -> String {
    let all: Vec<String> = config
        .warnings
        .get()
        .iter()
        .map(ToString::to_string)
        .collect();
    all.join("\n")
}

/// A key's effective value and its source.
fn effective_value(config: &Config, key: &str) -> (String, error::Source) {
    let mut entries = config.effective.get().into_iter();
    let entry = entries.find(|entry| entry.key == key).expect(key);
    (entry.value, entry.source)
}

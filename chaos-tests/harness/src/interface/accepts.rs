//! Checks that the binaries still accept each listed input. A trailing `--help` makes a command
//! exit without doing anything, but only after all earlier arguments have been parsed.

use std::fmt::Display;
use std::io::Write;

use anyhow::Context;
use pgha_core::Reason;
use pgha_core::report::{MemberState, Role};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::BinaryRunner;
use super::split_line;
use crate::ctl::CommandOutput;

/// The least that a configuration needs, whichever key is added.
const MINIMAL_CONFIG: [(&str, &str); 3] = [
    ("name", "n1"),
    ("advertise", "127.0.0.1:7400"),
    ("pooler.mode", "session"),
];

/// Returns why the input in this line is rejected, if it is.
pub(super) fn rejection_reason(
    runner: &BinaryRunner,
    line: &str,
) -> anyhow::Result<Option<String>> {
    let (sort, rest) = line.split_once(' ').context("a line without a sort")?;
    match sort {
        "command" => check_parses(runner, rest, &[]),
        "flag" => check_flag(runner, rest),
        "key" => check_each_value(rest, |key, value| check_file_key(runner, key, value)),
        "variable" => check_variable(runner, rest),
        "setting" => check_each_value(rest, |key, value| {
            let setting = format!("--initial={key}={value}");
            let base = MINIMAL_CONFIG.map(|(key, value)| format!("--{key}={value}"));
            let [name, advertise, _] = &base;
            let words = ["pgha", "check-config", name, advertise, &setting];
            Ok(failure_message(&runner.run(&words, &[])?))
        }),
        "reason" => Ok(error_if_missing(
            Reason::ALL.iter().any(|reason| reason.code() == rest),
        )),
        "role" => Ok(error_if_missing(is_variant_name::<Role>(rest))),
        "state" => Ok(error_if_missing(is_variant_name::<MemberState>(rest))),
        // Output is checked by the tests that produce it.
        _ => Ok(None),
    }
}

fn error_if_missing(is_there: bool) -> Option<String> {
    (!is_there).then(|| "it is gone".to_owned())
}

/// Returns true if `word` is the name that `pgha-ctl` uses for a variant of `T`.
fn is_variant_name<T: DeserializeOwned + Display>(word: &str) -> bool {
    let known = serde_json::from_value::<T>(Value::from(word));
    known.is_ok_and(|known| known.to_string() == word)
}

/// Tries each value that `rest` allows for its subject, and returns the first rejection.
fn check_each_value(
    rest: &str,
    mut one: impl FnMut(&str, &str) -> anyhow::Result<Option<String>>,
) -> anyhow::Result<Option<String>> {
    let (subject, kinds) = split_line(rest);
    for kind in kinds {
        if let Some(why) = one(subject, example(kind))? {
            return Ok(Some(why));
        }
    }
    Ok(None)
}

/// Returns an example value of a type. A lowercase type is a literal value.
fn example(kind: &str) -> &str {
    match kind {
        "BOOL" => "true",
        "DIR" => "/srv/pgha",
        "FD" | "MS" | "N" => "5000",
        // A password file has a single line, like this file, which exists on every Linux system.
        "FILE" => "/proc/self/comm",
        "DAYS" | "NUMBER" | "SECONDS" => "10",
        "FORMAT" => "json",
        "HOST:PORT" | "HOST:PORT,..." | "IP:PORT" => "127.0.0.1:6543",
        "KEY=VALUE" => "lease_ms=2000",
        "LEVEL" => "info",
        "LINES" => "host all postgres samehost reject",
        "NAME=HOST:PORT,..." => "n1=127.0.0.1:7400",
        "SIZE" => "64MB",
        "TIME" => "500ms",
        "NONE" => kind,
        _ if kind.chars().any(|c| c.is_lowercase() || c.is_ascii_digit()) => kind,
        _ => "some",
    }
}

fn failure_message(answer: &CommandOutput) -> Option<String> {
    let line = answer.stderr.lines().next().unwrap_or("without a word");
    (answer.code != 0).then(|| format!("exit {}, {line}", answer.code))
}

fn check_parses(
    runner: &BinaryRunner,
    command: &str,
    flag: &[&str],
) -> anyhow::Result<Option<String>> {
    let words: Vec<&str> = command.split(' ').chain(flag.iter().copied()).collect();
    Ok(failure_message(
        &runner.run(&[&words[..], &["--help"]].concat(), &[])?,
    ))
}

fn check_flag(runner: &BinaryRunner, rest: &str) -> anyhow::Result<Option<String>> {
    let (command, flag) = rest.split_once(" -").context("no flag")?;
    let flag = format!("-{flag}");
    if command == "pgha guard" {
        // It has no help, and refuses to start without all of its flags.
        let (name, _) = split_line(&flag);
        let answer = runner.run(&["pgha", "guard", name, "5000"], &[])?;
        let unknown = answer.stderr.contains("unknown guard option")
            || answer.stderr.contains("unrecognized");
        return Ok(unknown.then_some(answer.stderr));
    }
    if !flag.contains(' ') {
        return check_parses(runner, command, &[&flag]);
    }
    check_each_value(&flag, |name, value| match value {
        "NONE" => check_parses(runner, command, &[name]),
        _ => check_parses(runner, command, &[&format!("{name}={value}")]),
    })
}

/// The configuration that a file with these entries and these variables make.
fn report(
    runner: &BinaryRunner,
    entries: &[(&str, &str)],
    variables: &[(&str, &str)],
) -> anyhow::Result<Result<Value, String>> {
    let mut config = tempfile::NamedTempFile::new()?;
    for (key, value) in entries {
        writeln!(config, "{key}: {value}")?;
    }
    let path = config.path().to_str().context("a path that is no text")?;
    let variables = [&[("PGHA_CONFIG", path)], variables].concat();
    let answer = runner.run(&["pgha", "check-config", "--output", "json"], &variables)?;
    Ok(match failure_message(&answer) {
        Some(why) => Err(why),
        None => Ok(serde_json::from_str(&answer.stdout)?),
    })
}

/// Returns an error message unless the key's value came from `source`.
fn check_source(source: &str, key: &str, report: Result<Value, String>) -> Option<String> {
    match report {
        Ok(report) if report["keys"][key]["source"] == source => None,
        Ok(report) => Some(format!("{key} is {}", report["keys"][key])),
        Err(why) => Some(why),
    }
}

fn check_file_key(runner: &BinaryRunner, key: &str, value: &str) -> anyhow::Result<Option<String>> {
    let list = format!("[{value}]");
    // A list of settings needs list syntax even with a single item.
    let is_list = matches!(key, "initial" | "pooler.parameters");
    let value = if is_list { &list } else { value };
    let mut entries = vec![(key, value)];
    entries.extend(MINIMAL_CONFIG.iter().filter(|(other, _)| *other != key));
    Ok(check_source("file", key, report(runner, &entries, &[])?))
}

/// The key that a variable stands for.
pub(super) fn key_of(
    runner: &BinaryRunner,
    variable: &str,
    kind: &str,
) -> anyhow::Result<Option<String>> {
    let value = example(kind);
    let Ok(report) = report(runner, &MINIMAL_CONFIG, &[(variable, value)])? else {
        return Ok(None);
    };
    let keys = report["keys"].as_object().context("no keys")?;
    let from_it = keys.iter().find(|(_, entry)| entry["source"] == "env");
    Ok(from_it.map(|(key, _)| key.clone()))
}

/// A variable and the key that it stands for.
fn check_variable(runner: &BinaryRunner, rest: &str) -> anyhow::Result<Option<String>> {
    let (name, key) = rest.split_once(' ').context("no key")?;
    if name == "PGHA_CONFIG" {
        return check_file_key(runner, "cluster", "orders");
    }
    if name == "PGHA_ENDPOINTS" {
        // The variable is parsed before the command runs, and this command contacts no member.
        let answer = runner.run(&["pgha-ctl", "version"], &[(name, "nowhere")])?;
        return Ok((answer.code != 2).then(|| "it is not read".to_owned()));
    }
    if key.starts_with("--") {
        // A flag that goes with every command of `pgha-ctl`.
        let is_read = runner.help("pgha-ctl")?.contains(&format!("[env: {name}"));
        return Ok((!is_read).then(|| "it is not read".to_owned()));
    }
    let list = super::guarantees()?;
    let of_key = list
        .iter()
        .find_map(|line| line.strip_prefix(&format!("key {key} ")));
    let kind = of_key.with_context(|| format!("{rest}: the list has no such key"))?;
    let value = example(kind.split('|').next().unwrap_or(kind));
    Ok(check_source(
        "env",
        key,
        report(runner, &MINIMAL_CONFIG, &[(name, value)])?,
    ))
}

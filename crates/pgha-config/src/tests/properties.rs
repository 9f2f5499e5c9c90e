//! Property tests: any file, flags and variables are either accepted or rejected with a one-line
//! error.

use proptest::prelude::*;
use proptest::test_runner::TestCaseError;

use super::super::error::Source;
use super::super::keys::{KEYS, Key, Kind, find};
use super::*;

/// Values that are nearly valid for some key, and arbitrary ones.
fn value() -> impl Strategy<Value = String> {
    prop_oneof![
        "[a-z0-9.-]{0,12}(:[0-9]{0,6})?",
        "(n[1-3]=[a-z0-9.]{1,8}:[0-9]{1,5},?){0,3}",
        "(lease_ms|sync.mode|read.max_lag|postgres.parameters.work_mem)=[0-9a-zA-Z]{0,8}",
        "(true|false|on|off|yes|[0-9]{1,6}|/[a-z/]{0,9}|\\[::1\\]:[0-9]{1,4})",
        "[a-z ]{0,3}=[a-z;,= \\t\\u{a0}]{0,6}",
        any::<String>(),
    ]
}

fn key() -> impl Strategy<Value = &'static Key> {
    prop::sample::select(KEYS.iter().collect::<Vec<_>>())
}

/// What a YAML file may be: anything, or keys with values of all forms.
fn file() -> impl Strategy<Value = String> {
    let line = (key(), value(), 0..6_u8).prop_map(|(key, value, form)| match form {
        0 => format!("{}: {value}", key.name),
        1 => format!("{}: [{value:?}]", key.name),
        2 => format!("{}: {{a: {value:?}}}", key.name),
        3 => format!("{}:\n  - {value:?}", key.name),
        _ => format!("{}: {value:?}", key.name),
    });
    let lines = prop::collection::vec(line, 0..5).prop_map(|lines| lines.join("\n"));
    prop_oneof![3 => lines, 1 => any::<String>()]
}

/// Checks that an error is one non-empty line, since it goes to a terminal.
fn check_result(result: Result<Config, ConfigError>) -> Result<Option<Config>, TestCaseError> {
    match result {
        Ok(config) => Ok(Some(config)),
        Err(error) => {
            let text = error.to_string();
            prop_assert!(!text.contains('\n'), "{text:?}");
            prop_assert!(!text.is_empty());
            Ok(None)
        }
    }
}

/// Checks that feeding the report back as variables yields the same configuration. Skipped for
/// input with a `;`, which separates pairs in a variable.
fn check_round_trip(config: &Config) -> Result<(), TestCaseError> {
    let effective = config.effective.get();
    let given = effective.iter();
    let given = given.filter(|entry| entry.source != Source::Default);
    let variables: Vec<(String, &str)> = given
        .map(|entry| (find(entry.key).expect("known"), &*entry.value))
        .filter(|(key, _)| !matches!(key.kind, Kind::Secret | Kind::Lines))
        .map(|(key, value)| (key.variable(), value))
        .collect();
    let variables = variables.iter().map(|(name, value)| (&**name, *value));
    let variables: Vec<_> = variables.collect();
    let again = Config::load(&args(""), &env_with(&variables));
    let again = again.map_err(|error| TestCaseError::fail(format!("{variables:?}: {error}")))?;
    let values = |config: &Config| -> Vec<(&str, String)> {
        let entries = config.effective.get().into_iter();
        entries
            .filter(|entry| !entry.key.contains("password") && !entry.key.contains("hba"))
            .map(|entry| (entry.key, entry.value.clone()))
            .collect()
    };
    prop_assert_eq!(values(&again), values(config));
    Ok(())
}

proptest! {
    #[test]
    fn any_file_is_accepted_or_refused_in_one_line(text in file()) {
        let config = check_result(load("--advertise 127.0.0.1:7400", &[], &text))?;
        if let Some(config) = config.filter(|_| !text.contains(';')) {
            check_round_trip(&config)?;
        }
    }

    #[test]
    fn any_variables_are_accepted_or_refused_in_one_line(
        given in prop::collection::vec((key(), value()), 0..4),
    ) {
        let variables: Vec<(String, String)> = given
            .into_iter()
            .map(|(key, value)| (key.variable(), value))
            .filter(|(_, value)| !value.contains('\0'))
            .collect();
        let mut all: Vec<(&str, &str)> = vec![("PGHA_ADVERTISE", "127.0.0.1:7400")];
        all.extend(variables.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        if let Some(config) = check_result(Config::load(&args(""), &env_with(&all)))? {
            check_round_trip(&config)?;
        }
    }

    #[test]
    fn any_flags_are_accepted_or_refused_in_one_line(
        given in prop::collection::btree_map(prop::sample::select(KEYS.iter().filter_map(Key::flag).collect::<Vec<_>>()), value(), 0..4),
    ) {
        let mut flags: Vec<String> = given.iter().map(|(flag, value)| format!("--{flag}={value}")).collect();
        let has_semicolon = flags.concat().contains(';');
        if !given.contains_key("advertise") {
            flags.push("--advertise=127.0.0.1:7400".to_owned());
        }
        let config = check_result(Config::load(&args_of(flags), &env_with(&[])))?;
        if let Some(config) = config.filter(|_| !has_semicolon) {
            check_round_trip(&config)?;
        }
    }
}

#[test]
fn full_report_round_trips() {
    let text = "cluster: orders\nname: n1\ndata_dir: /srv/pgha\nlisten: 127.0.0.1:7401\n\
        peers: {n1: '127.0.0.1:7401', n2: '127.0.0.1:7402', n3: '127.0.0.1:7403'}\n\
        http.listen: 127.0.0.1:8101\nwitness: false\npostgres: {direct: true, listen: '0.0.0.0:5501'}\n\
        initial: {lease_ms: 2000, postgres.parameters.work_mem: 8MB}\n";
    let config = load("", &[], text).expect("accepted");
    let effective = config.effective.get();
    let given = effective.iter();
    let given = given.filter(|entry| entry.source == Source::File).count();
    assert_eq!(given, 10);
    check_round_trip(&config).expect("the same");
}

//! Tests which parameters are accepted, and that a value cannot escape its line.

use pgha_core::settings::ParameterNameError;
use proptest::prelude::*;

use super::*;

fn parse(name: &str, value: &str, trust: ParameterTrust) -> Result<UserParameters, ParameterError> {
    UserParameters::parse(&to_map(&[(name, value)]), trust)
}

#[test]
fn refuses_what_pgha_owns_in_any_spelling() {
    for name in [
        "synchronous_standby_names",
        "primary_conninfo",
        "Primary_Slot_Name",
        "restore_command",
        "recovery_target_timeline",
        "recovery_min_apply_delay",
        "FSYNC",
        "full_page_writes",
        "restart_after_crash",
        "hot_standby",
        "listen_addresses",
        "port",
        "data_directory",
        "hba_file",
        "include_if_exists",
        "pgha.revision",
    ] {
        let error = parse(name, "x", ParameterTrust::MayRunCode).unwrap_err();
        let is_owned = matches!(
            error.why,
            ParameterRefusal::Name(ParameterNameError::Owned { .. })
        );
        assert!(is_owned, "{name}: {error}");
    }
}

#[test]
fn wal_level_is_at_least_replica() {
    assert!(parse("wal_level", "minimal", ParameterTrust::MayRunCode).is_err());
    assert!(parse("wal_level", "Logical", ParameterTrust::MayRunCode).is_ok());
    assert!(parse("max_wal_senders", "0", ParameterTrust::MayRunCode).is_err());
    assert!(parse("max_wal_senders", "20", ParameterTrust::MayRunCode).is_ok());
}

/// PostgreSQL would retain all WAL, because no archive command can be set.
#[test]
fn archiving_stays_off() {
    let taken = |value: &&str| parse("archive_mode", value, ParameterTrust::DataOnly).is_ok();
    assert!(["off", "OF", "false", "no", "n", "0"].iter().all(taken));
    assert!(!["on", "always", "o", "", "1", "true"].iter().any(taken));
}

#[test]
fn recovery_io_settings_are_allowed() {
    UserParameters::from_pairs(&[
        ("recovery_prefetch", "off"),
        ("recovery_init_sync_method", "syncfs"),
    ]);
}

#[test]
fn code_needs_trust() {
    for name in [
        "archive_command",
        "plperl.on_init",
        "plperl.on_plperlu_init",
        "pltcl.start_proc",
    ] {
        let error = parse(name, "cp", ParameterTrust::DataOnly).unwrap_err();
        assert!(error.why == ParameterRefusal::RunsCode, "{name}");
        assert!(parse(name, "cp", ParameterTrust::MayRunCode).is_ok());
    }
    UserParameters::from_pairs(&[("plpgsql.variable_conflict", "error")]);
}

#[test]
fn max_connections_must_exceed_reserved() {
    let all = |pairs| UserParameters::parse(&to_map(pairs), ParameterTrust::DataOnly);
    let error = all(&[("max_connections", "5")]).unwrap_err().to_string();
    assert!(
        error.contains("more than the 5 reserved connections"),
        "{error}"
    );
    assert!(all(&[("max_connections", "6")]).is_ok());
    assert!(all(&[("superuser_reserved_connections", "100")]).is_err());
    let more = [
        ("superuser_reserved_connections", "100"),
        ("max_connections", "200"),
    ];
    assert!(all(&more).is_ok());
}

#[test]
fn rejected_parameters_do_not_affect_others() {
    let stored = to_map(&[
        ("archive_command", "cp %p /x"),
        ("max_connections", "5"),
        ("max_wal_senders", "2"),
        ("Work_Mem", "8MB"),
    ]);
    let (taken, refused) = UserParameters::filter_valid(&stored, ParameterTrust::DataOnly);
    assert_eq!(taken.iter().collect::<Vec<_>>(), [("work_mem", "8MB")]);
    let refused: Vec<&str> = refused.iter().map(|error| error.name.as_str()).collect();
    assert_eq!(
        refused,
        ["archive_command", "max_wal_senders", "max_connections"]
    );
}

#[test]
fn error_is_one_line_with_name_value_and_hint() {
    for (name, value, words) in [
        (
            "archive_command",
            "cp",
            [
                "archive_command = \"<redacted>\"",
                "each member's configuration",
            ],
        ),
        ("Port", "1", ["port = \"1\"", "set postgres.listen"]),
        (
            "max_wal_senders",
            "2",
            ["max_wal_senders = \"2\"", "at least 10"],
        ),
        ("a\nb", "1", ["a\\nb = \"1\"", "letters, digits"]),
        ("work_mem", "1\n2", ["work_mem = \"1\\n2\"", "line break"]),
    ] {
        let text = parse(name, value, ParameterTrust::DataOnly)
            .unwrap_err()
            .to_string();
        for word in words {
            assert!(text.contains(word), "{text}");
        }
        assert_eq!(text.lines().count(), 1, "{text:?}");
    }
}

#[test]
fn values_stay_on_their_line() {
    let error = parse("work_mem", "1\nfsync = off", ParameterTrust::MayRunCode).unwrap_err();
    assert!(matches!(error.why, ParameterRefusal::Quote(_)));
}

proptest! {
    /// An accepted parameter is one line of a configuration file, whatever its name and value.
    #[test]
    fn accepted_parameter_is_always_one_line(
        name in prop_oneof!["[a-zA-Z_][a-zA-Z0-9_.]{0,70}", any::<String>()],
        value: String,
    ) {
        for trust in [ParameterTrust::MayRunCode, ParameterTrust::DataOnly] {
            let Ok(parameters) = parse(&name, &value, trust) else {
                continue;
            };
            let taken: Vec<_> = parameters.iter().collect();
            prop_assert_eq!(&taken, &[(&*name.to_ascii_lowercase(), &*value)]);
            let line = format!("{} = {}", taken[0].0, quote_setting(taken[0].1).unwrap());
            prop_assert_eq!(line.lines().count(), 1);
            prop_assert!(!line.chars().any(|c| matches!(c, '\n' | '\r' | '\0')));
        }
    }
}

mod mangled;

use super::*;

/// What version 15 prints for a fresh cluster.
const FIFTEEN: &str = include_str!("../../tests/fixtures/controldata-15.txt");

/// The output of other versions for a fresh cluster. Version 14 was not available; it has the same
/// control file version as 13.
const OTHERS: [(&str, u64, &str); 4] = [
    (
        include_str!("../../tests/fixtures/controldata-13.txt"),
        7_711_033_499_033_585_250,
        "0/181DF98",
    ),
    (
        include_str!("../../tests/fixtures/controldata-16.txt"),
        7_711_033_503_871_227_551,
        "0/16C2D78",
    ),
    (
        include_str!("../../tests/fixtures/controldata-17.txt"),
        7_711_033_509_626_889_953,
        "0/1737848",
    ),
    (
        include_str!("../../tests/fixtures/controldata-18.txt"),
        7_711_033_511_794_755_328,
        "0/16EF458",
    ),
];

#[test]
fn reads_what_each_version_prints() {
    let fifteen = (FIFTEEN, 7_710_456_233_165_844_232, "0/17414F8");
    for (text, system_identifier, checkpoint) in OTHERS.into_iter().chain([fifteen]) {
        let control = ControlData::parse(text).unwrap();
        assert_eq!(
            control.system_identifier,
            SystemIdentifier(system_identifier)
        );
        assert_eq!(control.state, ClusterState::ShutDown);
        assert_eq!(control.checkpoint.to_string(), checkpoint);
        assert_eq!(control.redo, control.checkpoint);
        assert_eq!(control.timeline, TimelineId(1));
        assert_eq!(control.newest_timeline(), TimelineId(1));
        assert!(control.checksums);
        assert!(!control.wal_log_hints);
        assert!(!control.backup_end_required);
        assert_eq!(control.wal_level, "replica");
        assert_eq!(control.wal_segment_bytes, 16 << 20);
        assert_eq!(control.standby_minimums.max_connections, 100);
        assert_eq!(control.standby_minimums.max_locks_per_transaction, 64);
    }
}

#[test]
fn a_standby_has_the_timeline_that_it_reached() {
    let text = FIFTEEN
        .replace("shut down", "shut down in recovery")
        .replace("loc's timeline:   0", "loc's timeline:   4")
        .replace("ending location:     0/0", "ending location:     0/3000060");
    let control = ControlData::parse(&text).unwrap();
    assert_eq!(control.state, ClusterState::ShutDownInRecovery);
    assert_eq!(control.newest_timeline(), TimelineId(4));
    assert_eq!(control.min_recovery_end.to_string(), "0/3000060");
}

#[test]
fn corrupt_control_file_is_rejected() {
    let text =
        format!("WARNING: Calculated CRC checksum does not match value stored in file.\n{FIFTEEN}");
    assert!(matches!(
        ControlData::parse(&text),
        Err(ControlError::Corrupt(_))
    ));
}

#[test]
fn an_unknown_state_is_an_error() {
    let text = FIFTEEN.replace("shut down", "unrecognized status code");
    let error = ControlData::parse(&text).unwrap_err();
    assert!(
        matches!(
            error,
            ControlError::Value {
                key: "Database cluster state",
                ..
            }
        ),
        "{error}"
    );
}

/// A mangled boolean must not default to the harmless value.
#[test]
fn boolean_fields_accept_only_their_own_keywords() {
    for (line, foreign) in [
        (
            "End-of-backup record required:        no",
            ["on", "off", "", "No"],
        ),
        (
            "wal_log_hints setting:                off",
            ["yes", "no", "", "Off"],
        ),
    ] {
        assert!(FIFTEEN.contains(line));
        let (name, _) = line.split_once(':').unwrap();
        for word in foreign {
            let read = ControlData::parse(&FIFTEEN.replace(line, &format!("{name}: {word}")));
            assert!(
                matches!(read, Err(ControlError::Value { .. })),
                "{name}: {word}"
            );
        }
    }
}

/// Later versions print the warning to stderr, and the values as if nothing were wrong.
#[test]
fn warning_on_stderr_is_detected() {
    let warning = "pg_controldata: warning: calculated CRC checksum does not match value stored \
                   in control file\npg_controldata: detail: Either the control file is corrupt";
    let corrupt = ControlData::from_output(FIFTEEN, warning);
    assert!(
        matches!(corrupt, Err(ControlError::Corrupt(_))),
        "{corrupt:?}"
    );
    assert!(ControlData::from_output(FIFTEEN, "").is_ok());
}

//! One change, at each feature level.

use std::collections::BTreeMap;

use super::*;
use crate::{ClusterState, Command};

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    pairs.iter().map(owned).collect()
}

fn state() -> ClusterState {
    let set = map(&[("work_mem", "8MB"), ("jit", "off")]);
    ClusterState {
        settings: Settings {
            version: 4,
            postgres_parameters: set,
            ..Settings::default()
        },
        ..ClusterState::default()
    }
}

#[test]
fn members_of_the_first_release_are_not_sent_a_mode_that_they_do_not_know() {
    let settings = Settings::default();
    let changed = settings.changed(&map(&[("sync.mode", "sync")]), &[]);
    let changed = changed.expect("a mode");
    assert!(settings.change_to(&changed, Level::V0_1).is_err());
    assert!(settings.change_to(&changed, Level::V0_2).is_ok());
}

#[test]
fn members_of_both_levels_come_to_the_same_settings() {
    let set = map(&[
        ("lease_ms", "3000"),
        ("read.max_lag", "64 MB"),
        ("on_primary_crash", "failover"),
        ("postgres.parameters.Work_Mem", "16MB"),
        ("postgres.parameters.statement_timeout", "5s"),
    ]);
    let unset = ["postgres.parameters.JIT".to_owned()];
    let before = state();
    let changed = before.settings.changed(&set, &unset).expect("valid");
    let results = [Level::V0_1, Level::V0_2].map(|level| {
        let command = before
            .settings
            .change_to(&changed, level)
            .expect("accepted");
        assert_eq!(command.level(), level);
        let mut state = before.clone();
        state.apply(9, &command).expect("applied");
        assert!(state.clone().apply(10, &command).is_err(), "counts once");
        state.settings
    });
    assert_eq!(results[0], results[1]);
    assert_eq!(
        results[0],
        Settings {
            version: 5,
            ..changed
        }
    );
}

/// The binary that applies a change may have stricter rules, or none for a key that is new to it.
#[test]
fn a_resolved_change_is_applied_without_validation() {
    let odd = Settings {
        lease_ms: 7,
        postgres_parameters: map(&[("fsync", "off")]),
        ..state().settings
    };
    let command = state().settings.change_to(&odd, Level::V0_2);
    let mut state = state();
    state.apply(9, &command.expect("made")).expect("applied");
    assert_eq!(state.settings, Settings { version: 5, ..odd });
}

#[test]
fn a_value_that_the_first_release_refuses_waits_for_the_rollout() {
    let odd = Settings {
        postgres_parameters: map(&[("recovery_prefetch", "off")]),
        ..Settings::default()
    };
    let refused = Settings::default().change_to(&odd, Level::V0_1);
    let text = refused.expect_err("refused").to_string();
    assert!(text.contains("upgrade every member first"), "{text}");
}

#[test]
fn a_key_that_a_member_does_not_know_waits_for_the_rollout() {
    for (key, value) in [("max_slot_wal", "1GiB"), ("slot_ttl", "2h")] {
        let set = map(&[(key, value)]);
        let changed = Settings::default().changed(&set, &[]).expect("valid");
        let refused = Settings::default().change_to(&changed, Level::V0_1);
        let text = refused.expect_err("refused").to_string();
        assert!(text.contains(&format!("{key} = {value}")), "{text}");
        assert!(text.contains("upgrade every member first"), "{text}");
    }
}

#[test]
fn a_change_of_one_among_many_parameters_stays_small() {
    let mut settings = Settings::default();
    for number in 0..2000 {
        let (name, value) = (format!("custom.name_{number}"), "x".repeat(50));
        settings.postgres_parameters.insert(name, value);
    }
    let mut changed = settings.clone();
    changed
        .set("postgres.parameters.work_mem", "8MB")
        .expect("valid");
    for level in [Level::V0_1, Level::V0_2] {
        let command = settings.change_to(&changed, level).expect("accepted");
        let json = serde_json::to_vec(&command).expect("written");
        assert!(json.len() < 1000, "{} bytes", json.len());
    }
}

#[test]
fn hba_lines_wait_for_the_rollout_and_are_sent_as_a_delta() {
    let set = map(&[("postgres.hba.app", "host app app samenet scram-sha-256")]);
    let before = state().settings;
    let changed = before.changed(&set, &[]).expect("valid");
    let refused = before.change_to(&changed, Level::V0_1);
    let text = refused.expect_err("too early").to_string();
    assert!(text.contains("upgrade every member first"), "{text}");
    let mut state = state();
    let commands = [
        (before.change_to(&changed, Level::V0_2), &changed),
        (changed.change_to(&before, Level::V0_2), &before),
    ];
    for (index, (command, wanted)) in (9..).zip(commands) {
        let mut command = command.expect("accepted");
        if let Command::ChangeSettings(change) = &mut command {
            assert!(change.settings.lines.is_empty(), "{change:?}");
            assert_eq!(change.summary.len(), 1);
            change.expected_version = state.settings.version;
        }
        state.apply(index, &command).expect("applied");
        assert_eq!(state.settings.lines, wanted.lines);
    }
}

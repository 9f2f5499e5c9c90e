//! How a change of settings is resolved and applied.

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
fn a_stored_change_by_key_gives_the_same_settings_as_a_resolved_one() {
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
    let resolved = before.settings.change_to(&changed, Level::OLDEST);
    let by_key = Command::SetSettings {
        expected_version: 4,
        set,
        unset: unset.to_vec(),
    };
    let results = [by_key, Command::ChangeSettings(resolved.expect("accepted"))].map(|command| {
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
    let change = state().settings.change_to(&odd, Level::OLDEST);
    let command = Command::ChangeSettings(change.expect("made"));
    let mut state = state();
    state.apply(9, &command).expect("applied");
    assert_eq!(state.settings, Settings { version: 5, ..odd });
}

#[test]
fn a_key_that_a_member_does_not_know_waits_for_the_rollout() {
    let before = Settings::default();
    let changed = before.changed(&map(&[("implicit_reject", "true")]), &[]);
    let changed = changed.expect("valid");
    let refused = before.change_to(&changed, Level::V0_6);
    let text = refused.expect_err("refused").to_string();
    assert!(text.contains("implicit_reject = true"), "{text}");
    assert!(text.contains("upgrade every member first"), "{text}");
    assert!(before.change_to(&changed, Level::V0_7).is_ok());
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
    let change = settings.change_to(&changed, Level::OLDEST);
    let json = serde_json::to_vec(&change.expect("accepted")).expect("written");
    assert!(json.len() < 1000, "{} bytes", json.len());
}

#[test]
fn hba_lines_are_sent_as_a_delta() {
    let set = map(&[("postgres.hba.app", "host app app samenet scram-sha-256")]);
    let before = state().settings;
    let changed = before.changed(&set, &[]).expect("valid");
    let mut state = state();
    let changes = [
        (before.change_to(&changed, Level::OLDEST), &changed),
        (changed.change_to(&before, Level::OLDEST), &before),
    ];
    for (index, (change, wanted)) in (9..).zip(changes) {
        let mut change = change.expect("accepted");
        assert!(change.settings.lines.is_empty(), "{change:?}");
        assert_eq!(change.summary.len(), 1);
        change.expected_version = state.settings.version;
        let command = Command::ChangeSettings(change);
        state.apply(index, &command).expect("applied");
        assert_eq!(state.settings.lines, wanted.lines);
    }
}

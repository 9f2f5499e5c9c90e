//! Compatibility with what released versions wrote. The files under `fixtures/` were generated once
//! by each release's code.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use pgha_core::report::MemberReport;
use pgha_core::{Applied, ClusterState, Command, Level};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

#[path = "../../../fixtures/compare.rs"]
mod compare;

use compare::{RELEASES, difference, fixtures};

const CHECKSUMS: &str = "SHA256SUMS";

/// A command of a log, with what the released `ClusterState::apply` made of it.
#[derive(Deserialize)]
struct Line {
    index: u64,
    command: Value,
    answer: Value,
    /// The whole state after the command. Recorded for some commands only.
    state: Option<Value>,
}

/// Strips the messages from a refusal, because a later version may reword them.
fn without_messages(mut answer: Value) -> Value {
    if let Some(Value::Object(refusal)) = answer.get_mut("Err") {
        for facts in refusal.values_mut().filter_map(Value::as_object_mut) {
            for sentence in ["accepted", "what", "why"] {
                facts.remove(sentence);
            }
        }
    }
    answer
}

/// Members that apply one log must agree on every setting and on whether each command applies.
/// During a rollout one of them runs the released version, and a restarted member replays entries
/// that are years old.
fn apply_as_released(release: &str, name: &str) {
    let text =
        fs::read_to_string(fixtures(release).join("log").join(name)).expect("the log is there");
    let mut state = ClusterState::default();
    let mut states = 0;
    for line in text.lines() {
        let line: Line = serde_json::from_str(line).expect("a line of the log");
        let at = format!("{release}, {name}, index {}: {}", line.index, line.command);
        let command: Command = serde_json::from_value(line.command.clone())
            .unwrap_or_else(|error| panic!("{at}\nis not understood: {error}"));
        // A leader of this version forwards the command to members of the released one.
        let sent = serde_json::to_value(&command).expect("written");
        if let Some(difference) = difference(&line.command, &sent, "command") {
            panic!("{at}\nis written differently: {difference}");
        }

        let answer: Applied = state.apply(line.index, &command);
        let answer = without_messages(serde_json::to_value(answer).expect("written"));
        let released = without_messages(line.answer);
        assert!(
            difference(&released, &answer, "").is_none(),
            "{at}\nis answered {answer}; the released version answered {released}"
        );

        if let Some(released) = line.state {
            let written = serde_json::to_value(&state).expect("written");
            if let Some(difference) = difference(&released, &written, "state") {
                panic!(
                    "{at}\nleaves another state, by itself or by one since the last state of the log: \
                     {difference}"
                );
            }
            // A member may have the state from a snapshot of the released version, and others from
            // the log: a field that only the log fills in would differ between them.
            let read: ClusterState = serde_json::from_value(released)
                .unwrap_or_else(|error| panic!("{at}\nthe state is not understood: {error}"));
            assert_eq!(
                read, state,
                "{at}\nthe state read from a snapshot (left) is not the one applied (right)"
            );
            states += 1;
        }
    }
    assert!(states > 0, "{name} has no state");
    let raise = Command::RaiseLevel {
        expected: state.level,
        level: Level::KNOWN,
        members: state.voting_members(),
    };
    assert_eq!(state.apply(u64::MAX, &raise), Ok(()), "{release}, {name}");
}

#[test]
fn settings_change_as_in_the_released_version() {
    apply_as_released("0.1.0", "settings.jsonl");
}

#[test]
fn clusters_change_as_in_the_released_version() {
    for number in 1..=3 {
        for release in RELEASES {
            apply_as_released(release, &format!("cluster-{number}.jsonl"));
        }
    }
}

#[test]
fn a_full_journal_drops_the_entries_that_the_released_version_drops() {
    apply_as_released("0.1.0", "journal.jsonl");
}

/// A report that is not understood ends the stream that it came on, and its member counts as
/// silent.
#[test]
fn reports_of_released_members_are_understood() {
    let reports = fixtures("0.6.0").join("messages/reports.jsonl");
    for line in fs::read_to_string(reports).expect("there").lines() {
        let report: MemberReport =
            serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        let released: Value = serde_json::from_str(line).expect("JSON");
        let present = serde_json::to_value(&report).expect("written");
        if let Some(difference) = difference(&released, &present, "report") {
            panic!("{line}\nis read differently: {difference}");
        }
    }
}

fn add_checksums(dir: &Path, root: &Path, sums: &mut BTreeMap<String, String>) {
    for entry in fs::read_dir(dir).expect("a directory of fixtures") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            add_checksums(&path, root, sums);
        } else {
            let name = path.strip_prefix(root).expect("below the root");
            let sum = Sha256::digest(fs::read(&path).expect("a fixture"));
            let digits = sum.iter().map(|byte| format!("{byte:02x}"));
            sums.insert(name.display().to_string(), digits.collect());
        }
    }
}

/// A fixture regenerated by later code would prove nothing.
#[test]
fn no_fixture_was_changed() {
    for release in RELEASES {
        check_checksums(release);
    }
}

fn check_checksums(release: &str) {
    let root = fixtures(release);
    let mut found = BTreeMap::new();
    add_checksums(&root, &root, &mut found);
    found.remove(CHECKSUMS);
    let listed = fs::read_to_string(root.join(CHECKSUMS)).expect("the checksums are there");
    let listed: BTreeMap<_, _> = listed
        .lines()
        .filter_map(|line| line.split_once("  "))
        .map(|(sum, name)| (name.to_owned(), sum.to_owned()))
        .collect();
    for name in listed.keys().chain(found.keys()) {
        assert_eq!(
            found.get(name),
            listed.get(name),
            "{release}/{name}: the file (left) is not the one of {CHECKSUMS} (right)"
        );
    }
}

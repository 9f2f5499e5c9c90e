//! Every script produces its reviewed output and describes the outage that it models.
//!
//! `UPDATE_SCRIPTS=1 cargo test -p pgha-sim --test scripts` rewrites the expected output; review
//! the diff.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use pgha_sim::script::play;

/// Output that no script may contain, even if reviewed.
const FORBIDDEN_OUTPUT: [&str; 3] = ["BROKEN", "NOT IN TIME", "NOTHING was acknowledged"];

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts")
}

/// Every script's text, by its file's name.
fn scripts() -> BTreeMap<String, String> {
    let files = fs::read_dir(directory()).expect("readable");
    let paths = files.map(|file| file.expect("readable").path());
    let scripts = paths.filter(|path| path.extension().is_some_and(|ending| ending == "txt"));
    let read = |path: PathBuf| {
        let name = path.file_name().expect("a name").to_string_lossy();
        (name.into_owned(), fs::read_to_string(&path).expect("text"))
    };
    scripts.map(read).collect()
}

/// A script's leading comment lines.
fn remarks(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map_while(|line| line.strip_prefix("# "))
}

/// The rows of a table in `scripts/README.md`: of the scripts, or of known outages without one.
fn rows(table: usize) -> Vec<Vec<String>> {
    let text = fs::read_to_string(directory().join("README.md")).expect("text");
    let part = text.split("\n## ").nth(table).expect("two tables");
    let lines = part.lines().filter(|line| line.starts_with("| "));
    // Skip the header row.
    let cells = lines
        .skip(1)
        .map(|line| line.trim_matches(['|', ' ']).split(" | "));
    cells.map(|row| row.map(str::to_owned).collect()).collect()
}

#[test]
fn every_script_matches_its_expected_output() {
    let update = std::env::var_os("UPDATE_SCRIPTS").is_some();
    let mut wrong = Vec::new();
    for (name, reviewed) in scripts() {
        let now = play(&reviewed, false).unwrap_or_else(|error| panic!("{name}: {error}"));
        if update && now != reviewed {
            fs::write(directory().join(&name), &now).expect("writable");
        } else if now != reviewed {
            wrong.push(format!("{name} gives something else now:\n{now}"));
        }
        if let Some(word) = FORBIDDEN_OUTPUT.into_iter().find(|word| now.contains(word)) {
            wrong.push(format!("{name}: {word}\n{now}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_script_has_a_description() {
    for (name, text) in scripts() {
        assert!(remarks(&text).count() > 0, "{name} says nothing");
    }
}

#[test]
fn the_table_has_every_script() {
    let mut listed: Vec<_> = rows(0)
        .into_iter()
        .map(|row| row[0].clone() + ".txt")
        .collect();
    listed.sort_unstable();
    assert_eq!(listed, scripts().into_keys().collect::<Vec<_>>());
}

#[test]
fn a_known_outage_without_a_script_has_a_reason() {
    for row in rows(1) {
        let [known_from, reason] = &row[..] else {
            panic!("two cells: {row:?}");
        };
        assert!(!known_from.is_empty() && reason.contains(' '), "{row:?}");
    }
}

#[test]
fn invalid_script_reports_line_and_reason() {
    let error_of = |directive: &str| {
        let text = format!("# told\n> cluster members 3 seed 1\n> form\n> {directive}\n");
        let error = play(&text, false).expect_err("it cannot be carried out");
        let error = error.to_string();
        let what = error.strip_prefix("line 4: ");
        what.unwrap_or_else(|| panic!("{error}")).to_owned()
    };
    for directive in [
        "break everything",
        "fail lunch of n1",
        "remove wal",
        "stall n1",
        "until n1 sings within 5s",
        "wipe store n1",
    ] {
        assert_eq!(error_of(directive), format!("`{directive}` is no order"));
    }
    let nobody = error_of("wipe store of n9");
    assert!(nobody.starts_with("`n9` is nobody now"), "{nobody}");
    let idle = error_of("fail clone of replica");
    assert!(
        idle.ends_with("is at no such work now: wait for it"),
        "{idle}"
    );
    let standby = error_of("remove wal of replica");
    assert_eq!(standby, "replica is no primary that answers");
}

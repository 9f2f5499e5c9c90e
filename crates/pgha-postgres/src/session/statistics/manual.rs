//! Checks that the manual's list of statistics matches the code.

use std::fmt::Write;
use std::path::Path;

use super::{Family, Metric, databases, fast_queries, server};

const BEGIN: &str = "<!-- statistics: begin (written by a test) -->\n";
const END: &str = "<!-- statistics: end -->\n";

/// Each family once, whatever the version.
fn families() -> Vec<Family> {
    let mut all: Vec<Family> = Vec::new();
    let slow = server::slow_queries();
    let of_databases = [databases::TABLES, databases::STATEMENTS];
    let known = slow.iter().map(|query| query.family);
    let quick = (13..=19).flat_map(fast_queries).map(|query| query.family);
    let all_known = quick.chain(known).chain(of_databases);
    for family in std::iter::once(server::start_time().family).chain(all_known) {
        let same = |one: &Family| one.prefix == family.prefix && one.help == family.help;
        if !all.iter().any(same) {
            all.push(family);
        }
    }
    all
}

/// `PGHA_UPDATE_GOLDEN=1` regenerates the table, to be reviewed as a diff.
#[test]
fn the_manual_has_all_statistics() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/http.md");
    let manual = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = manual.split_once(BEGIN).unwrap();
    let (found, after) = rest.split_once(END).unwrap();
    let wanted = table();
    if std::env::var_os("PGHA_UPDATE_GOLDEN").is_some() {
        let text = format!("{before}{BEGIN}{wanted}{END}{after}");
        std::fs::write(&path, text).unwrap();
        return;
    }
    assert_eq!(
        found, wanted,
        "docs/reference/http.md does not match the code"
    );
}

/// If two queries returned the same name, Prometheus would see a duplicate and drop the whole
/// scrape.
#[test]
fn each_version_has_each_name_once() {
    for major in 13..=19 {
        let mut names = std::collections::BTreeSet::new();
        let queries = fast_queries(major);
        let families = queries.iter().map(|query| query.family);
        let slow = server::slow_queries().map(|query| query.family);
        let of_databases = [databases::TABLES, databases::STATEMENTS];
        for family in families.chain(slow).chain(of_databases) {
            for Metric { name, .. } in family.metrics {
                let name = format!("{}{name}", family.prefix);
                assert!(names.insert(name.clone()), "{major}: {name}");
            }
        }
    }
}

fn table() -> String {
    let mut text = "| Prefix | Labels | Suffixes | Description |\n|---|---|---|---|\n".to_owned();
    for family in families() {
        let labels = quoted(family.labels.iter().copied());
        let names = quoted(family.metrics.iter().map(|metric| metric.name));
        let (prefix, help) = (family.prefix, family.help.trim_end_matches('.'));
        let help = help[..1].to_uppercase() + &help[1..];
        writeln!(text, "| `{prefix}` | {labels} | {names} | {help} |").unwrap();
    }
    text
}

fn quoted<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<_> = names.map(|name| format!("`{name}`")).collect();
    if names.is_empty() {
        return "-".to_owned();
    }
    names.join(", ")
}

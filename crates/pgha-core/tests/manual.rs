//! Checks that the manual's tables of settings, reasons and timers match the code.

use std::fmt::Write;
use std::path::Path;

use pgha_core::settings::{
    HBA_PREFIX, IDENT_PREFIX, KEYS, Key, MEMBER_PREFIX, NEW_CLUSTER_DEFAULTS, PARAMETER_PREFIX,
    ROLE_PREFIX, SLOT_PREFIX,
};
use pgha_core::{Reason, Settings};

const BEGIN: &str = "<!-- settings: begin -->\n";
const END: &str = "<!-- settings: end -->\n";
/// Each heading with the prefixes of its keys. Every key needs a section.
const SECTIONS: [(&str, &[&str]); 10] = [
    (
        "Failover and fencing",
        &[
            "failover.",
            "failover_delay_ms",
            "lease_ms",
            "max_lag_on_failover",
            "on_divergence",
            "on_primary_crash",
        ],
    ),
    ("Failover drills", &["rehearse"]),
    ("Synchronous replication", &["sync."]),
    ("Read routing", &["read."]),
    ("Proxy ports", &["proxy."]),
    (
        "Membership, replication slots and cloning",
        &[
            "member_ttl",
            "slot_ttl",
            "max_slot_wal",
            "use_slots",
            "clone.",
        ],
    ),
    ("Memory and prewarming", &["sizes", "prewarm."]),
    ("Vacuum and locks", &["vacuum.", "lock_queue_max"]),
    ("Corruption checks", &["verify."]),
    ("Security", &["require_secret", "implicit_reject"]),
];

/// `PGHA_UPDATE_GOLDEN=1` regenerates the table instead of comparing it; review the diff.
#[test]
fn the_manual_has_the_table_of_settings() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/settings.md");
    let manual = std::fs::read_to_string(&path).expect("the manual");
    let (before, rest) = manual.split_once(BEGIN).expect("the begin of the table");
    let (found, after) = rest.split_once(END).expect("the end of the table");
    let wanted = table();
    if std::env::var_os("PGHA_UPDATE_GOLDEN").is_some() {
        let text = format!("{before}{BEGIN}{wanted}{END}{after}");
        std::fs::write(&path, text).expect("writable");
        return;
    }
    assert_eq!(
        found, wanted,
        "docs/reference/settings.md is not what the program does"
    );
}

const HEAD: &str = "| Key | Default | Accepted values | Description |\n|---|---|---|---|";

fn section(name: &str) -> usize {
    let is_in = |(_, begins): &(&str, &[&str])| begins.iter().any(|begin| name.starts_with(begin));
    let found = SECTIONS.iter().position(is_in);
    found.unwrap_or_else(|| panic!("add {name} to SECTIONS"))
}

fn table() -> String {
    let mut defaults = Settings::default().values();
    defaults.extend(NEW_CLUSTER_DEFAULTS.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let mut keys: Vec<&Key> = KEYS.iter().collect();
    keys.sort_by_key(|key| key.name);
    let mut text = String::new();
    for (index, (heading, _)) in SECTIONS.iter().enumerate() {
        writeln!(text, "\n## {heading}\n\n{HEAD}").expect("a string");
        for key in keys.iter().filter(|key| section(key.name) == index) {
            let (name, default) = (key.name, &defaults[key.name]);
            let (accepted, help) = (key.accepted(), key.help);
            writeln!(text, "| `{name}` | {default} | {accepted} | {help} |").expect("a string");
        }
    }
    writeln!(text, "\n## PostgreSQL configuration\n\n{HEAD}").expect("a string");
    writeln!(
        text,
        "| `{SLOT_PREFIX}NAME` | - | physical, synchronous, or logical:DATABASE:PLUGIN | Replication slot maintained on every member |\n\
         | `{PARAMETER_PREFIX}NAME` | - | see below | PostgreSQL parameter for every member |\n\
         | `{MEMBER_PREFIX}MEMBER.NAME` | - | see below | PostgreSQL parameter for one member |\n\
         | `{ROLE_PREFIX}primary.NAME`, `{ROLE_PREFIX}replica.NAME` | - | see below | PostgreSQL parameter for the primary or the replicas |\n\
         | `{HBA_PREFIX}NAME` | - | a line | A line for `pg_hba.conf` on every member |\n\
         | `{IDENT_PREFIX}NAME` | - | a line | A line for `pg_ident.conf` on every member |\n"
    )
    .expect("a string");
    text
}

#[test]
fn the_document_has_every_reason_and_no_other() {
    let document = include_str!("../../../docs/reference/reasons.md");
    let (_, rest) = document
        .split_once("<!-- reasons: begin")
        .expect("the list begins");
    let (list, _) = rest.split_once("<!-- reasons: end").expect("the list ends");
    let documented: Vec<&str> = list
        .lines()
        .filter_map(|line| line.strip_prefix("| `"))
        .collect();
    let expected: Vec<String> = Reason::ALL
        .iter()
        .map(|reason| format!("{}` | {} |", reason.code(), reason.sentence()))
        .collect();
    assert_eq!(documented, expected);
}

/// The names of the `Duration` constants under `directory`, without those of tests.
fn timers_in(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).expect("readable");
    let paths = entries.map(|entry| entry.expect("readable").path());
    let timers = |path: std::path::PathBuf| {
        if path.is_dir() {
            return timers_in(&path);
        }
        let source = std::fs::read_to_string(path).expect("text");
        let name = |line: &str| {
            Some(
                line.split_once(": Duration =")?
                    .0
                    .rsplit_once("const ")?
                    .1
                    .to_owned(),
            )
        };
        source.lines().filter_map(name).collect()
    };
    paths
        .filter(|path| !path.ends_with("tests"))
        .flat_map(timers)
        .collect()
}

#[test]
fn the_table_of_timers_has_each_timer_of_the_core() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = std::fs::read_to_string(root.join("../../docs/rules.md")).expect("text");
    let (_, table) = page.split_once("| Subject |").expect("a table");
    let mut listed = Vec::from_iter(table.lines().filter_map(|row| row.split('`').nth(1)));
    let mut found = timers_in(&root.join("src/decide"));
    listed.sort_unstable();
    found.sort_unstable();
    assert_eq!(listed, found);
}

//! Checks that the manual and deploy/ match the table of keys.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, Command};

use crate::ConfigArgs;
use crate::keys::{KEYS, Key};

const BEGIN: &str = "<!-- keys: begin -->\n";
const END: &str = "<!-- keys: end -->\n";
/// The first key of each section, and the heading above it.
const SECTIONS: [(&str, &str); 15] = [
    ("cluster", "Cluster membership"),
    ("secret_file", "Security"),
    ("http.listen", "HTTP port"),
    ("proxy.read_write", "Proxy ports"),
    ("pooler.listen", "Pooler"),
    ("backup.repository", "Backups"),
    ("virtual_ip", "Virtual IP"),
    ("postgres.listen", "PostgreSQL"),
    ("initdb.args", "Bootstrap"),
    ("standby.source", "Standby cluster"),
    ("scripts.before_stop", "Scripts and notifications"),
    ("disk.reserve", "Disk space"),
    ("watchdog.device", "Fencing"),
    ("agent_stall_ms", "Timeouts"),
    ("log_format", "Logging"),
];

/// `PGHA_UPDATE_GOLDEN=1` regenerates the table, to be reviewed as a diff.
#[test]
fn the_manual_has_the_table_of_keys() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    let manual = fs::read_to_string(&path).expect("the manual");
    let (before, rest) = manual.split_once(BEGIN).expect("the begin of the table");
    let (found, after) = rest.split_once(END).expect("the end of the table");
    let wanted = table();
    if std::env::var_os("PGHA_UPDATE_GOLDEN").is_some() {
        let text = format!("{before}{BEGIN}{wanted}{END}{after}");
        fs::write(&path, text).expect("writable");
        return;
    }
    let what = "docs/reference/configuration.md is not what the program does";
    assert_eq!(found, wanted, "{what}");
}

/// Every flag that the command line really has, and nothing else, is in the table.
#[test]
fn the_table_has_the_flags_of_the_command_line() {
    let command = ConfigArgs::augment_args(Command::new("pgha"));
    let flags = command.get_arguments().filter_map(clap::Arg::get_long);
    let flags: Vec<&str> = flags.filter(|flag| *flag != "config").collect();
    let listed: Vec<&str> = KEYS.iter().filter_map(Key::flag).collect();
    assert_eq!(flags, listed);
}

#[test]
fn key_and_variable_names_are_unique() {
    for (index, key) in KEYS.iter().enumerate() {
        let rest = &KEYS[index + 1..];
        let name = key.name;
        assert!(rest.iter().all(|other| other.name != name), "{name}");
        for variable in key.variables() {
            let has_it = |other: &Key| other.variables().contains(&variable);
            assert!(!rest.iter().any(has_it), "{variable}");
        }
    }
}

fn table() -> String {
    let mut text = String::new();
    for key in KEYS {
        if let Some((_, heading)) = SECTIONS.iter().find(|(first, _)| *first == key.name) {
            let head = "| Key | Flag | Default | Description |\n|---|---|---|---|";
            text += &format!("\n## {heading}\n\n{head}\n");
        }
        // The variable of a flag is named after it.
        let flag = key.flag().map(|flag| format!("`--{flag}`"));
        let flag = flag.unwrap_or_else(|| format!("`{}`", key.variable()));
        let (name, default, help) = (key.name, key.default, key.help);
        text += &format!("| `{name}` | {flag} | {default} | {help} |\n");
    }
    text.push('\n');
    text
}

/// Variables of the image and of `pgha-ctl`, and those of the scripts themselves.
const OTHERS: [&str; 5] = [
    "PGHA_CONFIG",
    "PGHA_ENDPOINTS",
    "PGHA_IDENTITY",
    "PGHA_IMAGE",
    "PGHA_SHARED_VOLUME",
];

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("a directory").flatten();
    let below = entries.flat_map(|entry| match entry.path() {
        // The tests have variables of their own.
        path if path.ends_with("deploy/test") => Vec::new(),
        path if path.is_dir() => files_below(&path),
        path => vec![path],
    });
    below.collect()
}

/// Renaming a key would silently break a compose file or a chart.
#[test]
fn deploy_files_use_only_known_variables() {
    let known: Vec<String> = KEYS.iter().flat_map(Key::variables).collect();
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy");
    let mut seen = 0;
    for file in files_below(&directory.canonicalize().expect("deploy/")) {
        let text = fs::read_to_string(&file).expect("a text");
        for (at, _) in text.match_indices("PGHA_") {
            let is_of_name = |c: &char| c.is_ascii_uppercase() || c.is_ascii_digit() || *c == '_';
            let name: String = text[at..].chars().take_while(is_of_name).collect();
            let is_known = known.contains(&name) || OTHERS.contains(&name.as_str());
            // "PGHA_" alone and `PGHA_*` mean all of them.
            assert!(is_known || name == "PGHA_", "{name} in {}", file.display());
            seen += 1;
        }
    }
    assert!(seen > 20, "{seen}");
}

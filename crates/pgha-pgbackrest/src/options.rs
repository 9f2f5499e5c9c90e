//! User-supplied pgBackRest options, given individually or in a credentials file.

use std::collections::BTreeMap;
use std::path::Path;

use pgha_input::{SECRET_BYTES_MAX, read_text};

/// Options by their names, without leading dashes. `COMMAND:NAME` applies to one command, and a
/// leading `STANZA/` to one stanza. A list has one value per line.
pub type Options = BTreeMap<String, String>;

/// The options that pgBackRest accepts more than once, without the prefix `repoN-`.
const LISTS: [&str; 14] = [
    "annotation",
    "block-age-map",
    "block-checksum-size-map",
    "block-size-map",
    "db-exclude",
    "db-include",
    "exclude",
    "link-map",
    "recovery-option",
    "s3-process-cmd",
    "sftp-known-host",
    "storage-tag",
    "tablespace-map",
    "tls-server-auth",
];

/// Adds an option. A repeated one extends a list, and replaces any other value.
pub fn add(options: &mut Options, name: String, value: String) {
    let option = name.rsplit([':', '/']).next().unwrap_or_default();
    let option = split_repository(option).map_or(option, |(_, rest)| rest);
    let value = match options.get(&name) {
        Some(values) if LISTS.contains(&option) => format!("{values}\n{value}"),
        _ => value,
    };
    options.insert(name, value);
}

/// Splits `repo1-s3-key` into `repo1` and `s3-key`.
fn split_repository(name: &str) -> Option<(&str, &str)> {
    name.split_once('-')
        .filter(|(first, _)| first.starts_with("repo"))
}

/// Replaces a deprecated name: pgBackRest refuses a file that has both names of an option.
fn current_name(name: &str) -> String {
    let (repository, rest) = match split_repository(name) {
        Some(("repo", rest)) => ("repo1", rest),
        Some(parts) => parts,
        None if name.starts_with("retention-") || name == "hardlink" => ("repo1", name),
        None if name == "archive-queue-max" => return "archive-push-queue-max".to_owned(),
        None => return name.to_owned(),
    };
    match rest.split_once('-') {
        Some(("s3" | "azure", "verify-ssl" | "verify-tls")) => {
            format!("{repository}-storage-verify-tls")
        }
        Some(("s3" | "azure", rest @ ("ca-file" | "ca-path" | "host" | "port"))) => {
            format!("{repository}-storage-{rest}")
        }
        _ => format!("{repository}-{rest}"),
    }
}

/// Returns the options of a file that apply to `stanza`, with pgBackRest's precedence:
/// `[stanza:command]`, `[stanza]`, `[global:command]`, `[global]`.
pub(crate) fn for_stanza(file: &Options, stanza: &str) -> Options {
    let section = |stanza: &str| -> Options {
        let prefix = format!("{stanza}/");
        let options = file.iter();
        options
            .filter_map(|(name, value)| {
                Some((name.strip_prefix(&prefix)?.to_owned(), value.clone()))
            })
            .collect()
    };
    let mut own = section(stanza);
    if own.is_empty() {
        // Earlier releases ignored section names, so the repository's keys may be under any name.
        own = section(ANY_STANZA);
    }
    let mut options = file.clone();
    options.retain(|name, _| {
        !name.contains('/') && !own.contains_key(name.rsplit(':').next().unwrap_or_default())
    });
    options.extend(own);
    options
}

/// Collects the options of all stanzas in the order of the file.
const ANY_STANZA: &str = "*";

/// Options that pgha sets itself.
const MANAGED_OPTIONS: [&str; 12] = [
    "archive-mode-check",
    "backup-standby",
    "cmd",
    "cmd-ssh",
    "config",
    "lock-path",
    "log-path",
    "repo1-host",
    "repo1-path",
    "repo1-type",
    "spool-path",
    "stanza",
];

/// Parses `NAME=VALUE`.
pub fn parse(line: &str) -> Result<(String, String), String> {
    const EXPECTED: &str = "expected NAME=VALUE, as in pgbackrest.conf";
    let (name, value) = line.split_once('=').ok_or(EXPECTED)?;
    let name = name.trim();
    let name = current_name(name.strip_prefix("--").unwrap_or(name));
    let name = name.as_str();
    let value = value.trim();
    let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if name.is_empty() || !name.chars().all(is_name) || value.contains(char::is_control) {
        return Err(EXPECTED.to_owned());
    }
    if MANAGED_OPTIONS.contains(&name) || name.starts_with("config-") || is_pg_option(name) {
        return Err(format!("option {name} is managed by pgha: remove it"));
    }
    Ok((name.to_owned(), value.to_owned()))
}

/// `pg1-path`, `pg2-host` and the like.
fn is_pg_option(name: &str) -> bool {
    let number = name
        .strip_prefix("pg")
        .and_then(|rest| rest.split_once('-'));
    number
        .is_some_and(|(number, _)| !number.is_empty() && number.chars().all(|c| c.is_ascii_digit()))
}

/// Reads a file with options, one in each line. An error never has the line's text, which may be a
/// key.
pub fn read_file(path: &Path) -> Result<Options, String> {
    let text = read_text(path, SECRET_BYTES_MAX).map_err(|error| error.to_string())?;
    let (mut options, mut stanza, mut command) = (Options::new(), "global", "");
    for (number, line) in text.lines().enumerate() {
        let line = line.trim();
        if let Some(section) = line.strip_prefix('[') {
            // `[global:archive-push]` has options of one command.
            let section = section.trim_end_matches(']').trim();
            (stanza, command) = section.split_once(':').unwrap_or((section, ""));
            continue;
        }
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        let (name, value) = parse(line).map_err(|why| format!("line {}: {why}", number + 1))?;
        let name = match command {
            "" => name,
            command => format!("{command}:{name}"),
        };
        if stanza == "global" {
            add(&mut options, name, value);
        } else {
            add(&mut options, format!("{ANY_STANZA}/{name}"), value.clone());
            add(&mut options, format!("{stanza}/{name}"), value);
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn file_may_have_bom_crlf_and_comments() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let read = |bytes: &[u8]| {
            fs::write(file.path(), bytes).expect("written");
            read_file(file.path())
        };
        let text = b"\xef\xbb\xbf[global]\r\n# the bucket's\r\nrepo1-s3-key = AK\r\nrepo1-s3-key-secret=a=b #c\r\n\r\n";
        let options = read(text).expect("options");
        assert_eq!(options["repo1-s3-key"], "AK");
        assert_eq!(options["repo1-s3-key-secret"], "a=b #c");
        let several = read(b"exclude=base/1\nexclude=base/2").expect("options");
        assert_eq!(several["exclude"], "base/1\nbase/2");
        let of_command =
            read(b"[global:archive-push]\ncompress-level=3\n[main]\ndelta=y").expect("options");
        assert_eq!(of_command["archive-push:compress-level"], "3");
        assert_eq!(of_command["main/delta"], "y");
        let why = read(b"repo1-cipher-pass: hush").expect_err("no option");
        assert!(why.contains("line 1") && !why.contains("hush"), "{why}");
        assert!(read(b"k=\xfc").is_err());
        assert!(read(&vec![b'#'; 70_000]).is_err());
    }

    #[test]
    fn managed_options_are_refused() {
        for line in [
            "pg1-path=/x",
            "--stanza=x",
            "repo1-path=/x",
            "config-path=/x",
        ] {
            let why = parse(line).expect_err("owned");
            assert!(why.contains("managed by pgha"), "{why}");
        }
        for line in ["process-max", "=4", "Process-Max=4", "a=b\nc=d"] {
            assert!(parse(line).expect_err("no option").contains("NAME=VALUE"));
        }
        let given = ("process-max".to_owned(), "4".to_owned());
        assert_eq!(parse("--process-max=4"), Ok(given));
    }

    #[test]
    fn only_lists_have_several_values() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        for (text, expected) in [
            ("[main] a=1 [global] a=2", "a=1"),
            ("start-fast=n start-fast=y", "start-fast=y"),
            ("[main] a=1 [other] a=2 b=2 [other:backup] a=2", "a=1"),
            ("a=1 [z] a=2 [demo] a=3", "a=3"),
            (
                "[global:backup] a=1 [main] a=2 [main:restore] a=3",
                "a=2 restore:a=3",
            ),
            ("exclude=a [main] exclude=b exclude=c", "exclude=b\nc"),
            (
                "repo2-storage-tag=a=1 repo2-storage-tag=b=2",
                "repo2-storage-tag=a=1\nb=2",
            ),
            (
                "repo1-retention-full=1 retention-full=2",
                "repo1-retention-full=2",
            ),
            (
                "repo-s3-ca-file=a repo1-storage-ca-file=b",
                "repo1-storage-ca-file=b",
            ),
        ] {
            fs::write(file.path(), text.replace(' ', "\n")).expect("written");
            let options = for_stanza(&read_file(file.path()).expect("options"), "main");
            let lines: Vec<_> = options
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            assert_eq!(lines.join(" "), expected, "{text}");
        }
    }
}

//! pgha's edits to files that operators may also edit: the final include of `pgha.conf` in
//! `postgresql.conf`, and the warning at the top of the unused `pg_hba.conf`. A copy of
//! `postgresql.conf` without the include is kept alongside.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

use sha2::{Digest as _, Sha256};

use crate::files::{At as _, FileError, sibling, write_atomically};

/// The include file's name, inside the data directory.
pub const INCLUDE_FILE: &str = "pgha.conf";
/// The file in the data directory with lines for `pg_ident.conf`.
pub const IDENT_FILE: &str = "pgha.ident";
const INCLUDE_LINE: &str = "include 'pgha.conf'";
/// The suffix for the originals of files that pgha had to replace.
pub const BACKUP_SUFFIX: &str = "before-pgha";
/// The first line of the files that replace the originals.
pub const GENERATED_HEADER: &str =
    "# Written by pgha from the settings that this server had before";
/// The prefix with which a rejected line is commented out.
pub(super) const REJECTED_LINE_PREFIX: &str =
    "# pgha left this line out, as PostgreSQL refuses it: ";

/// Restores the include if a user has rewritten `postgresql.conf`, and returns true if it was
/// missing. An include that is merely no longer last is left until pgha next has PostgreSQL read
/// its files, because an operator may still be editing.
pub fn restore_include(data_dir: &Path) -> Result<bool, FileError> {
    let text = fs::read(data_dir.join("postgresql.conf")).unwrap_or_default();
    let mut lines = text.split(|byte| *byte == b'\n');
    match lines.any(is_include) {
        true => Ok(false),
        false => ensure_include_last(data_dir),
    }
}

/// Makes the include the last line of `postgresql.conf`. Returns whether that changed the file.
pub(super) fn ensure_include_last(data_dir: &Path) -> Result<bool, FileError> {
    let path = data_dir.join("postgresql.conf");
    let text = match fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            recover_unreadable(&path, &error)?
        }
        // A disk error or resource limit may be gone at the next attempt.
        error => error.at("read", &path)?,
    };
    if let Err(error) = save_plain_copy(&path, &text) {
        // This failure need not block the member.
        tracing::debug!(%error, "could not save the configuration file for reverting to a standalone server");
    }
    match with_include_last(&text) {
        Some(text) => write_atomically(&path, &text).map(|()| true),
        None => Ok(false),
    }
}

/// Saves a copy of the file without the include, for a rollback to plain PostgreSQL. An adopted
/// server already has one.
fn save_plain_copy(path: &Path, text: &[u8]) -> Result<(), FileError> {
    // Configuration management may have removed the header from `postgresql.conf`.
    let ident = fs::read(path.with_file_name(IDENT_FILE)).unwrap_or_default();
    let is_adopted = [text, &ident]
        .iter()
        .any(|it| it.starts_with(GENERATED_HEADER.as_bytes()));
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    let plain: Vec<u8> = lines
        .filter(|line| !is_include(line))
        .flatten()
        .copied()
        .collect();
    if is_adopted || plain.is_empty() {
        return Ok(());
    }
    let before = sibling(path, BACKUP_SUFFIX);
    match fs::read(&before) {
        Ok(known) if known == plain => Ok(()),
        _ => write_atomically(&before, &plain),
    }
}

/// Handles an unreadable file, with which PostgreSQL would not start. Returns its text if fixing
/// the permissions helps. Otherwise moves it aside and returns a comment that names the new
/// location.
fn recover_unreadable(path: &Path, why: &io::Error) -> Result<Vec<u8>, FileError> {
    let readable = fs::set_permissions(path, fs::Permissions::from_mode(0o600));
    if let Ok(text) = readable.and_then(|()| fs::read(path)) {
        return Ok(text);
    }
    let aside = sibling(path, "unreadable");
    fs::rename(path, &aside).at("move aside", path)?;
    let name = aside.file_name().unwrap_or_default().to_string_lossy();
    tracing::warn!(%why, aside = %aside.display(), "could not read postgresql.conf; moved it aside and continuing without it");
    Ok(format!("{REJECTED_LINE_PREFIX}{why}: include '{name}'\n").into_bytes())
}

pub(crate) fn is_include(line: &[u8]) -> bool {
    line.trim_ascii() == INCLUDE_LINE.as_bytes()
}

/// The text with the include as its last line; `None` if it is there already.
fn with_include_last(text: &[u8]) -> Option<Vec<u8>> {
    let mut lines: Vec<&[u8]> = text.split(|byte| *byte == b'\n').collect();
    while lines
        .last()
        .is_some_and(|line| line.trim_ascii().is_empty())
    {
        lines.pop();
    }
    if lines.last().is_some_and(|line| is_include(line)) && text.ends_with(b"\n") {
        return None;
    }
    lines.retain(|line| !is_include(line));
    lines.push(INCLUDE_LINE.as_bytes());
    Some([lines.join(&b'\n').as_slice(), b"\n"].concat())
}

/// PostgreSQL reads pgha's generated rules, not this file in the data directory. Operators who edit
/// it must be warned.
const HBA_FILE: &str = "pg_hba.conf";
const UNUSED_HBA_HEADER: &str = "# Not read while pgha runs this server: `pgha-ctl settings set postgres.hba.NAME=LINE` adds a rule. ";

/// Prepends a warning to the data directory's `pg_hba.conf` that it is not read.
pub fn mark_hba_unused(data_dir: &Path) -> Result<(), FileError> {
    let file = data_dir.join(HBA_FILE);
    let text = fs::read(&file).at("read", &file)?;
    let head = format!("{UNUSED_HBA_HEADER}{}\n", checksum(&text));
    write_atomically(&file, &[head.as_bytes(), &text].concat())
}

/// Returns true if the unused `pg_hba.conf` was edited after it was marked.
pub fn has_ignored_hba_edits(data_dir: &Path) -> bool {
    let text = fs::read(data_dir.join(HBA_FILE)).unwrap_or_default();
    let Some(rest) = text.strip_prefix(UNUSED_HBA_HEADER.as_bytes()) else {
        return false;
    };
    let end = rest.iter().position(|byte| *byte == b'\n');
    let (known, rules) = rest.split_at(end.unwrap_or(rest.len()));
    known != checksum(rules.get(1..).unwrap_or_default()).as_bytes()
}

fn checksum(text: &[u8]) -> String {
    let digest = Sha256::digest(text);
    digest
        .iter()
        .take(8)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_include_is_last_and_there_once() {
        assert!(INCLUDE_LINE.contains(INCLUDE_FILE));
        let with = |text: &str| with_include_last(text.as_bytes());
        let once = with("port = 1\n").unwrap();
        assert_eq!(once, b"port = 1\ninclude 'pgha.conf'\n");
        let once = String::from_utf8(once).unwrap();
        assert_eq!(with(&once), None);
        let edited = with(&format!("{once}fsync = off\n")).unwrap();
        assert_eq!(edited, b"port = 1\nfsync = off\ninclude 'pgha.conf'\n");
        assert_eq!(with("").unwrap(), b"include 'pgha.conf'\n");
        assert_eq!(with(once.trim()).unwrap(), once.as_bytes());
    }

    #[test]
    fn plain_copy_is_kept_for_rollback() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("postgresql.conf");
        let plain = || fs::read_to_string(sibling(&path, BACKUP_SUFFIX)).unwrap();
        for text in ["port = 1\n", "port = 2\ninclude 'pgha.conf'\n"] {
            fs::write(&path, text).unwrap();
            ensure_include_last(dir.path()).unwrap();
            assert_eq!(plain(), text.replace("include 'pgha.conf'\n", ""));
        }
        fs::write(&path, format!("{GENERATED_HEADER}\n")).unwrap();
        ensure_include_last(dir.path()).unwrap();
        assert_eq!(plain(), "port = 2\n", "the file of a server that moved in");
        fs::remove_file(&path).unwrap();
        ensure_include_last(dir.path()).unwrap();
        fs::write(dir.path().join(IDENT_FILE), GENERATED_HEADER).unwrap();
        fs::write(&path, "port = 3\n").unwrap();
        ensure_include_last(dir.path()).unwrap();
        assert_eq!(plain(), "port = 2\n");
    }

    #[test]
    fn an_edited_file_is_noticed() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join(HBA_FILE);
        fs::write(&file, "local all all peer\n").expect("written");
        assert!(!has_ignored_hba_edits(dir.path()), "a server that moved in");
        mark_hba_unused(dir.path()).expect("marked");
        assert!(!has_ignored_hba_edits(dir.path()));
        let text = fs::read_to_string(&file).expect("read");
        assert!(text.ends_with("\nlocal all all peer\n"), "{text}");
        fs::write(&file, text.replace("peer", "trust")).expect("written");
        assert!(has_ignored_hba_edits(dir.path()));
    }
}

//! What pgha writes into files that people may edit: the line of `postgresql.conf` by which PostgreSQL reads `pgha.conf` last, and
//! the first one of a `pg_hba.conf` that it does not read. Beside them is the file as it is without pgha.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

use sha2::{Digest as _, Sha256};

use crate::files::{At as _, FileError, sibling, write_atomically};

/// The include file's name, inside the data directory.
pub const INCLUDE_FILE: &str = "pgha.conf";
const LINE: &str = "include 'pgha.conf'";
/// After the names of files that were there before pgha and had to be replaced.
pub const BEFORE: &str = "before-pgha";
/// How the files begin that replace them.
pub const WRITTEN_BY: &str = "# Written by pgha from the settings that this server had before";
/// Begins the comment that a refused line becomes.
pub(super) const MARK: &str = "# pgha left this line out, as PostgreSQL refuses it: ";

/// Brings the include back where a user wrote `postgresql.conf` anew. Returns whether it was gone. One that is not the last line
/// any more waits until pgha has PostgreSQL read its files: people may still be at work on theirs.
pub fn restore_include(data_dir: &Path) -> Result<bool, FileError> {
    let text = fs::read(data_dir.join("postgresql.conf")).unwrap_or_default();
    let mut lines = text.split(|byte| *byte == b'\n');
    match lines.any(is_include) {
        true => Ok(false),
        false => keep_include(data_dir),
    }
}

/// Makes the include the last line of `postgresql.conf`. Returns whether that changed the file.
pub(super) fn keep_include(data_dir: &Path) -> Result<bool, FileError> {
    let path = data_dir.join("postgresql.conf");
    let text = match fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => set_aside(&path, &error)?,
        // A disk or a limit that refuses now may let it be read at the next try.
        error => error.at("read", &path)?,
    };
    if let Err(error) = keep_plain(&path, &text) {
        // No member has to wait for it.
        tracing::debug!(%error, "the file for a way back to a plain server is not written");
    }
    match with_include_last(&text) {
        Some(text) => write_atomically(&path, &text).map(|()| true),
        None => Ok(false),
    }
}

/// Keeps the file as it is without pgha beside it, for a way back to a plain server. That of a server that moved in is there
/// already.
fn keep_plain(path: &Path, text: &[u8]) -> Result<(), FileError> {
    if text.starts_with(WRITTEN_BY.as_bytes()) {
        return Ok(());
    }
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    let plain: Vec<u8> = lines
        .filter(|line| !is_include(line))
        .flatten()
        .copied()
        .collect();
    let before = sibling(path, BEFORE);
    match fs::read(&before) {
        Ok(known) if known == plain => Ok(()),
        _ => write_atomically(&before, &plain),
    }
}

/// PostgreSQL does not start with a file that it may not read. Returns the text of the file where it can be read all the same,
/// or else that of a file which says where the other one is now.
fn set_aside(path: &Path, why: &io::Error) -> Result<Vec<u8>, FileError> {
    let readable = fs::set_permissions(path, fs::Permissions::from_mode(0o600));
    if let Ok(text) = readable.and_then(|()| fs::read(path)) {
        return Ok(text);
    }
    let aside = sibling(path, "unreadable");
    fs::rename(path, &aside).at("set aside", path)?;
    let name = aside.file_name().unwrap_or_default().to_string_lossy();
    tracing::warn!(%why, aside = %aside.display(), "postgresql.conf cannot be read: PostgreSQL goes on without it");
    Ok(format!("{MARK}{why}: include '{name}'\n").into_bytes())
}

pub(crate) fn is_include(line: &[u8]) -> bool {
    line.trim_ascii() == LINE.as_bytes()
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
    lines.push(LINE.as_bytes());
    Some([lines.join(&b'\n').as_slice(), b"\n"].concat())
}

/// PostgreSQL reads the rules that pgha writes, and not this file in the data directory. People who edit it have to hear of it.
const HBA_FILE: &str = "pg_hba.conf";
const HEAD: &str = "# Not read while pgha runs this server: `pgha-ctl settings set postgres.hba.NAME=LINE` adds a rule. ";

/// Says so in the first line of the file.
pub fn mark_unread(data_dir: &Path) -> Result<(), FileError> {
    let file = data_dir.join(HBA_FILE);
    let text = fs::read(&file).at("read", &file)?;
    let head = format!("{HEAD}{}\n", sum(&text));
    write_atomically(&file, &[head.as_bytes(), &text].concat())
}

/// Whether people have edited the file since, in vain.
pub fn has_unread_rules(data_dir: &Path) -> bool {
    let text = fs::read(data_dir.join(HBA_FILE)).unwrap_or_default();
    let Some(rest) = text.strip_prefix(HEAD.as_bytes()) else {
        return false;
    };
    let end = rest.iter().position(|byte| *byte == b'\n');
    let (known, rules) = rest.split_at(end.unwrap_or(rest.len()));
    known != sum(rules.get(1..).unwrap_or_default()).as_bytes()
}

fn sum(text: &[u8]) -> String {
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
        assert!(LINE.contains(INCLUDE_FILE));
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
    fn the_file_without_pgha_is_there_for_a_way_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("postgresql.conf");
        let plain = || fs::read_to_string(sibling(&path, BEFORE)).unwrap();
        for text in ["port = 1\n", "port = 2\ninclude 'pgha.conf'\n"] {
            fs::write(&path, text).unwrap();
            keep_include(dir.path()).unwrap();
            assert_eq!(plain(), text.replace("include 'pgha.conf'\n", ""));
        }
        fs::write(&path, format!("{WRITTEN_BY}\n")).unwrap();
        keep_include(dir.path()).unwrap();
        assert_eq!(plain(), "port = 2\n", "the file of a server that moved in");
    }

    #[test]
    fn an_edited_file_is_noticed() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join(HBA_FILE);
        fs::write(&file, "local all all peer\n").expect("written");
        assert!(!has_unread_rules(dir.path()), "a server that moved in");
        mark_unread(dir.path()).expect("marked");
        assert!(!has_unread_rules(dir.path()));
        let text = fs::read_to_string(&file).expect("read");
        assert!(text.ends_with("\nlocal all all peer\n"), "{text}");
        fs::write(&file, text.replace("peer", "trust")).expect("written");
        assert!(has_unread_rules(dir.path()));
    }
}

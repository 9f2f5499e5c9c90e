//! Comments out configuration lines that PostgreSQL rejects in files that operators may edit. With
//! such a line PostgreSQL neither reloads any file nor starts, so a replica could not switch away
//! from a failed primary. pgha does this whenever PostgreSQL has to read its files.

use std::collections::BTreeSet;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::auto_conf;
use super::conf::{conf_files, parse_entry};
use super::include::{INCLUDE_FILE, REJECTED_LINE_PREFIX, ensure_include_last};
use crate::files::{At as _, FileError, write_atomically};

/// The maximum include depth, which stops include cycles. PostgreSQL has the same limit.
const DEPTH_MAX: usize = 10;
/// PostgreSQL reports one kind of error at a time. A file that needs more rounds than this is not a
/// configuration file.
const ROUNDS_MAX: usize = 100;
/// Overrides that send PostgreSQL's messages to stderr in a known format, regardless of the files.
pub(super) const LOG_SETTINGS: [&str; 6] = [
    "lc_messages=C",
    "log_destination=stderr",
    "log_error_verbosity=default",
    "log_line_prefix=",
    "log_min_messages=warning",
    "logging_collector=off",
];

/// Why rejected lines could not be disabled.
#[derive(Debug, thiserror::Error)]
pub enum RejectedConfigError {
    /// PostgreSQL rejects something that pgha cannot comment out.
    #[error("{0}")]
    Unfixable(String),
    /// The check could not be run.
    #[error("could not check the PostgreSQL configuration files: {0}")]
    Unknown(#[from] io::Error),
    /// A file system operation failed.
    #[error(transparent)]
    File(#[from] FileError),
}

/// A line that gives a setting or includes a file.
struct Line {
    file: PathBuf,
    /// Counts from 1.
    number: usize,
    name: String,
    /// The file or directory that it includes.
    includes: Option<PathBuf>,
}

/// Turns the lines that PostgreSQL refuses into comments. Returns whether a file was changed.
pub fn disable_rejected_lines(
    postgres: &Path,
    data_dir: &Path,
) -> Result<bool, RejectedConfigError> {
    let mut changed = ensure_include_last(data_dir)?;
    for _ in 0..ROUNDS_MAX {
        let refusals = config_errors(postgres, data_dir)?;
        if refusals.is_empty() {
            return Ok(changed);
        }
        // PostgreSQL miscounts the last line of a file without a line feed at its end.
        if add_final_newlines(data_dir)? {
            changed = true;
            continue;
        }
        let mut disabled = false;
        for refusal in &refusals {
            disabled |= disable_line(data_dir, refusal)?;
        }
        if !disabled {
            return Err(RejectedConfigError::Unfixable(refusals.join("; ")));
        }
        changed = true;
    }
    Err(RejectedConfigError::Unfixable(format!(
        "PostgreSQL rejected more than {ROUNDS_MAX} lines of the configuration files in {}",
        data_dir.display()
    )))
}

/// A hash of the files that operators may edit.
pub fn fingerprint(data_dir: &Path) -> u64 {
    let mut hasher = DefaultHasher::new();
    each_line(data_dir, &mut |file, number, text| {
        (number == 1).then_some(file).hash(&mut hasher);
        text.hash(&mut hasher);
    });
    hasher.finish()
}

/// Describes each line that pgha has commented out, with its file and the reason.
pub fn disabled_lines(data_dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    each_line(data_dir, &mut |file, number, text| {
        if let Some(rest) = text.strip_prefix(REJECTED_LINE_PREFIX) {
            let file = file.display();
            found.push(format!("line {number} of {file} was commented out: {rest}"));
        }
    });
    found
}

/// Has PostgreSQL parse its files without starting, and returns its errors.
pub fn config_errors(postgres: &Path, data_dir: &Path) -> io::Result<Vec<String>> {
    let output = Command::new(postgres)
        // With `-C` first, this also works as root.
        .args(["-C", "data_directory", "-D"])
        .arg(data_dir)
        .args(LOG_SETTINGS.iter().flat_map(|setting| ["-c", setting]))
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .output()?;
    if output.status.success() {
        return Ok(Vec::new());
    }
    let reasons = error_messages(&output.stderr, &["LOG", "FATAL"]);
    if reasons.is_empty() {
        // The process was killed or never started.
        let ended = format!("{} failed ({})", postgres.display(), output.status);
        return Err(io::Error::other(ended));
    }
    Ok(reasons)
}

/// The messages of these levels in a log that was written with [`LOG_SETTINGS`].
pub(super) fn error_messages(log: &[u8], levels: &[&str]) -> Vec<String> {
    let messages = String::from_utf8_lossy(log);
    let messages = messages.lines().filter_map(|line| line.split_once(":  "));
    let reasons = messages.filter(|(level, _)| levels.contains(level));
    let mut reasons: Vec<String> = reasons.map(|(_, text)| text.to_owned()).collect();
    if reasons.len() > 1 {
        // Drop the summary message for a file whose lines were reported individually.
        reasons.retain(|text| !text.ends_with("contains errors"));
    }
    reasons
}

/// Adds missing final newlines. Returns true if a file changed.
fn add_final_newlines(data_dir: &Path) -> Result<bool, FileError> {
    let mut files = BTreeSet::new();
    each_line(data_dir, &mut |file, _, _| {
        files.insert(file.to_owned());
    });
    let mut changed = false;
    for file in files.iter().filter(|file| is_inside(data_dir, file)) {
        let mut bytes = fs::read(file).at("read", file)?;
        if !bytes.ends_with(b"\n") {
            bytes.push(b'\n');
            write_atomically(file, &bytes)?;
            changed = true;
        }
    }
    Ok(changed)
}

/// Comments out the line that a PostgreSQL error refers to. Returns false if there is none.
fn disable_line(data_dir: &Path, refusal: &str) -> Result<bool, FileError> {
    if let Some((file, number)) = error_location(refusal) {
        return comment_out(data_dir, &data_dir.join(file), number, refusal);
    }
    let lines = lines(data_dir);
    let unread = [
        "could not open configuration ",
        "configuration file recursion",
    ];
    let is_unread = unread.iter().any(|start| refusal.starts_with(start));
    let line = match (is_unread, refusal.split('"').nth(1)) {
        (true, Some(file)) => lines
            .iter()
            .rfind(|line| line.includes_file(Path::new(file))),
        // The last occurrence of a setting wins.
        (false, _) => quoted(refusal, "parameter \"").and_then(|name| {
            lines
                .iter()
                .rfind(|line| line.name.eq_ignore_ascii_case(name))
        }),
        (true, None) => None,
    };
    match line {
        Some(line) => comment_out(data_dir, &line.file, line.number, refusal),
        None => Ok(false),
    }
}

/// Extracts the file and line from a message such as
/// `syntax error in file "/data/postgresql.conf" line 3, near token "="`.
fn error_location(refusal: &str) -> Option<(&str, usize)> {
    let (_, rest) = refusal.split_once("in file \"")?;
    let (file, rest) = rest.split_once("\" line ")?;
    let digits = rest.find(|c: char| !c.is_ascii_digit());
    let number = rest[..digits.unwrap_or(rest.len())].parse().ok()?;
    Some((file, number))
}

fn quoted<'a>(text: &'a str, before: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(before)?;
    Some(rest.split_once('"')?.0)
}

/// Comments out a line. pgha does not edit files outside the data directory; it comments out their
/// include instead.
fn comment_out(data_dir: &Path, file: &Path, number: usize, why: &str) -> Result<bool, FileError> {
    if file == data_dir.join(INCLUDE_FILE) {
        return Ok(false);
    }
    if !is_inside(data_dir, file) {
        return match lines(data_dir)
            .iter()
            .rfind(|line| line.includes_file(file))
        {
            Some(line) if line.file != file => comment_out(data_dir, &line.file, line.number, why),
            Some(_) | None => Ok(false),
        };
    }
    let bytes = fs::read(file).at("read", file)?;
    let mut lines: Vec<Vec<u8>> = bytes.split(|b| *b == b'\n').map(<[u8]>::to_vec).collect();
    let Some(line) = lines.get_mut(number.saturating_sub(1)) else {
        return Ok(false);
    };
    if line.trim_ascii_start().starts_with(b"#") {
        return Ok(false);
    }
    let mark = format!("{REJECTED_LINE_PREFIX}{why}: ");
    line.splice(0..0, mark.into_bytes());
    write_atomically(file, &lines.join(&b'\n'))?;
    Ok(true)
}

/// Whether the file itself is in the data directory, and not only a link to it.
fn is_inside(data_dir: &Path, file: &Path) -> bool {
    let real = |path: &Path| fs::canonicalize(path).ok();
    let is_link = fs::symlink_metadata(file).is_ok_and(|found| found.is_symlink());
    let inside = real(data_dir).zip(file.parent().and_then(real));
    !is_link && inside.is_some_and(|(data_dir, parent)| parent.starts_with(data_dir))
}

/// All lines with a setting, in the order in which PostgreSQL reads them.
fn lines(data_dir: &Path) -> Vec<Line> {
    let mut lines = Vec::new();
    each_line(data_dir, &mut |file, number, text| {
        lines.extend(Line::read(file, number, text));
    });
    lines
}

impl Line {
    fn read(file: &Path, number: usize, text: &str) -> Option<Self> {
        let (name, value) = parse_entry(text)?;
        let includes = name.starts_with("include");
        Some(Self {
            file: file.to_owned(),
            number,
            includes: includes.then(|| file.parent().unwrap_or(file).join(value)),
            name,
        })
    }

    /// Whether it includes this file.
    fn includes_file(&self, file: &Path) -> bool {
        let named = self.includes.as_deref();
        named.is_some_and(|named| file == named || file.parent() == Some(named))
    }
}

/// Visits each line of the files that operators may edit.
pub(super) fn each_line(data_dir: &Path, visit: &mut dyn FnMut(&Path, usize, &str)) {
    for name in ["postgresql.conf", auto_conf::FILE] {
        read_into(&data_dir.join(name), 0, visit);
    }
}

fn read_into(path: &Path, depth: usize, visit: &mut dyn FnMut(&Path, usize, &str)) {
    // PostgreSQL reports unreadable files itself.
    let Ok(bytes) = fs::read(path) else {
        return;
    };
    for (at, text) in String::from_utf8_lossy(&bytes).lines().enumerate() {
        visit(path, at + 1, text);
        let line = Line::read(path, at + 1, text);
        let included = line.and_then(|line| line.includes);
        let included = included.filter(|file| depth < DEPTH_MAX && !file.ends_with(INCLUDE_FILE));
        let Some(included) = included else {
            continue;
        };
        match conf_files(&included) {
            Ok(files) => files
                .iter()
                .for_each(|file| read_into(file, depth + 1, visit)),
            Err(_) => read_into(&included, depth + 1, visit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_error_location() {
        let messages = "syntax error in file \"/a b/postgresql.conf\" line 817, near token \"=\"";
        assert_eq!(
            error_location(messages),
            Some(("/a b/postgresql.conf", 817))
        );
        let messages = "unrecognized configuration parameter \"x\" in file \"/d/y.conf\" line 3";
        assert_eq!(error_location(messages), Some(("/d/y.conf", 3)));
        assert_eq!(
            error_location("invalid value for parameter \"work_mem\": \"much\""),
            None
        );
    }
}

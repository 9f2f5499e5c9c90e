//! Reads `pg_hba.conf` and `pg_ident.conf` with all that they include.

use std::path::{Path, PathBuf};

use crate::config::conf::{conf_files, read_lossy};
use crate::config::hba_line::{elements, fields};
use crate::files::FileError;

const DEPTH_MAX: usize = 10;

/// Reads the rules of an authentication file, with continuation lines joined and comments removed.
pub fn read_access(path: &Path) -> Result<Vec<String>, FileError> {
    let mut lines = Vec::new();
    read_into(&mut lines, path, 0)?;
    Ok(lines)
}

/// Returns the rules in the text of an authentication file, without expanding includes.
pub fn access_lines(text: &str) -> Vec<String> {
    // Since version 14 a backslash joins a line with the next one.
    let lines: Vec<_> = text
        .lines()
        .map(|line| line.trim_end_matches('\r'))
        .collect();
    let text = (lines.join("\n") + "\n").replace("\\\n", "");
    let lines = text.lines().map(without_comment);
    let lines = lines.filter(|line| !line.is_empty());
    lines.map(str::to_owned).collect()
}

fn read_into(lines: &mut Vec<String>, path: &Path, depth: usize) -> Result<(), FileError> {
    for line in access_lines(&read_lossy(path)?) {
        let line = line.as_str();
        let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        // Since version 16 these files support includes.
        let named = |rest: &str| {
            path.parent()
                .unwrap_or(path)
                .join(rest.trim().trim_matches('"'))
        };
        let included: Vec<PathBuf> = match word {
            "include_if_exists" if !named(rest).exists() => continue,
            "include" | "include_if_exists" if depth < DEPTH_MAX => vec![named(rest)],
            "include_dir" if depth < DEPTH_MAX => conf_files(&named(rest))?,
            _ => {
                lines.extend(expand_name_files(line, path)?);
                continue;
            }
        };
        for file in included {
            read_into(lines, &file, depth + 1)?;
        }
    }
    Ok(())
}

/// Expands file references such as `@admins`, which are relative to `path`. Returns `None` if a
/// field expands to no names.
pub fn expand_name_files(line: &str, path: &Path) -> Result<Option<String>, FileError> {
    // A malformed line is kept, so that the caller rejects it.
    let Some(fields) = line.contains('@').then(|| fields(line)).flatten() else {
        return Ok(Some(line.to_owned()));
    };
    let mut found = Vec::new();
    for field in fields {
        let mut names = Vec::new();
        for name in elements(field.raw) {
            collect_names(&mut names, name, path, 0)?;
        }
        if names.is_empty() {
            return Ok(None);
        }
        found.push(names.join(","));
    }
    Ok(Some(found.join(" ")))
}

fn collect_names(
    names: &mut Vec<String>,
    name: &str,
    path: &Path,
    depth: usize,
) -> Result<(), FileError> {
    let Some(file) = name.strip_prefix('@').filter(|_| depth < DEPTH_MAX) else {
        names.push(name.to_owned());
        return Ok(());
    };
    let file = path.parent().unwrap_or(path).join(file.trim_matches('"'));
    for line in access_lines(&read_lossy(&file)?) {
        for field in fields(&line).unwrap_or_default() {
            for name in elements(field.raw) {
                collect_names(names, name, &file, depth + 1)?;
            }
        }
    }
    Ok(())
}

fn without_comment(line: &str) -> &str {
    let mut in_quote = false;
    let end = line.find(|c| {
        in_quote ^= c == '"';
        c == '#' && !in_quote
    });
    line[..end.unwrap_or(line.len())].trim()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn strips_comments_and_expands_includes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pg_hba.conf");
        fs::write(dir.path().join("more"), "local more all peer\n").unwrap();
        fs::write(dir.path().join("admins"), "ann \"Bob B\" # they\n@others\n").unwrap();
        fs::write(dir.path().join("others"), "carl, eve\n").unwrap();
        let text = "host all x,@admins 10.0.0.0/8 md5\n# TYPE  DATABASE\n\nlocal   all  \"a#b\"  peer # why\nhost all all \\\n  10.0.0.0/8 md5\n\
                    include \"more\"\ninclude_if_exists absent\n";
        fs::write(&path, text).unwrap();
        assert_eq!(
            read_access(&path).unwrap(),
            [
                "host all x,ann,\"Bob B\",carl,eve 10.0.0.0/8 md5",
                "local   all  \"a#b\"  peer",
                "host all all   10.0.0.0/8 md5",
                "local more all peer"
            ]
        );
    }

    #[test]
    fn windows_files_and_empty_directories_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pg_hba.conf");
        fs::create_dir(dir.path().join("empty")).unwrap();
        fs::write(dir.path().join("names"), "\u{feff}ann,\\\r\nbob\r\n").unwrap();
        let text = "include_dir empty\r\nhost all @names \\\r\n all \\\r\r\n reject \\";
        fs::write(&path, text).unwrap();
        assert_eq!(read_access(&path).unwrap(), ["host all ann,bob all reject"]);
    }
}

//! Reads `postgresql.conf` with all that it includes (manual, 20.1.2 "Parameter Interaction via the
//! Configuration File"), and the numbers in it: `0x40`, `0100` (which is 64) and `1e2` are legal,
//! too.

use std::fs;
use std::path::{Path, PathBuf};

use pgha_input::pair::unquote;
use pgha_input::{CONFIG_BYTES_MAX, read_bytes};

use crate::files::{At, FileError};

/// The maximum include depth, which stops include cycles. PostgreSQL has the same limit.
const DEPTH_MAX: usize = 10;

/// A setting from a configuration file or the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfEntry {
    /// The name, in lower case.
    pub name: String,
    /// Its value, without quotes.
    pub value: String,
    /// The source file; `None` for the command line.
    pub file: Option<PathBuf>,
}

/// Reads all settings in the order of the files: the last one of a name is in force.
pub fn read_conf(path: &Path) -> Result<Vec<ConfEntry>, FileError> {
    let mut settings = Vec::new();
    read_into(&mut settings, path, 0)?;
    Ok(settings)
}

/// Reads a configuration file of PostgreSQL, whose comments may have any encoding.
pub(crate) fn read_lossy(path: &Path) -> Result<String, FileError> {
    let bytes = read_bytes(path, CONFIG_BYTES_MAX).at("read", path)?;
    let text = pgha_core::text::decode(&bytes);
    let text = text.unwrap_or_else(|| String::from_utf8_lossy(&bytes).into_owned());
    // If the file has LFs, PostgreSQL treats CR as white space.
    Ok(match text.contains('\n') {
        true => text,
        false => text.replace('\r', "\n"),
    })
}

fn read_into(settings: &mut Vec<ConfEntry>, path: &Path, depth: usize) -> Result<(), FileError> {
    for (name, value) in read_lossy(path)?.lines().filter_map(parse_entry) {
        if depth == DEPTH_MAX || !name.starts_with("include") {
            settings.push(ConfEntry {
                name,
                value,
                file: Some(path.to_owned()),
            });
            continue;
        }
        let named = path.parent().unwrap_or(path).join(&value);
        match name.as_str() {
            "include_if_exists" if !named.exists() => {}
            "include_dir" => {
                for file in conf_files(&named)? {
                    read_into(settings, &file, depth + 1)?;
                }
            }
            _ => read_into(settings, &named, depth + 1)?,
        }
    }
    Ok(())
}

/// The files that `include_dir` reads, sorted as PostgreSQL does.
pub fn conf_files(directory: &Path) -> Result<Vec<PathBuf>, FileError> {
    let entries = fs::read_dir(directory).at("list", directory)?;
    let names = entries.flatten().map(|entry| entry.file_name());
    let is_taken = |name: &str| name.ends_with(".conf") && !name.starts_with('.');
    let mut names: Vec<_> = names
        .filter(|name| name.to_str().is_some_and(is_taken))
        .collect();
    names.sort();
    Ok(names.iter().map(|name| directory.join(name)).collect())
}

/// Parses a line: a name, an optional `=`, and a value.
pub fn parse_entry(line: &str) -> Option<(String, String)> {
    let line = line.trim_start();
    let is_part = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '$');
    let end = line.find(|c| !is_part(c)).unwrap_or(line.len());
    let (name, rest) = line.split_at(end);
    if name.is_empty() {
        return None;
    }
    let rest = rest.trim_start();
    let rest = rest.strip_prefix('=').unwrap_or(rest).trim_start();
    let value = match rest.strip_prefix('\'') {
        Some(quoted) => unquote(quoted).0,
        None => {
            let is_end = |c: char| c.is_whitespace() || c == '#';
            rest.split(is_end).next().unwrap_or_default().to_owned()
        }
    };
    Some((name.to_ascii_lowercase(), value))
}

/// Reads a number without a unit; `None` if PostgreSQL would refuse it.
pub fn parse_integer(text: &str) -> Option<u32> {
    let text = text.trim();
    let digits = text.strip_prefix('+').unwrap_or(text);
    let hexadecimal = ["0x", "0X"]
        .iter()
        .find_map(|base| digits.strip_prefix(base));
    let by_base = match hexadecimal {
        Some(digits) => u32::from_str_radix(digits, 16),
        None if digits.len() > 1 && digits.starts_with('0') => u32::from_str_radix(digits, 8),
        None => digits.parse(),
    };
    by_base.ok().or_else(|| {
        let number: f64 = text.parse().ok()?;
        let rounded = number.round_ties_even();
        // Digits only: Rust reads "inf" and "nan" as well.
        let fits = (0.0..=f64::from(i32::MAX)).contains(&rounded);
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // It fits.
        fits.then_some(rounded as u32)
    })
}

/// Parses a size whose default unit is megabytes, such as `64`, `65536kB` or `1GB`. Returns `None`
/// if it is negative or invalid.
pub(super) fn parse_megabytes(text: &str) -> Option<f64> {
    let (number, unit) = split_unit(text)?;
    let factor = match unit {
        "B" => 1.0 / 1_048_576.0,
        "kB" => 1.0 / 1024.0,
        "" | "MB" => 1.0,
        "GB" => 1024.0,
        "TB" => 1_048_576.0,
        _ => return None,
    };
    Some(number * factor)
}

/// Returns true if the value is zero, in any unit.
pub(super) fn is_zero(text: &str) -> bool {
    split_unit(text).is_some_and(|(number, _)| number == 0.0)
}

fn split_unit(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = text.split_at(end.unwrap_or(text.len()));
    Some((number.parse().ok()?, unit.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_setting_syntax() {
        for (line, name, value) in [
            (
                "port = 5433\t\t\t# (change requires restart)",
                "port",
                "5433",
            ),
            ("shared_buffers=128MB", "shared_buffers", "128MB"),
            ("  Max_Connections 20", "max_connections", "20"),
            (
                "search_path = '\"$user\", public'#x",
                "search_path",
                "\"$user\", public",
            ),
            (
                "log_line_prefix = '%m [%p] %q%u@%d # '",
                "log_line_prefix",
                "%m [%p] %q%u@%d # ",
            ),
            (
                "archive_command = 'cp %p ''/a b''/%f'",
                "archive_command",
                "cp %p '/a b'/%f",
            ),
            (r"a.b = 'it\'s\tso'", "a.b", "it's\tso"),
            ("listen_addresses = ''", "listen_addresses", ""),
        ] {
            let wanted = Some((name.to_owned(), value.to_owned()));
            assert_eq!(parse_entry(line), wanted, "{line}");
        }
        for nothing in ["", "   ", "# port = 5432", "\t#x"] {
            assert_eq!(parse_entry(nothing), None, "{nothing:?}");
        }
    }

    #[test]
    fn includes_are_expanded_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        fs::create_dir(dir.path().join("conf.d")).unwrap();
        file("conf.d/20.conf", "port = 3");
        file("conf.d/10.conf", "port = 2");
        file("conf.d/30.conf.old", "port = 9");
        file("conf.d/.hidden.conf", "port = 9");
        file("base.conf", "\u{feff}# CR only\rport = 1");
        file(
            "postgresql.conf",
            "include 'base.conf'\ninclude_dir = 'conf.d'\ninclude_if_exists 'absent.conf'\nport = 4\n",
        );
        let read = read_conf(&dir.path().join("postgresql.conf")).unwrap();
        let values: Vec<_> = read.iter().map(|given| given.value.as_str()).collect();
        assert_eq!(values, ["1", "2", "3", "4"]);
        file("base.conf", "include 'postgresql.conf'");
        assert!(read_conf(&dir.path().join("base.conf")).is_ok(), "it ends");
        file("base.conf", "include 'absent.conf'");
        let error = read_conf(&dir.path().join("base.conf")).unwrap_err();
        assert!(error.to_string().contains("absent.conf"), "{error}");
    }

    #[test]
    fn parses_sizes_and_zero_in_any_unit() {
        for (text, size) in [
            ("64", Some(64.0)),
            ("65536 kB", Some(64.0)),
            ("1GB", Some(1024.0)),
            ("-1", None),
            ("x", None),
        ] {
            assert_eq!(parse_megabytes(text), size, "{text}");
        }
        assert!(["0", "0s", " 0.0 min "].into_iter().all(is_zero));
        assert!(!["", "1", "0.5s", "off", "-0"].into_iter().any(is_zero));
    }

    #[test]
    fn reads_numbers_as_postgresql_does() {
        let legal = [
            ("100", 100),
            (" 100 ", 100),
            ("+100", 100),
            ("0100", 64),
            ("0x64", 100),
            ("1e2", 100),
            ("100.4", 100),
            ("2.5", 2),
            ("0", 0),
        ];
        for (text, number) in legal {
            assert_eq!(parse_integer(text), Some(number), "{text}");
        }
        for text in ["", "many", "-1", "inf", "nan", "10 MB", "1e99"] {
            assert_eq!(parse_integer(text), None, "{text}");
        }
    }
}

//! Settings as text: what `settings show` prints in any of its forms, what `settings edit` opens, and what people make of
//! either.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use pgha_core::Settings;
use pgha_core::settings::PARAMETER_PREFIX;
use serde_json::Value;

use crate::cli::parse_pair;
use crate::error::{CtlError, Result};

type Values = BTreeMap<String, String>;

/// Far more than the settings of any cluster.
const BYTES_MAX: u64 = 1 << 20;
const STANDARD_INPUT: &str = "-";

/// The settings in a file.
pub(super) fn read(path: &Path) -> Result<Values> {
    let values = parse(&text_of(path)?).map_err(|why| refusal(path, &why))?;
    if values.is_empty() {
        return Err(refusal(path, "it has no settings"));
    }
    Ok(values)
}

pub(crate) fn refusal(path: &Path, why: &str) -> CtlError {
    CtlError::Usage(format!("{}: {why}; nothing was changed", path.display()))
}

/// The text of a file, as any editor saves it.
pub(crate) fn text_of(path: &Path) -> Result<String> {
    let refused = |why: String| refusal(path, &why);
    let mut bytes = Vec::new();
    let done = if path == Path::new(STANDARD_INPUT) {
        let input = io::stdin().lock();
        input.take(BYTES_MAX + 1).read_to_end(&mut bytes)
    } else {
        let file = fs::File::open(path);
        file.and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes))
    };
    done.map_err(|error| refused(error.to_string()))?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(refused("it has more than 1 MiB".to_owned()));
    }
    let text = pgha_core::text::decode(&bytes);
    let text = text.ok_or_else(|| refused("it is not UTF-8: save it as UTF-8".to_owned()))?;
    // Some editors end lines as the Mac once did.
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Reads `KEY=VALUE` lines, YAML, JSON, and the table that people see.
pub(super) fn parse(text: &str) -> Result<Values, String> {
    let is_text = |line: &&str| !line.is_empty() && !line.starts_with('#');
    // A value may end with a space.
    let mut lines = text.lines().map(str::trim_start).filter(is_text);
    let first = lines.clone().next().unwrap_or_default();
    let pairs = match first.find([':', '=']).map(|at| first.as_bytes()[at]) {
        _ if first.starts_with("KEY ") => lines
            .skip(1)
            .map_while(|line| table_row(line.trim_end()).transpose())
            .collect::<Result<Vec<_>, _>>()?,
        Some(b'=') => lines.map(parse_pair).collect::<Result<_, _>>()?,
        _ if lines.next().is_none() => Vec::new(),
        _ => document(text)?,
    };
    let mut values = Values::new();
    for (key, value) in pairs {
        let (key, value) = as_shown(key, value);
        if values.insert(key.clone(), value).is_some() {
            return Err(format!("{key} stands there twice"));
        }
    }
    Ok(values)
}

/// A row of the table, up to the line that tells the version.
fn table_row(line: &str) -> Result<Option<(String, String)>, String> {
    if line.starts_with("version ") {
        return Ok(None);
    }
    let (key, rest) = line.split_once(' ').unwrap_or((line, ""));
    let last = ["by you", "default"];
    let value = last.iter().find_map(|word| rest.strip_suffix(word));
    let value = value.ok_or_else(|| {
        format!(
            "`{line}` is no whole row of the table; `settings show --output yaml` is easier to edit"
        )
    })?;
    Ok(Some((key.to_owned(), value.trim().to_owned())))
}

/// YAML, which JSON is as well.
pub(crate) fn yaml(text: &str) -> Result<Value, String> {
    // `on` and `off` are words of PostgreSQL here, not YAML 1.1 booleans.
    let options = serde_saphyr::options! { strict_booleans: true, with_snippet: false };
    let root = serde_saphyr::from_str_with_options::<Value>(text, options);
    root.map_err(|error| {
        let why = error.without_snippet().to_string();
        why.split_whitespace().collect::<Vec<_>>().join(" ")
    })
}

fn document(text: &str) -> Result<Vec<(String, String)>, String> {
    let mut root = yaml(text)?;
    // `settings show` has them beside other things.
    let shown = root.get_mut("values").map(Value::take);
    let mut pairs = Vec::new();
    flatten("", shown.unwrap_or(root), &mut pairs)?;
    Ok(pairs)
}

fn flatten(key: &str, value: Value, pairs: &mut Vec<(String, String)>) -> Result<(), String> {
    let text = match value {
        Value::Object(entries) => {
            for (name, value) in entries {
                let key = match key {
                    "" => name,
                    _ => format!("{key}.{name}"),
                };
                flatten(&key, value, pairs)?;
            }
            return Ok(());
        }
        Value::String(text) if !key.is_empty() => text,
        Value::Bool(_) | Value::Number(_) if !key.is_empty() => value.to_string(),
        _ if key.is_empty() => {
            return Err("expected KEY=VALUE lines, or what `settings show` prints".to_owned());
        }
        _ => return Err(format!("`{key}` needs one value, for example `{key}: 1`")),
    };
    pairs.push((key.to_owned(), text));
    Ok(())
}

/// The key and value as `settings show` has them, so that `16MB` is no change of `16MiB`. What this program does not accept
/// stays as it is: the cluster judges it.
pub(crate) fn as_shown(key: String, value: String) -> (String, String) {
    let key = match key.strip_prefix(PARAMETER_PREFIX) {
        Some(name) => format!("{PARAMETER_PREFIX}{}", name.to_ascii_lowercase()),
        None => key,
    };
    let mut settings = Settings::default();
    let taken = settings.set(&key, &value).is_ok();
    let shown = taken.then(|| settings.values().remove(&key)).flatten();
    (key, shown.unwrap_or(value))
}

const WAY_OUT: &str = "$VISUAL or $EDITOR names the editor, and `pgha-ctl settings set` needs none";

/// The text after the user has edited it.
pub(super) fn edit(text: &str) -> Result<String> {
    let failed = |error: io::Error| {
        CtlError::Refused(format!(
            "cannot edit: {error}; nothing was changed; {WAY_OUT}"
        ))
    };
    let mut file = tempfile::Builder::new()
        .prefix("pgha-settings-")
        .tempfile()
        .map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)?;
    let editor = ["VISUAL", "EDITOR"].iter().find_map(std::env::var_os);
    // The variable may hold arguments (`code --wait`), so the shell takes it apart.
    let status = Command::new("sh")
        .args(["-c", "exec $PGHA_CTL_EDITOR \"$1\"", "sh"])
        .arg(file.path())
        .env("PGHA_CTL_EDITOR", editor.unwrap_or_else(|| "vi".into()))
        .status()
        .map_err(failed)?;
    if !status.success() {
        return Err(CtlError::Refused(format!(
            "the editor ended with {status}; nothing was changed; {WAY_OUT}"
        )));
    }
    // By name: many editors write a new file in the place of the old one.
    fs::read_to_string(file.path()).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> Values {
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    #[test]
    fn every_form_is_read_alike() {
        let wanted = map(&[
            ("lease_ms", "2000"),
            ("max_lag_on_failover", "16MiB"),
            ("postgres.parameters.jit", "off"),
            ("postgres.parameters.search_path", ""),
            ("postgres.parameters.log_line_prefix", "%m [%p] a=b: c"),
        ]);
        for text in [
            "# Settings, version 3.\nlease_ms=2000\n max_lag_on_failover = 16 MB\npostgres.parameters.JIT=off\n\
             postgres.parameters.search_path=\npostgres.parameters.log_line_prefix=%m [%p] a=b: c\n",
            "lease_ms: 2000\nmax_lag_on_failover: 16MiB\npostgres:\n  parameters:\n    jit: off\n    search_path: ''\n    \
             log_line_prefix: '%m [%p] a=b: c'\n",
            "---\nversion: 3\nvalues:\n  lease_ms: '2000'\n  max_lag_on_failover: 16MiB\n  postgres.parameters.jit: off\n  \
             postgres.parameters.search_path: ''\n  postgres.parameters.log_line_prefix: '%m [%p] a=b: c'\nchanged: [jit]\n",
            r#"{"values": {"lease_ms": "2000", "max_lag_on_failover": "16MiB", "postgres.parameters.jit": "off",
                "postgres.parameters.search_path": "", "postgres.parameters.log_line_prefix": "%m [%p] a=b: c"}, "changed": []}"#,
            "KEY  VALUE  SET\r\nlease_ms  2000  by you\r\nmax_lag_on_failover  16MiB  default\r\n\
             postgres.parameters.jit  off  by you\r\npostgres.parameters.search_path    by you\r\n\
             postgres.parameters.log_line_prefix  %m [%p] a=b: c  by you\r\nversion 3\r\nthese take effect: jit\r\n",
        ] {
            assert_eq!(parse(text).as_ref(), Ok(&wanted), "{text}");
        }
    }

    #[test]
    fn what_is_not_understood_is_refused() {
        for (text, word) in [
            ("a=1\nb", "`b` is not KEY=VALUE"),
            ("=1", "KEY=VALUE"),
            ("a=1\na=2", "twice"),
            ("a: 1\na: 2", "a"),
            ("a: [1]", "one value"),
            ("a:", "one value"),
            ("- a", "KEY=VALUE"),
            ("hello", "KEY=VALUE"),
            ("KEY VALUE SET\na 1", "no whole row"),
            ("a: 'b", "line"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(
                error.contains(word) && !error.contains('\n'),
                "{text:?}: {error}"
            );
        }
        assert_eq!(parse("# nothing\n"), Ok(Values::new()));
    }
}

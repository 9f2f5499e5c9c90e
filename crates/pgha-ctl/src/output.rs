//! Writes results to standard output, in the form that the user chose. Columns and sizes are
//! readable on a narrow terminal, and by `grep` and `awk` through a pipe.

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;

use comfy_table::{ContentArrangement, Row, Table, presets};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use pgha_core::text::single_line;
use serde::Serialize;

use crate::error::{CtlError, Result};

pub(crate) use pgha_core::text::human_bytes;

/// The output format of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, clap::ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text.
    #[default]
    Table,
    /// Machine-readable JSON.
    Json,
    /// YAML, both human- and machine-readable.
    Yaml,
}

impl Output {
    /// Prints `value` in the chosen format. `table` renders the human-readable form.
    pub(crate) fn print<T: Serialize>(self, value: &T, table: impl FnOnce(&T) -> String) -> Result {
        write_out(&match self {
            Self::Table => table(value),
            Self::Json => json_text(value)?,
            Self::Yaml => yaml(value)?,
        })
    }

    /// Prints one value of a stream: a line of JSON, or a YAML document.
    pub(crate) fn print_item<T: Serialize>(
        self,
        value: &T,
        table: impl FnOnce(&T) -> String,
    ) -> Result {
        write_out(&match self {
            Self::Table => table(value),
            Self::Json => json(value, serde_json::to_string)?,
            Self::Yaml => format!("---\n{}", yaml(value)?),
        })
    }
}

/// Formats a value as indented JSON.
pub(crate) fn json_text<T: Serialize>(value: &T) -> Result<String> {
    json(value, serde_json::to_string_pretty)
}

fn yaml<T: Serialize>(value: &T) -> Result<String> {
    serde_saphyr::to_string(value).map_err(|error| CtlError::Output(io::Error::other(error)))
}

fn json<T: Serialize>(
    value: &T,
    write: impl Fn(&T) -> serde_json::Result<String>,
) -> Result<String> {
    let mut text = write(value).map_err(|error| CtlError::Output(error.into()))?;
    text.push('\n');
    Ok(text)
}

/// Writes to stdout. Fails if the reader has closed it.
pub(crate) fn write_out(text: &str) -> Result {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()?;
    Ok(())
}

/// Returns true if stdout still has a reader. An idle command would otherwise notice only at its
/// next write.
pub(crate) fn has_reader() -> bool {
    let out = io::stdout();
    let mut polled = [PollFd::new(out.as_fd(), PollFlags::empty())];
    let gone = PollFlags::POLLERR | PollFlags::POLLHUP;
    let _ = poll(&mut polled, PollTimeout::ZERO);
    !polled[0]
        .revents()
        .is_some_and(|events| events.intersects(gone))
}

/// Replaces line breaks and other control characters, because the text may come from other users.
pub(crate) fn on_one_line(text: &str) -> String {
    single_line(text)
}

/// Prints a line to stderr. Errors are ignored: a closed stderr must not abort a change.
pub(crate) fn note(line: &str) {
    let _ = writeln!(io::stderr().lock(), "{line}");
}

/// An empty table with these headings.
pub(crate) fn new_table(headings: &[&str]) -> Table {
    let mut table = Table::new();
    let width = if io::stdout().is_terminal() {
        table.width()
    } else {
        None
    };
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(if should_wrap(width) {
            ContentArrangement::Dynamic
        } else {
            ContentArrangement::Disabled
        })
        .set_header(headings);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table
}

/// Returns true if cells should wrap, which they do only on a terminal. Width 0 means an unknown
/// size (a serial console, `script`, `docker exec -t`), and wrapping to it would print one letter
/// per line.
fn should_wrap(terminal_width: Option<u16>) -> bool {
    terminal_width.is_some_and(|columns| columns > 0)
}

/// Formats rows as a table with these headings.
pub(crate) fn format_table<R: Into<Row>>(
    headings: &[&str],
    rows: impl IntoIterator<Item = R>,
) -> String {
    let mut table = new_table(headings);
    table.add_rows(rows);
    render_table(&table)
}

/// The table as text that ends with a line break.
pub(crate) fn render_table(table: &Table) -> String {
    let mut text = table.trim_fmt();
    text.push('\n');
    text
}

/// A cell that is never empty, so that columns can be counted.
pub(crate) fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_not_wrapped_without_a_terminal_size() {
        assert!(!should_wrap(Some(0)));
        assert!(!should_wrap(None));
        assert!(should_wrap(Some(80)));
    }

    #[test]
    fn bytes_are_short() {
        for (bytes, wanted) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1536, "1.5 KiB"),
            (16 << 20, "16.0 MiB"),
            (300 << 20, "300 MiB"),
        ] {
            assert_eq!(human_bytes(bytes), wanted);
        }
    }
}

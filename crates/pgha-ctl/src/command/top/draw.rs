//! The view as text, for a terminal of any width.

use comfy_table::{ContentArrangement, Table, presets};
use pgha_core::report::state_label;
use pgha_proto::v1::HistoryEntry;

use super::snapshot::{Row, Snapshot};
use crate::output;
use crate::output::{human_bytes, on_one_line};

/// The columns in their order. A narrow terminal gets the first ones.
const HEADINGS: [&str; 7] = [
    "MEMBER", "ROLE", "STATE", "LAG", "CHANGE", "SESSIONS", "POOL",
];
/// With fewer columns than this the view is useless.
const COLUMNS_MIN: usize = 3;

/// Renders the screen: the last snapshot, and the error that prevents a newer one.
pub(super) fn frame(snapshot: Option<&Snapshot>, lost: Option<&str>, width: usize) -> String {
    let mut frame = lost
        .map(|why| wrapped(why, Some(width)) + "\n")
        .unwrap_or_default();
    match snapshot {
        Some(snapshot) => frame.push_str(&text(snapshot, Some(width))),
        None if lost.is_none() => frame.push_str("connecting\n"),
        None => {}
    }
    frame.push_str(&wrapped("press q to quit", Some(width)));
    frame
}

/// Renders a snapshot for a terminal of this width, or for a file.
pub(super) fn text(snapshot: &Snapshot, width: Option<usize>) -> String {
    let mut text = wrapped(&header(snapshot), width);
    text.push('\n');
    text.push_str(&members(&snapshot.members, width));
    text.push('\n');
    if !snapshot.clients.is_empty() {
        let clients = snapshot.clients.iter();
        let clients = clients.map(|client| format!("{} ({})", client.address, client.sessions));
        let clients = clients.collect::<Vec<_>>().join(", ");
        text.push_str(&wrapped(&format!("sessions from {clients}"), width));
    }
    if let Some(entry) = &snapshot.last_change {
        text.push_str(&wrapped(&last_change(entry), width));
    }
    if snapshot.wrong.is_empty() {
        text.push_str(&wrapped("no known problems", width));
    }
    for sentence in &snapshot.wrong {
        text.push_str(&wrapped(sentence, width));
    }
    text
}

fn header(snapshot: &Snapshot) -> String {
    let quorum = if snapshot.quorum { "yes" } else { "NO" };
    let paused = if snapshot.paused { "  PAUSED" } else { "" };
    let transactions = snapshot.transactions_per_second;
    let transactions = transactions.map(|number| format!("{number}/s"));
    let wal = snapshot.wal_bytes_per_second;
    let wal = wal.map(|bytes| format!("{}/s", human_bytes(bytes)));
    format!(
        "{}  cluster {}  primary {}  epoch {}  quorum {quorum}  transactions {}  WAL {}{paused}",
        snapshot.at,
        snapshot.cluster,
        output::cell(snapshot.primary.as_ref()),
        output::cell(snapshot.epoch),
        output::cell(transactions),
        output::cell(wal),
    )
}

/// Renders the member table with as many columns as fit, because wrapped rows are hard to compare.
fn members(rows: &[Row], width: Option<usize>) -> String {
    let with = |columns: usize| {
        let mut table = output::new_table(&HEADINGS[..columns]);
        table.set_content_arrangement(ContentArrangement::Disabled);
        table.add_rows(rows.iter().map(|row| cells(row).into_iter().take(columns)));
        output::render_table(&table)
    };
    let fits = |text: &String| {
        let widest = text.lines().map(|line| line.chars().count()).max();
        width.is_none_or(|width| widest.unwrap_or_default() <= width)
    };
    let fewer = (COLUMNS_MIN..=HEADINGS.len()).rev().map(with).find(fits);
    fewer.unwrap_or_else(|| with(COLUMNS_MIN))
}

fn cells(row: &Row) -> [String; HEADINGS.len()] {
    let clients: u64 = row.pools.iter().map(|pool| pool.clients).sum();
    let waiting: u64 = row.pools.iter().map(|pool| pool.waiting).sum();
    let pool = match waiting {
        _ if row.pools.is_empty() => "-".to_owned(),
        0 => clients.to_string(),
        _ => format!("{clients}, {waiting} waiting"),
    };
    let is_behind = row.role != "primary";
    [
        row.name.clone(),
        row.role.clone(),
        state_label(&row.role, &row.state).to_owned(),
        output::cell(row.lag_bytes.map(human_bytes)),
        output::cell(row.lag_bytes_per_second.filter(|_| is_behind).map(rate)),
        output::cell(row.sessions),
        pool,
    ]
}

fn rate(bytes: i64) -> String {
    let sign = match bytes {
        0 => "",
        1.. => "+",
        _ => "-",
    };
    format!("{sign}{}/s", human_bytes(bytes.unsigned_abs()))
}

fn last_change(entry: &HistoryEntry) -> String {
    let before = entry.previous_primary.as_ref();
    let before = before.map_or_else(String::new, |before| format!(" (previously {before})"));
    format!(
        "{} has been primary since {}{before}: {}",
        entry.primary, entry.at, entry.cause_text
    )
}

/// Wraps a sentence to the given width.
fn wrapped(text: &str, width: Option<usize>) -> String {
    let mut lines = Table::new();
    lines.load_style(presets::NOTHING);
    lines.set_content_arrangement(ContentArrangement::Disabled);
    if let Some(width) = width {
        lines.set_content_arrangement(ContentArrangement::Dynamic);
        lines.set_width(u16::try_from(width).unwrap_or(u16::MAX));
    }
    lines.add_row([on_one_line(text)]);
    for column in lines.column_iter_mut() {
        column.set_padding((0, 0));
    }
    output::render_table(&lines)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::super::snapshot::tests::sample;
    use super::*;

    fn snapshot() -> Snapshot {
        let begin = Instant::now();
        let before = sample(begin, 1000, 5000);
        let after = sample(begin + Duration::from_secs(1), 1000, 1000);
        Snapshot::of(&after, Some(&before))
    }

    #[test]
    fn a_file_gets_every_column_and_no_wrapped_line() {
        let mut picture = snapshot();
        picture.wrong.push("far ".repeat(100));
        let text = text(&picture, None);
        let replica = text
            .lines()
            .find(|line| line.starts_with("n2 "))
            .expect("its row");
        let cells: Vec<&str> = replica.split("  ").map(str::trim).collect();
        let cells: Vec<&str> = cells.into_iter().filter(|cell| !cell.is_empty()).collect();
        let wanted = "n2|replica|streaming|1000 B|-3.9 KiB/s|-|40, 2 waiting";
        assert_eq!(cells.join("|"), wanted);
        assert_eq!(text.lines().last().map(str::len), Some(399));
    }

    #[test]
    fn a_narrow_terminal_gets_fewer_columns_and_more_lines() {
        for width in [30, 40, 60, 80] {
            let mut picture = snapshot();
            picture.wrong.push("n2: does not answer: ".repeat(9));
            let frame = frame(Some(&picture), Some("no endpoint answers"), width);
            for line in frame.lines() {
                assert!(line.chars().count() <= width, "{width}: {line:?}");
            }
            assert!(frame.contains("streaming"), "{frame}");
            assert_eq!(frame.contains("2 waiting"), width == 80, "{frame}");
        }
    }

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(wrapped("a\x1b[2J\nb", Some(80)), "a [2J b\n");
    }
}

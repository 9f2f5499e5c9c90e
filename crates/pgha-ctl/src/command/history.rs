//! `pgha-ctl history` and `explain`: every failover and switchover, and its cause.

use pgha_core::Lsn;
use pgha_proto::json::outcome::Explanation;
use pgha_proto::v1;
use pgha_proto::v1::HistoryEntry;

use super::status;
use crate::error::Result;
use crate::output;
use crate::output::human_bytes;
use crate::session::{Client, Session};

pub(crate) async fn run(session: &Session) -> Result {
    session.print(&fetch(session).await?, |entries| text(entries))
}

/// Every change of primary, oldest first.
pub(super) async fn fetch(session: &Session) -> Result<Vec<HistoryEntry>> {
    let request = |mut client: Client| async move { client.history(v1::HistoryRequest {}).await };
    Ok(session.query(request).await?.entries)
}

fn text(entries: &[HistoryEntry]) -> String {
    if entries.is_empty() {
        return "no primary yet, so no history\n".to_owned();
    }
    format_entries(entries)
}

/// Formats entries as a table, which also heads the output of `explain`.
pub(crate) fn format_entries(entries: &[HistoryEntry]) -> String {
    let headings = [
        "EPOCH", "TL", "PRIMARY", "BEFORE", "CAUSE", "AT", "TOOK", "LOST", "BY",
    ];
    let row = |entry: &HistoryEntry| {
        [
            entry.epoch.to_string(),
            entry.timeline.to_string(),
            entry.primary.clone(),
            output::cell(entry.previous_primary.as_ref()),
            entry.cause.clone(),
            entry.at.clone(),
            format_duration(entry),
            format_loss(entry),
            output::cell(entry.by.as_ref()),
        ]
    };
    output::format_table(&headings, entries.iter().map(row))
}

/// Formats the total duration. Each step is measured from the fault, so the longest is the total.
fn format_duration(entry: &HistoryEntry) -> String {
    let longest = entry.steps.iter().map(|step| step.ms).max();
    output::cell(longest.map(|ms| format!("{ms} ms")))
}

fn format_loss(entry: &HistoryEntry) -> String {
    let Some(bytes) = entry.lost_bytes else {
        return "-".to_owned();
    };
    let range = match (entry.lost_from_lsn, entry.lost_to_lsn) {
        (Some(from), Some(to)) => format!(" ({} to {})", Lsn(from), Lsn(to)),
        _ => String::new(),
    };
    let known = match entry.lost_final {
        Some(false) => "at least ",
        _ => "",
    };
    let commits = match entry.lost_commits {
        Some(1) => "1 commit, ".to_owned(),
        Some(number) => format!("{number} commits, "),
        None => String::new(),
    };
    format!("{commits}{known}{}{range}", human_bytes(bytes))
}

pub(crate) async fn explain(session: &Session, epoch: Option<u64>) -> Result {
    let v1::ExplainReply { entry, lines } = fetch_explanation(session, epoch).await?;
    let now = status::fetch(session).await;
    let wrong = now.map_or_else(|_| Vec::new(), |now| status::problems(&now));
    let explanation = Explanation {
        entry,
        lines,
        wrong,
    };
    session.print(&explanation, format_explanation)
}

/// What the Raft leader saw of a change of primary; of the last one where no epoch is named.
pub(super) async fn fetch_explanation(
    session: &Session,
    epoch: Option<u64>,
) -> Result<v1::ExplainReply> {
    let request =
        |mut client: Client| async move { client.explain(v1::ExplainRequest { epoch }).await };
    session.query(request).await
}

fn format_explanation(explanation: &Explanation) -> String {
    let mut text = String::new();
    if let Some(entry) = &explanation.entry {
        text.push_str(&format_entries(std::slice::from_ref(entry)));
        text.push('\n');
    }
    // The steps are among the lines.
    text.extend(explanation.lines.iter().map(|line| format!("{line}\n")));
    if !explanation.wrong.is_empty() {
        text.push_str("\nnow:\n");
    }
    text.extend(
        explanation
            .wrong
            .iter()
            .map(|sentence| format!("{sentence}\n")),
    );
    text
}

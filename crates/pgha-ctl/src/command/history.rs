//! `pgha-ctl history` and `explain`: every failover and switchover, and its cause.

use pgha_proto::json::outcome::Explanation;
use pgha_proto::v1;
use pgha_proto::v1::HistoryEntry;

use super::status;
use crate::error::Result;
use crate::output;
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
        return "no history: the cluster has not had a primary yet\n".to_owned();
    }
    let headings = [
        "EPOCH",
        "TL",
        "TIME",
        "FROM",
        "TO",
        "DOWNTIME",
        "DATA LOSS",
        "CAUSE",
    ];
    let row = |entry: &HistoryEntry| {
        [
            entry.epoch.to_string(),
            entry.timeline.to_string(),
            entry.at.clone(),
            output::cell(entry.previous_primary.as_ref()),
            entry.primary.clone(),
            format_downtime(entry),
            entry.loss_text.clone(),
            entry.cause_text.clone(),
        ]
    };
    let mut text = output::format_table(&headings, entries.iter().map(row));
    for entry in entries {
        let with_commits = entry
            .discarded_wal
            .iter()
            .filter(|it| it.commits != Some(0));
        text.extend(with_commits.map(|it| format!("epoch {}: {}\n", entry.epoch, it.text)));
    }
    text
}

/// Without a measurement, the duration is a lower bound.
fn format_downtime(entry: &HistoryEntry) -> String {
    let least = entry.duration_ms.filter(|_| entry.cause != "formation");
    let measured = entry.downtime_ms.map(|ms| format!("{ms} ms"));
    output::cell(measured.or_else(|| least.map(|ms| format!("at least {ms} ms"))))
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

    text.extend(explanation.lines.iter().map(|line| format!("{line}\n")));
    if !explanation.wrong.is_empty() {
        text.push_str("\nCurrent problems:\n");
    }
    text.extend(
        explanation
            .wrong
            .iter()
            .map(|sentence| format!("  {sentence}\n")),
    );
    text
}

//! History and explanations, from the replicated journal.

use pgha_core::journal::{Cause, JournalEntry, TimedStep};
use pgha_core::report::{Hiccup, MemberState};
use pgha_core::text::human_seconds;
use pgha_core::{ClusterState, MemberName, StartKind};
use pgha_proto::v1;

use super::summary::{Summary, cause};
use crate::peers::LatestReports;

/// One change of primary for the wire. Epochs that ended without a primary are part of the next.
pub(super) fn entry(
    state: &ClusterState,
    entry: &JournalEntry,
    summary: &Summary<'_>,
) -> v1::HistoryEntry {
    v1::HistoryEntry {
        discarded_wal: discarded_wal(state, entry),
        event_text: summary.event(),
        cause_text: summary.cause(),
        loss_text: summary.data_loss(),
        duration_ms: summary.duration_ms(),
        downtime_ms: entry.downtime_ms,
        epoch: entry.epoch.0,
        timeline: entry.timeline.map_or(0, |timeline| timeline.0),
        primary: entry.primary.clone().unwrap_or_default().0,
        previous_primary: entry.previous_primary.as_ref().map(|name| name.0.clone()),
        cause: entry.cause.code().to_owned(),
        at: entry.at.clone(),
        fork_lsn: entry.fork_lsn.map(|lsn| lsn.0),
        lost_from_lsn: entry.lost.map(|lost| lost.from.0),
        lost_to_lsn: entry.lost.map(|lost| lost.to.0),
        lost_bytes: entry.lost.map(|lost| lost.bytes()),
        lost_final: entry.lost.map(|lost| lost.is_final),
        lost_commits: entry.lost_commits,
        unconfirmed: entry.unconfirmed,
        by: entry.by.clone(),
        // The steps show how long it took until the new primary was open.
        steps: match entry.opened {
            true => entry.steps.iter().map(step).collect(),
            false => Vec::new(),
        },
    }
}

/// A standby cluster's epoch has no entry in the history, so its WAL goes with the one before.
fn discarded_wal(state: &ClusterState, entry: &JournalEntry) -> Vec<v1::DiscardedWal> {
    let next = state
        .journal
        .iter()
        .find(|it| it.epoch > entry.epoch && it.primary.is_some());
    let own = state
        .discarded
        .iter()
        .filter(|wal| wal.epoch >= entry.epoch && next.is_none_or(|next| wal.epoch < next.epoch));
    own.map(|wal| v1::DiscardedWal {
        member: wal.member.to_string(),
        path: wal.path.clone(),
        problem: wal.problem.clone(),
        commits: wal.commits,
        text: wal.to_string(),
    })
    .collect()
}

fn step(step: &TimedStep) -> v1::Step {
    v1::Step {
        name: step.name.clone(),
        ms: step.ms,
    }
}

/// Every change that named a primary, oldest first.
pub fn history(state: &ClusterState, reports: &LatestReports) -> Vec<v1::HistoryEntry> {
    let changes = state.journal.iter().filter(|entry| entry.primary.is_some());
    changes
        .map(|it| entry(state, it, &summarize(state, it, reports)))
        .collect()
}

fn summarize<'a>(
    state: &'a ClusterState,
    entry: &'a JournalEntry,
    reports: &LatestReports,
) -> Summary<'a> {
    Summary::new(&state.journal, entry).with_streaming(|name| {
        let report = reports.report(name);
        report.is_some_and(|it| it.state == MemberState::Streaming)
    })
}

/// Explains why `change` happened and how it went.
pub fn explain(
    state: &ClusterState,
    change: &JournalEntry,
    reports: &LatestReports,
) -> v1::ExplainReply {
    let summary = summarize(state, change, reports);
    let previous = summary.first().previous_primary.as_ref();
    let report = previous.and_then(|name| reports.report(name));
    let hiccups = report.map_or(&[][..], |report| &report.facts.hiccups);
    let mut lines = overview(change, &summary, hiccups);
    let timing = change.steps.iter();
    let timing = timing.map(|step| format!("{:>6} ms  {}", step.ms, step_label(&step.name)));
    let downtime = change.downtime_ms.map(|ms| {
        format!("the downtime of {ms} ms runs from the last possible commit to the first, not between these steps")
    });
    for (title, section) in [
        ("Election:", election(change)),
        ("Timing:", timing.chain(downtime).collect()),
        (
            "Discarded WAL:",
            discarded_wal(state, change)
                .into_iter()
                .map(|it| it.text)
                .collect(),
        ),
    ] {
        if !section.is_empty() {
            lines.extend([String::new(), title.to_owned()]);
            lines.extend(section.iter().map(|line| format!("  {line}")));
        }
    }
    v1::ExplainReply {
        entry: Some(entry(state, change, &summary)),
        lines,
    }
}

fn overview(entry: &JournalEntry, summary: &Summary<'_>, hiccups: &[Hiccup]) -> Vec<String> {
    let first = summary.first();
    let retry = (first.epoch != entry.epoch && !entry.cause.is_manual())
        .then(|| format!("{} (first attempt: epoch {})", cause(entry), first.epoch));
    let fork = entry.timeline.zip(entry.fork_lsn);
    let rows = [
        ("Event:", Some(summary.event())),
        (
            "Time:",
            Some(format!("{} (epoch {})", entry.at, entry.epoch)),
        ),
        ("Cause:", Some(summary.cause())),
        ("Detection:", detection(first, hiccups)),
        ("Retried:", retry),
        ("Data loss:", Some(summary.data_loss())),
        (
            "Lost WAL:",
            entry
                .lost
                .map(|lost| format!("{} to {}", lost.from, lost.to)),
        ),
        (
            "Timeline:",
            fork.map(|(timeline, lsn)| format!("{timeline}, forked at {lsn}")),
        ),
    ];
    let rows = rows.into_iter();
    rows.filter_map(|(label, text)| Some(format!("{label:<11}{}", text?)))
        .collect()
}

/// How long a silent primary was out of contact: as it measured in `hiccups`, or else as long as the
/// others waited.
fn detection(entry: &JournalEntry, hiccups: &[Hiccup]) -> Option<String> {
    let Cause::Expired {
        reporters,
        why: None,
    } = &entry.cause
    else {
        return None;
    };
    let waited = entry.steps.iter().find(|step| step.name == "seen");
    let waited = waited.map_or(0, |step| step.ms);
    let matches_epoch = |it: &&Hiccup| it.epoch + 1 == entry.epoch.0 && it.ms >= waited;
    let time = match hiccups.iter().rfind(matches_epoch) {
        Some(hiccup) => human_seconds(hiccup.ms),
        None => format!("at least {}", human_seconds(waited)),
    };
    let reporters: Vec<_> = reporters.iter().map(MemberName::as_str).collect();
    let (previous, reporters) = (entry.previous_primary.as_ref()?, reporters.join(", "));
    Some(format!(
        "{previous} lost contact for {time} (reported by {reporters})"
    ))
}

fn election(entry: &JournalEntry) -> Vec<String> {
    let candidates = entry.evidence.iter().map(|report| {
        let role = if report.former_primary {
            "old primary"
        } else {
            "replica"
        };
        let verdict = match &report.refused {
            None => "eligible".to_owned(),
            Some(why) => format!("not eligible: {why}"),
        };
        format!(
            "{} ({role}): timeline {}, WAL position {}, {verdict}",
            report.member, report.timeline, report.end_of_wal
        )
    });
    let chosen = entry
        .primary
        .as_ref()
        .zip(entry.kind)
        .map(|(primary, kind)| {
            let why = match kind {
                StartKind::Initial => "it has the initial data directory",
                StartKind::Promotion if entry.completed_restore().is_some() => {
                    "it had the restored data"
                }
                StartKind::Promotion if entry.cause.is_manual() => {
                    "it was the requested or best eligible replica"
                }
                StartKind::Promotion => "it was the best eligible replica",
                StartKind::Restart => "a restart in place loses no data",
                StartKind::Reinstatement => "it was still running and had all its data",
            };
            format!("{primary} was chosen: {why}")
        });
    let leader = entry.leader.as_ref();
    let leader = leader.map(|leader| format!("the Raft leader was {leader}"));
    candidates.chain(chosen).chain(leader).collect()
}

/// Describes a step. JSON keeps the short names.
fn step_label(name: &str) -> &str {
    match name {
        "seen" => "failure or shutdown detected",
        "fenced" => "old primary fenced",
        "released" => "old primary released its lease",
        "sealed" => "new major version confirmed every commit",
        "revoked" => "quorum revoked the old primary",
        "reported" => "members reported their WAL positions",
        "committed" => "new primary elected",
        "leased" => "lease acquired",
        "promoted" => "PostgreSQL promoted",
        "routed" => "accepting writes",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::Epoch;

    use super::*;

    #[test]
    fn a_silence_is_explained_with_its_length() {
        let expired = Cause::Expired {
            reporters: vec!["db2".into(), "db3".into()],
            why: None,
        };
        let entry = JournalEntry {
            previous_primary: Some("db1".into()),
            steps: vec![TimedStep {
                name: "seen".to_owned(),
                ms: 1125,
            }],
            ..JournalEntry::new(Epoch(2), expired, String::new())
        };
        let hiccup = |epoch, ms| Hiccup {
            epoch,
            ms,
            ..Hiccup::default()
        };
        assert_eq!(
            detection(&entry, &[hiccup(1, 1230), hiccup(2, 4000)]).as_deref(),
            Some("db1 lost contact for 1.2 s (reported by db2, db3)")
        );
        let unmeasured = detection(&entry, &[hiccup(1, 500)]).unwrap_or_default();
        assert!(unmeasured.starts_with("db1 lost contact for at least 1.1 s"));
    }
}

//! History and explanations, from the replicated journal.

use pgha_core::journal::{Cause, JournalEntry, TimedStep};
use pgha_core::report::Hiccup;
use pgha_core::text::human_seconds;
use pgha_core::{ClusterState, StartKind};
use pgha_proto::v1;

/// One change of primary for the wire. Epochs that ended without a primary are part of the next.
pub fn entry(entry: &JournalEntry) -> v1::HistoryEntry {
    v1::HistoryEntry {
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

fn step(step: &TimedStep) -> v1::Step {
    v1::Step {
        name: step.name.clone(),
        ms: step.ms,
    }
}

/// Every change that named a primary, oldest first.
pub fn history(state: &ClusterState) -> Vec<v1::HistoryEntry> {
    let changes = state.journal.iter().filter(|entry| entry.primary.is_some());
    changes.map(entry).collect()
}

fn commits(number: Option<u64>) -> String {
    match number {
        Some(1) => ", 1 commit".to_owned(),
        Some(number) => format!(", {number} commits"),
        None => String::new(),
    }
}

/// The text for an epoch without a known loss. A replica promoted without a report from the old
/// primary may lack what that primary wrote after its last renewal, which shows only once its data
/// is back.
fn no_known_loss_text(entry: &JournalEntry) -> String {
    let has_reported = entry.evidence.iter().any(|report| report.former_primary);
    match &entry.previous_primary {
        Some(previous) if entry.kind == Some(StartKind::Promotion) && !has_reported => format!(
            "nothing is known to be lost; were the host of {previous} lost for ever, what it wrote \
             after its last renewal would be missing, and not told here"
        ),
        _ => "nothing is known to be lost".to_owned(),
    }
}

/// The cause of an epoch. After a lease expiry it includes how long the previous primary was out of
/// contact: as measured by that member, or else as long as the others waited.
fn cause(entry: &JournalEntry, hiccups: &[Hiccup]) -> String {
    let (Cause::Expired { why: None, .. }, Some(previous)) =
        (&entry.cause, &entry.previous_primary)
    else {
        return entry.cause.to_string();
    };
    let waited = entry.steps.iter().find(|step| step.name == "seen");
    let waited = waited.map_or(0, |step| step.ms);
    let matches_epoch = |it: &&Hiccup| it.epoch + 1 == entry.epoch.0 && it.ms >= waited;
    let time = match hiccups.iter().rfind(matches_epoch) {
        Some(hiccup) => human_seconds(hiccup.ms),
        None => format!("at least {}", human_seconds(waited)),
    };
    format!("{previous} lost contact for {time}: {}", entry.cause)
}

/// Why an epoch began and how it went, a line each. `hiccups` are those of the previous primary.
pub fn lines(entry: &JournalEntry, hiccups: &[Hiccup]) -> Vec<String> {
    let cause = cause(entry, hiccups);
    let mut lines = vec![format!(
        "{}: epoch {} began: {cause}",
        entry.at, entry.epoch
    )];
    if let Some(by) = &entry.by {
        lines.push(format!("{by} ordered it"));
    }
    if let Some(leader) = &entry.leader {
        let text = format!("the Raft leader {leader} revoked the epoch before it");
        lines.push(text);
    }
    if let Some(previous) = &entry.previous_primary {
        lines.push(format!("until then {previous} was primary"));
    }
    for report in &entry.evidence {
        let what = match report.former_primary {
            true => "the fenced primary",
            false => "replica",
        };
        let verdict = match &report.refused {
            None => "could be promoted".to_owned(),
            Some(why) => format!("was refused: {why}"),
        };
        lines.push(format!(
            "{} ({what}) reported timeline {}, end of WAL {}: {verdict}",
            report.member, report.timeline, report.end_of_wal
        ));
    }
    match (&entry.primary, entry.kind) {
        (Some(primary), Some(kind)) => lines.push(format!(
            "{primary} was chosen: {}",
            match kind {
                StartKind::Initial => "it holds the first data directory",
                StartKind::Promotion => "the highest end of WAL among those that could be promoted",
                StartKind::Restart => "a restart in place loses nothing and is the faster way",
                StartKind::Reinstatement => "it was alive and had lost nothing",
            }
        )),
        _ => lines.push("no member became primary in this epoch".to_owned()),
    }
    if let Some(fork) = entry.fork_lsn {
        let timeline = entry.timeline.unwrap_or_default();
        lines.push(format!("timeline {timeline} leaves its parent at {fork}"));
    }
    match &entry.lost {
        Some(lost) => lines.push(format!(
            "WAL from {} to {} of the old line is not in the new one: {} bytes{} ({})",
            lost.from,
            lost.to,
            lost.bytes(),
            commits(entry.lost_commits),
            if lost.is_final {
                "read from the old primary"
            } else {
                "as far as is known: the old primary's own data was not read, or does not tell exactly"
            }
        )),
        None if matches!(entry.cause, Cause::QuorumRecovered { .. }) => {
            let text = "what the lost members had beyond that is known only once they are back";
            lines.push(text.to_owned());
        }
        None => lines.push(no_known_loss_text(entry)),
    }
    for step in &entry.steps {
        lines.push(format!("{:>6} ms {}", step.ms, step.name));
    }
    if !entry.opened {
        lines.push("its gate has not opened".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgha_core::journal::Evidence;
    use pgha_core::{Epoch, Lsn, TimelineId};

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
            cause(&entry, &[hiccup(1, 1230), hiccup(2, 4000)]),
            "db1 lost contact for 1.2 s: no lease renewal reached db2, db3"
        );
        assert!(
            cause(&entry, &[hiccup(1, 500)]).starts_with("db1 lost contact for at least 1.1 s")
        );
    }

    #[test]
    fn possible_loss_is_mentioned_if_the_old_primary_did_not_report() {
        let report = |former_primary| Evidence {
            member: "n2".into(),
            timeline: TimelineId(1),
            end_of_wal: Lsn(100),
            former_primary,
            refused: None,
        };
        let loss = |kind, former_primary| {
            let cause = Cause::Released {
                why: "postmaster_exited".to_owned(),
            };
            let entry = JournalEntry {
                previous_primary: Some("n1".into()),
                primary: Some("n2".into()),
                kind: Some(kind),
                evidence: vec![report(former_primary)],
                ..JournalEntry::new(Epoch(2), cause, String::new())
            };
            let mut output = lines(&entry, &[]).into_iter();
            output.find(|line| line.contains("known to be lost"))
        };
        let unreported = loss(StartKind::Promotion, false).unwrap_or_default();
        assert!(unreported.contains("the host of n1"), "{unreported}");
        for (kind, has_reported) in [(StartKind::Promotion, true), (StartKind::Restart, false)] {
            let output = loss(kind, has_reported);
            assert_eq!(output.as_deref(), Some("nothing is known to be lost"));
        }
    }
}

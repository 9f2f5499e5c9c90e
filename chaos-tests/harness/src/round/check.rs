//! Checks the clients' history of a round against the final data.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::verdict::{Evidence, Outcome};
use super::workload::{History, REGISTER_WRITER_OFFSET};
use super::{Injections, LAG_MAX, consequences, late_acks, ms};
use crate::checker::{self, split_brain};
use crate::cluster::Cluster;
use crate::load::Attempt;
use crate::nemesis::Kind;
use crate::sampler::{self, LaneStats, Via, Write};
use crate::status::HistoryEntry;
use crate::trial::LOSS_WINDOW;
use crate::wait;

/// How long to retry a server whose connections are all taken by reconnecting clients.
const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs all checkers. `known` is the highest epoch in the journal before the round; the journal's
/// length is no guide, because it drops its oldest entries.
pub(super) async fn check_round(
    cluster: &Cluster,
    history: &History,
    injections: &Injections,
    known: Option<u64>,
    began: Instant,
) -> anyhow::Result<Outcome> {
    let since = began.saturating_duration_since(history.origin);
    let mut outcome = Outcome {
        wrong: split_brain::check(&history.samples),
        struck: injections
            .iter()
            .filter(|injection| !injection.had_no_effect)
            .count(),
        demanded: consequences::epoch_ending_faults(injections).count(),
        switchovers: consequences::switchovers(injections),
        evidence: evidence(history, since),
        lanes: LaneStats::of(&history.samples, since),
        samples: history.samples.writes.len(),
        worst_gap_ms: ms(worst_gap(history, since)),
        ..Outcome::default()
    };
    let too_late = consequences::late_failover(injections, &history.samples.writes, history.origin);
    outcome.wrong.extend(too_late);
    match wait::until("a scan", SCAN_TIMEOUT, || scan(cluster, history)).await {
        Ok((present, mut journal, two_starts)) => {
            outcome.wrong.extend(two_starts);
            let unmoved = consequences::missing_failovers(injections, &journal);
            outcome.wrong.extend(unmoved);
            let late = late_acks::find(&history.attempts, injections, &journal, history.origin);
            outcome.wrong.extend(late);
            journal.retain(|entry| Some(entry.epoch) > known);
            check_rows(
                &mut outcome,
                history,
                &present,
                &journal,
                &destroyed(injections),
            );
        }
        // The cluster's health is checked separately.
        Err(error) => outcome.missed.push(format!("no scan: {error:#}")),
    }
    Ok(outcome)
}

/// Counts the observations after `since`, the time of the first fault.
fn evidence(history: &History, since: Duration) -> Evidence {
    let writes = history
        .samples
        .writes
        .iter()
        .filter(|write| write.ended >= since);
    let direct = |write: &&Write| matches!(write.via, Via::Direct(_));
    Evidence {
        acknowledged: history
            .attempts
            .iter()
            .filter(|row| row.is_acknowledged() && row.ended >= since)
            .count(),
        reads: history
            .reads
            .iter()
            .filter(|read| read.ended >= since)
            .count(),
        operations: history
            .operations
            .iter()
            .filter(|operation| operation.ended >= since)
            .count(),
        samples: writes.clone().count(),
        in_epoch: writes.clone().filter(|w| w.epoch.is_some()).count(),
        direct: writes.filter(direct).count(),
        gates: history
            .samples
            .open
            .iter()
            .filter(|open| open.ended >= since)
            .count(),
    }
}

/// Reads the final state directly from PostgreSQL, bypassing the ports.
async fn scan(
    cluster: &Cluster,
    history: &History,
) -> anyhow::Result<(BTreeSet<(i32, i64)>, Vec<HistoryEntry>, Vec<String>)> {
    let primary = cluster.direct(&cluster.primary().await?)?;
    let mut present = checker::read_rows(&primary).await?;
    present.retain(|(writer, _)| *writer >= history.first_writer);
    let two_starts = sampler::two_starts(&primary).await?;
    Ok((present, cluster.history().await?, two_starts))
}

/// Returns the members whose data was destroyed.
fn destroyed(injections: &Injections) -> Vec<String> {
    let removed = injections
        .iter()
        .filter(|injection| injection.entry.kind == Kind::DataRemoved);
    removed
        .flat_map(|injection| injection.victims.clone())
        .collect()
}

fn check_rows(
    outcome: &mut Outcome,
    history: &History,
    present: &BTreeSet<(i32, i64)>,
    journal: &[HistoryEntry],
    destroyed: &[String],
) {
    outcome.failovers = journal.len();
    outcome.epochs = journal.iter().map(|entry| entry.epoch).collect();
    let change = |e: &HistoryEntry| format!("{} {} {}", e.epoch, e.primary, e.cause);
    outcome.changes = journal.iter().map(change).collect();
    let exposed_bytes = checker::peak_wal_bytes(&history.attempts, LOSS_WINDOW);
    let bytes_max = LAG_MAX + exposed_bytes;
    let journal = &checker::with_worst_case_losses(journal, destroyed, exposed_bytes);
    match checker::compare(&history.attempts, present) {
        Ok(verdict) => {
            outcome.acknowledged = verdict.acknowledged;
            outcome.unknown_present = verdict.unknown_present;
            for row in &verdict.lost {
                match checker::assert_loss_reported(row, journal, bytes_max) {
                    Ok(()) => outcome.lost_reported += 1,
                    Err(error) => {
                        outcome.lost_unreported += 1;
                        outcome.wrong.push(format!("{error:#}"));
                    }
                }
            }
        }
        Err(error) => outcome.wrong.push(format!("{error:#}")),
    }
    let wrong = checker::reads::check(&history.attempts, &history.reads, present, journal);
    outcome.wrong.extend(wrong);
    outcome
        .wrong
        .extend(timeline_regressions(&history.attempts));
    let registers = checker::registers::check(&history.operations, &history.reads, present);
    outcome.operations = registers.checked;
    outcome.left_out = registers.left_out;
    outcome.unjudged = registers.inconclusive;
    outcome.wrong.extend(registers.violations);
}

/// The clients that came through a port to an earlier timeline after another client had come to a
/// later one.
fn timeline_regressions(attempts: &[Attempt]) -> Vec<String> {
    let done = |row: &Attempt| Some((u64::from(row.timeline?), row.sent, row.ended));
    let acknowledged = attempts.iter().filter(|row| row.is_acknowledged());
    let operations = acknowledged.filter_map(done);
    split_brain::find_regression("the timeline behind the ports", operations.collect())
}

/// The longest time without an acknowledgement to any load, from the first fault on.
fn worst_gap(history: &History, since: Duration) -> Duration {
    let of_a_load = |row: &&Attempt| row.writer < history.first_writer + REGISTER_WRITER_OFFSET;
    let rows = history.attempts.iter().filter(of_a_load);
    let acknowledged = rows.filter(|row| row.is_acknowledged());
    let mut ends: Vec<Duration> = acknowledged.map(|row| row.ended).collect();
    ends.push(history.stopped);
    ends.sort_unstable();
    let after = ends.windows(2).filter(|pair| pair[1] > since);
    after
        .map(|pair| pair[1] - pair[0])
        .max()
        .unwrap_or_default()
}

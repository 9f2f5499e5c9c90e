//! Checks the clients' history of a round against the final data.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::verdict::{Evidence, Outcome};
use super::workload::{REGISTERS, Told};
use super::{Blows, LAG_MAX, consequences, late_acks, ms};
use crate::checker::{self, split_brain};
use crate::cluster::Cluster;
use crate::load::Attempt;
use crate::nemesis::Kind;
use crate::sampler::{self, Pace, Via, Write};
use crate::status::HistoryEntry;
use crate::trial::EXPOSED;
use crate::wait;

/// How long to retry a server whose connections are all taken by reconnecting clients.
const SCANNED_WITHIN: Duration = Duration::from_secs(30);

/// Runs all checkers. `known` is the highest epoch in the journal before the round; the journal's
/// length is no guide, because it drops its oldest entries.
pub(super) async fn judge(
    cluster: &Cluster,
    told: &Told,
    blows: &Blows,
    known: Option<u64>,
    began: Instant,
) -> anyhow::Result<Outcome> {
    let (wrong, excused) = split_brain::judge(&told.seen, &late_acks::excuses(blows, told.origin));
    let (all, _) = split_brain::judge(&told.seen, &[]);
    let since = began.saturating_duration_since(told.origin);
    let mut outcome = Outcome {
        uncovered: all.into_iter().filter(|one| !wrong.contains(one)).collect(),
        wrong,
        excused,
        struck: blows.iter().filter(|blow| !blow.idle).count(),
        demanded: consequences::fatal(blows).count(),
        switchovers: consequences::switchovers(blows),
        evidence: evidence(told, since),
        lanes: Pace::of(&told.seen, since),
        samples: told.seen.writes.len(),
        worst_gap_ms: ms(worst_gap(told, since)),
        ..Outcome::default()
    };
    let too_late = consequences::too_late(blows, &told.seen.writes, told.origin);
    outcome.wrong.extend(too_late);
    match wait::until("a scan", SCANNED_WITHIN, || scan(cluster, told)).await {
        Ok((present, mut journal, two_starts)) => {
            outcome.wrong.extend(two_starts);
            let unmoved = consequences::without_consequence(blows, &journal);
            outcome.wrong.extend(unmoved);
            let late = late_acks::acknowledged(&told.attempts, blows, &journal, told.origin);
            outcome.wrong.extend(late);
            journal.retain(|entry| Some(entry.epoch) > known);
            rows(&mut outcome, told, &present, &journal, &destroyed(blows));
        }
        // The cluster's health is checked separately.
        Err(error) => outcome.missed.push(format!("no scan: {error:#}")),
    }
    Ok(outcome)
}

/// Counts the observations after `since`, the time of the first fault.
fn evidence(told: &Told, since: Duration) -> Evidence {
    let writes = told.seen.writes.iter().filter(|write| write.ended >= since);
    let direct = |write: &&Write| matches!(write.via, Via::Direct(_));
    Evidence {
        acknowledged: told
            .attempts
            .iter()
            .filter(|row| row.is_acknowledged() && row.ended >= since)
            .count(),
        reads: told.reads.iter().filter(|read| read.ended >= since).count(),
        operations: told
            .operations
            .iter()
            .filter(|operation| operation.ended >= since)
            .count(),
        samples: writes.clone().count(),
        in_epoch: writes.clone().filter(|w| w.epoch.is_some()).count(),
        direct: writes.filter(direct).count(),
        gates: told
            .seen
            .open
            .iter()
            .filter(|open| open.ended >= since)
            .count(),
    }
}

/// Reads the final state directly from PostgreSQL, bypassing the ports.
async fn scan(
    cluster: &Cluster,
    told: &Told,
) -> anyhow::Result<(BTreeSet<(i32, i64)>, Vec<HistoryEntry>, Vec<String>)> {
    let primary = cluster.direct(&cluster.primary().await?)?;
    let mut present = checker::read_rows(&primary).await?;
    present.retain(|(writer, _)| *writer >= told.first_writer);
    let two_starts = sampler::two_starts(&primary).await?;
    Ok((present, cluster.history().await?, two_starts))
}

/// Returns the members whose data was destroyed.
fn destroyed(blows: &Blows) -> Vec<String> {
    let removed = blows
        .iter()
        .filter(|blow| blow.entry.kind == Kind::DataRemoved);
    removed.flat_map(|blow| blow.victims.clone()).collect()
}

fn rows(
    outcome: &mut Outcome,
    told: &Told,
    present: &BTreeSet<(i32, i64)>,
    journal: &[HistoryEntry],
    destroyed: &[String],
) {
    outcome.failovers = journal.len();
    outcome.epochs = journal.iter().map(|entry| entry.epoch).collect();
    let change = |e: &HistoryEntry| format!("{} {} {}", e.epoch, e.primary, e.cause);
    outcome.changes = journal.iter().map(change).collect();
    let exposed_bytes = checker::wal_bytes_in_any(&told.attempts, EXPOSED);
    let bytes_max = LAG_MAX + exposed_bytes;
    let journal = &checker::at_most(journal, destroyed, exposed_bytes);
    match checker::compare(&told.attempts, present) {
        Ok(verdict) => {
            outcome.acknowledged = verdict.acknowledged;
            outcome.unknown_present = verdict.unknown_present;
            for row in &verdict.lost {
                match checker::reported(row, journal, bytes_max) {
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
    let wrong = checker::reads::judge(&told.attempts, &told.reads, present, journal);
    outcome.wrong.extend(wrong);
    outcome.wrong.extend(old_timeline(&told.attempts));
    let registers = checker::registers::judge(&told.operations, &told.reads, present);
    outcome.operations = registers.judged;
    outcome.left_out = registers.left_out;
    outcome.unjudged = registers.doubts;
    outcome.wrong.extend(registers.wrong);
}

/// The clients that came through a port to an earlier timeline after another client had come to a
/// later one.
fn old_timeline(attempts: &[Attempt]) -> Vec<String> {
    let done = |row: &Attempt| Some((u64::from(row.timeline?), row.sent, row.ended));
    let acknowledged = attempts.iter().filter(|row| row.is_acknowledged());
    let acts = acknowledged.filter_map(done);
    split_brain::goes_back("the timeline behind the ports", acts.collect())
}

/// The longest time without an acknowledgement to any load, from the first fault on.
fn worst_gap(told: &Told, since: Duration) -> Duration {
    let of_a_load = |row: &&Attempt| row.writer < told.first_writer + REGISTERS;
    let rows = told.attempts.iter().filter(of_a_load);
    let acknowledged = rows.filter(|row| row.is_acknowledged());
    let mut ends: Vec<Duration> = acknowledged.map(|row| row.ended).collect();
    ends.push(told.stopped);
    ends.sort_unstable();
    let after = ends.windows(2).filter(|pair| pair[1] > since);
    after
        .map(|pair| pair[1] - pair[0])
        .max()
        .unwrap_or_default()
}

//! Commits resume although a fault lasts, and `doctor` does not claim so while they do not (P22).

use std::time::Duration;

use anyhow::{Result, ensure};

use super::evidence::Evidence;
use crate::journal::Period;

/// How long pgha may take to notice that commits have stopped, and a client to log in again.
const NOTICE_TIME: Duration = Duration::from_secs(5);

/// The longest time within `period` in which no commit was acknowledged.
fn longest_gap(evidence: &Evidence<'_>, period: Period) -> Duration {
    let acknowledged = evidence.promised().map(|row| row.attempt.ended);
    let mut times = Vec::from_iter(acknowledged.filter(|at| period.contains(*at)));
    times.extend([period.from, period.until]);
    times.sort_unstable();
    let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

pub(super) fn commits_resume(evidence: &Evidence<'_>) -> Result<()> {
    let journal = evidence.journal;
    for demand in journal.demands.borrow().iter() {
        let gap = longest_gap(evidence, demand.period);
        journal.log(format_args!("longest gap {gap:.1?} in {demand:.1?}"));
        journal.count("lasting faults checked", 1);
        ensure!(
            gap <= demand.bound,
            "no commit for {gap:.1?} in {demand:.1?}"
        );
    }
    Ok(())
}

pub(super) fn doctor_matches_the_ledger(evidence: &Evidence<'_>) -> Result<()> {
    let journal = evidence.journal;
    for claim in journal.writable_claims.borrow().iter() {
        let around =
            Period::new(claim.from, claim.until + NOTICE_TIME).starting_earlier(NOTICE_TIME);
        let has_commit = evidence
            .promised()
            .any(|row| around.contains(row.attempt.ended));
        // Writes may have been possible for a moment, before the next fault.
        let is_interrupted = journal.has_fault(|fault| around.contains(fault.period.from));
        journal.count("claims of doctor checked", 1);
        ensure!(
            has_commit || is_interrupted,
            "`doctor` said in {claim:.1?} that writes work, but none did in {around:.1?}"
        );
    }
    Ok(())
}

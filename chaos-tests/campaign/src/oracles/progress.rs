//! Commits resume although a fault lasts, and `doctor` does not claim so while they do not (P22).

use std::time::Duration;

use anyhow::{Result, ensure};

use super::evidence::Evidence;
use crate::clients::Route;
use crate::journal::{Demand, Period};

/// How long pgha may take to notice that commits have stopped, and a client to log in again.
const NOTICE_TIME: Duration = Duration::from_secs(5);
/// What two failed tests of the primary's port take beyond that.
const PORT_NOTICE_TIME: Duration = Duration::from_secs(2);

/// When commits were acknowledged, perhaps only on new connections.
fn commits(evidence: &Evidence<'_>, only_new: bool) -> impl Iterator<Item = Duration> {
    let rows = evidence.promised();
    let rows = rows.filter(move |row| !only_new || row.route == Route::NewConnection);
    rows.map(|row| row.attempt.ended)
}

/// The longest time within the demand's period in which no commit was acknowledged.
fn longest_gap(evidence: &Evidence<'_>, demand: &Demand) -> Duration {
    let (acknowledged, period) = (commits(evidence, demand.covers_logins), demand.period);
    let mut times = Vec::from_iter(acknowledged.filter(|at| period.contains(*at)));
    times.extend([period.from, period.until]);
    times.sort_unstable();
    let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

pub(super) fn commits_resume(evidence: &Evidence<'_>) -> Result<()> {
    let journal = evidence.journal;
    for demand in journal.demands.borrow().iter() {
        let gap = longest_gap(evidence, demand);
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
        let covers = |it: &Demand| it.covers_logins && it.period.contains(claim.from);
        let only_new = journal.demands.borrow().iter().any(covers);
        let notice = NOTICE_TIME + PORT_NOTICE_TIME * u32::from(only_new);
        let around = Period::new(claim.from, claim.until + NOTICE_TIME).starting_earlier(notice);
        let has_commit = commits(evidence, only_new).any(|at| around.contains(at));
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

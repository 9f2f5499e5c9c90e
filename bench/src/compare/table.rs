//! The results of the comparison, and whether they pass.

use std::collections::BTreeSet;

use pgha_harness::results::table_of;
use serde::Serialize;

use super::round::{self, Sample};
use super::system::SystemName;
use crate::figures::median;

/// The samples of all systems.
#[derive(Debug, Serialize)]
pub(crate) struct Comparison(pub(super) Vec<Row>);

/// The samples of one fault on one system.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) fault: &'static str,
    pub(super) system: SystemName,
    /// Versions and timers.
    pub(super) setup: String,
    pub(super) samples: Vec<Sample>,
    /// Why the rounds were not completed.
    pub(super) error: Option<String>,
}

impl Comparison {
    pub(crate) fn has_passed(&self) -> bool {
        self.0.iter().all(|row| row.failure().is_none())
    }

    /// Prints a Markdown table, then versions, timers and failures.
    pub(crate) fn print(&self) {
        let mut table = table_of([
            "fault",
            "system",
            "downtime",
            "session",
            "lost rows",
            "primary",
        ]);
        for row in &self.0 {
            let names = [row.fault.to_owned(), row.system.to_string()];
            table.add_row(names.into_iter().chain(row.cells()));
        }
        println!("{table}\n");
        for setup in self.0.iter().map(|row| &row.setup).collect::<BTreeSet<_>>() {
            println!("{setup}");
        }
        for row in &self.0 {
            if let Some(failure) = row.failure() {
                println!("FAILED: {}, {}: {failure}", row.system, row.fault);
            }
        }
    }
}

impl Row {
    /// Why the row fails the run: it is incomplete, a switchover failed, or pgha lost a row with
    /// its default settings.
    pub(super) fn failure(&self) -> Option<&str> {
        let has_lost = self.samples.iter().any(|sample| sample.lost_rows > 0);
        if has_lost && self.system == SystemName::Pgha {
            return Some("acknowledged rows were lost");
        }
        let switchover = self
            .samples
            .iter()
            .find_map(|it| it.switchover_error.as_deref());
        self.error.as_deref().or(switchover)
    }

    fn cells(&self) -> [String; 4] {
        let (samples, rounds) = (&self.samples, self.samples.len());
        let gaps: Vec<f64> = samples.iter().map(|sample| sample.gap_s).collect();
        let Some(median) = median(&gaps).filter(|_| self.error.is_none()) else {
            return ["not measured", "", "", ""].map(str::to_owned);
        };
        let worst = gaps.iter().copied().fold(0.0, f64::max);
        let lost: usize = samples.iter().map(|sample| sample.lost_rows).sum();
        let outcomes: BTreeSet<_> = samples.iter().map(|sample| sample.primary).collect();
        let outcomes: Vec<String> = outcomes.iter().map(|one| format!("{one:?}")).collect();
        let rate = samples.iter().find_map(|sample| sample.rows_per_s);
        let rate = rate.map_or_else(String::new, |rate| format!(", then {rate:.0} rows/s"));
        [
            match rounds {
                _ if samples.iter().any(|sample| sample.timed_out) => {
                    format!("no failover in {} s", round::FAILOVER_TIMEOUT.as_secs())
                }
                1 => format!("{median:.2} s{rate}"),
                _ => format!("{median:.2} s (worst of {rounds}: {worst:.2})"),
            },
            match samples.iter().filter(|sample| sample.session_ended).count() {
                0 => "kept".to_owned(),
                ended if ended == rounds => "ended".to_owned(),
                ended => format!("ended in {ended}"),
            },
            lost.to_string(),
            outcomes.join(" or ").to_lowercase(),
        ]
    }
}

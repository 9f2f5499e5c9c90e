//! Detects failing workers of a migration's subscription, which PostgreSQL would restart
//! indefinitely.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::sql::Workers;

/// A single failure may be a lost connection.
const FAILURES_MAX: u64 = 2;
/// Twice the default of `wal_retrieve_retry_interval`.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Working,
    /// No worker was seen for a while. They may fail at once, or wait for a free process.
    Absent,
    Failing,
}

#[derive(Debug, Default)]
pub(super) struct WorkerMonitor {
    /// The tables that were waiting at the last progress, and the errors until then.
    since: Option<(u64, u64)>,
    /// The processes seen for each table since. Before PostgreSQL 15 only these show failures.
    processes: BTreeMap<u32, BTreeSet<u32>>,
    last: Vec<(u32, u32)>,
    seen_at: Duration,
}

impl WorkerMonitor {
    pub(super) fn observe(&mut self, workers: &Workers, now: Duration) -> Health {
        if self
            .since
            .is_none_or(|(waiting, _)| waiting != workers.waiting)
        {
            *self = Self {
                since: Some((workers.waiting, workers.errors)),
                seen_at: now,
                ..Self::default()
            };
        }
        for worker @ (table, pid) in &workers.running {
            self.processes.entry(*table).or_default().insert(*pid);
            if self.last.contains(worker) && (*table == 0) == (workers.waiting == 0) {
                self.seen_at = now;
            }
        }
        self.last.clone_from(&workers.running);
        let errors = workers
            .errors
            .saturating_sub(self.since.map_or(0, |(_, errors)| errors));
        let restarts = self
            .processes
            .values()
            .map(|pids| pids.len() as u64 - 1)
            .max();
        if errors.max(restarts.unwrap_or_default()) >= FAILURES_MAX {
            Health::Failing
        } else if now - self.seen_at > ABSENCE_TIMEOUT {
            self.seen_at = now;
            Health::Absent
        } else {
            Health::Working
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The health after samples of errors and a table's worker, 6 s apart.
    fn health(samples: [(u64, Option<u32>); 3]) -> Health {
        let (mut monitor, mut now) = (WorkerMonitor::default(), Duration::ZERO);
        let all = samples.map(|(errors, pid)| {
            now += Duration::from_secs(6);
            let running = [(0, 1)]
                .into_iter()
                .chain(pid.map(|pid| (7, pid)))
                .collect();
            monitor.observe(
                &Workers {
                    waiting: 1,
                    tables: 1,
                    errors,
                    running,
                },
                now,
            )
        });
        all[2]
    }

    #[test]
    fn repeated_failures_show_with_and_without_a_counter() {
        assert_eq!(
            health([(5, Some(2)), (6, Some(3)), (6, Some(3))]),
            Health::Working
        );
        assert_eq!(health([(5, None), (6, None), (7, None)]), Health::Failing);
        assert_eq!(
            health([(0, Some(2)), (0, Some(3)), (0, Some(4))]),
            Health::Failing
        );
        assert_eq!(health([(0, None); 3]), Health::Absent);
    }
}

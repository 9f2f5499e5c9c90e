//! Reports skipped tests and the duration of chaos rounds directly on the terminal.

use std::fmt::Display;
use std::io::Write;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

/// Reports a skipped test directly on stderr, because the runner hides the output of passing tests.
pub fn report(test: &str, reason: impl Display) {
    let mut terminal = std::io::stderr();
    let _closed = writeln!(terminal, "SKIPPED {test}: {reason}");
}

/// A time limit shared by a group of rounds.
#[derive(Debug)]
pub struct TimeBudget {
    name: &'static str,
    limit: Duration,
    clock: Mutex<Clock>,
}

#[derive(Debug)]
struct Clock {
    began: Option<Instant>,
    running: usize,
    rounds: usize,
}

/// Held by a test while it uses the budget.
#[derive(Debug)]
pub struct BudgetGuard(&'static TimeBudget);

impl TimeBudget {
    /// Creates an unused budget.
    pub const fn new(name: &'static str, limit: Duration) -> Self {
        Self {
            name,
            limit,
            clock: Mutex::new(Clock {
                began: None,
                running: 0,
                rounds: 0,
            }),
        }
    }

    fn clock(&self) -> MutexGuard<'_, Clock> {
        self.clock.lock()
    }

    /// Registers a running test until the returned guard is dropped.
    pub fn begin(&'static self) -> BudgetGuard {
        let mut clock = self.clock();
        clock.began.get_or_insert_with(Instant::now);
        clock.running += 1;
        BudgetGuard(self)
    }

    fn describe(&self, rounds: usize, took: Duration) -> String {
        let (name, took_s, within) = (self.name, took.as_secs(), self.limit.as_secs());
        let text = format!("{name}: {rounds} rounds took {took_s} s together");
        // Only a warning, because the duration also depends on the machine's load.
        if took > self.limit {
            format!("WARNING {text}, more than the {within} s that they may take")
        } else {
            format!("{text} (of {within} s)")
        }
    }

    /// Fails once the rounds have taken twice the budget, which load from other tests cannot
    /// explain.
    fn check_hard_limit(&self, took: Duration) -> anyhow::Result<()> {
        let (name, took_s, within) = (self.name, took.as_secs(), self.limit.as_secs());
        anyhow::ensure!(
            took <= self.limit * 2,
            "{name} has taken {took_s} s, which is more than twice the {within} s that it may take"
        );
        Ok(())
    }
}

impl BudgetGuard {
    /// Counts a new round, and fails if there is no time left for it.
    pub fn start_round(&self) -> anyhow::Result<()> {
        let mut clock = self.0.clock();
        clock.rounds += 1;
        let took = clock.began.map(|began| began.elapsed());
        self.0.check_hard_limit(took.unwrap_or_default())
    }
}

impl Drop for BudgetGuard {
    /// No test knows that it is the last, so this prints whenever none is running. It writes
    /// directly to stderr, because the runner hides the output of passing tests.
    fn drop(&mut self) {
        let mut clock = self.0.clock();
        clock.running -= 1;
        if clock.running == 0 {
            let took = clock.began.map(|began| began.elapsed()).unwrap_or_default();
            let text = self.0.describe(clock.rounds, took);
            let _closed = writeln!(std::io::stderr(), "{text}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceeding_the_budget_warns_and_then_fails() {
        let budget = TimeBudget::new("chaos", Duration::from_secs(480));
        let fine = budget.describe(7, Duration::from_secs(300));
        assert_eq!(fine, "chaos: 7 rounds took 300 s together (of 480 s)");
        let slow = budget.describe(7, Duration::from_secs(500));
        assert!(
            slow.starts_with("WARNING chaos: 7 rounds took 500 s"),
            "{slow}"
        );
        assert!(budget.check_hard_limit(Duration::from_secs(500)).is_ok());
        assert!(budget.check_hard_limit(Duration::from_secs(961)).is_err());
    }

    #[test]
    fn rounds_are_counted_from_the_first_to_the_last() -> anyhow::Result<()> {
        static PART: TimeBudget = TimeBudget::new("some", Duration::from_secs(60));
        let counts = || {
            let clock = PART.clock();
            (clock.running, clock.rounds)
        };
        let first = PART.begin();
        let second = PART.begin();
        first.start_round()?;
        drop(first);
        assert_eq!(counts(), (1, 1));
        second.start_round()?;
        second.start_round()?;
        drop(second);
        assert_eq!(counts(), (0, 3));
        Ok(())
    }
}

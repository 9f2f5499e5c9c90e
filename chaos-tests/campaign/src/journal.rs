//! What a seed did and found, on one clock.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use jiff::Timestamp;

/// Time since the start of the seed.
#[derive(Clone, Copy)]
pub(crate) struct Clock {
    origin: Instant,
    wall_origin: Timestamp,
}

impl Default for Clock {
    fn default() -> Self {
        Self {
            origin: Instant::now(),
            wall_origin: Timestamp::now(),
        }
    }
}

impl Clock {
    pub(crate) fn now(self) -> Duration {
        self.origin.elapsed()
    }

    /// Converts a time for pgha.
    pub(crate) fn timestamp(self, time: Duration) -> Timestamp {
        self.wall_origin + time
    }

    /// Converts a time that pgha reported.
    pub(crate) fn parse(self, time: &str) -> anyhow::Result<Duration> {
        let since = time.parse::<Timestamp>()?.duration_since(self.wall_origin);
        Ok(since.try_into().unwrap_or_default())
    }
}

/// A closed interval on the [`Clock`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Period {
    pub(crate) from: Duration,
    pub(crate) until: Duration,
}

impl Period {
    pub(crate) const fn new(from: Duration, until: Duration) -> Self {
        Self { from, until }
    }

    /// A period that has not ended yet.
    pub(crate) const fn since(from: Duration) -> Self {
        Self::new(from, Duration::MAX)
    }

    pub(crate) const fn starting_earlier(self, by: Duration) -> Self {
        Self::new(self.from.saturating_sub(by), self.until)
    }

    pub(crate) fn contains(self, time: Duration) -> bool {
        self.from <= time && time <= self.until
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.from <= other.until && other.from <= self.until
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    Kill,
    Freeze,
    Network,
    Shutdown,
    /// A slow process, which excuses nothing.
    Stall,
}

#[derive(Debug, Clone)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) members: Vec<String>,
    pub(crate) period: Period,
}

/// A period with a lasting fault, in which a safe primary is possible.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand {
    pub(crate) period: Period,
    /// The longest time without a commit that is allowed.
    pub(crate) bound: Duration,
    /// That holds for clients that open new connections too.
    pub(crate) covers_logins: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Refused,
    Failed,
    /// Also the outcome of a command that is running or was killed.
    #[default]
    Unknown,
}

/// One run of a mutating `pgha-ctl` command.
#[derive(Debug, Clone, Default)]
pub(crate) struct Invocation {
    /// Its own user name, by which events and operations are attributed to it.
    pub(crate) user: String,
    pub(crate) line: String,
    pub(crate) period: Period,
    pub(crate) outcome: Outcome,
    pub(crate) result: serde_json::Value,
    /// The members whose postmaster exited while the command ran.
    pub(crate) exited: Vec<String>,
}

impl Invocation {
    pub(crate) fn is_done(&self) -> bool {
        self.outcome == Outcome::Done
    }

    pub(crate) fn is_requester(&self, by: &str) -> bool {
        by.contains(&format!("{}@", self.user))
    }
}

impl Display for Invocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "`{}` ({})", self.line, self.user)
    }
}

#[derive(Default)]
pub(crate) struct Journal {
    pub(crate) clock: Clock,
    pub(crate) lines: RefCell<Vec<String>>,
    pub(crate) violations: RefCell<Vec<String>>,
    /// Shows how much a clean seed has tested.
    pub(crate) counts: RefCell<BTreeMap<String, usize>>,
    pub(crate) faults: RefCell<Vec<Fault>>,
    pub(crate) invocations: RefCell<Vec<Invocation>>,
    pub(crate) demands: RefCell<Vec<Demand>>,
    /// The runs of `doctor` that said that the primary accepts writes.
    pub(crate) writable_claims: RefCell<Vec<Period>>,
}

impl Journal {
    pub(crate) fn log(&self, text: impl Display) {
        let wall = Timestamp::now().strftime("%H:%M:%S%.3f");
        let line = format!("{wall} {:6.1} {text}", self.clock.now().as_secs_f64());
        self.lines.borrow_mut().push(line);
    }

    pub(crate) fn violation(&self, oracle: &str, text: impl Display) {
        self.log(format_args!("VIOLATION of {oracle}"));
        self.violations
            .borrow_mut()
            .push(format!("{oracle}: {text:#}"));
    }

    pub(crate) fn check(&self, oracle: &str, result: anyhow::Result<()>) {
        if let Err(error) = result {
            self.violation(oracle, error);
        }
    }

    pub(crate) fn count(&self, what: &str, number: usize) {
        *self.counts.borrow_mut().entry(what.to_owned()).or_default() += number;
    }

    /// Records a fault that lasts while `work` runs.
    pub(crate) async fn fault<T>(
        &self,
        kind: FaultKind,
        what: &str,
        members: &[String],
        work: impl Future<Output = T>,
    ) -> T {
        let text = format!("{what} of {}", members.join(", "));
        self.log(format_args!("  fault: {text}"));
        self.count("faults", 1);
        let index = self.faults.borrow().len();
        let (members, period) = (members.to_vec(), Period::since(self.clock.now()));
        self.faults.borrow_mut().push(Fault {
            kind,
            members,
            period,
        });
        let result = work.await;
        self.faults.borrow_mut()[index].period.until = self.clock.now();
        self.log(format_args!("  ended: {text}"));
        result
    }

    /// Returns true if a fault that can interrupt a member satisfies the condition.
    pub(crate) fn has_fault(&self, condition: impl Fn(&Fault) -> bool) -> bool {
        let faults = self.faults.borrow();
        faults
            .iter()
            .any(|fault| fault.kind != FaultKind::Stall && condition(fault))
    }
}

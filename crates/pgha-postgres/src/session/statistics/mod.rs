//! PostgreSQL's own statistics, with the names and labels that `postgres_exporter` gives them.
//!
//! They are read over one dedicated connection. Every statement has a timeout, reads only catalogs
//! and counters, and stays out of PostgreSQL's log. Anything costlier than reading shared memory is
//! collected every two minutes.

mod activity;
mod databases;
#[cfg(test)]
mod manual;
mod replication;
mod server;

use std::time::{Duration, Instant};

use crate::session::response::Row;
use crate::session::{Session, SessionError, SessionOptions};

/// Timeout for a statement or a login. Server-side timeouts stop whatever a dead sidecar left
/// running.
const ANSWER_MAX: Duration = Duration::from_secs(1);
const LIMITS: &str = "SET application_name = 'pgha metrics'; SET statement_timeout = '2s'; SET lock_timeout = '500ms'; \
     SET log_min_messages = fatal; SET pg_stat_statements.track = 'none'";
/// How often sizes, table statistics and statement statistics are refreshed.
const SLOW_EVERY: Duration = Duration::from_secs(120);
/// After this many failed queries the rest are skipped: a hung PostgreSQL answers none.
const FAILURES_MAX: u32 = 3;
/// Databases with metrics of their own: those with the most transactions.
const DATABASES_MAX: u32 = 20;

/// The collected statistics.
#[derive(Debug, Default)]
pub struct Statistics {
    /// The results of the successful queries.
    pub found: Vec<Found>,
    /// The number of failed queries.
    pub failures: u32,
}

/// Reads the statistics on demand.
pub struct StatisticsReader {
    options: SessionOptions,
    session: Option<Session>,
    slow: Option<Slow>,
}

/// The cached results of the slow queries.
struct Slow {
    at: Instant,
    /// PostgreSQL's start time. A restart invalidates the cache: a former primary that rejoins as a
    /// replica no longer reports dead rows.
    run: Option<f64>,
    found: Statistics,
}

impl StatisticsReader {
    /// Connects at the first read.
    pub const fn new(options: SessionOptions) -> Self {
        Self {
            options,
            session: None,
            slow: None,
        }
    }

    /// Reads all statistics. Fails only if PostgreSQL does not respond at all.
    pub async fn read(&mut self) -> Result<Statistics, SessionError> {
        let session = match self.session.take().filter(|session| !session.is_closed()) {
            Some(session) => session,
            None => self.connect().await?,
        };
        // Keep an unresponsive session: reconnecting at each read would exhaust the connection
        // slots.
        let session = self.session.insert(session);
        let major = session.version.major;
        let mut all = Statistics::default();
        let start = ask(session, &server::start()).await?;
        let run = start.lines.first().and_then(|line| line.values[0]);
        all.found.push(start);
        for question in quick(major) {
            if all.failures >= FAILURES_MAX {
                break;
            }
            all.add(ask(session, &question).await);
        }
        let is_old = |slow: &Slow| slow.at.elapsed() > SLOW_EVERY || slow.run != run;
        if all.failures < FAILURES_MAX && self.slow.as_ref().is_none_or(is_old) {
            let found = self.read_slow().await;
            let at = Instant::now();
            self.slow = Some(Slow { at, run, found });
        }
        if let Some(Slow { found, .. }) = &self.slow {
            all.found.extend(found.found.iter().cloned());
            all.failures += found.failures;
        }
        Ok(all)
    }

    async fn connect(&self) -> Result<Session, SessionError> {
        let session = Session::connect(&self.options, ANSWER_MAX).await?;
        session.query(LIMITS, ANSWER_MAX).await?;
        Ok(session)
    }

    /// Runs the slow queries. Table statistics need a session in each database, which is closed at
    /// once because it blocks dropping or copying that database. The persistent session is closed
    /// first, so only one is open at a time.
    async fn read_slow(&mut self) -> Statistics {
        let mut slow = Statistics::default();
        let Some(session) = self.session.take() else {
            return slow;
        };
        for question in server::slow() {
            slow.add(ask(&session, &question).await);
        }
        let names = session.rows(&databases::to_visit(), ANSWER_MAX).await;
        let names = slow.note(names).unwrap_or_default().first_column();
        let role = session.role.clone();
        drop(session);
        databases::visit(&self.options, &role, &names, &mut slow).await;
        slow
    }
}

impl Statistics {
    fn add(&mut self, found: Result<Found, SessionError>) {
        let found = self.note(found);
        self.found.extend(found);
    }

    fn note<T>(&mut self, answer: Result<T, SessionError>) -> Option<T> {
        answer
            .inspect_err(|error| {
                tracing::debug!(%error, "some statistics are missing");
                self.failures += 1;
            })
            .ok()
    }
}

/// The queries that run on every read.
fn quick(major: u32) -> Vec<Question> {
    let mut all = activity::questions(major);
    all.extend(replication::questions());
    all.extend(server::questions(major));
    all.push(server::settings());
    all
}

/// The most used databases, for a `WITH` clause.
fn used_databases() -> String {
    format!(
        "used AS (SELECT oid, datname FROM pg_database \
         ORDER BY pg_stat_get_db_xact_commit(oid) DESC, oid LIMIT {DATABASES_MAX})"
    )
}

/// Metrics that share labels and a name prefix.
#[derive(Clone, Copy, Debug)]
pub struct Family {
    /// The prefix of each name.
    pub prefix: &'static str,
    /// The help text.
    pub help: &'static str,
    /// Names of the labels.
    pub labels: &'static [&'static str],
    /// The metrics.
    pub metrics: &'static [Metric],
}

/// One metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// The name without the family's prefix.
    pub name: &'static str,
    /// Whether it only grows.
    pub is_counter: bool,
}

/// The result of one query.
#[derive(Clone, Debug)]
pub struct Found {
    /// The metrics.
    pub family: Family,
    /// Their values.
    pub lines: Vec<Line>,
}

/// One value of each metric.
#[derive(Clone, Debug)]
pub struct Line {
    /// Values of the labels, in their order.
    pub labels: Vec<String>,
    /// One value per metric; `None` for NULL.
    pub values: Vec<Option<f64>>,
}

/// The query for one family. Its columns are named after the labels and metrics.
struct Question {
    family: Family,
    sql: String,
}

const fn gauge(name: &'static str) -> Metric {
    Metric {
        name,
        is_counter: false,
    }
}

const fn counter(name: &'static str) -> Metric {
    Metric {
        name,
        is_counter: true,
    }
}

async fn ask(session: &Session, question: &Question) -> Result<Found, SessionError> {
    let Question { family, sql } = question;
    let rows = session.rows(sql, ANSWER_MAX).await?;
    let lines = rows.iter().map(|row| line(family, row));
    Ok(Found {
        family: *family,
        lines: lines.collect::<Result<_, _>>()?,
    })
}

fn line(family: &Family, row: &Row) -> Result<Line, SessionError> {
    let labels = family.labels.iter();
    // No metric is negative, but a difference can briefly be: positions and clocks are not read
    // atomically.
    let value = |metric: &Metric| -> Result<Option<f64>, SessionError> {
        let value: Option<f64> = row.optional(metric.name)?;
        Ok(value.map(|value| value.max(0.0)))
    };
    Ok(Line {
        labels: labels
            .map(|label| row.text(label).unwrap_or_default().to_owned())
            .collect(),
        values: family.metrics.iter().map(value).collect::<Result<_, _>>()?,
    })
}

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
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const SESSION_SETTINGS: &str = "SET application_name = 'pgha metrics'; SET statement_timeout = '2s'; SET lock_timeout = '500ms'; \
     SET log_min_messages = fatal; SET pg_stat_statements.track = 'none'";
/// How often sizes, table statistics and statement statistics are refreshed.
const SLOW_INTERVAL: Duration = Duration::from_secs(120);
/// After this many failed queries the rest are skipped: a hung PostgreSQL answers none.
const FAILURES_MAX: u32 = 3;
/// Databases with metrics of their own: those with the most transactions.
const DATABASES_MAX: u32 = 20;

/// The collected statistics.
#[derive(Debug, Default)]
pub struct Statistics {
    /// The results of the successful queries.
    pub families: Vec<FamilySamples>,
    /// The number of failed queries.
    pub failures: u32,
}

/// Reads the statistics on demand.
pub struct StatisticsReader {
    options: SessionOptions,
    session: Option<Session>,
    slow: Option<SlowCache>,
}

/// The cached results of the slow queries.
struct SlowCache {
    at: Instant,
    /// PostgreSQL's start time. A restart invalidates the cache: a former primary that rejoins as a
    /// replica no longer reports dead rows.
    started_at: Option<f64>,
    statistics: Statistics,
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
        let start = run_query(session, &server::start_time()).await?;
        let started_at = start.rows.first().and_then(|line| line.values[0]);
        all.families.push(start);
        for query in fast_queries(major) {
            if all.failures >= FAILURES_MAX {
                break;
            }
            all.add(run_query(session, &query).await);
        }
        let is_old =
            |slow: &SlowCache| slow.at.elapsed() > SLOW_INTERVAL || slow.started_at != started_at;
        if all.failures < FAILURES_MAX && self.slow.as_ref().is_none_or(is_old) {
            let statistics = self.read_slow().await;
            let at = Instant::now();
            self.slow = Some(SlowCache {
                at,
                started_at,
                statistics,
            });
        }
        if let Some(SlowCache { statistics, .. }) = &self.slow {
            all.families.extend(statistics.families.iter().cloned());
            all.failures += statistics.failures;
        }
        Ok(all)
    }

    async fn connect(&self) -> Result<Session, SessionError> {
        let session = Session::connect(&self.options, QUERY_TIMEOUT).await?;
        session.query(SESSION_SETTINGS, QUERY_TIMEOUT).await?;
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
        for query in server::slow_queries() {
            slow.add(run_query(&session, &query).await);
        }
        let names = session.rows(&databases::names_sql(), QUERY_TIMEOUT).await;
        let names = slow
            .ok_or_count_failure(names)
            .unwrap_or_default()
            .first_column();
        let role = session.role.clone();
        drop(session);
        databases::collect(&self.options, &role, &names, &mut slow).await;
        slow
    }
}

impl Statistics {
    fn add(&mut self, found: Result<FamilySamples, SessionError>) {
        let found = self.ok_or_count_failure(found);
        self.families.extend(found);
    }

    fn ok_or_count_failure<T>(&mut self, answer: Result<T, SessionError>) -> Option<T> {
        answer
            .inspect_err(|error| {
                tracing::debug!(%error, "could not collect some statistics");
                self.failures += 1;
            })
            .ok()
    }
}

/// The queries that run on every read.
fn fast_queries(major: u32) -> Vec<MetricQuery> {
    let mut all = activity::queries(major);
    all.extend(replication::queries());
    all.extend(server::queries(major));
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
pub struct FamilySamples {
    /// The metrics.
    pub family: Family,
    /// Their values.
    pub rows: Vec<SampleRow>,
}

/// One value of each metric.
#[derive(Clone, Debug)]
pub struct SampleRow {
    /// Values of the labels, in their order.
    pub labels: Vec<String>,
    /// One value per metric; `None` for NULL.
    pub values: Vec<Option<f64>>,
}

/// The query for one family. Its columns are named after the labels and metrics.
struct MetricQuery {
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

async fn run_query(session: &Session, query: &MetricQuery) -> Result<FamilySamples, SessionError> {
    let MetricQuery { family, sql } = query;
    let rows = session.rows(sql, QUERY_TIMEOUT).await?;
    let lines = rows.iter().map(|row| parse_row(family, row));
    Ok(FamilySamples {
        family: *family,
        rows: lines.collect::<Result<_, _>>()?,
    })
}

fn parse_row(family: &Family, row: &Row) -> Result<SampleRow, SessionError> {
    let labels = family.labels.iter();
    // No metric is negative, but a difference can briefly be: positions and clocks are not read
    // atomically.
    let value = |metric: &Metric| -> Result<Option<f64>, SessionError> {
        let value: Option<f64> = row.optional(metric.name)?;
        Ok(value.map(|value| value.max(0.0)))
    };
    Ok(SampleRow {
        labels: labels
            .map(|label| row.text(label).unwrap_or_default().to_owned())
            .collect(),
        values: family.metrics.iter().map(value).collect::<Result<_, _>>()?,
    })
}

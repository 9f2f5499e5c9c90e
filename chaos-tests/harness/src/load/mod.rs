//! The insert client: one row every few milliseconds, every outcome recorded.

mod record;

use std::time::{Duration, Instant};

use anyhow::Context;
use pgha_core::Lsn;
use tokio_postgres::Statement;

use crate::client_group::{ClientGroup, Recorder, ticks};
use crate::sql::{ConnectError, END_OF_WAL, Session, Target, end_of_wal};
use crate::wait;

pub use record::{Attempt, Gap, Outcome, Record};

/// Connect and statement timeout of the client whose gaps are measured.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The table of all loads.
pub const TABLE: &str = "CREATE TABLE IF NOT EXISTS pgha_load \
     (writer int, number bigint, PRIMARY KEY (writer, number))";
const INSERT: &str = "INSERT INTO pgha_load VALUES ($1, $2) RETURNING";
const POSITION: &str = "SELECT pg_current_wal_insert_lsn()::text";

/// Options for an insert client.
#[derive(Clone)]
pub struct LoadOptions {
    /// Tried in turn when a connection fails.
    pub targets: Vec<Target>,
    /// Which client this is.
    pub writer: i32,
    /// Pause between two rows.
    pub interval: Duration,
    /// Connect timeout. The port holds a connection for up to ten seconds, so a client that waits
    /// longer sees no refusal.
    pub connect_timeout: Duration,
    /// Time for a statement to be answered.
    pub statement_timeout: Duration,
    /// Query the end of WAL after each row, so that losses can be checked.
    pub positions: bool,
    /// Keep a session on a standby and try again, instead of reconnecting.
    pub awaits_promotion: bool,
}

/// A running client.
pub struct Load {
    group: ClientGroup<Record>,
    statement_timeout: Duration,
}

impl LoadOptions {
    /// The default client, whose write gaps are reported in docs/performance.md.
    pub const fn new(writer: i32, targets: Vec<Target>) -> Self {
        Self {
            targets,
            writer,
            interval: Duration::from_millis(10),
            connect_timeout: CLIENT_TIMEOUT,
            statement_timeout: CLIENT_TIMEOUT,
            positions: true,
            awaits_promotion: false,
        }
    }
}

impl Load {
    /// Creates the table and starts the client.
    pub async fn start(options: LoadOptions) -> anyhow::Result<Self> {
        let first = options.targets.first().context("a load needs a port")?;
        first.run(TABLE).await?;
        Ok(Self::resume(options))
    }

    /// Starts the client on an existing table.
    pub fn resume(options: LoadOptions) -> Self {
        Self::resume_with_origin(options, Instant::now())
    }

    /// Like [`Load::resume`], with times relative to a shared `origin`.
    pub(crate) fn resume_with_origin(options: LoadOptions, origin: Instant) -> Self {
        let statement_timeout = options.statement_timeout;
        let mut group = ClientGroup::new(origin);
        let client = Client {
            options,
            record: group.recorder.clone(),
            number: 0,
        };
        group.spawn(client.run());
        Self {
            group,
            statement_timeout,
        }
    }

    /// Time since the start, the clock of the attempts.
    pub fn now(&self) -> Duration {
        self.group.recorder.now()
    }

    /// The instant from which the attempts count.
    pub const fn origin(&self) -> Instant {
        self.group.recorder.origin
    }

    /// Rows acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        self.group.recorder.lock().acknowledged().count()
    }

    /// Rows that were not acknowledged so far.
    pub fn failed(&self) -> usize {
        let record = self.group.recorder.lock();
        record.attempts.len() - record.acknowledged().count()
    }

    /// The acknowledged rows so far.
    pub fn rows(&self) -> Vec<Attempt> {
        self.group.recorder.lock().acknowledged().copied().collect()
    }

    /// Whether a connection has failed in this way so far.
    pub fn has_connection_failure(&self, failure: &str) -> bool {
        self.group
            .recorder
            .lock()
            .failed_connections
            .contains_key(failure)
    }

    /// Waits until so many more rows were acknowledged: writes work again.
    pub async fn wait_for_rows(&self, rows: usize, within: Duration) -> anyhow::Result<()> {
        let target = self.acknowledged() + rows;
        wait::until_true(&format!("{rows} more acknowledged rows"), within, || {
            self.acknowledged() >= target
        })
        .await
    }

    /// Stops the client after its current row, and returns its record.
    pub async fn stop(self) -> anyhow::Result<Record> {
        let timeout = CLIENT_TIMEOUT * 20 + self.statement_timeout;
        self.group.finish("the load", timeout).await
    }
}

pub(super) struct Client {
    pub(super) options: LoadOptions,
    pub(super) record: Recorder<Record>,
    pub(super) number: i64,
}

struct PreparedSession {
    session: Session,
    insert: Statement,
    position: Statement,
}

impl Client {
    pub(super) async fn run(mut self) {
        let mut tick = ticks(self.options.interval);
        let mut target = 0;
        let mut prepared: Option<PreparedSession> = None;
        while !self.record.should_stop() {
            tick.tick().await;
            let usable = match prepared.take() {
                Some(session) => session,
                None => match self.connect(target).await {
                    Some(session) => session,
                    None => {
                        target += 1;
                        continue;
                    }
                },
            };
            if self.insert(&usable).await {
                prepared = Some(usable);
            }
        }
    }

    async fn connect(&self, target: usize) -> Option<PreparedSession> {
        let targets = &self.options.targets;
        let target = &targets[target % targets.len()];
        let failure = match target.connect(self.options.connect_timeout).await {
            Ok(session) => match tokio::time::timeout(CLIENT_TIMEOUT, prepare(session)).await {
                Ok(Ok(prepared)) => return Some(prepared),
                Ok(Err(error)) => format!("prepare: {}", code(&error)),
                Err(_) => "prepare: silent".to_owned(),
            },
            Err(error @ ConnectError::Refused(..)) => error
                .code()
                .map_or_else(|| "broken off".to_owned(), str::to_owned),
            Err(ConnectError::TimedOut(..)) => "silent".to_owned(),
            Err(ConnectError::Socket(_, error)) => error.kind().to_string(),
        };
        let mut record = self.record.lock();
        *record.failed_connections.entry(failure).or_default() += 1;
        None
    }

    /// Sends one row; true where the session is still good.
    async fn insert(&mut self, prepared: &PreparedSession) -> bool {
        self.number += 1;
        let sent = self.record.now();
        let PreparedSession {
            session,
            insert,
            position,
        } = prepared;
        let values: [&(dyn tokio_postgres::types::ToSql + Sync); 2] =
            [&self.options.writer, &self.number];
        let client = session.client();
        let answer = client.query_one(insert, &values);
        let row = tokio::time::timeout(self.options.statement_timeout, answer).await;
        let mut attempt = Attempt {
            writer: self.options.writer,
            number: self.number,
            sent,
            ended: self.record.now(),
            outcome: Outcome::Unknown,
            before_commit: None,
            after_commit: None,
            timeline: None,
        };
        let mut good = true;
        match row {
            Ok(Ok(row)) => {
                attempt.outcome = Outcome::Acknowledged;
                (attempt.before_commit, attempt.timeline) = end_of_wal(&row, 0);
                if self.options.positions {
                    attempt.after_commit = query_position(session, position).await;
                }
            }
            Ok(Err(error)) => {
                attempt.outcome = Outcome::of(&error);
                good = self.options.awaits_promotion && attempt.outcome == Outcome::Refused;
            }
            Err(_) => good = false,
        }
        self.record.lock().attempts.push(attempt);
        good
    }
}

async fn prepare(session: Session) -> Result<PreparedSession, tokio_postgres::Error> {
    let insert = format!("{INSERT} {END_OF_WAL}");
    let insert = session.client().prepare(&insert).await?;
    let position = session.client().prepare(POSITION).await?;
    Ok(PreparedSession {
        session,
        insert,
        position,
    })
}

async fn query_position(session: &Session, position: &Statement) -> Option<Lsn> {
    let query = session.client().query_one(position, &[]);
    let row = tokio::time::timeout(CLIENT_TIMEOUT, query)
        .await
        .ok()?
        .ok()?;
    row.try_get::<_, &str>(0).ok()?.parse().ok()
}

fn code(error: &tokio_postgres::Error) -> String {
    error
        .code()
        .map_or_else(|| error.to_string(), |state| state.code().to_owned())
}

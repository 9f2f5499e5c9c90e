//! The insert client: one row every few milliseconds, every outcome recorded.

mod record;

use std::time::{Duration, Instant};

use anyhow::Context;
use pgha_core::Lsn;
use tokio_postgres::Statement;

use crate::client_group::{Notes, Witnesses, ticks};
use crate::sql::{ConnectError, END_OF_WAL, Session, Target, end_of_wal};
use crate::wait;

pub use record::{Attempt, Gap, Outcome, Record};

/// Connect and statement timeout of the client whose gaps are measured.
const PATIENCE: Duration = Duration::from_secs(1);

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
    pub every: Duration,
    /// Connect timeout. The port holds a connection for up to ten seconds, so a client that waits
    /// longer sees no refusal.
    pub connect_within: Duration,
    /// Time for a statement to be answered.
    pub answer_within: Duration,
    /// Query the end of WAL after each row, so that losses can be checked.
    pub positions: bool,
    /// Keep a session on a standby and try again, instead of reconnecting.
    pub awaits_promotion: bool,
}

/// A running client.
pub struct Load {
    witness: Witnesses<Record>,
    answer_within: Duration,
}

impl LoadOptions {
    /// The default client, whose write gaps are reported in docs/performance.md.
    pub const fn new(writer: i32, targets: Vec<Target>) -> Self {
        Self {
            targets,
            writer,
            every: Duration::from_millis(10),
            connect_within: PATIENCE,
            answer_within: PATIENCE,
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
        Self::begin(options, Instant::now())
    }

    /// Like [`Load::resume`], with times relative to a shared `origin`.
    pub(crate) fn begin(options: LoadOptions, origin: Instant) -> Self {
        let answer_within = options.answer_within;
        let mut witness = Witnesses::new(origin);
        let client = Client {
            options,
            record: witness.notes.clone(),
            number: 0,
        };
        witness.begin(client.run());
        Self {
            witness,
            answer_within,
        }
    }

    /// Time since the start, the clock of the attempts.
    pub fn now(&self) -> Duration {
        self.witness.notes.now()
    }

    /// The instant from which the attempts count.
    pub const fn origin(&self) -> Instant {
        self.witness.notes.origin
    }

    /// Rows acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        self.witness.notes.lock().acknowledged().count()
    }

    /// Rows that were not acknowledged so far.
    pub fn failed(&self) -> usize {
        let record = self.witness.notes.lock();
        record.attempts.len() - record.acknowledged().count()
    }

    /// The acknowledged rows so far.
    pub fn rows(&self) -> Vec<Attempt> {
        self.witness.notes.lock().acknowledged().copied().collect()
    }

    /// Whether a connection has failed in this way so far.
    pub fn has_met(&self, failure: &str) -> bool {
        self.witness
            .notes
            .lock()
            .failed_connections
            .contains_key(failure)
    }

    /// Waits until so many more rows were acknowledged: writes work again.
    pub async fn advance(&self, rows: usize, within: Duration) -> anyhow::Result<()> {
        let target = self.acknowledged() + rows;
        wait::until_true(&format!("{rows} more acknowledged rows"), within, || {
            self.acknowledged() >= target
        })
        .await
    }

    /// Stops the client after its current row, and returns its record.
    pub async fn stop(self) -> anyhow::Result<Record> {
        let patience = PATIENCE * 20 + self.answer_within;
        self.witness.end("the load", patience).await
    }
}

pub(super) struct Client {
    pub(super) options: LoadOptions,
    pub(super) record: Notes<Record>,
    pub(super) number: i64,
}

struct Prepared {
    session: Session,
    insert: Statement,
    position: Statement,
}

impl Client {
    pub(super) async fn run(mut self) {
        let mut tick = ticks(self.options.every);
        let mut target = 0;
        let mut prepared: Option<Prepared> = None;
        while !self.record.is_over() {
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

    async fn connect(&self, target: usize) -> Option<Prepared> {
        let targets = &self.options.targets;
        let target = &targets[target % targets.len()];
        let failure = match target.connect(self.options.connect_within).await {
            Ok(session) => match tokio::time::timeout(PATIENCE, prepare(session)).await {
                Ok(Ok(prepared)) => return Some(prepared),
                Ok(Err(error)) => format!("prepare: {}", code(&error)),
                Err(_) => "prepare: silent".to_owned(),
            },
            Err(error @ ConnectError::Refused(..)) => error
                .code()
                .map_or_else(|| "broken off".to_owned(), str::to_owned),
            Err(ConnectError::Silent(..)) => "silent".to_owned(),
            Err(ConnectError::Socket(_, error)) => error.kind().to_string(),
        };
        let mut record = self.record.lock();
        *record.failed_connections.entry(failure).or_default() += 1;
        None
    }

    /// Sends one row; true where the session is still good.
    async fn insert(&mut self, prepared: &Prepared) -> bool {
        self.number += 1;
        let sent = self.record.now();
        let Prepared {
            session,
            insert,
            position,
        } = prepared;
        let values: [&(dyn tokio_postgres::types::ToSql + Sync); 2] =
            [&self.options.writer, &self.number];
        let client = session.client();
        let answer = client.query_one(insert, &values);
        let row = tokio::time::timeout(self.options.answer_within, answer).await;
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
                    attempt.after_commit = ask_position(session, position).await;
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

async fn prepare(session: Session) -> Result<Prepared, tokio_postgres::Error> {
    let insert = format!("{INSERT} {END_OF_WAL}");
    let insert = session.client().prepare(&insert).await?;
    let position = session.client().prepare(POSITION).await?;
    Ok(Prepared {
        session,
        insert,
        position,
    })
}

async fn ask_position(session: &Session, position: &Statement) -> Option<Lsn> {
    let asked = session.client().query_one(position, &[]);
    let row = tokio::time::timeout(PATIENCE, asked).await.ok()?.ok()?;
    row.try_get::<_, &str>(0).ok()?.parse().ok()
}

fn code(error: &tokio_postgres::Error) -> String {
    error
        .code()
        .map_or_else(|| error.to_string(), |state| state.code().to_owned())
}

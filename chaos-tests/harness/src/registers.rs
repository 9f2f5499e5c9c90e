//! Clients that read, write and compare-and-set single values through the ports.
//!
//! Each write also inserts a load row in the same transaction, so the final table shows which
//! writes happened. That resolves unknown outcomes, and reveals what an asynchronous failover
//! rolled back.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio_postgres::types::ToSql;
use tokio_postgres::{Row, Statement};

use crate::client_group::{ClientGroup, Recorder, ticks};
use crate::load::{Attempt, Outcome};
use crate::sql::{END_OF_WAL, Session, Target, end_of_wal};

/// Keys of one round.
pub const KEYS: i32 = 8;
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The table of all registers.
const TABLE: &str =
    "CREATE TABLE IF NOT EXISTS pgha_register (key int PRIMARY KEY, value bigint NOT NULL)";
/// Also applies to logins: on a busy machine, clients that time out and reconnect are what keeps it
/// busy.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
const OPERATION_INTERVAL: Duration = Duration::from_millis(15);
/// Values of one client differ by this, so that no two clients write the same.
const CLIENTS_MAX: i64 = 16;
/// Sets the value and inserts the row in one transaction. A null expected value makes the write
/// unconditional.
const WRITE: &str = "WITH done AS (\
       UPDATE pgha_register SET value = $2 WHERE key = $1 AND value = coalesce($3, value) RETURNING 1), \
     noted AS (INSERT INTO pgha_load (writer, number) SELECT $4, $2 FROM done RETURNING 1) \
     SELECT (SELECT count(*) FROM noted)";

/// Makes the registers from `first` on, each with a 0.
pub async fn prepare(session: &Session, first: i32) -> anyhow::Result<()> {
    let last = first + KEYS - 1;
    session.run(TABLE).await?;
    session
        .run(&format!(
            "INSERT INTO pgha_register SELECT key, 0 FROM generate_series({first}, {last}) AS key \
             ON CONFLICT DO NOTHING"
        ))
        .await
}

/// A client's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Request {
    /// Read the value.
    Read,
    /// Set the value.
    Write(i64),
    /// Compare-and-set.
    Swap {
        /// Expected.
        from: i64,
        /// To be set.
        to: i64,
    },
}

/// The response that a client received.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Response {
    /// The value that was read.
    Value(i64),
    /// It was written.
    Done,
    /// The current value was not the expected one.
    Mismatch,
    /// Rejected before it could take effect.
    Refused,
    /// No response, or an error that leaves the outcome unknown.
    Unknown,
}

/// One operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    /// The client, by its number as a writer of rows.
    pub writer: i32,
    /// On which register.
    pub key: i32,
    /// What the client requested.
    pub request: Request,
    /// What the client received.
    pub response: Response,
    /// When it was sent, relative to the start of the round.
    pub sent: Duration,
    /// When it completed, relative to the start of the round.
    pub ended: Duration,
    /// End of WAL on the server before the commit, where it answered.
    pub before_commit: Option<pgha_core::Lsn>,
    /// The server's timeline, if it responded.
    pub timeline: Option<u32>,
}

impl Operation {
    /// Returns the row that the operation inserts, if any, as an attempt of its client.
    pub fn attempt(&self) -> Option<Attempt> {
        let number = self.request.value()?;
        let outcome = match self.response {
            Response::Done => Outcome::Acknowledged,
            Response::Refused => Outcome::Refused,
            Response::Unknown => Outcome::Unknown,
            Response::Mismatch | Response::Value(_) => return None,
        };
        Some(Attempt {
            writer: self.writer,
            number,
            sent: self.sent,
            ended: self.ended,
            outcome,
            before_commit: self.before_commit,
            after_commit: None,
            timeline: self.timeline,
        })
    }
}

impl Request {
    /// What it would set, if anything.
    pub(crate) const fn value(self) -> Option<i64> {
        match self {
            Self::Read => None,
            Self::Write(to) | Self::Swap { to, .. } => Some(to),
        }
    }
}

/// The running register clients.
pub struct Registers(ClientGroup<Vec<Operation>>);

impl Registers {
    /// Starts one client for each port, on registers that are there. Keys and writers are numbered
    /// from `first` on; times count from `origin`.
    pub fn start(targets: &[Target], first: i32, origin: Instant) -> Self {
        let mut clients = ClientGroup::new(origin);
        let mut targets = targets.to_vec();
        for writer in (first..).take(targets.len()) {
            let client = Client {
                targets: targets.clone(),
                writer,
                first_writer: first,
                history: clients.recorder.clone(),
            };
            clients.spawn(client.run());
            targets.rotate_left(1);
        }
        Self(clients)
    }

    /// Stops the clients and returns their operations in completion order.
    pub async fn stop(self) -> anyhow::Result<Vec<Operation>> {
        self.0
            .finish("a client of the registers", STOP_TIMEOUT)
            .await
    }
}

pub(super) struct Client {
    pub(super) targets: Vec<Target>,
    pub(super) writer: i32,
    pub(super) first_writer: i32,
    pub(super) history: Recorder<Vec<Operation>>,
}

struct PreparedSession {
    session: Session,
    read: Statement,
    write: Statement,
}

impl Client {
    pub(super) async fn run(self) {
        let mut tick = ticks(OPERATION_INTERVAL);
        let mut rng = StdRng::seed_from_u64(self.writer.unsigned_abs().into());
        let mut ports = self.targets.iter().cycle();
        let mut session = None;
        let mut known = [0; KEYS as usize];
        let mut counter = 0;
        while !self.history.should_stop() {
            tick.tick().await;
            if session.is_none() {
                let Some(port) = ports.next() else { return };
                session = connect(port).await;
            }
            let Some(usable) = session.take() else {
                continue;
            };
            let index = rng.random_range(0..KEYS as usize);
            counter += 1;
            let value = counter * CLIENTS_MAX + i64::from(self.writer - self.first_writer);
            let request = match rng.random_range(0..10) {
                0..=4 => Request::Read,
                5..=6 => Request::Write(value),
                _ => Request::Swap {
                    from: known[index],
                    to: value,
                },
            };
            let key = self.first_writer + i32::try_from(index).unwrap_or(0);
            let operation = self.operate(&usable, key, request).await;
            match (operation.request, operation.response) {
                (_, Response::Value(seen)) => known[index] = seen,
                (Request::Write(to) | Request::Swap { to, .. }, Response::Done) => {
                    known[index] = to;
                }
                _ => {}
            }
            if !matches!(operation.response, Response::Unknown | Response::Refused) {
                session = Some(usable);
            }
            self.history.lock().push(operation);
        }
    }

    async fn operate(&self, prepared: &PreparedSession, key: i32, request: Request) -> Operation {
        let sent = self.history.now();
        let answer =
            tokio::time::timeout(QUERY_TIMEOUT, self.execute(prepared, key, request)).await;
        let (response, row) = match answer {
            Ok(Ok((response, row))) => (response, Some(row)),
            Ok(Err(error)) if Outcome::of(&error) == Outcome::Refused => (Response::Refused, None),
            Ok(Err(_)) | Err(_) => (Response::Unknown, None),
        };
        let (before_commit, timeline) = row.map_or((None, None), |row| end_of_wal(&row, 1));
        Operation {
            writer: self.writer,
            key,
            request,
            response,
            sent,
            ended: self.history.now(),
            before_commit,
            timeline,
        }
    }

    async fn execute(
        &self,
        prepared: &PreparedSession,
        key: i32,
        request: Request,
    ) -> Result<(Response, Row), tokio_postgres::Error> {
        let client = prepared.session.client();
        let (value, expected) = match request {
            Request::Read => {
                let values: [&(dyn ToSql + Sync); 1] = [&key];
                let row = client.query_one(&prepared.read, &values).await?;
                return Ok((Response::Value(row.try_get(0)?), row));
            }
            Request::Write(value) => (value, None),
            Request::Swap { from, to } => (to, Some(from)),
        };
        let values: [&(dyn ToSql + Sync); 4] = [&key, &value, &expected, &self.writer];
        let row = client.query_one(&prepared.write, &values).await?;
        let inserted: i64 = row.try_get(0)?;
        let response = if inserted == 1 {
            Response::Done
        } else {
            Response::Mismatch
        };
        Ok((response, row))
    }
}

async fn connect(port: &Target) -> Option<PreparedSession> {
    let session = port.connect(QUERY_TIMEOUT).await.ok()?;
    let read = format!("SELECT value, {END_OF_WAL} FROM pgha_register WHERE key = $1");
    let write = format!("{WRITE}, {END_OF_WAL}");
    let prepare = async {
        let read = session.client().prepare(&read).await.ok()?;
        let write = session.client().prepare(&write).await.ok()?;
        Some((read, write))
    };
    let (read, write) = tokio::time::timeout(QUERY_TIMEOUT, prepare).await.ok()??;
    Some(PreparedSession {
        session,
        read,
        write,
    })
}

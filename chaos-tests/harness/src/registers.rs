//! Clients that read, write and compare-and-set single values through the ports.
//!
//! Each write also inserts a load row in the same transaction, so the final table shows which
//! writes happened. That resolves unknown outcomes, and reveals what an asynchronous failover
//! rolled back.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio_postgres::types::ToSql;
use tokio_postgres::{Row, Statement};

use crate::client_group::{Notes, Witnesses, ticks};
use crate::load::{Attempt, Outcome};
use crate::sql::{END_OF_WAL, Session, Target, end_of_wal};

/// Keys of one round.
pub const KEYS: i32 = 8;
const END_WITHIN: Duration = Duration::from_secs(20);
/// The table of all registers.
const TABLE: &str =
    "CREATE TABLE IF NOT EXISTS pgha_register (key int PRIMARY KEY, value bigint NOT NULL)";
/// Also applies to logins: on a busy machine, clients that time out and reconnect are what keeps it
/// busy.
const PATIENCE: Duration = Duration::from_secs(3);
const EVERY: Duration = Duration::from_millis(15);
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
pub enum Asked {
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
pub enum Told {
    /// The value that was read.
    Value(i64),
    /// It was written.
    Done,
    /// The current value was not the expected one.
    Differs,
    /// Rejected before it could take effect.
    Refused,
    /// No response, or an error that leaves the outcome unknown.
    Nothing,
}

/// One operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    /// The client, by its number as a writer of rows.
    pub writer: i32,
    /// On which register.
    pub key: i32,
    /// What the client requested.
    pub asked: Asked,
    /// What the client received.
    pub told: Told,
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
        let number = self.asked.value()?;
        let outcome = match self.told {
            Told::Done => Outcome::Acknowledged,
            Told::Refused => Outcome::Refused,
            Told::Nothing => Outcome::Unknown,
            Told::Differs | Told::Value(_) => return None,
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

impl Asked {
    /// What it would set, if anything.
    pub(crate) const fn value(self) -> Option<i64> {
        match self {
            Self::Read => None,
            Self::Write(to) | Self::Swap { to, .. } => Some(to),
        }
    }
}

/// The running register clients.
pub struct Registers(Witnesses<Vec<Operation>>);

impl Registers {
    /// Starts one client for each port, on registers that are there. Keys and writers are numbered
    /// from `first` on; times count from `origin`.
    pub fn begin(targets: &[Target], first: i32, origin: Instant) -> Self {
        let mut clients = Witnesses::new(origin);
        let mut targets = targets.to_vec();
        for writer in (first..).take(targets.len()) {
            let client = Client {
                targets: targets.clone(),
                writer,
                first_writer: first,
                done: clients.notes.clone(),
            };
            clients.begin(client.run());
            targets.rotate_left(1);
        }
        Self(clients)
    }

    /// Stops the clients and returns their operations in completion order.
    pub async fn end(self) -> anyhow::Result<Vec<Operation>> {
        self.0.end("a client of the registers", END_WITHIN).await
    }
}

pub(super) struct Client {
    pub(super) targets: Vec<Target>,
    pub(super) writer: i32,
    pub(super) first_writer: i32,
    pub(super) done: Notes<Vec<Operation>>,
}

struct Prepared {
    session: Session,
    read: Statement,
    write: Statement,
}

impl Client {
    pub(super) async fn run(self) {
        let mut tick = ticks(EVERY);
        let mut rng = StdRng::seed_from_u64(self.writer.unsigned_abs().into());
        let mut ports = self.targets.iter().cycle();
        let mut session = None;
        let mut known = [0; KEYS as usize];
        let mut counter = 0;
        while !self.done.is_over() {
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
            let asked = match rng.random_range(0..10) {
                0..=4 => Asked::Read,
                5..=6 => Asked::Write(value),
                _ => Asked::Swap {
                    from: known[index],
                    to: value,
                },
            };
            let key = self.first_writer + i32::try_from(index).unwrap_or(0);
            let operation = self.operate(&usable, key, asked).await;
            match (operation.asked, operation.told) {
                (_, Told::Value(seen)) => known[index] = seen,
                (Asked::Write(to) | Asked::Swap { to, .. }, Told::Done) => known[index] = to,
                _ => {}
            }
            if !matches!(operation.told, Told::Nothing | Told::Refused) {
                session = Some(usable);
            }
            self.done.lock().push(operation);
        }
    }

    async fn operate(&self, prepared: &Prepared, key: i32, asked: Asked) -> Operation {
        let sent = self.done.now();
        let answer = tokio::time::timeout(PATIENCE, self.ask(prepared, key, asked)).await;
        let (told, row) = match answer {
            Ok(Ok((told, row))) => (told, Some(row)),
            Ok(Err(error)) if Outcome::of(&error) == Outcome::Refused => (Told::Refused, None),
            Ok(Err(_)) | Err(_) => (Told::Nothing, None),
        };
        let (before_commit, timeline) = row.map_or((None, None), |row| end_of_wal(&row, 1));
        Operation {
            writer: self.writer,
            key,
            asked,
            told,
            sent,
            ended: self.done.now(),
            before_commit,
            timeline,
        }
    }

    async fn ask(
        &self,
        prepared: &Prepared,
        key: i32,
        asked: Asked,
    ) -> Result<(Told, Row), tokio_postgres::Error> {
        let client = prepared.session.client();
        let (value, expected) = match asked {
            Asked::Read => {
                let values: [&(dyn ToSql + Sync); 1] = [&key];
                let row = client.query_one(&prepared.read, &values).await?;
                return Ok((Told::Value(row.try_get(0)?), row));
            }
            Asked::Write(value) => (value, None),
            Asked::Swap { from, to } => (to, Some(from)),
        };
        let values: [&(dyn ToSql + Sync); 4] = [&key, &value, &expected, &self.writer];
        let row = client.query_one(&prepared.write, &values).await?;
        let noted: i64 = row.try_get(0)?;
        let told = if noted == 1 {
            Told::Done
        } else {
            Told::Differs
        };
        Ok((told, row))
    }
}

async fn connect(port: &Target) -> Option<Prepared> {
    let session = port.connect(PATIENCE).await.ok()?;
    let read = format!("SELECT value, {END_OF_WAL} FROM pgha_register WHERE key = $1");
    let write = format!("{WRITE}, {END_OF_WAL}");
    let prepare = async {
        let read = session.client().prepare(&read).await.ok()?;
        let write = session.client().prepare(&write).await.ok()?;
        Some((read, write))
    };
    let (read, write) = tokio::time::timeout(PATIENCE, prepare).await.ok()??;
    Some(Prepared {
        session,
        read,
        write,
    })
}

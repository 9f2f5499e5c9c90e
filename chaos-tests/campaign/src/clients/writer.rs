//! A client that inserts numbered rows, and records every response.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use pgha_harness::load::{Attempt, Outcome};
use pgha_harness::sampler::Server;
use pgha_harness::sql::{Session, Target};
use pgha_harness::wait::should_stop;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_postgres::types::Type;

use crate::journal::Clock;

const INSERT: &str = "INSERT INTO pgha_load VALUES ($1, $2) RETURNING \
    pg_current_wal_insert_lsn()::text, left(pg_walfile_name(pg_current_wal_insert_lsn()), 8), \
    split_part(current_setting('data_directory'), '/', -2), \
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint";
const WRITE_INTERVAL: Duration = Duration::from_millis(150);
const LOGIN_INTERVAL: Duration = Duration::from_millis(300);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(4);
/// Longer than any fault, so that a client would see a late acknowledgement of a former primary.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Route {
    /// A member's read-write port, from its own host, so that no network fault hides a primary.
    Port(String),
    /// A member's PostgreSQL, on its own port. These commits wait for no standby.
    Direct(String),
    /// A member's read-write port, from the clients' host, with a new connection for each row.
    NewConnection,
    Pooler,
    KeptSession,
}

/// An attempt to insert a row, or to log in for it.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    pub(crate) attempt: Attempt,
    pub(crate) route: Route,
    pub(crate) session: u32,
    /// The server that acknowledged the row. Its address is the member's name.
    pub(crate) server: Option<Server>,
    /// An SQLSTATE or a description.
    pub(crate) error: Option<String>,
}

impl Row {
    pub(crate) const fn key(&self) -> (i32, i64) {
        (self.attempt.writer, self.attempt.number)
    }

    /// Returns true if the row was acknowledged through a port, so that the guarantees cover it.
    pub(crate) fn is_promised(&self) -> bool {
        self.attempt.is_acknowledged() && !matches!(self.route, Route::Direct(_))
    }
}

pub(super) struct Writer {
    pub(super) id: i32,
    pub(super) route: Route,
    pub(super) target: Target,
    pub(super) clock: Clock,
    pub(super) ledger: Arc<Mutex<Vec<Row>>>,
}

impl Writer {
    pub(super) async fn run(self, stopped: watch::Receiver<bool>) {
        let (mut session, mut sessions, mut number) = (None, 0, 0);
        while !should_stop(&stopped) {
            number += 1;
            sessions += u32::from(session.is_none());
            let mut row = self.new_row(number, sessions);
            let result = timeout(STATEMENT_TIMEOUT, self.insert(&mut session, &mut row)).await;
            row.attempt.ended = self.clock.now();
            if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                let code = error.downcast_ref().and_then(tokio_postgres::Error::code);
                let code = code.map(|state| state.code().to_owned());
                // A standby's refusal and the proxy's rollback are definite, and keep the session.
                match (&self.route, code.as_deref()) {
                    (Route::Direct(_), Some("25006")) | (Route::KeptSession, Some("40001")) => {
                        row.attempt.outcome = Outcome::Refused;
                    }
                    _ => session = None,
                }
                row.error = code.or_else(|| Some(error.to_string()));
            }
            self.ledger.lock().push(row);
            session.take_if(|_| self.route == Route::NewConnection);
            sleep(if session.is_some() {
                WRITE_INTERVAL
            } else {
                LOGIN_INTERVAL
            })
            .await;
        }
    }

    fn new_row(&self, number: i64, session: u32) -> Row {
        let now = self.clock.now();
        let attempt = Attempt {
            writer: self.id,
            number,
            sent: now,
            ended: now,
            outcome: Outcome::Unknown,
            before_commit: None,
            after_commit: None,
            timeline: None,
        };
        Row {
            attempt,
            route: self.route.clone(),
            session,
            server: None,
            error: None,
        }
    }

    async fn log_in(&self) -> anyhow::Result<Session> {
        let session = self.target.connect(LOGIN_TIMEOUT).await?;
        if matches!(self.route, Route::Direct(_)) {
            // A standby's refusals would drown its log.
            session
                .run("SET synchronous_commit = local; SET log_min_messages = fatal")
                .await?;
        }
        Ok(session)
    }

    async fn insert(&self, session: &mut Option<Session>, row: &mut Row) -> anyhow::Result<()> {
        if session.is_none() {
            *session = Some(self.log_in().await?);
            row.attempt.sent = self.clock.now();
        }
        let client = session.as_ref().context("no session")?.client();
        // The unnamed statement also works through a pooler in transaction mode.
        let answer = client
            .query_typed(
                INSERT,
                &[(&self.id, Type::INT4), (&row.attempt.number, Type::INT8)],
            )
            .await?;
        let answer = answer.first().context("no row was returned")?;
        let timeline = u32::from_str_radix(answer.try_get(1)?, 16)?;
        row.attempt.before_commit = Some(answer.try_get::<_, &str>(0)?.parse()?);
        row.attempt.timeline = Some(timeline);
        row.server = Some(Server {
            address: answer.try_get(2)?,
            started_us: answer.try_get(3)?,
            timeline,
        });
        row.attempt.outcome = Outcome::Acknowledged;
        Ok(())
    }
}

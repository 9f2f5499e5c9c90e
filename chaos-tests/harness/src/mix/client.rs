//! The life of one client of the mix.

use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::sync::{mpsc, watch};

use crate::mix::session::{Driver, DriverSession, Failure};
use crate::mix::{Activity, ClientClass, Stage};
use crate::sql::Target;

/// Longer than the ports hold a connection, so that the port times out first.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// A cancel request that comes too early is lost, so it is repeated.
const CANCEL_INTERVAL: Duration = Duration::from_millis(500);
const SLEEP: &str = "SELECT pg_sleep(600)";
/// PostgreSQL manual, appendix A: query canceled.
const CANCELLED: &str = "57014";

/// The outcome of one client.
#[derive(Debug, Clone)]
pub struct ClientOutcome {
    /// The session opened before the fault still worked after it.
    pub session_kept: bool,
    /// The SQLSTATE that terminated the session, if the server sent one.
    pub session_code: Option<String>,
    /// For a client in a transaction: whether it could commit and its row exists.
    pub committed: Option<bool>,
    /// Statements that hung, and long statements that ended without a cancel or a disconnect.
    pub anomalies: Vec<String>,
    /// The SQLSTATE or message of each failed reconnect attempt.
    pub refusals: Vec<String>,
    /// Time to the new session.
    pub reconnected_in: Duration,
}

pub(super) struct MixClient {
    pub(super) class: ClientClass,
    pub(super) target: Target,
    pub(super) round: i32,
    pub(super) number: i32,
}

impl ClientOutcome {
    /// Returns `kept`, an SQLSTATE, or `cut` for a disconnect without an error message.
    pub fn session_result(&self) -> &str {
        match &self.session_code {
            _ if self.session_kept => "kept",
            Some(code) => code,
            None => "cut",
        }
    }
}

impl MixClient {
    pub(super) async fn run(
        self,
        mut stage_rx: watch::Receiver<Stage>,
        ready: mpsc::UnboundedSender<()>,
    ) -> anyhow::Result<ClientOutcome> {
        let Self {
            class: ClientClass { driver, .. },
            target,
            ..
        } = &self;
        let opened = DriverSession::open(*driver, target, CONNECT_TIMEOUT).await;
        let mut link =
            opened.map_err(|failure| anyhow::anyhow!("before the fault: {failure:?}"))?;
        let mut outcome = ClientOutcome {
            session_kept: false,
            session_code: None,
            committed: None,
            anomalies: Vec::new(),
            refusals: Vec::new(),
            reconnected_in: Duration::ZERO,
        };
        match self.class.activity {
            Activity::Idle => {
                ready.send(())?;
                wait_service_restored(&mut stage_rx).await?;
                self.record_session_end(&mut outcome, link.run("SELECT 1").await.map(drop));
            }
            Activity::InTransaction => {
                self.begin(&mut link).await?;
                ready.send(())?;
                wait_service_restored(&mut stage_rx).await?;
                let end = self.commit(&mut link).await;
                outcome.committed = Some(end.is_ok());
                self.record_session_end(&mut outcome, end);
            }
            Activity::Cancelling => {
                ready.send(())?;
                self.cancel_until_restored(link, &mut stage_rx, &mut outcome)
                    .await;
            }
        }
        self.reconnect(&mut outcome).await?;
        Ok(outcome)
    }

    fn record_session_end(&self, outcome: &mut ClientOutcome, end: Result<(), Failure>) {
        match end {
            Ok(()) => outcome.session_kept = true,
            Err(failure) if failure.is_hang() => outcome.anomalies.push(failure.text),
            Err(failure) => outcome.session_code = failure.code,
        }
    }

    async fn begin(&self, link: &mut DriverSession) -> anyhow::Result<()> {
        let insert = format!(
            "INSERT INTO pgha_mix VALUES ({}, {}, 'in transaction')",
            self.round, self.number
        );
        for sql in ["BEGIN", &insert] {
            link.run(sql)
                .await
                .map_err(|failure| anyhow::anyhow!("{sql}: {failure:?}"))?;
        }
        Ok(())
    }

    async fn commit(&self, link: &mut DriverSession) -> Result<(), Failure> {
        link.run("SELECT 1").await?;
        link.run("COMMIT").await.map(drop)
    }

    /// Runs long statements and cancels them, on whatever session there is, until service is back.
    async fn cancel_until_restored(
        &self,
        first: DriverSession,
        stage_rx: &mut watch::Receiver<Stage>,
        outcome: &mut ClientOutcome,
    ) {
        let mut link = Some(first);
        outcome.session_kept = true;
        while *stage_rx.borrow() == Stage::Working {
            let Some(mut open) = link.take() else {
                link = DriverSession::open(self.class.driver, &self.target, CONNECT_TIMEOUT)
                    .await
                    .ok();
                if link.is_none() {
                    tokio::time::sleep(CANCEL_INTERVAL).await;
                }
                continue;
            };
            let end = sleep_and_cancel(&mut open).await;
            match &end {
                Err(failure) if failure.code.as_deref() == Some(CANCELLED) => {}
                Err(failure) if failure.is_early_cancel() => {}
                Err(failure) if failure.is_hang() => {
                    outcome.anomalies.push(failure.text.clone());
                }
                Err(failure) => {
                    outcome.session_kept = false;
                    outcome.session_code = failure.code.clone();
                    continue;
                }
                Ok(_) => outcome
                    .anomalies
                    .push("the long statement ended by itself".to_owned()),
            }
            // psql exits on its first error.
            link = (self.class.driver == Driver::TokioPostgres).then_some(open);
        }
    }

    /// Opens a new session and verifies that it is on the primary.
    async fn reconnect(&self, outcome: &mut ClientOutcome) -> anyhow::Result<()> {
        let started = Instant::now();
        let mut link = loop {
            match DriverSession::open(self.class.driver, &self.target, CONNECT_TIMEOUT).await {
                Ok(link) => break link,
                Err(failure) => {
                    outcome.refusals.push(failure.code.unwrap_or(failure.text));
                    anyhow::ensure!(
                        started.elapsed() < CONNECT_TIMEOUT * 2,
                        "no way back: {outcome:?}"
                    );
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        };
        outcome.reconnected_in = started.elapsed();
        let insert = format!(
            "INSERT INTO pgha_mix VALUES ({}, {}, 'after') RETURNING pg_is_in_recovery()",
            self.round, self.number
        );
        let rows = link.run(&insert).await;
        let rows = rows.map_err(|failure| anyhow::anyhow!("the new session: {failure:?}"))?;
        anyhow::ensure!(
            rows == ["f"],
            "the new session is not the primary's: {rows:?}"
        );
        let row = format!(
            "SELECT count(*) FROM pgha_mix WHERE note = 'in transaction' \
             AND round = {} AND client = {}",
            self.round, self.number
        );
        let count = link
            .run(&row)
            .await
            .map_err(|failure| anyhow::anyhow!("{failure:?}"))?;
        if let Some(committed) = outcome.committed {
            let expected = if committed { "1" } else { "0" };
            anyhow::ensure!(
                count == [expected],
                "committed {committed}, but {count:?} rows"
            );
        }
        if self.class.activity == Activity::Cancelling {
            self.assert_cancel_works(link).await?;
        }
        Ok(())
    }

    /// A few tries: where the machine is busy a request can come before its statement.
    async fn assert_cancel_works(&self, first: DriverSession) -> anyhow::Result<()> {
        let mut link = first;
        for _ in 0..5 {
            let end = sleep_and_cancel(&mut link).await;
            let Err(failure) = &end else {
                anyhow::bail!("the long statement ended by itself")
            };
            if failure.code.as_deref() == Some(CANCELLED) {
                return Ok(());
            }
            anyhow::ensure!(
                failure.is_early_cancel(),
                "no cancel after the fault: {failure:?}"
            );
            let opened =
                DriverSession::open(self.class.driver, &self.target, CONNECT_TIMEOUT).await;
            link = opened.map_err(|failure| anyhow::anyhow!("a session to cancel: {failure:?}"))?;
        }
        anyhow::bail!("five cancel requests came too early")
    }
}

/// Runs a long statement and sends cancel requests until it ends.
async fn sleep_and_cancel(link: &mut DriverSession) -> Result<Vec<String>, Failure> {
    let canceller = link.canceller();
    let requests = async {
        // Delay the first request: before the statement starts, it cancels nothing and terminates
        // psql.
        let mut tick = tokio::time::interval_at(
            tokio::time::Instant::now() + CANCEL_INTERVAL,
            CANCEL_INTERVAL,
        );
        loop {
            tick.tick().await;
            canceller.send().await;
        }
    };
    tokio::select! {
        end = link.run(SLEEP) => end,
        never = requests => never,
    }
}

async fn wait_service_restored(stage_rx: &mut watch::Receiver<Stage>) -> anyhow::Result<()> {
    stage_rx
        .wait_for(|stage| *stage == Stage::ServiceRestored)
        .await
        .context("the mix ended")?;
    Ok(())
}

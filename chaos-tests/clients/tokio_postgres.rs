//! Clients of tokio-postgres in the test's own process. Each keeps its session, and opens another
//! one once that has ended.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use pgha_harness::sql::{ConnectError, Session, Target};
use pgha_harness::wait::should_stop;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::sleep;

const WRITE_TIMEOUT: Duration = Duration::from_secs(90);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The statistics of one application's clients, in the format that each application prints.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct ClientStats {
    pub(crate) statements: u64,
    pub(crate) rows: u64,
    pub(crate) connections: usize,
    /// The longest time from the first try of a transaction to its success, in milliseconds.
    pub(crate) longest_gap: u64,
    /// Failed statements, by SQLSTATE or class.
    pub(crate) errors: BTreeMap<String, u64>,
    /// Failed connection attempts.
    pub(crate) refused: BTreeMap<String, u64>,
}

impl ClientStats {
    fn add(&mut self, other: Self) {
        self.statements += other.statements;
        self.rows += other.rows;
        self.connections += other.connections;
        self.longest_gap = self.longest_gap.max(other.longest_gap);
        for (all, more) in [
            (&mut self.errors, other.errors),
            (&mut self.refused, other.refused),
        ] {
            for (code, count) in more {
                *all.entry(code).or_default() += count;
            }
        }
    }
}

/// Runs clients on the first of `ports` that answers, until they are stopped.
pub(crate) async fn run(
    ports: Vec<Target>,
    clients: usize,
    source: String,
    idle_ms: u64,
    stopped: watch::Receiver<bool>,
) -> anyhow::Result<ClientStats> {
    let mut tasks = tokio::task::JoinSet::new();
    for client in 0..clients {
        let (ports, source, stopped) = (ports.clone(), source.clone(), stopped.clone());
        tasks.spawn(async move { run_client(&ports, client, &source, idle_ms, &stopped).await });
    }
    let mut all = ClientStats::default();
    while let Some(stats) = tasks.join_next().await {
        all.add(stats??);
    }
    Ok(all)
}

async fn run_client(
    ports: &[Target],
    client: usize,
    source: &str,
    idle_ms: u64,
    stopped: &watch::Receiver<bool>,
) -> anyhow::Result<ClientStats> {
    let (mut stats, mut session) = (ClientStats::default(), None);
    while !should_stop(stopped) {
        let row = stats.rows + 1;
        // Idempotent, so that retrying a commit whose response was lost does not insert twice.
        let insert = format!(
            "INSERT INTO driver_rows VALUES ('{source}', {client}, {row}) ON CONFLICT DO NOTHING"
        );
        let began = Instant::now();
        while !write(ports, &mut session, &insert, &mut stats).await {
            anyhow::ensure!(
                began.elapsed() < WRITE_TIMEOUT,
                "no row for {WRITE_TIMEOUT:?}"
            );
            sleep(RETRY_DELAY).await;
        }
        stats.rows = row;
        stats.statements += 2;
        let gap = began.elapsed().as_millis().try_into()?;
        stats.longest_gap = stats.longest_gap.max(gap);
        sleep(Duration::from_millis(rand::random_range(0..idle_ms))).await;
    }
    Ok(stats)
}

async fn write(
    ports: &[Target],
    session: &mut Option<Session>,
    insert: &str,
    stats: &mut ClientStats,
) -> bool {
    session.take_if(|session| session.client().is_closed());
    if session.is_none() {
        match connect(ports).await {
            Ok(opened) => *session = Some(opened),
            Err(error) => {
                let code = error.code().unwrap_or("no connection").to_owned();
                *stats.refused.entry(code).or_default() += 1;
                return false;
            }
        }
        stats.connections += 1;
    }
    let Some(open) = session else { return false };
    for statement in ["BEGIN", insert, "SELECT 1", "COMMIT"] {
        if let Err(error) = open.client().batch_execute(statement).await {
            let class = if error.is_closed() { "closed" } else { "io" };
            let code = error.code().map_or(class, |state| state.code()).to_owned();
            *stats.errors.entry(code).or_default() += 1;
            *session = None;
            return false;
        }
    }
    true
}

async fn connect(ports: &[Target]) -> Result<Session, ConnectError> {
    let (last, others) = ports.split_last().expect("a cluster has members");
    for port in others {
        if let Ok(session) = port.connect(CONNECT_TIMEOUT).await {
            return Ok(session);
        }
    }
    last.connect(CONNECT_TIMEOUT).await
}

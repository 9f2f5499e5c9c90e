//! Bounds the steps that wait for the primary's open transactions.

use std::time::Duration;

use anyhow::bail;
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::{Session, SessionError};
use tokio::time::{Instant, sleep};

use crate::sql::{self, Prevents};
use crate::work_dir::QUERY_TIMEOUT;
use crate::worker::Fatal;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `step`, and shows which transaction it waits for. Fails after `limit`, or at once for a
/// prepared transaction, which may never end.
pub(crate) async fn wait_for_transactions<T>(
    primary: &Session,
    limit: Duration,
    progress: &ProgressFn<'_>,
    step: impl Future<Output = Result<T, SessionError>>,
) -> anyhow::Result<T> {
    tokio::select! {
        done = step => Ok(done?),
        Err(error) = watch(primary, limit, progress) => Err(error),
    }
}

async fn watch(primary: &Session, limit: Duration, progress: &ProgressFn<'_>) -> anyhow::Result<!> {
    let began = Instant::now();
    sleep(POLL_INTERVAL).await;
    // The step may keep the given session busy.
    let session = primary
        .connect_to_database(primary.database(), QUERY_TIMEOUT)
        .await?;
    loop {
        let mut obstacles = sql::obstacles::server_obstacles(&session)
            .await?
            .into_iter();
        if let Some(obstacle) = obstacles.find(|it| it.prevents == Prevents::Both) {
            bail!(Fatal(obstacle.text));
        }
        if let Some(pid) = sql::snapshot::oldest_writer(&session).await? {
            if began.elapsed() >= limit {
                bail!(Fatal(format!(
                    "the transaction of PID {pid} on the primary is still open after {} s: end it, \
                     or allow more time with --transaction-wait",
                    limit.as_secs()
                )));
            }
            progress(format!("waiting for a transaction to finish (PID {pid})"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

//! Decides when to search for missing files, and combines the results.

use std::time::Duration;

use pgha_data::tablespaces;
use pgha_node::postgres::{LocalPostgres, STATEMENT_TIMEOUT};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::scan::connect;
use super::state::MissingFiles;
use crate::sql;

/// A scan of the catalog visits every database, so the interval grows with its duration.
const INTERVAL_MIN: Duration = Duration::from_secs(60);
const INTERVAL_FACTOR: u32 = 500;
/// While files are missing, and after a failure.
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_FACTOR: u32 = 10;
/// Each failure adds a line to PostgreSQL's log.
const FAILING_INTERVAL: Duration = Duration::from_secs(15);
const TABLESPACE_INTERVAL: Duration = Duration::from_secs(2);
/// CREATE and DROP TABLESPACE change the link and the directory in separate steps.
const CONFIRM_DELAY: Duration = Duration::from_millis(500);

/// The schedule and last result of the scan for missing files. In the default value, a scan is due.
#[derive(Default)]
pub(super) struct Inventory {
    next_scan: Option<Instant>,
    next_poll: Option<Instant>,
    /// Why the last scan was incomplete.
    pub(super) failure: Option<String>,
    /// Whether the last two scans were both incomplete. A PostgreSQL shutdown or a recovery
    /// conflict explains a single failure.
    pub(super) keeps_failing: bool,
}

impl Inventory {
    pub(super) fn make_due(&mut self) {
        (self.next_scan, self.next_poll) = (None, None);
    }

    /// Returns the files that are missing now, or None if no scan is due. `known` is the previous
    /// result.
    pub(super) async fn poll(
        &mut self,
        server: &LocalPostgres,
        known: &MissingFiles,
    ) -> Option<MissingFiles> {
        let began = Instant::now();
        if Some(began) < self.next_poll {
            return None;
        }
        self.next_poll = Some(began + TABLESPACE_INTERVAL);
        let mut missing = MissingFiles::new();
        let result = match missing_tablespaces(server).await {
            Ok(paths)
                if Some(began) < self.next_scan
                    && paths.iter().all(|path| known.contains_key(path)) =>
            {
                return None;
            }
            Ok(paths) => {
                missing.extend(
                    paths
                        .into_iter()
                        .map(|path| (path, "a tablespace".to_owned())),
                );
                scan(server, &mut missing).await
            }
            Err(error) => Err(error),
        };
        self.keeps_failing = result.is_err() && self.failure.is_some();
        self.failure = result.err().map(|error| format!("{error:#}"));
        let retry = RETRY_MIN
            .max(began.elapsed() * RETRY_FACTOR)
            .min(INTERVAL_MIN);
        let interval = match (&self.failure, missing.is_empty()) {
            (Some(_), _) if !self.keeps_failing => RETRY_MIN,
            (None, true) => INTERVAL_MIN.max(began.elapsed() * INTERVAL_FACTOR),
            (Some(_), true) => retry.max(FAILING_INTERVAL),
            (_, false) => retry,
        };
        self.next_scan = Some(Instant::now() + interval);
        if self.failure.is_some() {
            // An incomplete scan does not show that a file is no longer needed.
            for (path, owner) in known {
                if tokio::fs::metadata(server.layout.data_dir.join(path))
                    .await
                    .is_err()
                {
                    missing.insert(path.clone(), owner.clone());
                }
            }
        }
        Some(missing)
    }
}

async fn scan(server: &LocalPostgres, missing: &mut MissingFiles) -> anyhow::Result<()> {
    let session = connect(server).await?;
    let format = session.page_format(STATEMENT_TIMEOUT).await?;
    let (found, failure) = sql::relations::missing::missing_files(
        &session,
        &server.layout.data_dir,
        format,
        STATEMENT_TIMEOUT,
    )
    .await;
    missing.extend(found);
    failure.map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))
}

async fn missing_tablespaces(server: &LocalPostgres) -> anyhow::Result<Vec<String>> {
    let list = || {
        let (data_dir, major) = (
            server.layout.data_dir.clone(),
            server.installation().version.major,
        );
        spawn_blocking(move || tablespaces::missing(&data_dir, major))
    };
    let mut missing = list().await??;
    if !missing.is_empty() {
        sleep(CONFIRM_DELAY).await;
        let again = list().await??;
        missing.retain(|path| again.contains(path));
    }
    Ok(missing)
}

//! The indexes that sort by a collation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use tokio_postgres::error::SqlState;

use super::fingerprint::{CollationRef, INDEX_COLLATIONS};
use crate::session::{Session, SessionError};

/// amcheck's time budget per index and in total, while clients wait.
const AMCHECK_BLOCKING: [Duration; 2] = [Duration::from_millis(300), Duration::from_secs(5)];
/// amcheck's time budget in the background. It descends from the root, so a collation mismatch
/// shows within the first pages.
const AMCHECK_BACKGROUND: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(60)];
/// amcheck's function, without the extension: nothing stays in the users' database.
const AMCHECK: &str = "CREATE FUNCTION pg_temp.pgha_check(regclass) RETURNS void AS '$libdir/amcheck', 'bt_index_check' LANGUAGE C STRICT";

/// Names of indexes, quoted, by the names of their databases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes(pub BTreeMap<String, BTreeSet<String>>);

impl Indexes {
    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn extend(&mut self, more: Self) {
        for (database, names) in more.0 {
            self.0.entry(database).or_default().extend(names);
        }
    }
}

/// How long amcheck may run.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    per_index: Duration,
    until: Instant,
    /// Running out of time leaves the result unknown, so that the check is repeated in the
    /// background.
    clients_wait: bool,
}

impl Budget {
    pub(super) fn new(clients_wait: bool) -> Self {
        let [per_index, total] = if clients_wait {
            AMCHECK_BLOCKING
        } else {
            AMCHECK_BACKGROUND
        };
        Self {
            per_index,
            until: Instant::now() + total,
            clients_wait,
        }
    }
}

/// The `FROM` clause for the indexes that use a collation. Skips partitioned indexes, which have no
/// files, and temporary ones.
fn indexes_sql(collation: u32) -> String {
    format!(
        "FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
        WHERE indexrelid IN (SELECT indexrelid FROM ({INDEX_COLLATIONS}) AS used WHERE collid = {collation})
        AND relkind = 'i' AND relpersistence <> 't'"
    )
}

impl Session {
    /// Lists the indexes that use these collations, except those with a relfilenode in the range
    /// `rebuilt`, which may wrap around.
    pub(super) async fn indexes_at(
        &self,
        refs: &[CollationRef],
        rebuilt: Option<(u32, u32)>,
        limit: Duration,
    ) -> Result<Indexes, SessionError> {
        let (after, until) = rebuilt.unwrap_or_default();
        let span = until.wrapping_sub(after);
        let mut found = Indexes::default();
        for collation_ref in refs {
            let Some(database) = self.database_name(collation_ref.database, limit).await? else {
                continue;
            };
            let sql = format!(
                "SELECT indexrelid::regclass {} AND (relfilenode::int8 - {after}) & 4294967295 >= {span}",
                indexes_sql(collation_ref.collation)
            );
            let names = self
                .connect_to_database(&database, limit)
                .await?
                .rows(&sql, limit)
                .await?;
            for name in names.first_column() {
                found.0.entry(database.clone()).or_default().insert(name);
            }
        }
        Ok(found)
    }

    /// Returns true if amcheck finds an index that does not match this host's collation. Checks the
    /// largest first. An error means unknown.
    pub(super) async fn has_misordered_index(
        &self,
        refs: &[CollationRef],
        budget: Budget,
        limit: Duration,
    ) -> Result<bool, SessionError> {
        let (mut failure, mut has_sample) = (None, false);
        let out_of_time = |failure: Option<SessionError>, has_sample: bool| match failure {
            None if has_sample && !budget.clients_wait => Ok(false),
            None => Err(SessionError::Timeout {
                waited: budget.per_index,
            }),
            Some(error) => Err(error),
        };
        for collation_ref in refs {
            if Instant::now() >= budget.until {
                return out_of_time(failure, has_sample);
            }
            let Some(database) = self.database_name(collation_ref.database, limit).await? else {
                continue;
            };
            let session = self.connect_to_database(&database, limit).await?;
            let btrees = format!(
                "SELECT indexrelid {} AND indisvalid AND relam = 403 ORDER BY pg_relation_size(indexrelid) DESC",
                indexes_sql(collation_ref.collation)
            );
            let btrees = session.rows(&btrees, limit).await?.first_column();
            if btrees.is_empty() {
                continue;
            }
            session.query(AMCHECK, limit).await?;
            for index in btrees {
                if Instant::now() >= budget.until {
                    return out_of_time(failure, has_sample);
                }
                // Waiting for a lock must not count as reading.
                let check =
                    format!("SET lock_timeout = '200ms'; SELECT pg_temp.pgha_check({index})");
                match session.query(&check, budget.per_index).await {
                    Ok(_) => has_sample = true,
                    Err(SessionError::Timeout { .. }) if !budget.clients_wait => has_sample = true,
                    Err(error) if error.is_code(&SqlState::INDEX_CORRUPTED) => return Ok(true),
                    Err(error) => failure = Some(error),
                }
            }
        }
        failure.map_or(Ok(false), Err)
    }
}

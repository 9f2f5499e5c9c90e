//! The indexes that sort by a collation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use tokio_postgres::error::SqlState;

use super::collations::Place;
use crate::session::{Session, SessionError};

/// amcheck goes down from the root, so another order shows within the first pages.
const EXAMINE_ONE_MAX: Duration = Duration::from_millis(300);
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

/// Partitioned indexes have no files, and temporary ones end with their session.
fn of(collation: u32) -> String {
    format!(
        "FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
        WHERE {collation} = ANY (indcollation::oid[]) AND relkind = 'i' AND relpersistence <> 't'"
    )
}

impl Session {
    /// Without those whose files got their numbers in the range `rebuilt`. The numbers wrap around.
    pub(super) async fn indexes_at(
        &self,
        places: &[Place],
        rebuilt: Option<(u32, u32)>,
        limit: Duration,
    ) -> Result<Indexes, SessionError> {
        let (after, until) = rebuilt.unwrap_or_default();
        let span = until.wrapping_sub(after);
        let mut found = Indexes::default();
        for place in places {
            let Some(database) = self.database_name(place.database, limit).await? else {
                continue;
            };
            let sql = format!(
                "SELECT indexrelid::regclass {} AND (relfilenode::int8 - {after}) & 4294967295 >= {span}",
                of(place.collation)
            );
            let names = self
                .visit(&database, limit)
                .await?
                .rows(&sql, limit)
                .await?;
            for name in names.first_column() {
                found.0.entry(database.clone()).or_default().insert(name);
            }
        }
        Ok(found)
    }

    /// Whether an index is found `until` then whose entries are not in this host's order. The largest go first.
    pub(super) async fn is_misordered(
        &self,
        places: &[Place],
        until: Instant,
        limit: Duration,
    ) -> Result<bool, SessionError> {
        for place in places.iter().take_while(|_| Instant::now() < until) {
            let Some(database) = self.database_name(place.database, limit).await? else {
                continue;
            };
            let session = self.visit(&database, limit).await?;
            let btrees = format!(
                "SELECT indexrelid {} AND indisvalid AND relam = 403 ORDER BY pg_relation_size(indexrelid) DESC",
                of(place.collation)
            );
            let btrees = session.rows(&btrees, limit).await?.first_column();
            if btrees.is_empty() {
                continue;
            }
            if let Err(error) = session.query(AMCHECK, limit).await {
                tracing::warn!(%error, "the order of the indexes is not checked: install PostgreSQL's module amcheck");
                return Ok(false);
            }
            for index in btrees.iter().take_while(|_| Instant::now() < until) {
                let check = format!("SELECT pg_temp.pgha_check({index})");
                let checked = session.query(&check, EXAMINE_ONE_MAX).await;
                if checked.is_err_and(|error| error.is_code(&SqlState::INDEX_CORRUPTED)) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

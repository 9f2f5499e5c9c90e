//! Copies the values of sequences, which logical replication leaves out.

use pgha_postgres::session::logical::SHORT_TIMEOUT;
use pgha_postgres::session::{Session, SessionError};

use super::PINNED_SETTINGS;

/// Each sequence takes a lock until the end of its batch.
const BATCH: usize = 200;

/// The sequences of one database.
#[derive(Debug, Default)]
pub(crate) struct Sequences {
    /// For each sequence, a query that returns the `setval` statement for its current value.
    queries: Vec<String>,
}

impl Sequences {
    /// Lists the sequences of the session's database. Unlogged ones are skipped, like their tables.
    pub(crate) async fn list(session: &Session) -> Result<Self, SessionError> {
        let sql = "SELECT format('SELECT format(%L, %L, last_value, is_called) FROM %s', 'SELECT setval(%L, %s, %L)', \
                   oid::regclass, oid::regclass) FROM pg_class WHERE relkind = 'S' AND relpersistence = 'p'";
        Ok(Self {
            queries: session
                .rows(&format!("{PINNED_SETTINGS} {sql}"), SHORT_TIMEOUT)
                .await?
                .first_column(),
        })
    }

    /// Sets each sequence in `to` whose value differs from that in `from`. A standby shows a value
    /// at least as high as the primary's.
    pub(crate) async fn copy_values(
        &self,
        from: &Session,
        to: &Session,
    ) -> Result<(), SessionError> {
        for queries in self.queries.chunks(BATCH) {
            let queries = queries.join(";");
            let (wanted, found) = tokio::try_join!(
                from.query(&queries, SHORT_TIMEOUT),
                to.query(&queries, SHORT_TIMEOUT)
            )?;
            let pairs = wanted
                .iter()
                .zip(&found)
                .map(|(one, other)| (one.first_column(), other.first_column()));
            let moved: Vec<_> = pairs
                .filter(|(wanted, found)| wanted != found)
                .flat_map(|(wanted, _)| wanted)
                .collect();
            if !moved.is_empty() {
                to.query(&moved.join(";"), SHORT_TIMEOUT).await?;
            }
        }
        Ok(())
    }
}

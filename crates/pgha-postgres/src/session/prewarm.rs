//! Primary state that is not replicated but matters after a failover: which pages are cached, and
//! which tables are due for vacuum.

use std::path::Path;
use std::time::Duration;

use pgha_data::config::quote_literal;

use super::logical::LONG_TIMEOUT;
use super::{Session, SessionError};

/// A table is recorded once this many rows, plus 2% of the table, have changed.
const ROWS_MIN: u32 = 500;

impl Session {
    /// A counter that grows with pages read and rows written.
    pub async fn activity_counter(&self, limit: Duration) -> Result<u64, SessionError> {
        let sql = "SELECT sum(blks_read + tup_inserted + tup_updated + tup_deleted) AS work FROM pg_stat_database";
        self.rows(sql, limit).await?.one()?.required("work")
    }

    /// Makes a primary dump a map of its shared buffers, one line per 64-page range with cached
    /// pages: tablespace, database, file, fork, first page, and a bitmap. The `pg_buffercache`
    /// function is created only for this statement, so no extension is installed.
    pub async fn dump_buffer_map(&self, to: &Path) -> Result<(), SessionError> {
        let sql = format!(
            "BEGIN; CREATE FUNCTION pg_temp.buffers() RETURNS SETOF record LANGUAGE c AS '$libdir/pg_buffercache', 'pg_buffercache_pages'; \
             COPY (SELECT space, db, file, fork, page / 64 * 64, bit_or(1::int8 << (page % 64)::int) FROM pg_temp.buffers() \
              AS b (id int, file oid, space oid, db oid, fork int2, page int8, is_dirty bool, uses int2, pins int) \
              WHERE file IS NOT NULL GROUP BY 1, 2, 3, 4, 5 ORDER BY 1, 2, 3, 4, 5) TO {}",
            quote_literal(&to.to_string_lossy())?
        );
        let written = self.query(&sql, LONG_TIMEOUT).await;
        self.query("ROLLBACK", LONG_TIMEOUT).await?;
        written.map(drop)
    }

    /// Returns the database and table OIDs of tables with many changed rows that autovacuum has not
    /// processed yet.
    pub async fn changed_tables(&self, limit: Duration) -> Result<Vec<(u32, u32)>, SessionError> {
        let busy = format!(
            "SELECT datid FROM pg_stat_database WHERE tup_inserted + tup_updated + tup_deleted > {ROWS_MIN} AND datid <> 0"
        );
        let changed = format!(
            "SELECT oid FROM pg_class WHERE relkind IN ('r', 'm') AND relpersistence = 'p' \
             AND greatest(pg_stat_get_dead_tuples(oid), pg_stat_get_mod_since_analyze(oid)) > {ROWS_MIN} + reltuples / 50"
        );
        let mut tables = Vec::new();
        for row in self.rows(&busy, limit).await?.iter() {
            let database = row.required("datid")?;
            let Some(name) = self.database_name(database, limit).await? else {
                continue;
            };
            for row in self
                .connect_to_database(&name, limit)
                .await?
                .rows(&changed, limit)
                .await?
                .iter()
            {
                tables.push((database, row.required("oid")?));
            }
        }
        Ok(tables)
    }

    /// Analyses the given tables whose counters are missing or stale, throttled like autovacuum, to
    /// recount their dead rows. Returns how many were analysed. A former primary keeps its old
    /// counters, but has restarted to become a replica.
    pub async fn analyze_stale_tables(
        &self,
        database: u32,
        tables: &[u32],
        limit: Duration,
    ) -> Result<usize, SessionError> {
        let Some(name) = self.database_name(database, limit).await? else {
            return Ok(0);
        };
        let session = self.connect_to_database(&name, limit).await?;
        let tables: Vec<_> = tables.iter().map(ToString::to_string).collect();
        let sql = format!(
            "RESET default_statistics_target; SET vacuum_cost_delay = '2ms'; \
             SELECT oid::regclass FROM pg_class WHERE oid = ANY ('{{{}}}') AND relkind IN ('r', 'm') \
             AND greatest(pg_stat_get_last_analyze_time(oid), pg_stat_get_last_autoanalyze_time(oid), '-infinity') < pg_postmaster_start_time() \
             AND NOT EXISTS (SELECT FROM pg_options_to_table(reloptions) WHERE option_name = 'autovacuum_enabled' AND NOT option_value::bool) \
             AND current_setting('autovacuum')::bool",
            tables.join(",")
        );
        let mut count = 0;
        for table in session.rows(&sql, limit).await?.first_column() {
            match session
                .query(&format!("ANALYZE (SKIP_LOCKED) {table}"), LONG_TIMEOUT)
                .await
            {
                // The table was dropped meanwhile, or an index function fails.
                Err(error @ SessionError::Server { .. }) => {
                    tracing::debug!(%error, "could not analyze table");
                }
                done => count += done.map(|_| 1)?,
            }
        }
        Ok(count)
    }
}

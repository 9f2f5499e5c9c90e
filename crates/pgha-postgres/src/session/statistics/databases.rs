//! Statistics that need a session in the database: its tables, and `pg_stat_statements` if it is
//! installed there.

use pgha_data::config::quote_identifier;

use super::{
    FAILURES_MAX, Family, MetricQuery, QUERY_TIMEOUT, SESSION_SETTINGS, Statistics, counter, gauge,
    run_query, used_databases,
};
use crate::session::{Session, SessionError, SessionOptions, with_timeout};

/// Maximum number of databases whose tables are inspected.
const INSPECTED_DATABASES_MAX: u32 = 10;
const TABLES_MAX: usize = 20;
const STATEMENTS_MAX: u32 = 20;

pub(super) const TABLES: Family = Family {
    prefix: "pg_stat_user_tables_",
    help: "As in pg_stat_user_tables, for the tables with the most dead rows.",
    labels: &["datname", "schemaname", "relname"],
    metrics: &[
        gauge("n_dead_tup"),
        gauge("n_live_tup"),
        gauge("n_mod_since_analyze"),
        gauge("last_vacuum"),
        gauge("last_autovacuum"),
        gauge("last_autoanalyze"),
        counter("autovacuum_count"),
    ],
};

pub(super) const STATEMENTS: Family = Family {
    prefix: "pg_stat_statements_",
    help: "The statements that took the most time.",
    labels: &["user", "datname", "queryid"],
    metrics: &[
        counter("calls_total"),
        counter("seconds_total"),
        counter("rows_total"),
        counter("block_read_seconds_total"),
        counter("block_write_seconds_total"),
    ],
};

/// Finds the schema of `pg_stat_statements`. Querying it would fail before version 1.8, or if its
/// library is not loaded, which its setting reveals.
const EXTENSION: &str = "SELECT n.nspname FROM pg_extension AS e JOIN pg_namespace AS n ON n.oid = e.extnamespace \
     WHERE e.extname = 'pg_stat_statements' AND string_to_array(e.extversion, '.')::int[] >= '{1,8}' \
     AND current_setting('pg_stat_statements.max', true) IS NOT NULL";

/// Selects the databases to inspect. Skips templates, which cannot be copied while a session is
/// connected.
pub(super) fn names_sql() -> String {
    format!(
        "WITH {} SELECT d.datname FROM used JOIN pg_database AS d USING (oid)
        WHERE d.datallowconn AND d.datconnlimit <> -2 AND NOT d.datistemplate LIMIT {INSPECTED_DATABASES_MAX}",
        used_databases()
    )
}

/// Replicas do not count dead rows.
fn tables() -> MetricQuery {
    MetricQuery {
        family: TABLES,
        sql: format!(
            "SELECT current_database() AS datname, n.nspname AS schemaname, c.relname, c.dead AS n_dead_tup,
             pg_stat_get_live_tuples(c.oid) AS n_live_tup, pg_stat_get_mod_since_analyze(c.oid) AS n_mod_since_analyze,
             extract(epoch FROM pg_stat_get_last_vacuum_time(c.oid)) AS last_vacuum,
             extract(epoch FROM pg_stat_get_last_autovacuum_time(c.oid)) AS last_autovacuum,
             extract(epoch FROM pg_stat_get_last_autoanalyze_time(c.oid)) AS last_autoanalyze,
             pg_stat_get_autovacuum_count(c.oid) AS autovacuum_count
            FROM (SELECT oid, relname, relnamespace, pg_stat_get_dead_tuples(oid) AS dead FROM pg_class
              WHERE relkind IN ('r', 'm') AND relpersistence <> 't' AND oid >= 16384 AND NOT pg_is_in_recovery()
              ORDER BY dead DESC, oid LIMIT {TABLES_MAX}) AS c
            JOIN pg_namespace AS n ON n.oid = c.relnamespace"
        ),
    }
}

/// The top statements, without their texts, which are in a file. Version 1.11 of the extension
/// renamed the block timing columns.
fn statements(schema: &str) -> MetricQuery {
    MetricQuery {
        family: STATEMENTS,
        sql: format!(
            "WITH s AS MATERIALIZED (SELECT * FROM {schema}.pg_stat_statements(false)),
            top AS (SELECT userid, dbid, queryid FROM s WHERE queryid IS NOT NULL
             GROUP BY userid, dbid, queryid ORDER BY sum(total_exec_time) DESC LIMIT {STATEMENTS_MAX})
            SELECT pg_get_userbyid(userid) AS user, d.datname, queryid, sum(calls) AS calls_total,
             sum(total_exec_time) / 1000 AS seconds_total, sum(rows) AS rows_total,
             sum(coalesce(j ->> 'shared_blk_read_time', j ->> 'blk_read_time')::float8) / 1000
              AS block_read_seconds_total,
             sum(coalesce(j ->> 'shared_blk_write_time', j ->> 'blk_write_time')::float8) / 1000
              AS block_write_seconds_total
            FROM s JOIN top USING (userid, dbid, queryid) JOIN pg_database AS d ON d.oid = dbid, to_jsonb(s) AS j
            GROUP BY userid, d.datname, queryid"
        ),
    }
}

/// Collects from one database at a time. `pg_stat_statements` covers all databases, wherever it is
/// installed.
pub(super) async fn collect(
    options: &SessionOptions,
    role: &str,
    databases: &[String],
    all: &mut Statistics,
) {
    let mut worst = Vec::new();
    let mut has_statements = false;
    for database in databases {
        if all.failures >= FAILURES_MAX {
            break;
        }
        let Some(session) = all.ok_or_count_failure(connect(options, role, database).await) else {
            continue;
        };
        let tables = all.ok_or_count_failure(run_query(&session, &tables()).await);
        worst.extend(tables.map(|tables| tables.rows).unwrap_or_default());
        if !has_statements
            && let Some(schema) = all.ok_or_count_failure(extension(&session).await).flatten()
        {
            has_statements = true;
            all.add(run_query(&session, &statements(&schema)).await);
        }
    }
    let dead = |line: &super::SampleRow| line.values.first().copied().flatten().unwrap_or(0.0);
    worst.sort_by(|one, other| dead(other).total_cmp(&dead(one)));
    worst.truncate(TABLES_MAX);
    all.families.push(super::FamilySamples {
        family: TABLES,
        rows: worst,
    });
}

async fn connect(
    options: &SessionOptions,
    role: &str,
    database: &str,
) -> Result<Session, SessionError> {
    let session = with_timeout(QUERY_TIMEOUT, Session::open_in(database, role, options)).await?;
    session.query(SESSION_SETTINGS, QUERY_TIMEOUT).await?;
    Ok(session)
}

async fn extension(session: &Session) -> Result<Option<String>, SessionError> {
    let schema = session.value(EXTENSION, QUERY_TIMEOUT).await?;
    let quoted = schema.map(|schema| quote_identifier(&schema));
    Ok(quoted.transpose()?)
}

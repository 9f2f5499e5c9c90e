//! Compares the rows of tables by checksums that do not depend on the order of the rows.

use std::collections::VecDeque;
use std::time::Duration;

use pgha_core::major_upgrade::{RowCheck, RowMethod};
use pgha_core::text::human_bytes;
use pgha_postgres::session::logical::{LONG_TIMEOUT, OBJECT_NAME, SHORT_TIMEOUT};
use pgha_postgres::session::{Session, SessionError};
use tokio::time::{Instant, sleep_until};
use tokio::try_join;

use super::objects::unquote;
use super::report::Report;
use crate::sql::PINNED_SETTINGS;

/// A table is read in parts of this size, and is locked only while a part is read.
const CHUNK_BYTES: u64 = 8 << 20;
/// An older snapshot is replaced before the next table, as it holds back vacuum.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(60);
/// How often in a row a table may be truncated or rewritten while it is read.
const REWRITES_MAX: u32 = 20;

/// A table whose rows are compared.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    /// Quoted and qualified.
    pub(crate) name: String,
    /// The name as a `regclass` constant.
    pub(crate) regclass: String,
    columns: String,
    key: Option<String>,
    bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checksum {
    rows: u64,
    sum: i128,
}

/// The state of the row comparison of one database. It takes several pairs of snapshots.
pub(crate) struct RowComparison {
    check: RowCheck,
    tables: VecDeque<Table>,
    total: usize,
    /// The databases have different encodings.
    encodings_differ: bool,
    rewrites: u32,
}

impl RowComparison {
    /// Lists the tables, and adds those to the report that are not compared.
    pub(crate) async fn plan(
        source: &Session,
        copy: &Session,
        check: RowCheck,
        report: &mut Report,
    ) -> Result<Self, SessionError> {
        let (tables, skipped) = tables(source).await?;
        let skipped = skipped
            .iter()
            .map(|it| format!("database {}: {it}", source.database()));
        report.not_compared.extend(skipped);
        let encoding = "SELECT getdatabaseencoding()";
        Ok(Self {
            check,
            total: tables.len(),
            tables: tables.into(),
            encodings_differ: source.value(encoding, SHORT_TIMEOUT).await?
                != copy.value(encoding, SHORT_TIMEOUT).await?,
            rewrites: 0,
        })
    }

    /// Returns true once no table is left.
    pub(crate) fn is_done(&self) -> bool {
        self.tables.is_empty()
    }

    /// Compares tables until new snapshots are due. Both sessions need snapshots with the same
    /// commits, from [`snapshot::open_snapshot`]; this closes them.
    pub(crate) async fn advance(
        &mut self,
        sessions: (&Session, &Session),
        report: &mut Report,
        progress: &(dyn Fn(String) + Sync),
    ) -> Result<(), SessionError> {
        let compared = self.compare_tables(sessions, report, progress).await;
        let closed = tokio::join!(
            sessions.0.query("ROLLBACK", LONG_TIMEOUT),
            sessions.1.query("ROLLBACK", LONG_TIMEOUT)
        );
        compared.and(closed.0).and(closed.1).map(drop)
    }

    async fn compare_tables(
        &mut self,
        (source, copy): (&Session, &Session),
        report: &mut Report,
        progress: &(dyn Fn(String) + Sync),
    ) -> Result<(), SessionError> {
        let opened = Instant::now();
        while let Some(table) = self
            .tables
            .front()
            .filter(|_| opened.elapsed() < SNAPSHOT_AGE_MAX)
        {
            let name = format!(
                "database {}: table {}",
                source.database(),
                unquote(&table.name)
            );
            let (number, total) = (self.total - self.tables.len() + 1, self.total);
            let show = |done: u64, bytes: u64| {
                let (done, bytes) = (human_bytes(done), human_bytes(bytes));
                progress(format!(
                    "comparing rows: {name} ({number} of {total}), {done} of {bytes}"
                ));
            };
            let method = self.check.method(table.bytes, table.key.is_some());
            let query = table.checksum_query(
                method,
                self.encodings_differ,
                source.version().major.min(copy.version().major),
            );
            let rate = self.check.bytes_per_second;
            let sums = try_join!(
                scan(source, table, &query, rate, &show),
                scan(copy, table, &query, rate, &|_, _| {})
            )?;
            let (Some(wanted), Some(found)) = sums else {
                self.rewrites += 1;
                if self.rewrites < REWRITES_MAX {
                    return Ok(());
                }
                report.differences.push(format!(
                    "{name} is truncated too often to be compared: pause the job that truncates it"
                ));
                self.tables.clear();
                return Ok(());
            };
            report.add_table(&name, method, wanted.rows, wanted.difference(found));
            self.rewrites = 0;
            self.tables.pop_front();
        }
        Ok(())
    }
}

impl Checksum {
    pub(crate) fn difference(self, copy: Self) -> Option<String> {
        (self != copy).then(|| match self.rows == copy.rows {
            true => format!("checksum mismatch over its {} rows", self.rows),
            false => format!("it has {} rows, but {} in the copy", self.rows, copy.rows),
        })
    }
}

impl Table {
    /// A query that a `WHERE` clause may follow.
    pub(crate) fn checksum_query(
        &self,
        method: RowMethod,
        encodings_differ: bool,
        oldest: u32,
    ) -> String {
        let hash = |columns: &str| {
            let text = format!("textin(record_out(ROW({columns})))");
            match encodings_differ {
                true => format!("hashtextextended(encode(convert_to({text}, 'UTF8'), 'hex'), 0)"),
                false => format!("hashtextextended({text}, 0)"),
            }
        };
        let sum = match (method, &self.key) {
            (RowMethod::Count | RowMethod::Skip, _) => "0".to_owned(),
            (RowMethod::Sample, Some(key)) => format!(
                "sum({}) FILTER (WHERE {} % 100 = 0)",
                hash(&self.columns),
                hash(key)
            ),
            _ => format!("sum({})", hash(&self.columns)),
        };
        // PostgreSQL 12 changed the precise output of floats.
        let digits = if oldest < 12 {
            "SET LOCAL extra_float_digits = 0;"
        } else {
            ""
        };
        format!(
            "{digits} SELECT count(*) AS rows, coalesce({sum}, 0) AS sum FROM ONLY {}",
            self.name
        )
    }
}

/// The condition for the rows on some pages. Before PostgreSQL 14 a range would scan the whole
/// table.
fn on_pages(major: u32, from: u64, to: u64) -> String {
    match major {
        14.. => format!("ctid >= '({from},0)' AND ctid < '({to},0)'"),
        _ => format!(
            "ctid = ANY (ARRAY(SELECT format('(%s,%s)', page, item)::tid FROM generate_series({from}, {to} - 1) AS page, \
             generate_series(1, current_setting('block_size')::int / 28) AS item))"
        ),
    }
}

/// Begins a transaction with a new snapshot, or with one that was exported.
pub(crate) async fn open_snapshot(
    session: &Session,
    exported: Option<&str>,
) -> Result<(), SessionError> {
    let import = exported.map(|name| format!("SET TRANSACTION SNAPSHOT '{name}';"));
    let import = import.unwrap_or_default();
    let sql = format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {import} {PINNED_SETTINGS} SELECT; SAVEPOINT unlocked"
    );
    session.query(&sql, SHORT_TIMEOUT).await.map(drop)
}

/// The tables to compare, and the names of the other relations with rows. Tables without a key come
/// last: replication is most likely to change the wrong row there.
pub(crate) async fn tables(session: &Session) -> Result<(Vec<Table>, Vec<String>), SessionError> {
    let columns = "SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute \
                   WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped";
    let sql = format!(
        "{PINNED_SETTINGS} SELECT * FROM (SELECT c.oid::regclass AS name, quote_literal(c.oid::regclass) AS regclass, ({columns}) AS columns, \
         ({columns} AND attnum = ANY (SELECT unnest(indkey) FROM pg_index WHERE indrelid = c.oid AND indisprimary)) AS key, \
         pg_table_size(c.oid) AS bytes, CASE WHEN relkind = 'm' THEN 'materialized view' \
         WHEN relpersistence = 'u' THEN 'unlogged table' \
         WHEN c.oid IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e') \
         THEN 'extension table' END AS skipped \
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'm') AND relpersistence <> 't' \
         AND c.oid >= 16384 AND nspname NOT IN ('{OBJECT_NAME}', 'information_schema')) AS t ORDER BY key IS NULL, bytes DESC, name"
    );
    let (mut tables, mut skipped) = (Vec::new(), Vec::new());
    for row in session.rows(&sql, LONG_TIMEOUT).await?.iter() {
        let name: String = row.required("name")?;
        match row.text("skipped") {
            Some(kind) => skipped.push(format!("{kind} {}", unquote(&name))),
            None => tables.push(Table {
                name,
                regclass: row.required::<String>("regclass")? + "::regclass",
                columns: row.optional("columns")?.unwrap_or_default(),
                key: row.optional("key")?,
                bytes: row.optional("bytes")?.unwrap_or_default(),
            }),
        }
    }
    Ok((tables, skipped))
}

/// Computes a table's checksum. Returns `None` if the table got a new file after the snapshot:
/// `TRUNCATE` hides rows from older snapshots too.
async fn scan(
    session: &Session,
    table: &Table,
    query: &str,
    bytes_per_second: u64,
    progress: &(dyn Fn(u64, u64) + Sync),
) -> Result<Option<Checksum>, SessionError> {
    let sql = format!(
        "SELECT pg_relation_size(oid) / current_setting('block_size')::int AS pages, pg_table_size(oid) AS bytes, \
         relfilenode = pg_relation_filenode(oid) AS unchanged FROM pg_class WHERE oid = {}",
        table.regclass
    );
    let size = session.rows(&sql, LONG_TIMEOUT).await?;
    let (pages, bytes): (u64, u64) = (
        size.one()?.required("pages")?,
        size.one()?.required("bytes")?,
    );
    // With the TOAST data that the rows of a page refer to.
    let page_bytes = (bytes / pages.max(1)).max(1);
    let step = match session.version().major {
        ..14 if bytes_per_second == 0 => pages,
        _ => (CHUNK_BYTES / page_bytes).max(1),
    };
    let (mut total, mut from) = (Checksum::default(), 0);
    while from < pages {
        let (began, to) = (Instant::now(), pages.min(from + step));
        progress(from * page_bytes, bytes);
        let condition = if step < pages {
            on_pages(session.version().major, from, to)
        } else {
            "true".to_owned()
        };
        let part = checksum(
            session,
            &format!("{query} WHERE {condition}; ROLLBACK TO unlocked"),
        )
        .await?;
        (total.rows, total.sum) = (total.rows + part.rows, total.sum + part.sum);
        if let Some(micros) = ((to - from) * page_bytes)
            .saturating_mul(1_000_000)
            .checked_div(bytes_per_second)
        {
            sleep_until(began + Duration::from_micros(micros)).await;
        }
        from = to;
    }
    Ok(session
        .rows(&sql, LONG_TIMEOUT)
        .await?
        .one()?
        .flag("unchanged")
        .then_some(total))
}

/// Runs a [`Table::checksum_query`].
pub(crate) async fn checksum(session: &Session, sql: &str) -> Result<Checksum, SessionError> {
    let results = session.query(sql, LONG_TIMEOUT).await?;
    let row = results.iter().find_map(|rows| rows.first());
    let row = row.ok_or_else(|| SessionError::unexpected("the checksum query returned no row"))?;
    Ok(Checksum {
        rows: row.required("rows")?,
        sum: row.required("sum")?,
    })
}

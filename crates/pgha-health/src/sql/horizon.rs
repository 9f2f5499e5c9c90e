//! Finds what holds back the xmin horizon and keeps vacuum from freezing old rows (manual,
//! "Preventing Transaction ID Wraparound Failures").

use std::time::Duration;

use pgha_core::settings::HolderKind;
use pgha_data::config::quote_literal;
use pgha_postgres::session::{SIDECAR_ROLE, Session, SessionError};

/// Builds the query for horizon holders. Every snapshot inherits the age of the oldest open
/// transaction, so one counts only if it is older than this statement's and its session has had a
/// minute to finish since. A replica's logical slots are skipped, as they are copies of the
/// primary's. pgha's own sessions run as the superuser until its role exists.
fn holders_sql() -> String {
    format!("WITH activity AS MATERIALIZED (SELECT * FROM pg_stat_activity),
    own AS (SELECT age(backend_xmin) AS newest FROM activity WHERE pid = pg_backend_pid()),
    holders (kind, id, age, since, role, database, state) AS (
        SELECT 'prepared', gid, age(transaction), prepared, owner, database, NULL FROM pg_prepared_xacts WHERE NOT pg_is_in_recovery()
        UNION ALL SELECT 'slot', slot_name::text, greatest(age(xmin), age(catalog_xmin)), NULL, NULL, NULL, CASE WHEN active THEN 'active' END
            FROM pg_replication_slots, own WHERE greatest(age(xmin), age(catalog_xmin)) > newest
            AND (slot_type = 'physical' OR NOT pg_is_in_recovery())
        UNION ALL SELECT 'session', pid::text, greatest(age(backend_xid), CASE
                WHEN age(backend_xmin) > newest AND coalesce(xact_start < now() - interval '1 minute', true) THEN age(backend_xmin) END),
            xact_start, usename, datname, CASE backend_type WHEN 'walsender' THEN 'a replica' ELSE state END
            FROM activity, own WHERE backend_type IN ('client backend', 'walsender') AND usename <> '{SIDECAR_ROLE}'
            AND (usename, application_name) <> (current_user, current_setting('application_name'))
            AND pid NOT IN (SELECT pid FROM pg_stat_get_progress_info('VACUUM'))
    )
    SELECT kind, id, age, role, database, state, date_trunc('second', since) AS since, extract(epoch FROM now() - since)::int8 AS seconds
    FROM holders WHERE age > 0 ORDER BY age DESC, id LIMIT 20")
}

/// Something that holds vacuum back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HorizonHolder {
    /// Session, prepared transaction or slot.
    pub kind: HolderKind,
    /// The pid of a session; otherwise the name.
    pub id: String,
    /// The age of its horizon, in transactions.
    pub age: u64,
    /// When its transaction began. `None` for a slot.
    pub since: Option<String>,
    /// How long its transaction has been open.
    pub duration: Duration,
    /// The role of a transaction.
    pub role: Option<String>,
    /// Its database.
    pub database: Option<String>,
    /// A session's state, or `active` for a slot in use.
    pub state: Option<String>,
}

impl HorizonHolder {
    /// The statement that removes this holder, to be run in its database.
    pub fn statement(&self) -> Result<String, SessionError> {
        let id = quote_literal(&self.id)?;
        Ok(match self.kind {
            HolderKind::Session => format!("SELECT pg_terminate_backend({})", self.id),
            HolderKind::Prepared => format!("ROLLBACK PREPARED {id}"),
            HolderKind::Slot => format!("SELECT pg_drop_replication_slot({id})"),
        })
    }
}

/// The database with the oldest rows that are not frozen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldestUnfrozen {
    /// Its name.
    pub database: String,
    /// The age of those rows, in transactions or multixacts.
    pub age: u64,
}

/// Lists what holds back vacuum, oldest first.
pub async fn vacuum_holders(
    session: &Session,
    limit: Duration,
) -> Result<Vec<HorizonHolder>, SessionError> {
    let rows = session.rows(&holders_sql(), limit).await?;
    let holders = rows.iter().map(|row| {
        let seconds: Option<i64> = row.optional("seconds")?;
        Ok(HorizonHolder {
            kind: match row.text("kind") {
                Some("session") => HolderKind::Session,
                Some("prepared") => HolderKind::Prepared,
                _ => HolderKind::Slot,
            },
            id: row.required("id")?,
            age: row.required("age")?,
            since: row.optional("since")?,
            duration: Duration::from_secs(seconds.unwrap_or_default().max(0).unsigned_abs()),
            role: row.optional("role")?,
            database: row.optional("database")?,
            state: row.optional("state")?,
        })
    });
    holders.collect()
}

/// Runs [`HorizonHolder::statement`].
pub async fn terminate_holder(
    session: &Session,
    holder: &HorizonHolder,
    limit: Duration,
) -> Result<(), SessionError> {
    let statement = holder.statement()?;
    let ended = match (holder.kind, &holder.database) {
        (HolderKind::Prepared, Some(database)) => {
            session
                .connect_to_database(database, limit)
                .await?
                .query(&statement, limit)
                .await
        }
        _ => session.query(&statement, limit).await,
    };
    ended.map(drop)
}

/// See [`OldestUnfrozen`].
pub async fn oldest_unfrozen(
    session: &Session,
    limit: Duration,
) -> Result<OldestUnfrozen, SessionError> {
    let sql = "SELECT datname, greatest(age(datfrozenxid), mxid_age(datminmxid)) AS age FROM pg_database ORDER BY 2 DESC, oid DESC LIMIT 1";
    let rows = session.rows(sql, limit).await?;
    let row = rows.one()?;
    Ok(OldestUnfrozen {
        database: row.required("datname")?,
        age: row.required("age")?,
    })
}

/// Returns the table in `database` with the oldest unfrozen rows.
pub async fn oldest_table(
    session: &Session,
    database: &str,
    limit: Duration,
) -> Result<Option<String>, SessionError> {
    let sql = "SELECT oid::regclass FROM pg_class WHERE relkind IN ('r', 'm', 't')
            ORDER BY greatest(age(relfrozenxid), mxid_age(relminmxid)) DESC, oid DESC LIMIT 1";
    session
        .connect_to_database(database, limit)
        .await?
        .value(sql, limit)
        .await
}

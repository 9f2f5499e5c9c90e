//! The publisher side: freezes the schema, publishes all tables, and creates the slots that retain
//! their changes.

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_data::config::quote_literal;
use pgha_postgres::session::logical::{
    Database, LONG_TIMEOUT, OBJECT_NAME, SHORT_TIMEOUT, is_own_slot,
};
use pgha_postgres::session::{Session, SessionError};
use tokio_postgres::error::SqlState;

use super::compare::{Dialect, Purpose};
use super::subscribe;

const GUARD: &str = include_str!("guard.sql");
const REFRESH: &str = include_str!("refresh.sql");
const UPGRADE_HINT: &str = "A major upgrade is in progress. Run the statement again after \
    \"pgha-ctl upgrade postgres accept\" or \"pgha-ctl upgrade postgres cancel\".";
const MIGRATION_HINT: &str =
    "pgha is migrating this database. Run the statement on the target server after the migration.";
const CREATE_LOGICAL_SLOT: &str = "pg_create_logical_replication_slot($1, 'pgoutput')";
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// This many views are dropped in one transaction. Each takes several locks.
const DROP_BATCH: u32 = 100;

/// For each table that publishes generated columns, by OID: which of its published columns those
/// are.
pub(crate) type GeneratedColumns = BTreeMap<u32, Vec<bool>>;

/// The tables in a `FOR ALL TABLES` publication.
pub(super) const PUBLISHED: &str =
    "pg_class c WHERE relkind = 'r' AND relpersistence = 'p' AND c.oid >= 16384";

/// Published tables on which PostgreSQL would reject `UPDATE` and `DELETE`, because they have no
/// replica identity.
pub(super) const KEYLESS: &str = "pg_class c WHERE relkind = 'r' AND relpersistence = 'p' AND c.oid >= 16384 \
     AND relreplident <> 'f' AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indimmediate \
     AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident ELSE false END)";

/// Puts the guard into this session's database. It acts once there is a slot: see
/// [`freeze_schemas`].
pub(crate) async fn guard_schema(session: &Session, dialect: Dialect) -> Result<(), SessionError> {
    if has_schema_guard(session).await? {
        return Ok(());
    }
    let moves = dialect.is_migration;
    let queries = dialect.queries(Purpose::Guard).into_iter();
    let queries: Vec<_> = queries
        .map(|it| {
            format!(
                "('{}', $query${} {}$query$)",
                it.catalog, it.select, it.from
            )
        })
        .collect();
    let mut sql = GUARD
        .replace("{moves}", &moves.to_string())
        .replace("{hint}", if moves { MIGRATION_HINT } else { UPGRADE_HINT })
        .replace("{queries}", &queries.join(",\n"));
    // Subscribers of a user's `FOR ALL TABLES` publication would fail on a table that they lack.
    let is_wanted =
        "SELECT FROM pg_matviews WHERE NOT EXISTS (SELECT FROM pg_publication WHERE puballtables)";
    if !moves && super::has_any(session, is_wanted).await? {
        sql.push_str(REFRESH);
    }
    session.query(&sql, SHORT_TIMEOUT).await.map(drop)
}

/// Activates the schema guards by creating [`Database::first_slot`], and waits for transactions
/// that may have got past them.
pub(crate) async fn freeze_schemas(
    session: &Session,
    database: &Database,
    progress: &(dyn Fn(String) + Sync),
) -> Result<(), SessionError> {
    progress("waiting for open write transactions to finish".to_owned());
    create_slot_if_missing(session, &database.first_slot(), CREATE_LOGICAL_SLOT).await?;
    let now = session
        .value("SELECT clock_timestamp()", SHORT_TIMEOUT)
        .await?;
    let older = format!(
        "SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend' AND xact_start < {} ORDER BY xact_start",
        quote_literal(&now.unwrap_or_default())?
    );
    while let Some(pid) = session.value(&older, SHORT_TIMEOUT).await? {
        progress(format!(
            "waiting for an older transaction to finish (PID {pid})"
        ));
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Publishes all tables of this session's database without breaking user statements. Each replica
/// identity that it changes is recorded in the name of a view, because a table would end up in the
/// users' own publications.
pub(crate) async fn publish_all(
    session: &Session,
    progress: &(dyn Fn(String) + Sync),
) -> Result<(), SessionError> {
    let sql = format!(
        "SELECT c.oid::regclass AS name, format('CREATE OR REPLACE VIEW {OBJECT_NAME}.keyless_%s_%s AS SELECT; \
         ALTER TABLE %s REPLICA IDENTITY FULL', c.oid, relreplident, c.oid::regclass) AS statement FROM {KEYLESS}"
    );
    alter_each(session, &sql, progress).await?;
    let exists = format!("SELECT FROM pg_publication WHERE pubname = '{OBJECT_NAME}'");
    if !super::has_any(session, &exists).await? {
        let create = format!("CREATE PUBLICATION {OBJECT_NAME} FOR ALL TABLES");
        let option = generated_columns_option(session).await?;
        let option = option.map(|it| format!("WITH ({it})")).unwrap_or_default();
        session
            .query(&format!("{create} {option}"), SHORT_TIMEOUT)
            .await?;
    } else if let Some(option) = generated_columns_option(session).await? {
        session
            .query(
                &format!("ALTER PUBLICATION {OBJECT_NAME} SET ({option})"),
                SHORT_TIMEOUT,
            )
            .await?;
    }
    Ok(())
}

/// PostgreSQL 18 refuses `UPDATE` and `DELETE` with `REPLICA IDENTITY FULL` unless generated
/// columns are published.
async fn generated_columns_option(session: &Session) -> Result<Option<&'static str>, SessionError> {
    let sql = format!(
        "SELECT FROM pg_attribute, {PUBLISHED} AND attrelid = c.oid AND relreplident = 'f' AND attgenerated = 's'"
    );
    let is_needed = session.version().major >= 18 && super::has_any(session, &sql).await?;
    Ok(is_needed.then_some("publish_generated_columns = stored"))
}

/// The generated columns that this database publishes. A subscriber computes them itself, and fails
/// if it receives them.
pub(crate) async fn published_generated_columns(
    session: &Session,
) -> Result<GeneratedColumns, SessionError> {
    if generated_columns_option(session).await?.is_none() {
        return Ok(GeneratedColumns::new());
    }
    let sql = "SELECT attrelid, string_agg((attgenerated = 's')::int::text, '' ORDER BY attnum) AS flags FROM pg_attribute \
               WHERE attnum > 0 AND NOT attisdropped AND attgenerated <> 'v' GROUP BY 1 HAVING bool_or(attgenerated = 's')";
    let rows = session.rows(sql, SHORT_TIMEOUT).await?;
    let tables = rows.iter().map(|row| {
        let flags: String = row.required("flags")?;
        Ok((
            row.required("attrelid")?,
            flags.chars().map(|flag| flag == '1').collect(),
        ))
    });
    tables.collect()
}

/// Runs statements that lock a table, retrying with a short lock timeout because user statements
/// queue behind them.
async fn alter_each(
    session: &Session,
    query: &str,
    progress: &(dyn Fn(String) + Sync),
) -> Result<(), SessionError> {
    for row in session.rows(query, SHORT_TIMEOUT).await?.iter() {
        let statement: String = row.required("statement")?;
        let statement = format!("SET LOCAL lock_timeout = '100ms'; {statement}");
        while let Err(error) = session.query(&statement, SHORT_TIMEOUT).await {
            if !error.is_code(&SqlState::LOCK_NOT_AVAILABLE) {
                return Err(error);
            }
            let name = row.text("name").unwrap_or_default();
            progress(format!(
                "waiting for a lock on {name} in database {}",
                session.database()
            ));
            tokio::time::sleep(RETRY_INTERVAL * 5).await;
        }
    }
    Ok(())
}

/// Creates, if missing, the slot that replicates this session's database to a server of version
/// `major`. Waits for running write transactions.
pub(crate) async fn ensure_publisher_slot(
    session: &Session,
    database: &Database,
    major: u32,
) -> Result<(), SessionError> {
    create_slot_if_missing(session, &database.slot_for(major), CREATE_LOGICAL_SLOT).await
}

/// Creates, if missing, the slot for a standby of a shadow instance.
pub(crate) async fn ensure_shadow_slot(session: &Session, name: &str) -> Result<(), SessionError> {
    create_slot_if_missing(
        session,
        name,
        "pg_create_physical_replication_slot($1, true)",
    )
    .await
}

async fn create_slot_if_missing(
    session: &Session,
    name: &str,
    call: &str,
) -> Result<(), SessionError> {
    let name = quote_literal(name)?;
    let sql = format!(
        "SELECT {} WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = {name})",
        call.replace("$1", &name)
    );
    session.query(&sql, LONG_TIMEOUT).await.map(drop)
}

/// Returns the first of these slots that is missing or has lost its WAL.
pub(crate) async fn lost_slot(
    session: &Session,
    slots: &[String],
) -> Result<Option<String>, SessionError> {
    let sql = "SELECT slot_name FROM pg_replication_slots WHERE wal_status IS DISTINCT FROM 'lost'";
    let kept = session.rows(sql, SHORT_TIMEOUT).await?.first_column();
    Ok(slots.iter().find(|slot| !kept.contains(slot)).cloned())
}

/// Drops the slots that match the predicate, and disconnects their readers.
pub(crate) async fn drop_slots_matching(
    session: &Session,
    should_drop: impl Fn(&str) -> bool,
) -> Result<(), SessionError> {
    let names = session
        .rows("SELECT slot_name FROM pg_replication_slots", SHORT_TIMEOUT)
        .await?;
    let mut names = names.first_column();
    names.retain(|name| should_drop(name));
    session.drop_slots(&names, SHORT_TIMEOUT).await
}

/// Whether this session's database has a schema guard owned by this session's role.
pub(crate) async fn has_schema_guard(session: &Session) -> Result<bool, SessionError> {
    let sql = format!(
        "SELECT FROM pg_namespace WHERE nspname = '{OBJECT_NAME}' AND pg_get_userbyid(nspowner) = current_user"
    );
    super::has_any(session, &sql).await
}

/// Removes everything that a major upgrade created. This session's database comes last, so that it
/// shows whether the cleanup is unfinished.
pub(crate) async fn remove_upgrade_objects(
    session: &Session,
    progress: &(dyn Fn(String) + Sync),
) -> Result<(), SessionError> {
    let databases = session.databases().await?;
    // While tables are published, a new one without a key could not be updated. So drop the
    // publications before the slots, which keep the guard active.
    for database in &databases {
        let visited = session
            .connect_to_database(&database.name, SHORT_TIMEOUT)
            .await?;
        subscribe::unsubscribe(&visited).await?;
        unpublish(&visited).await?;
    }
    drop_slots_matching(session, is_own_slot).await?;
    for database in databases.iter().rev() {
        remove_guard(
            &session
                .connect_to_database(&database.name, SHORT_TIMEOUT)
                .await?,
            progress,
        )
        .await?;
    }
    Ok(())
}

pub(super) async fn unpublish(session: &Session) -> Result<(), SessionError> {
    session
        .query(
            &format!("DROP PUBLICATION IF EXISTS {OBJECT_NAME}"),
            SHORT_TIMEOUT,
        )
        .await
        .map(drop)
}

/// Removes the guard from this session's database, and gives its tables their replica identity
/// back.
pub(super) async fn remove_guard(
    session: &Session,
    progress: &(dyn Fn(String) + Sync),
) -> Result<(), SessionError> {
    if !has_schema_guard(session).await? {
        return Ok(());
    }
    let restore = format!(
        "SELECT c.oid::regclass AS name, format('ALTER TABLE %s REPLICA IDENTITY %s', c.oid::regclass, \
         CASE split_part(viewname, '_', 3) WHEN 'n' THEN 'NOTHING' ELSE 'DEFAULT' END) AS statement \
         FROM pg_views JOIN pg_class c ON c.oid::text = split_part(viewname, '_', 2) \
         WHERE schemaname = '{OBJECT_NAME}' AND relreplident = 'f'"
    );
    alter_each(session, &restore, progress).await?;
    super::run_each(session, &format!(
        "SELECT 'DROP VIEW ' || string_agg(name, ', ') FROM (SELECT oid::regclass::text AS name, row_number() OVER () AS n \
         FROM pg_class WHERE relnamespace = '{OBJECT_NAME}'::regnamespace AND relkind = 'v') AS v GROUP BY n / {DROP_BATCH}"
    )).await?;
    session
        .query(&format!("DROP SCHEMA {OBJECT_NAME} CASCADE"), SHORT_TIMEOUT)
        .await
        .map(drop)
}

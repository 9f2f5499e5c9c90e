//! The subscriber side: one subscription per database, which starts at an exact WAL position of the
//! source.

use pgha_core::Lsn;
use pgha_data::config::{Conninfo, quote_literal};
use pgha_postgres::session::connect::startup_options;
use pgha_postgres::session::logical::{LONG_TIMEOUT, OBJECT_NAME, SHORT_TIMEOUT};
use pgha_postgres::session::{Session, SessionError};

/// The subscriptions that pgha created in this database.
pub(super) const OWN_SUBSCRIPTIONS: &str = "pg_subscription s WHERE starts_with(subname, 'pgha_upgrade') \
     AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";

/// Settings that a publisher needs beside those of pgha's sessions. Subscribers pin the formats
/// only since PostgreSQL 15.
const SENDER_SETTINGS: &str = "-c datestyle=ISO -c intervalstyle=postgres -c extra_float_digits=3 -c row_security=off \
     -c lock_timeout=0 -c idle_in_transaction_session_timeout=0 -c standard_conforming_strings=on -c array_nulls=on";

/// Settings of the users that would change how a worker reads values, or stop it.
const WORKER_SETTINGS: &str = "'default_transaction_read_only', 'default_transaction_isolation', 'array_nulls', 'xmloption', \
     'IntervalStyle', 'statement_timeout', 'lock_timeout', 'transaction_timeout', 'temp_file_limit', 'exit_on_error', \
     'lc_messages', 'log_min_messages'";

/// The `options` of a logical replication connection to a server of this major version.
pub(crate) fn sender_options(major: u32, is_superuser: bool) -> String {
    // A sender is silent while it decodes a large transaction.
    let timeout = if major >= 12 {
        " -c wal_sender_timeout=10min"
    } else {
        ""
    };
    format!(
        "{} {SENDER_SETTINGS}{timeout}",
        startup_options(major, is_superuser)
    )
}

/// The options that all subscriptions of pgha have.
pub(super) async fn subscription_options(
    session: &Session,
    slot: &str,
) -> Result<String, SessionError> {
    let mut options = format!("create_slot = false, slot_name = '{slot}'");
    if session.version().major >= 14 {
        // What the subscriber confirms is then what it has committed.
        options.push_str(", streaming = off");
    }
    // As the owner of such a table the worker would be refused.
    let restricted = "SELECT FROM pg_class, unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE', 'TRUNCATE']) AS privilege \
                      WHERE relkind = 'r' AND (relforcerowsecurity OR NOT has_table_privilege(relowner, oid, privilege))";
    if session.version().major >= 16 && super::has_any(session, restricted).await? {
        options.push_str(", run_as_owner = true");
    }
    Ok(options)
}

/// Whether the subscription with this number exists and has a start position.
pub(crate) async fn is_subscribed(session: &Session, number: u64) -> Result<bool, SessionError> {
    let sql = format!(
        "SELECT FROM {OWN_SUBSCRIPTIONS} AND subname = '{OBJECT_NAME}_{number}' AND pg_replication_origin_progress('pg_' || s.oid, false) IS NOT NULL"
    );
    super::has_any(session, &sql).await
}

/// Creates a disabled subscription for this database, which must contain exactly the source's
/// commits before `from`.
pub(crate) async fn subscribe(
    session: &Session,
    number: u64,
    (source, slot): (&Conninfo, &str),
    from: Lsn,
) -> Result<(), SessionError> {
    unsubscribe(session).await?;
    let options = subscription_options(session, slot).await?;
    let source = quote_literal(source.as_str())?;
    let create = format!(
        "CREATE SUBSCRIPTION {OBJECT_NAME}_{number} CONNECTION {source} PUBLICATION {OBJECT_NAME} WITH (enabled = false, copy_data = false, {options})"
    );
    session.query(&create, LONG_TIMEOUT).await?;
    let begin = format!(
        "SELECT pg_replication_origin_advance('pg_' || s.oid, '{from}') FROM {OWN_SUBSCRIPTIONS}"
    );
    session.query(&begin, SHORT_TIMEOUT).await.map(drop)
}

/// Gives the workers of subscriptions the settings of this session. Those of a role override those
/// of a database.
pub(crate) async fn pin_worker_settings(session: &Session) -> Result<(), SessionError> {
    super::run_each(
        session,
        &format!(
            "SELECT string_agg(format('ALTER ROLE CURRENT_USER SET %I FROM CURRENT', name), '; ') \
         FROM unnest(ARRAY['role', {WORKER_SETTINGS}]) AS name WHERE current_setting(name, true) IS NOT NULL"
        ),
    )
    .await
}

/// Turns the subscription of this database on or off.
pub(crate) async fn set_subscription_enabled(
    session: &Session,
    enabled: bool,
) -> Result<(), SessionError> {
    let action = if enabled { "ENABLE" } else { "DISABLE" };
    let sql = format!(
        "SELECT format('ALTER SUBSCRIPTION %I {action}', subname) FROM {OWN_SUBSCRIPTIONS} AND subenabled <> {enabled}"
    );
    super::run_each(session, &sql).await
}

/// Drops the subscription of this database, and leaves its source alone.
pub(crate) async fn unsubscribe(session: &Session) -> Result<(), SessionError> {
    let sql = format!(
        "SELECT format(statement, subname) FROM unnest(ARRAY['ALTER SUBSCRIPTION %I DISABLE', \
         'ALTER SUBSCRIPTION %I SET (slot_name = NONE)', 'DROP SUBSCRIPTION %I']) WITH ORDINALITY AS u (statement, n), \
         {OWN_SUBSCRIPTIONS} ORDER BY n"
    );
    super::run_each(session, &sql).await
}

/// Collects planner statistics in all databases: `pg_upgrade` keeps none before PostgreSQL 18, and
/// not all since.
pub(crate) async fn analyze_all(
    session: &Session,
    target: Option<u32>,
) -> Result<(), SessionError> {
    for database in session.databases().await? {
        let visited = session
            .connect_to_database(&database.name, SHORT_TIMEOUT)
            .await?;
        let set = match target {
            Some(target) => format!("SET default_statistics_target = {target}"),
            None => "RESET default_statistics_target".to_owned(),
        };
        visited.query(&set, SHORT_TIMEOUT).await?;
        analyze(&visited).await?;
    }
    Ok(())
}

/// Collects planner statistics in this session's database. A failing index expression affects only
/// its own table.
pub(crate) async fn analyze(session: &Session) -> Result<(), SessionError> {
    match session.query("ANALYZE", LONG_TIMEOUT).await {
        Err(error) if error.is_permanent() => {}
        done => return done.map(drop),
    }
    let sql = "SELECT oid::regclass FROM pg_class WHERE relkind IN ('r', 'm', 'p') AND relpersistence <> 't'";
    for table in session.rows(sql, SHORT_TIMEOUT).await?.first_column() {
        match session
            .query(&format!("ANALYZE {table}"), LONG_TIMEOUT)
            .await
        {
            Err(error) if error.is_permanent() => {
                tracing::warn!(table, %error, "ANALYZE failed");
            }
            done => drop(done?),
        }
    }
    Ok(())
}

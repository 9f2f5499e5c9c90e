//! Logical migration of one database to another server, for when the source or the target does not
//! allow a base backup.

use pgha_data::config::{Conninfo, quote_identifier, quote_literal};
use pgha_postgres::session::logical::{Database, LONG_TIMEOUT, OBJECT_NAME, SHORT_TIMEOUT};
use pgha_postgres::session::{Session, SessionError};

use super::publish::{self, PUBLISHED};
use super::subscribe::{self, OWN_SUBSCRIPTIONS};
use super::{globals, names};

// Methods for the source of a migration.

/// Returns a warning and a hint about roles whose passwords may not work on the target.
pub(crate) async fn password_warning(session: &Session) -> Result<Option<String>, SessionError> {
    if !globals::can_read_passwords(session).await? {
        let message =
            "cannot read role passwords on the source: set them on the target with ALTER ROLE";
        return Ok(Some(message.to_owned()));
    }
    names::run_check(session, (
            "SELECT quote_ident(rolname) FROM pg_authid WHERE rolcanlogin AND rolpassword LIKE 'md5%' ORDER BY 1",
            "the passwords of {} are stored as md5, which scram-sha-256 authentication rejects: \
             set them again on the target with ALTER ROLE",
        ))
        .await
}

/// Lists what prevents this session's role from migrating the database to `target`.
pub(crate) async fn migration_obstacles(
    session: &Session,
    target: &Session,
) -> Result<Vec<String>, SessionError> {
    let hidden = format!(
        "SELECT c.oid::regclass FROM {PUBLISHED} AND (row_security_active(c.oid) OR NOT has_table_privilege(c.oid, 'SELECT'))"
    );
    let message = "the migration role cannot read all rows of {}: grant it SELECT and BYPASSRLS, \
                   or disable row-level security on those tables";
    let mut found = Vec::from_iter(names::run_database_check(session, (&hidden, message)).await?);
    let logins = (
        "SELECT evtname FROM pg_event_trigger WHERE evtevent = 'login' AND evtenabled <> 'D'",
        "the login triggers {} would fire for pgha's sessions on both servers: disable them during the migration",
    );
    found.extend(names::run_database_check(session, logins).await?);
    if !skips_triggers(target).await? {
        let check = (
            "SELECT evtname FROM pg_event_trigger WHERE evtenabled = 'O'",
            "the event triggers {} would fire on the target: disable them, or allow the role on \
             the target to set session_replication_role",
        );
        found.extend(names::run_database_check(session, check).await?);
    }
    Ok(found)
}

/// Names the columns that store 64-bit transaction IDs, by their type or their default.
pub(crate) async fn transaction_id_columns(
    session: &Session,
) -> Result<Option<String>, SessionError> {
    let sql = r"WITH RECURSIVE calls AS (SELECT '\m(txid_current|pg_current_xact_id|pg_current_snapshot)'::text),
            types AS (SELECT oid FROM pg_type WHERE typname IN ('xid8', 'pg_snapshot', 'txid_snapshot') OR typdefault ~ (TABLE calls)
                UNION SELECT t.oid FROM pg_type t JOIN types ON types.oid IN (typbasetype, typelem)),
            functions AS (SELECT oid FROM pg_proc WHERE oid >= 16384 AND prosrc ~* (TABLE calls))
            SELECT format('%s.%I', attrelid::regclass, attname) FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
            LEFT JOIN pg_attrdef d ON (adrelid, adnum) = (attrelid, attnum)
            WHERE relkind IN ('r', 'p') AND NOT relispartition AND relpersistence = 'p' AND c.oid >= 16384
            AND (atttypid IN (TABLE types) OR pg_get_expr(adbin, adrelid) ~ (TABLE calls) OR d.oid IN (SELECT objid FROM pg_depend
                WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_proc'::regclass AND refobjid IN (TABLE functions)))
            UNION ALL SELECT format('the trigger %I on %s', tgname, tgrelid::regclass) FROM pg_trigger WHERE tgfoid IN (TABLE functions)";
    names::run_database_check(session, (sql, "64-bit transaction IDs are stored by {}")).await
}

/// Makes new transactions in this session's database read-only, or writable again, and terminates
/// the other sessions.
pub(crate) async fn set_read_only(session: &Session, read_only: bool) -> Result<(), SessionError> {
    let change = if read_only {
        "SET default_transaction_read_only = on"
    } else {
        "RESET default_transaction_read_only"
    };
    session
        .query(
            &format!(
                "ALTER DATABASE {} {change}",
                quote_identifier(session.database())?
            ),
            SHORT_TIMEOUT,
        )
        .await?;
    let others = "FROM pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend' \
                  AND pid <> pg_backend_pid() AND usename NOT IN ('pgha_sidecar', 'rdsadmin', 'cloudsqladmin', 'azuresu')";
    let ended = format!("SELECT pid, pg_terminate_backend(pid) {others}");
    let pids = session.rows(&ended, SHORT_TIMEOUT).await?.first_column();
    // A session may still commit until it has exited.
    while read_only
        && super::has_any(
            session,
            &format!("SELECT {others} AND pid = ANY ('{{{}}}')", pids.join(",")),
        )
        .await?
    {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Returns true if an interrupted `--finish` has left the database read-only.
/// [`flush_final_commit`] writes the comment.
pub(crate) async fn has_stopped_writes(session: &Session) -> Result<bool, SessionError> {
    super::has_any(session, &format!(
            "SELECT FROM pg_publication p, pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase \
         WHERE pubname = '{OBJECT_NAME}' AND obj_description(p.oid, 'pg_publication') IS NOT NULL \
         AND datname = current_database() AND setrole = 0 AND 'default_transaction_read_only=on' = ANY (setconfig)"
        )).await
}

/// How many bytes of WAL before `end` the subscriber of this slot has not confirmed. None without
/// such a slot.
pub(crate) async fn unconfirmed_bytes(
    session: &Session,
    slot: &str,
    end: pgha_core::Lsn,
) -> Result<Option<u64>, SessionError> {
    let sql = format!(
        "SELECT confirmed_flush_lsn AS lsn FROM pg_replication_slots WHERE slot_name = {}",
        quote_literal(slot)?
    );
    let rows = session.rows(&sql, SHORT_TIMEOUT).await?;
    let confirmed = rows
        .first()
        .map(|row| row.required::<pgha_core::Lsn>("lsn"))
        .transpose()?;
    Ok(confirmed.map(|confirmed| confirmed.bytes_behind(end)))
}

/// Flushes asynchronous commits, and returns the WAL position after them.
pub(crate) async fn flush_final_commit(session: &Session) -> Result<pgha_core::Lsn, SessionError> {
    session
        .query(
            &format!("COMMENT ON PUBLICATION {OBJECT_NAME} IS 'the move ends'"),
            SHORT_TIMEOUT,
        )
        .await?;
    session.position().await
}

/// Removes the objects and slots that a migration created in this session's database.
pub(crate) async fn remove_migration_objects(
    session: &Session,
    database: &Database,
    progress: &(dyn Fn(String) + Sync),
) -> Result<(), SessionError> {
    publish::unpublish(session).await?;
    let own = [database.first_slot(), database.migration_slot()];
    publish::drop_slots_matching(session, |name| own.iter().any(|own| own == name)).await?;
    publish::remove_guard(session, progress).await
}

// Methods for the target of a migration.

/// Whether this session's database has user tables.
pub(crate) async fn has_tables(session: &Session) -> Result<bool, SessionError> {
    super::has_any(
        session,
        "SELECT FROM pg_class WHERE relkind = 'r' AND relpersistence <> 't' AND oid >= 16384",
    )
    .await
}

/// Subscribes and copies the existing rows. The subscription's name includes this server's
/// timeline.
pub(crate) async fn subscribe_and_copy(
    session: &Session,
    source: &Conninfo,
    slot: &str,
) -> Result<(), SessionError> {
    let sql = format!(
        "CREATE SUBSCRIPTION {OBJECT_NAME}_{} CONNECTION {} PUBLICATION {OBJECT_NAME} WITH ({})",
        current_timeline(session).await?,
        quote_literal(source.as_str())?,
        subscribe::subscription_options(session, slot).await?
    );
    // The statement has a password, and cannot be part of a transaction.
    if globals::is_superuser(session).await? {
        session.query("SET log_statement = 'none'; SET log_min_duration_statement = -1; SET log_min_error_statement = 'panic'", SHORT_TIMEOUT).await?;
    }
    session.query(&sql, LONG_TIMEOUT).await.map(drop)
}

async fn current_timeline(session: &Session) -> Result<String, SessionError> {
    let timeline = session
        .value(
            "SELECT lower(left(pg_walfile_name(pg_current_wal_lsn()), 8))",
            SHORT_TIMEOUT,
        )
        .await?;
    Ok(timeline.unwrap_or_default())
}

/// Whether the server has stayed on its timeline since it subscribed: a failover may lose rows that
/// the source does not resend. Returns `None` without a subscription.
pub(crate) async fn is_on_subscription_timeline(
    session: &Session,
) -> Result<Option<bool>, SessionError> {
    let name = session
        .value(
            &format!("SELECT subname FROM {OWN_SUBSCRIPTIONS}"),
            SHORT_TIMEOUT,
        )
        .await?;
    let wanted = format!("{OBJECT_NAME}_{}", current_timeline(session).await?);
    Ok(name.map(|name| name == wanted))
}

/// Drops the subscription, and the slots that its unfinished table copies have on the source.
pub(crate) async fn cancel_subscription(
    session: &Session,
    source: &Session,
) -> Result<(), SessionError> {
    let sql = format!(
        "SELECT format('pg_%s_sync_%s_', srsubid, srrelid) FROM pg_subscription_rel, {OWN_SUBSCRIPTIONS} AND srsubid = s.oid AND srsubstate <> 'r'"
    );
    let prefixes = session.rows(&sql, SHORT_TIMEOUT).await?.first_column();
    subscribe::unsubscribe(session).await?;
    publish::drop_slots_matching(source, |name| {
        prefixes.iter().any(|it| name.starts_with(it))
    })
    .await
}

/// Empties the tables that extensions have filled when they were created. The source's rows take
/// their place.
pub(crate) async fn truncate_extension_tables(session: &Session) -> Result<(), SessionError> {
    super::run_each(session, &format!(
        "SELECT 'TRUNCATE ' || string_agg(c.oid::regclass::text, ', ') || ' CASCADE' FROM {PUBLISHED} AND pg_relation_size(c.oid) > 0 \
         AND c.oid IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')"
    ))
    .await
}

/// Gives the schema `public` the owner and privileges that it has in `source`, or drops it.
/// `pg_dump` assumes the defaults of its own version.
pub(crate) async fn copy_public_schema(
    session: &Session,
    source: &Session,
) -> Result<(), SessionError> {
    let sql = "SELECT format('ALTER SCHEMA public OWNER TO %s; REVOKE ALL ON SCHEMA public FROM PUBLIC; ', nspowner::regrole) || \
               coalesce((SELECT 'GRANT ' || string_agg(privilege_type, ', ') || ' ON SCHEMA public TO PUBLIC' \
               FROM aclexplode(nspacl) WHERE grantee = 0), '') FROM pg_namespace WHERE nspname = 'public'";
    let statements = source.value(sql, SHORT_TIMEOUT).await?;
    session
        .query(
            statements
                .as_deref()
                .unwrap_or("DROP SCHEMA IF EXISTS public"),
            SHORT_TIMEOUT,
        )
        .await
        .map(drop)
}

/// Refreshes the materialized views that are populated on the source. OID order respects their
/// dependencies, as `pg_dump` created them in that order.
pub(crate) async fn refresh_views(session: &Session, source: &Session) -> Result<(), SessionError> {
    let views = "SELECT oid::regclass FROM pg_class WHERE relkind = 'm'";
    let filled = source
        .rows(&format!("{views} AND relispopulated"), SHORT_TIMEOUT)
        .await?
        .first_column();
    let all = session
        .rows(&format!("{views} ORDER BY oid"), SHORT_TIMEOUT)
        .await?
        .first_column();
    for view in all.iter().filter(|view| filled.contains(view)) {
        session
            .query(
                &format!(
                    "SET LOCAL search_path = pg_catalog, public; REFRESH MATERIALIZED VIEW {view}"
                ),
                LONG_TIMEOUT,
            )
            .await?;
    }
    Ok(())
}

// On either server.

/// Returns true if the users' triggers do not fire in this session.
pub(crate) async fn skips_triggers(session: &Session) -> Result<bool, SessionError> {
    super::has_any(
        session,
        "SELECT WHERE current_setting('session_replication_role') = 'replica'",
    )
    .await
}

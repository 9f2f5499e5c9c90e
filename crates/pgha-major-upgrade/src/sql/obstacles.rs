//! Preflight checks for what a major upgrade would lose or break.

use pgha_postgres::session::logical::SHORT_TIMEOUT;
use pgha_postgres::session::{Session, SessionError};

use super::names::{run_check, run_database_check};
use super::{identity, search_path};

/// Something that prevents a major upgrade from starting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Obstacle {
    /// The problem and a hint.
    pub text: String,
    /// Which upgrade method it prevents.
    pub prevents: Prevents,
}

/// See [`Obstacle::prevents`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prevents {
    /// An upgrade by logical replication.
    Replication,
    /// An in-place upgrade.
    InPlace,
    /// Both methods.
    Both,
}

/// A query that returns object names, and the message template for them.
type Check = (&'static str, &'static str);

const SERVER_CHECKS: [(Check, Prevents); 5] = [
    (
        (
            "SELECT subname FROM pg_subscription WHERE NOT starts_with(subname, 'pgha_upgrade') OR subenabled",
            "the subscriptions {} would lose their replication position: drop them and re-create them afterwards",
        ),
        Prevents::Both,
    ),
    (
        (
            "SELECT roname FROM pg_replication_origin WHERE roname !~ '^(pg|pgha)_'",
            "the replication origins {} would be lost, and with them the position of a subscriber such as \
             pglogical: drop its subscriptions and re-create them afterwards, or run pg_replication_origin_drop()",
        ),
        Prevents::Both,
    ),
    (
        (
            "SELECT gid FROM pg_prepared_xacts WHERE prepared < now() - interval '10 s'",
            "the prepared transactions {} cannot be carried over: commit them, or roll them back",
        ),
        Prevents::Both,
    ),
    (
        (
            "SELECT slot_name FROM pg_replication_slots s WHERE to_jsonb(s) ->> 'two_phase' = 'true'",
            "the slots {} use two-phase decoding, which cannot be carried over to the other \
             version: re-create them without two_phase",
        ),
        Prevents::Replication,
    ),
    (
        (
            "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'",
            "the consumers of the logical slots {} would miss changes: let them catch up, then drop the slots",
        ),
        Prevents::InPlace,
    ),
];

const DATABASE_CHECKS: [Check; 5] = [
    (
        LARGE_OBJECTS,
        "logical replication cannot replicate the large objects {}",
    ),
    (
        "SELECT format('%I on %s', tgname, tgrelid::regclass) FROM pg_trigger WHERE tgenabled IN ('A', 'R') \
         AND tgname <> 'pgha_upgrade'",
        "the triggers {} would fire a second time on the subscriber: use ENABLE TRIGGER without ALWAYS or REPLICA",
    ),
    (
        "SELECT evtname FROM pg_event_trigger WHERE evtenabled IN ('A', 'R') AND NOT starts_with(evtname, 'pgha_upgrade')",
        "the event triggers {} would fire for pgha's own statements: use ALTER EVENT TRIGGER ... ENABLE without ALWAYS or REPLICA",
    ),
    (
        "SELECT extname FROM pg_extension WHERE extname IN ('timescaledb', 'citus', 'pglogical')",
        "the extensions {} make schema changes or writes that bypass logical replication",
    ),
    (
        "SELECT nspname FROM pg_namespace WHERE nspname = 'pgha_upgrade' AND pg_get_userbyid(nspowner) <> current_user",
        "the schema {} is in use: finish or cancel the migration or upgrade that created it",
    ),
];

/// Checks that do not block the upgrade, but find things that may surprise the application.
const WARNINGS: [Check; 3] = [
    (
        "SELECT partrelid::regclass FROM pg_partitioned_table WHERE partstrat <> 'h' AND partrelid NOT IN (SELECT inhrelid FROM pg_inherits)",
        "partitions of {} cannot be created or dropped while the schema is frozen: create any you will need in advance",
    ),
    (
        r"SELECT extname::text FROM pg_extension WHERE extname IN ('pg_partman', 'pg_pathman') UNION ALL
          SELECT oid::regprocedure::text FROM pg_proc WHERE oid >= 16384 AND prosrc ~* 'partition\s+of|(at|de)tach\s+partition|\minherits\s*\('
          AND oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype = 'e')",
        "jobs that use {} to create partitions will fail while the schema is frozen: run them \
         first, and create enough partitions in advance",
    ),
    (
        "SELECT pubname FROM pg_publication WHERE puballtables AND pubname <> 'pgha_upgrade' AND EXISTS (SELECT FROM pg_matviews)",
        "REFRESH MATERIALIZED VIEW is blocked during an upgrade because the publications {} are \
         FOR ALL TABLES: list their tables explicitly instead",
    ),
];

const LOSSES: [Check; 2] = [
    (
        "SELECT oid::regclass FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u'",
        "the unlogged tables {} will be empty: use ALTER TABLE ... SET LOGGED to keep their rows",
    ),
    (
        "SELECT extname FROM pg_extension JOIN pg_roles r ON r.oid = extowner WHERE NOT rolsuper",
        "pg_dump does not preserve the owners of the extensions {}: afterwards only an \
         administrator can update or drop them",
    ),
];

const LARGE_OBJECTS: &str = "SELECT concat(min(oid::int8), ' and ' || nullif(count(*) - 1, 0) || ' more') \
     FROM pg_largeobject_metadata HAVING count(*) > 0";

/// Lists the server-wide obstacles. An in-place upgrade has no others.
pub(crate) async fn server_obstacles(session: &Session) -> Result<Vec<Obstacle>, SessionError> {
    let mut found = Vec::new();
    for (check, prevents) in SERVER_CHECKS {
        found.extend(
            run_check(session, check)
                .await?
                .map(|text| Obstacle { text, prevents }),
        );
    }
    Ok(found)
}

/// All obstacles. Only a primary knows which tables are updated.
pub(crate) async fn obstacles(session: &Session) -> Result<Vec<Obstacle>, SessionError> {
    let mut found = server_obstacles(session).await?;
    for database in session.databases().await? {
        let texts = database_obstacles(
            &session
                .connect_to_database(&database.name, SHORT_TIMEOUT)
                .await?,
            false,
        )
        .await?;
        let prevents = Prevents::Replication;
        found.extend(texts.into_iter().map(|text| Obstacle { text, prevents }));
    }
    Ok(found)
}

/// Lists what prevents logical replication of this session's database.
pub(crate) async fn database_obstacles(
    session: &Session,
    is_migration: bool,
) -> Result<Vec<String>, SessionError> {
    let mut found = run_database_checks(session, &DATABASE_CHECKS).await?;
    found.extend(identity::identity_obstacles(session, is_migration).await?);
    found.extend(search_path::search_path_obstacles(session).await?);
    Ok(found)
}

/// What the application should know before this session's database is replicated.
pub(crate) async fn database_warnings(session: &Session) -> Result<Vec<String>, SessionError> {
    let mut found = run_database_checks(session, &WARNINGS).await?;
    found.extend(identity::append_only_tables(session).await?);
    Ok(found)
}

/// What no method carries over from this session's database.
pub(crate) async fn database_losses(session: &Session) -> Result<Vec<String>, SessionError> {
    run_database_checks(session, &LOSSES).await
}

async fn run_database_checks(
    session: &Session,
    checks: &[Check],
) -> Result<Vec<String>, SessionError> {
    let mut found = Vec::new();
    for check in checks {
        found.extend(run_database_check(session, *check).await?);
    }
    Ok(found)
}

/// Reports objects that got past the schema guard into this database and were not replicated.
pub(crate) async fn unreplicated_objects(
    session: &Session,
) -> Result<Option<String>, SessionError> {
    run_database_check(session, DATABASE_CHECKS[0]).await
}

/// Whether a write transaction is still open. On a standby whose primary has stopped, it must be a
/// prepared transaction, which `pg_prepared_xacts` does not show there.
pub(crate) async fn has_open_write_transaction(session: &Session) -> Result<bool, SessionError> {
    super::has_any(session, "SELECT WHERE age((txid_snapshot_xmin(txid_current_snapshot()) % 4294967296)::text::xid) > 0").await
}

/// The prepared transactions of a primary. Their rows are not committed, so logical replication has
/// not carried them.
pub(crate) async fn prepared_transactions(
    session: &Session,
) -> Result<Option<String>, SessionError> {
    run_check(
        session,
        (
            "SELECT gid FROM pg_prepared_xacts",
            "the prepared transactions {} are still open",
        ),
    )
    .await
}

/// Reports user-defined physical slots and streams to external servers, which cannot follow another
/// major version.
pub(crate) async fn foreign_standbys(
    session: &Session,
    replication: &str,
) -> Result<Option<String>, SessionError> {
    let sql = format!(
        "SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'physical' AND slot_name !~ '^pgha_' UNION \
         SELECT application_name FROM pg_stat_activity WHERE backend_type = 'walsender' AND datid IS NULL AND usename <> {}",
        pgha_data::config::quote_literal(replication)?
    );
    run_check(
        session,
        (
            &sql,
            "these standby clusters and WAL receivers will need a new base backup afterwards: {}",
        ),
    )
    .await
}

//! Opens the sidecar's session and pins its settings. Users change defaults per role, database,
//! server or cluster to suit their applications, which can break pgha: with
//! `default_transaction_isolation = serializable`, a hot standby rejects every query.

use std::time::Duration;

use parking_lot::Mutex;
use pgha_data::Version;
use pgha_data::config::quote_literal;
use tokio::task::AbortHandle;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls};

use super::identify::CachedTimeline;
use super::probe::DatabaseNames;
use super::{SIDECAR_ROLE, Session, SessionError, SessionOptions, with_timeout};

/// How long a cancel request may take; it has a connection of its own.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

/// Effectively no timeout for the setup queries: the timeout of `connect` covers them.
const SETUP_TIMEOUT: Duration = Duration::from_secs(3600);

/// How long a session stays in `template1` because the other databases answer with errors.
const LAST_RESORT_TIME: Duration = Duration::from_secs(30);

/// Databases that `initdb` creates and that allow connections, in order of preference. Users may
/// drop, rename or close them.
pub const DEFAULT_DATABASES: [&str; 2] = ["postgres", "template1"];

impl Session {
    /// Opens the session within `limit`.
    pub async fn connect(options: &SessionOptions, limit: Duration) -> Result<Self, SessionError> {
        with_timeout(limit, Self::open(options)).await
    }

    /// Logs in as pgha's own role, which users' role policies do not affect. Falls back to the
    /// superuser if the role is missing, because a replica has not received it yet or an older pgha
    /// runs the cluster.
    async fn open(options: &SessionOptions) -> Result<Self, SessionError> {
        match Self::open_as(SIDECAR_ROLE, options).await {
            Err(error) if is_role_unusable(&error) => {
                Self::open_as(&options.superuser, options).await
            }
            own => own,
        }
    }

    async fn open_as(role: &str, options: &SessionOptions) -> Result<Self, SessionError> {
        let [first, second] = DEFAULT_DATABASES;
        match Self::open_in(first, role, options).await {
            Err(error) if is_database_unavailable(&error) || error.is_system_error() => {}
            opened => return opened,
        }
        let mut session = Self::open_in(second, role, options).await?;
        // CREATE DATABASE fails while a session is connected to the template, so move to another
        // database.
        let Some(database) = session.other_database().await? else {
            return Ok(session);
        };
        match Self::open_in(&database, role, options).await {
            // The server is alive, and only a primary can repair such a database.
            Err(error) if error.is_system_error() => {
                session.database_error = Some(format!("database \"{database}\": {error}"));
                let connection = session.connection.clone();
                tokio::spawn(async move {
                    tokio::time::sleep(LAST_RESORT_TIME).await;
                    connection.inspect(AbortHandle::abort);
                });
                Ok(session)
            }
            opened => opened,
        }
    }

    /// The error that keeps this session in `template1`.
    pub fn database_error(&self) -> Option<&str> {
        self.database_error.as_deref()
    }

    async fn other_database(&self) -> Result<Option<String>, SessionError> {
        // A DROP DATABASE that was interrupted leaves -2.
        let sql = "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND datconnlimit <> -2 \
                   AND NOT datistemplate AND datname <> 'postgres' ORDER BY oid LIMIT 1";
        self.value(sql, SETUP_TIMEOUT).await
    }

    /// Opens a session as pgha's own role in `database`.
    pub async fn connect_in(
        options: &SessionOptions,
        database: &str,
        limit: Duration,
    ) -> Result<Self, SessionError> {
        with_timeout(limit, Self::open_in(database, SIDECAR_ROLE, options)).await
    }

    /// Opens another session as the same role, in `database`.
    pub async fn connect_to_database(
        &self,
        database: &str,
        limit: Duration,
    ) -> Result<Self, SessionError> {
        with_timeout(limit, Self::open_in(database, &self.role, &self.options)).await
    }

    /// Returns a database's name, or `None` if it was dropped or does not allow connections.
    pub async fn database_name(
        &self,
        oid: u32,
        limit: Duration,
    ) -> Result<Option<String>, SessionError> {
        let sql = format!(
            "SELECT datname FROM pg_database WHERE oid = {oid} AND datallowconn AND datconnlimit <> -2"
        );
        self.value(&sql, limit).await
    }

    pub(super) async fn open_in(
        database: &str,
        role: &str,
        options: &SessionOptions,
    ) -> Result<Self, SessionError> {
        let (client, connection) = config(database, role, options)
            .connect(NoTls)
            .await
            .map_err(SessionError::from_connect)?;
        let connection = tokio::spawn(async move {
            // The next statement detects the lost connection; the error is logged once here.
            if let Err(error) = connection.await {
                tracing::debug!(%error, "connection to the local PostgreSQL closed");
            }
        });
        let mut session = Self::from_client(client, options.clone(), (role, database)).await?;
        session.connection = Some(connection.abort_handle());
        session.pin_settings(SETUP_TIMEOUT).await?;
        Ok(session)
    }

    /// Wraps a connection to a server outside the cluster. [`Self::connect_to_database`] does not
    /// work on it.
    pub(crate) async fn with_client(
        client: Client,
        (role, database): (&str, &str),
        limit: Duration,
    ) -> Result<Self, SessionError> {
        let session =
            Self::from_client(client, SessionOptions::default(), (role, database)).await?;
        let sql = "SELECT set_config(name, boot_val, false) FROM pg_settings WHERE context = 'user' AND (name ~ '^enable_|_timeout$' \
                   OR name IN ('standard_conforming_strings', 'DateStyle', 'array_nulls', 'quote_all_identifiers', 'transform_null_equals', \
                   'default_tablespace', 'default_table_access_method') OR name = 'synchronous_commit' AND setting = 'off')";
        session.query(sql, limit).await?;
        // Keeps the users' event triggers from firing, if the role may set it.
        match session
            .query("SET session_replication_role = replica", limit)
            .await
        {
            Err(error) if !error.is_code(&SqlState::INSUFFICIENT_PRIVILEGE) => Err(error),
            _ => Ok(session),
        }
    }

    async fn from_client(
        client: Client,
        options: SessionOptions,
        (role, database): (&str, &str),
    ) -> Result<Self, SessionError> {
        let mut session = Self {
            client,
            options,
            role: role.to_owned(),
            database: database.to_owned(),
            version: Version { major: 0, minor: 0 },
            timeline: CachedTimeline::default(),
            databases: DatabaseNames::default(),
            cancelling: Mutex::new(None),
            prepared: Mutex::default(),
            connection: None,
            database_error: None,
        };
        session.version = session.query_version().await?;
        Ok(session)
    }

    async fn query_version(&self) -> Result<Version, SessionError> {
        let sql = "SELECT pg_catalog.current_setting('server_version_num')";
        let text = self.value(sql, SETUP_TIMEOUT).await?.unwrap_or_default();
        let number = text
            .parse()
            .map_err(|_| SessionError::unexpected(format!("invalid version {text}")))?;
        Ok(Version::from_number(number))
    }

    pub(super) fn cancel_in_background(&self) {
        let token = self.client.cancel_token();
        let task = tokio::spawn(async move {
            // Best effort: if the cancel request fails, the statement runs until it completes or
            // PostgreSQL stops.
            let _ = tokio::time::timeout(CANCEL_TIMEOUT, token.cancel_query(NoTls)).await;
        });
        *self.cancelling.lock() = Some(task);
    }
}

/// The role is missing, may not log in, or may not change settings that only a superuser may.
pub(super) fn is_role_unusable(error: &SessionError) -> bool {
    error.is_code(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
        || error.is_code(&SqlState::INSUFFICIENT_PRIVILEGE) && !error.is_system_error()
}

/// Whether the database was dropped or renamed, disallows connections, is at its connection limit,
/// or has a corrupt catalog.
pub(super) fn is_database_unavailable(error: &SessionError) -> bool {
    let closed = [
        SqlState::DATA_CORRUPTED,
        SqlState::INVALID_CATALOG_NAME,
        SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
        SqlState::UNDEFINED_DATABASE,
    ];
    closed.iter().any(|state| error.is_code(state))
}

pub(super) fn config(database: &str, role: &str, options: &SessionOptions) -> Config {
    let mut config = Config::new();
    config
        .host_path(&options.socket_dir)
        .port(options.port)
        .user(role)
        .dbname(database)
        .application_name("pgha")
        .options(startup_options(options.major, true));
    config
}

/// Settings that could prevent the session from opening, or its first statement. In the startup
/// packet they override every default:
/// - `role`: a different role set for the database would leave the session without privileges;
/// - libraries: PostgreSQL refuses a session for which it cannot load one;
/// - `session_replication_role`: disables event triggers (before 17 it is the only way to disable
///   login triggers);
/// - `exit_on_error`: the first failed statement would terminate the session;
/// - `jit`: with its cost thresholds at 0, every probe would be compiled.
const STARTUP_SETTINGS: [(&str, &str); 13] = [
    ("role", "none"),
    ("search_path", "pg_catalog"),
    ("default_transaction_isolation", "read\\ committed"),
    ("default_transaction_read_only", "off"),
    ("default_transaction_deferrable", "off"),
    ("session_preload_libraries", ""),
    ("local_preload_libraries", ""),
    ("session_replication_role", "replica"),
    ("statement_timeout", "0"),
    ("exit_on_error", "off"),
    ("jit", "off"),
    ("client_min_messages", "warning"),
    ("lc_messages", "C"),
];

/// More startup settings, each with the PostgreSQL version that introduced it.
const VERSIONED_STARTUP_SETTINGS: [(u32, &str, &str); 3] = [
    (14, "idle_session_timeout", "0"),
    (17, "event_triggers", "off"),
    (17, "transaction_timeout", "0"),
];

/// Settings that keep their value in the session, while all others are pinned to their built-in
/// default:
/// - those of the startup packet and of the client library;
/// - `synchronous_commit`: pgha's own few writes must not wait for standbys that pgha is setting
///   up;
/// - those of a transaction: a standby refuses to change them;
/// - `max_stack_depth`: PostgreSQL determines it at its start, and the built-in value is lower.
const UNPINNED_SETTINGS: &str = "'search_path', 'session_replication_role', 'jit', 'client_min_messages', 'lc_messages', \
     'client_encoding', 'application_name', 'synchronous_commit', 'transaction_isolation', 'transaction_read_only', \
     'transaction_deferrable', 'event_triggers', 'max_stack_depth'";

/// The settings in [`STARTUP_SETTINGS`] and [`VERSIONED_STARTUP_SETTINGS`] that only a superuser
/// may set.
const SUPERUSER_SETTINGS: [&str; 4] = [
    "event_triggers",
    "session_preload_libraries",
    "session_replication_role",
    "lc_messages",
];

/// `options` of the startup packet for an unprivileged session on another member's server.
pub fn remote_options() -> String {
    startup_options(0, false)
}

/// `options` of the startup packet.
pub fn startup_options(major: u32, is_superuser: bool) -> String {
    // An older version refuses a session with a setting that it lacks.
    let newer = VERSIONED_STARTUP_SETTINGS
        .into_iter()
        .filter(|(since, ..)| major >= *since);
    let all = STARTUP_SETTINGS
        .into_iter()
        .chain(newer.map(|(_, name, value)| (name, value)));
    let allowed = all.filter(|(name, _)| is_superuser || !SUPERUSER_SETTINGS.contains(name));
    let options = allowed.map(|(name, value)| format!("-c {name}={value}"));
    options.collect::<Vec<_>>().join(" ")
}

impl Session {
    /// Sets every session-level setting explicitly, so that a reload cannot change it either.
    pub(super) async fn pin_settings(&self, limit: Duration) -> Result<(), SessionError> {
        self.query("SET synchronous_commit = local", limit).await?;
        let pinned = format!(
            "FROM pg_catalog.pg_show_all_settings() \
             WHERE context IN ('user', 'superuser') AND boot_val IS NOT NULL AND name NOT IN ({UNPINNED_SETTINGS})"
        );
        let set = "pg_catalog.set_config(name, boot_val, false)";
        let all = format!("SELECT pg_catalog.count({set}) {pinned}");
        match self.query(&all, limit).await {
            Err(SessionError::Server { .. }) => {}
            done => return done.map(drop),
        }
        // One setting was rejected, as an extension may reject its own default. Set the others one
        // by one.
        let names = self.rows(&format!("SELECT name {pinned}"), limit).await?;
        for name in names.first_column() {
            let one = format!("SELECT {set} {pinned} AND name = {}", quote_literal(&name)?);
            match self.query(&one, limit).await {
                Err(SessionError::Server { message, .. }) => {
                    tracing::debug!(
                        name,
                        message,
                        "could not override setting in pgha's session"
                    );
                }
                done => drop(done?),
            }
        }
        Ok(())
    }
}

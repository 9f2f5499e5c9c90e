//! Queries that a standby cluster runs on its source: another cluster's read-write port, or a plain
//! PostgreSQL.

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_core::{ForkId, Lsn, Secret, Source, SourceHistory, SystemIdentifier, TimelineId};
use tokio_postgres::error::SqlState;

use crate::remote::{Login, Remote, Tls};
use crate::session::{FORK_ROWS, SessionError, parse_fork_row, timeline_of_walfile, with_timeout};
use pgha_data::config::quote_literal;
use pgha_data::segment_number;
use pgha_data::timeline::{TimelineError, history_name, parse_history};

/// Connection options for the source.
#[derive(Clone, Debug)]
pub struct SourceOptions {
    /// The source's host.
    pub host: String,
    /// The source's port.
    pub port: u16,
    /// A role with the replication privilege.
    pub user: String,
    /// The role's password.
    pub password: Secret,
    /// Whether TLS is required.
    pub require_tls: bool,
    /// The slot to create, if it is missing and the source is writable.
    pub slot: Option<String>,
}

/// The state of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceProbe {
    /// The source's timeline history.
    pub history: SourceHistory,
    /// The end of its WAL.
    pub wal_end: Lsn,
    /// Where its oldest WAL file begins, if the role may list them.
    pub oldest_wal: Option<Lsn>,
    /// Whether the source accepts writes.
    pub is_writable: bool,
    /// The timeline of its last checkpoint.
    pub checkpoint_timeline: TimelineId,
    /// What a pgha source publishes of its settings, as JSON.
    pub settings: Option<String>,
}

/// Why the source returned no usable status.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The source is itself a standby cluster.
    #[error("the source is not accepting writes: {0}")]
    StandbyCluster(String),
    /// The role lacks a privilege that members need on the source.
    #[error(
        "role {user} lacks permission to {what} on the source; in its postgres database, run: \
         GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, \
         boolean), pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) \
         TO {user}"
    )]
    NotAllowed {
        /// The role.
        user: String,
        /// The operation that was denied.
        what: &'static str,
    },
    /// The source's timeline history could not be parsed.
    #[error(transparent)]
    History(#[from] TimelineError),
    /// The connection or query failed.
    #[error(transparent)]
    Session(#[from] SessionError),
}

impl SourceError {
    /// Whether the source reported that it is read-only. No other error proves that.
    pub const fn is_read_only(&self) -> bool {
        matches!(self, Self::StandbyCluster(_))
    }
}

/// Queries the source's status within `limit`.
pub async fn probe_source(
    options: &SourceOptions,
    limit: Duration,
) -> Result<SourceProbe, SourceError> {
    with_timeout(limit, query_status(options)).await
}

/// Advances the slot created by [`probe_source`] to `to`, releasing older WAL, unless the slot is
/// active.
pub async fn advance_source_slot(
    options: &SourceOptions,
    (slot, to): (&str, Lsn),
    limit: Duration,
) -> Result<(), SourceError> {
    let slot = quote_literal(slot).map_err(SessionError::from)?;
    let sql = format!(
        "SELECT pg_catalog.pg_replication_slot_advance(slot_name, '{to}') FROM pg_catalog.pg_get_replication_slots() \
         WHERE slot_name = {slot} AND NOT active AND restart_lsn < '{to}'"
    );
    with_timeout(limit, async {
        Ok(connect(options).await?.rows(&sql).await.map(drop)?)
    })
    .await
}

/// Checks that a login succeeds within `limit`. Runs no query.
pub async fn check_source_login(
    options: &SourceOptions,
    limit: Duration,
) -> Result<(), SourceError> {
    with_timeout(limit, connect(options)).await.map(drop)
}

/// Drops the slot created by [`probe_source`]. Returns false if it is active or missing.
pub async fn drop_source_slot(
    options: &SourceOptions,
    slot: &str,
    limit: Duration,
) -> Result<bool, SourceError> {
    let slot = quote_literal(slot).map_err(SessionError::from)?;
    let sql = format!(
        "SELECT pg_catalog.pg_drop_replication_slot(slot_name) FROM pg_catalog.pg_get_replication_slots() \
         WHERE slot_name = {slot} AND NOT active"
    );
    let dropped = async { Ok(connect(options).await?.rows(&sql).await?.first().is_some()) };
    with_timeout(limit, dropped).await
}

async fn connect(options: &SourceOptions) -> Result<Remote, SourceError> {
    let login = Login {
        host: &options.host,
        port: options.port,
        user: &options.user,
        password: &options.password,
        application_name: "pgha",
        tls: match options.require_tls {
            true => Tls::Required,
            false => Tls::Preferred,
        },
    };
    login
        .connect_to_default()
        .await
        .map_err(|error| match error {
            SessionError::Server { code, message }
                if code == SqlState::READ_ONLY_SQL_TRANSACTION.code() =>
            {
                SourceError::StandbyCluster(message)
            }
            error => error.into(),
        })
}

/// The subset of the local probe query that an unprivileged role may run.
const STATUS_SQL: &str = "\
SELECT pg_catalog.has_function_privilege('pg_catalog.pg_ls_dir(text, boolean, boolean)', 'EXECUTE') AS may_list, \
 pg_catalog.current_setting('pgha.settings', true) AS settings, \
 r AS in_recovery, (SELECT system_identifier FROM pg_catalog.pg_control_system()) AS system_identifier, \
 (SELECT timeline_id FROM pg_catalog.pg_control_checkpoint()) AS checkpointed, \
 CASE WHEN r THEN greatest(pg_catalog.pg_last_wal_receive_lsn(), pg_catalog.pg_last_wal_replay_lsn()) \
  ELSE pg_catalog.pg_current_wal_flush_lsn() END AS wal_end, \
 CASE WHEN NOT r THEN pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_flush_lsn()) END AS walfile \
FROM (SELECT pg_catalog.pg_is_in_recovery() AS r OFFSET 0) AS recovery";

async fn query_status(options: &SourceOptions) -> Result<SourceProbe, SourceError> {
    let source = connect(options).await?;
    let found = source.rows(STATUS_SQL).await?;
    let row = found.one()?;
    let is_writable = !row.flag("in_recovery");
    let checkpoint_timeline = TimelineId(row.required("checkpointed")?);
    let written = row.text("walfile").map(timeline_of_walfile).transpose()?;
    let timeline = written.unwrap_or(checkpoint_timeline);
    let history = SourceHistory {
        system_identifier: SystemIdentifier(row.required("system_identifier")?),
        timeline,
        left: switchpoints(&source, options, timeline).await?,
        fork_ids: fork_ids(&source).await?,
    };
    // A failure would show in PostgreSQL's log on the source.
    let oldest_wal = match row.flag("may_list") {
        true => oldest_wal(&source).await,
        false => None,
    };
    if let Some(slot) = options.slot.as_ref().filter(|_| is_writable) {
        create_slot(&source, slot).await?;
    }
    Ok(SourceProbe {
        history,
        wal_end: row.required("wal_end")?,
        oldest_wal,
        is_writable,
        checkpoint_timeline,
        settings: row.text("settings").map(str::to_owned),
    })
}

async fn oldest_wal(source: &Remote) -> Option<Lsn> {
    let sql = "SELECT (SELECT '00000000' || min(substr(name, 9)) FROM pg_catalog.pg_ls_dir('pg_wal', true, false) name \
               WHERE name ~ '^[0-9A-F]{24}$') AS name, bytes_per_wal_segment AS bytes FROM pg_catalog.pg_control_init()";
    let found = source.rows(sql).await.ok()?;
    let row = found.one().ok()?;
    let bytes = row.required("bytes").ok()?;
    Some(Lsn(segment_number(row.text("name")?, bytes)? * bytes))
}

/// Returns the LSN at which the source switched away from each ancestor timeline.
async fn switchpoints(
    source: &Remote,
    options: &SourceOptions,
    timeline: TimelineId,
) -> Result<BTreeMap<TimelineId, Lsn>, SourceError> {
    if timeline.0 <= 1 {
        return Ok(BTreeMap::new());
    }
    let sql = format!(
        "SELECT pg_catalog.convert_from(pg_catalog.pg_read_binary_file('pg_wal/{}'), 'UTF8')",
        history_name(timeline)
    );
    let found = source.rows(&sql).await.map_err(|error| {
        match error.is_code(&SqlState::INSUFFICIENT_PRIVILEGE) {
            true => SourceError::NotAllowed {
                user: options.user.clone(),
                what: "read the timeline history",
            },
            false => error.into(),
        }
    })?;
    let history = found.first().and_then(|row| row.first_text());
    let ancestors = parse_history(timeline, history.unwrap_or_default())?.into_iter();
    Ok(ancestors.map(|one| (one.timeline, one.switch)).collect())
}

async fn fork_ids(source: &Remote) -> Result<BTreeMap<TimelineId, ForkId>, SourceError> {
    let names = source.rows(FORK_ROWS).await?.first_column();
    let rows = names.iter().filter_map(|name| parse_fork_row(name));
    Ok(rows.collect())
}

/// Creates the slot if it is missing, reserving WAL immediately. It takes over the position of a slot
/// with the former name, which is dropped once nothing reads it.
async fn create_slot(source: &Remote, slot: &str) -> Result<(), SourceError> {
    let former = quote_literal(&Source::former_slot(slot)).map_err(SessionError::from)?;
    let slot = quote_literal(slot).map_err(SessionError::from)?;
    let slots = "FROM pg_catalog.pg_get_replication_slots() WHERE slot_name =";
    let is_missing = format!("NOT EXISTS (SELECT {slots} {slot})");
    let sql = format!(
        "SELECT pg_catalog.pg_copy_physical_replication_slot(slot_name, {slot}) {slots} {former} \
         AND restart_lsn IS NOT NULL AND {is_missing}; \
         SELECT pg_catalog.pg_drop_replication_slot(slot_name) {slots} {former} AND NOT active; \
         SELECT pg_catalog.pg_create_physical_replication_slot({slot}, true) WHERE {is_missing}"
    );
    source.rows(&sql).await?;
    Ok(())
}

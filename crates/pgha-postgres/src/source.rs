//! What a standby cluster asks the server that it follows: another cluster's read-write port, or a plain PostgreSQL.

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_core::{ForkId, Lsn, Secret, SourceLine, SystemIdentifier, TimelineId};
use tokio_postgres::error::SqlState;

use crate::remote::{Login, Remote, Tls};
use crate::session::{FORK_ROWS, SessionError, parse_fork_row, timeline_of_walfile, within};
use pgha_data::config::quote_literal;
use pgha_data::timeline::{TimelineError, history_name, parse_history};

/// How to log in there.
#[derive(Clone, Debug)]
pub struct SourceOptions {
    /// Its host.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// The role, which may replicate.
    pub user: String,
    /// Its password.
    pub password: Secret,
    /// Only by TLS.
    pub require_tls: bool,
    /// The slot to make where it takes writes, if there is none of this name yet.
    pub slot: Option<String>,
}

/// What the server is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceAnswer {
    /// The line of its data.
    pub line: SourceLine,
    /// The end of its WAL.
    pub end: Lsn,
    /// It takes writes.
    pub is_writable: bool,
    /// The timeline of its last checkpoint.
    pub checkpointed: TimelineId,
}

/// Why there is no answer that a standby cluster can use.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The cluster there has no primary of its own either.
    #[error("it takes no writes now: {0}")]
    StandbyCluster(String),
    /// The role may not do what a member does there.
    #[error(
        "{user} may not {what} there: run GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), \
         pg_stat_file(text, boolean), pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO {user}, \
         in the database postgres"
    )]
    NotAllowed {
        /// The role.
        user: String,
        /// What it may not do.
        what: &'static str,
    },
    /// The history of its timeline is not understood.
    #[error(transparent)]
    History(#[from] TimelineError),
    /// It did not answer.
    #[error(transparent)]
    Session(#[from] SessionError),
}

impl SourceError {
    /// Whether the server answered that it takes no writes. No other failure proves that.
    pub const fn takes_no_writes(&self) -> bool {
        matches!(self, Self::StandbyCluster(_))
    }
}

/// Asks the server within `limit`.
pub async fn ask_source(
    options: &SourceOptions,
    limit: Duration,
) -> Result<SourceAnswer, SourceError> {
    within(limit, ask(options)).await
}

/// Lets the slot that [`ask_source`] made release the WAL before `to`, unless it has a reader.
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
    within(limit, async {
        Ok(connect(options).await?.rows(&sql).await.map(drop)?)
    })
    .await
}

/// Logs in within `limit`, and asks nothing.
pub async fn log_in_to_source(options: &SourceOptions, limit: Duration) -> Result<(), SourceError> {
    within(limit, connect(options)).await.map(drop)
}

/// Drops the slot that [`ask_source`] made. False where it is still in use, or is not there.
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
    within(limit, dropped).await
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
    login.to_any().await.map_err(|error| match error {
        SessionError::Server { code, message }
            if code == SqlState::READ_ONLY_SQL_TRANSACTION.code() =>
        {
            SourceError::StandbyCluster(message)
        }
        error => error.into(),
    })
}

/// The functions of the probe of the local PostgreSQL, as far as a role without more rights may call them.
const WHAT_IT_IS: &str = "\
SELECT r AS in_recovery, (SELECT system_identifier FROM pg_catalog.pg_control_system()) AS system_identifier, \
 (SELECT timeline_id FROM pg_catalog.pg_control_checkpoint()) AS checkpointed, \
 CASE WHEN r THEN greatest(pg_catalog.pg_last_wal_receive_lsn(), pg_catalog.pg_last_wal_replay_lsn()) \
  ELSE pg_catalog.pg_current_wal_flush_lsn() END AS wal_end, \
 CASE WHEN NOT r THEN pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_flush_lsn()) END AS walfile \
FROM (SELECT pg_catalog.pg_is_in_recovery() AS r OFFSET 0) AS recovery";

async fn ask(options: &SourceOptions) -> Result<SourceAnswer, SourceError> {
    let source = connect(options).await?;
    let found = source.rows(WHAT_IT_IS).await?;
    let row = found.one()?;
    let is_writable = !row.flag("in_recovery");
    let checkpointed = TimelineId(row.required("checkpointed")?);
    let written = row.text("walfile").map(timeline_of_walfile).transpose()?;
    let timeline = written.unwrap_or(checkpointed);
    let line = SourceLine {
        system_identifier: SystemIdentifier(row.required("system_identifier")?),
        timeline,
        left: left(&source, options, timeline).await?,
        fork_ids: fork_ids(&source).await?,
    };
    if let Some(slot) = options.slot.as_ref().filter(|_| is_writable) {
        make_slot(&source, slot).await?;
    }
    Ok(SourceAnswer {
        line,
        end: row.required("wal_end")?,
        is_writable,
        checkpointed,
    })
}

/// Where it left each earlier timeline.
async fn left(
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
                what: "read the history of the timelines",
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

/// It keeps the WAL from now on.
async fn make_slot(source: &Remote, slot: &str) -> Result<(), SourceError> {
    let slot = quote_literal(slot).map_err(SessionError::from)?;
    let sql = format!(
        "SELECT pg_catalog.pg_create_physical_replication_slot({slot}, true) WHERE NOT EXISTS \
         (SELECT FROM pg_catalog.pg_get_replication_slots() WHERE slot_name = {slot})"
    );
    source.rows(&sql).await?;
    Ok(())
}

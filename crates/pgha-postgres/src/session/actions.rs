//! Short commands: checkpoint, synchronous barrier, session termination.

use std::time::Duration;

use nix::sys::signal::Signal;
use pgha_data::config::quote_literal;
use pgha_data::control::StandbyMinimums;
use pgha_data::pages::PageFormat;

use super::receiver::signal;
use super::{Session, SessionError};

const CHECKPOINTER: &str =
    "SELECT pid FROM pg_catalog.pg_stat_get_activity(NULL) WHERE backend_type = 'checkpointer'";

/// Which sessions to terminate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionFilter {
    /// All sessions of clients.
    Clients,
    /// Clients outside a transaction.
    IdleClients,
    /// WAL senders by their application name, base backups included.
    WalSenders(String),
    /// One WAL sender, by pid.
    WalSender(i32),
}

impl Session {
    /// Returns this server's page size, segment size and checksum setting.
    pub async fn page_format(&self, limit: Duration) -> Result<PageFormat, SessionError> {
        let sql = "SELECT database_block_size AS bytes, blocks_per_segment AS pages, current_setting('data_checksums') = 'on' AS checksums
            FROM pg_control_init()";
        let rows = self.rows(sql, limit).await?;
        let row = rows.one()?;
        Ok(PageFormat {
            page_bytes: row.required("bytes")?,
            pages_per_file: row.required("pages")?,
            checksums: row.flag("checksums"),
        })
    }

    /// Runs a checkpoint, or a restartpoint on a standby.
    pub async fn checkpoint(&self, limit: Duration) -> Result<(), SessionError> {
        self.query("CHECKPOINT", limit).await.map(|_| ())
    }

    /// Switches to a new WAL segment if more than a third of the current one is used. A promotion
    /// copies the used part of the last segment, and each standby then streams it twice.
    pub async fn leave_filled_segment(&self, limit: Duration) -> Result<(), SessionError> {
        let sql = "SELECT pg_catalog.pg_switch_wal() \
             FROM pg_catalog.pg_walfile_name_offset(pg_catalog.pg_current_wal_lsn()) \
             WHERE file_offset > pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size')) / 3";
        self.query(sql, limit).await.map(drop)
    }

    /// The size of the data, excluding user tablespaces, which may be on other disks.
    pub async fn data_bytes(&self, limit: Duration) -> Result<u64, SessionError> {
        let sql = "SELECT pg_catalog.sum(pg_catalog.pg_tablespace_size(oid))::pg_catalog.int8 AS bytes \
                   FROM pg_catalog.pg_tablespace WHERE spcname LIKE 'pg\\_%'";
        self.rows(sql, limit).await?.one()?.required("bytes")
    }

    /// Resumes paused WAL replay.
    pub async fn resume_replay(&self, limit: Duration) -> Result<(), SessionError> {
        let sql = "SELECT pg_catalog.pg_wal_replay_resume()";
        self.value(sql, limit).await.map(drop)
    }

    /// Whether the standby is pinned to its timeline: only a restart can change that.
    pub async fn is_pinned(&self, limit: Duration) -> Result<bool, SessionError> {
        let sql = "SELECT pg_catalog.current_setting('recovery_target_timeline')";
        Ok(self.value(sql, limit).await?.as_deref() != Some("latest"))
    }

    /// Whether any limit on this standby is below its required minimum.
    pub async fn has_limits_below(
        &self,
        minimums: StandbyMinimums,
        limit: Duration,
    ) -> Result<bool, SessionError> {
        let below = minimums.limits().map(|(name, least)| {
            format!("pg_catalog.current_setting('{name}')::pg_catalog.int4 < {least}")
        });
        let sql = format!("SELECT {}", below.join(" OR "));
        Ok(self.value(&sql, limit).await?.as_deref() == Some("t"))
    }

    /// Makes certain that every backend uses the newly loaded `synchronous_standby_names`. Whether
    /// backends wait at all depends on a flag that the checkpointer sets at its own reload. So this
    /// signals the checkpointer once more; the checkpoint that follows proves that it has reloaded.
    pub async fn synchronous_barrier(&self, limit: Duration) -> Result<(), SessionError> {
        let pid = self
            .rows(CHECKPOINTER, limit)
            .await?
            .one()?
            .required("pid")?;
        signal(pid, Signal::SIGHUP)?;
        self.checkpoint(limit).await
    }

    /// PostgreSQL's clock, in microseconds since 1970.
    pub async fn clock_micros(&self, limit: Duration) -> Result<i64, SessionError> {
        let sql = "SELECT (extract(epoch FROM pg_catalog.clock_timestamp()) * 1000000)::pg_catalog.int8 AS now";
        self.rows(sql, limit).await?.one()?.required("now")
    }

    /// Terminates matching sessions other than this one. Returns how many were signalled.
    pub async fn terminate_sessions(
        &self,
        filter: &SessionFilter,
        limit: Duration,
    ) -> Result<u64, SessionError> {
        let condition = match filter {
            SessionFilter::Clients => "backend_type = 'client backend'".to_owned(),
            SessionFilter::IdleClients => {
                "backend_type = 'client backend' AND state = 'idle'".to_owned()
            }
            SessionFilter::WalSender(pid) => format!("backend_type = 'walsender' AND pid = {pid}"),
            SessionFilter::WalSenders(name) => {
                let name = quote_literal(name)?;
                format!("backend_type = 'walsender' AND application_name = {name}")
            }
        };
        let sql = format!(
            "SELECT pg_catalog.count(pg_catalog.pg_terminate_backend(pid)) \
             FROM pg_catalog.pg_stat_get_activity(NULL) \
             WHERE pid <> pg_catalog.pg_backend_pid() AND {condition}"
        );
        self.count(&sql, limit).await
    }

    /// Terminates up to `count` TCP sessions that have been outside a transaction for `idle`. Spares
    /// the holders of advisory locks, which may protect the work of other sessions.
    pub async fn terminate_idle(
        &self,
        idle: Duration,
        count: u32,
        limit: Duration,
    ) -> Result<u64, SessionError> {
        let sql = format!(
            "SELECT pg_catalog.count(pg_catalog.pg_terminate_backend(pid)) FROM ( \
             SELECT pid FROM pg_catalog.pg_stat_get_activity(NULL) \
             WHERE backend_type = 'client backend' AND client_port > 0 AND state = 'idle' \
             AND state_change < pg_catalog.now() - interval '{} ms' \
             AND pid NOT IN (SELECT pid FROM pg_catalog.pg_lock_status() \
               WHERE locktype = 'advisory' AND pid IS NOT NULL) \
             ORDER BY state_change LIMIT {count}) AS idle",
            idle.as_millis()
        );
        self.count(&sql, limit).await
    }

    /// Describes up to 1,000 sessions that hold advisory locks.
    pub async fn advisory_lock_holders(
        &self,
        limit: Duration,
    ) -> Result<Vec<String>, SessionError> {
        let sql = "SELECT holder, application_name FROM ( \
             SELECT DISTINCT pid AS holder FROM pg_catalog.pg_lock_status() \
             WHERE locktype = 'advisory' AND granted AND pid IS NOT NULL ORDER BY 1 LIMIT 1000 \
             ) AS holders, pg_catalog.pg_stat_get_activity(holder) WHERE client_port > 0";
        let rows = self.rows(sql, limit).await?;
        let described = rows.iter().map(|row| {
            let [pid, application] =
                ["holder", "application_name"].map(|it| row.text(it).unwrap_or_default());
            format!("process {pid} (application {application:?})")
        });
        Ok(described.collect())
    }

    /// Runs one statement that returns a number.
    pub(super) async fn count(&self, sql: &str, limit: Duration) -> Result<u64, SessionError> {
        let count = self.value(sql, limit).await?;
        Ok(count.and_then(|text| text.parse().ok()).unwrap_or(0))
    }
}

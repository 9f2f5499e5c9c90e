//! Probes the role and WAL positions of a PostgreSQL server.

use std::collections::HashMap;
use std::time::Duration;

use pgha_core::{Lsn, SystemIdentifier, TimelineId};
use tokio::time::Instant;

use super::identify::StandbyProgress;
use super::response::Row;
use super::{Session, SessionError};

/// One observation of a PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// A standby, or a primary that has not finished its recovery.
    pub in_recovery: bool,
    /// The timeline of the end of its WAL. The control file would not do: it shows the old
    /// timeline for more than a second after a promotion.
    pub timeline: TimelineId,
    /// Standby: why its timeline could not be read. It may then be later than `timeline`.
    pub timeline_error: Option<String>,
    /// Primary: flushed to disk up to here.
    pub flush: Option<Lsn>,
    /// Primary: inserted into the WAL buffers up to here.
    pub insert: Option<Lsn>,
    /// Standby: received and flushed up to here since it started. `None` until it receives WAL.
    pub receive: Option<Lsn>,
    /// Standby: replayed up to here.
    pub replay: Option<Lsn>,
    /// Standby: replay is paused.
    pub replay_paused: bool,
    /// Standby: the wait event of the startup process, if it waits.
    pub startup_wait: Option<String>,
    /// Primary: a process is waiting for WAL to be written or flushed. False while a new segment is
    /// initialised, which takes long on a slow disk.
    pub awaits_flush: bool,
    /// `synchronous_standby_names` is not what pgha has written, as after `ALTER SYSTEM`.
    pub overrides_standbys: bool,
    /// PostgreSQL hides some processes from the session, including WAL senders: its role may have
    /// lost its privileges.
    pub has_hidden_processes: bool,
    /// The number of its processes.
    pub processes: u32,
    /// Standby: its WAL receiver.
    pub receiver: Option<Receiver>,
    /// All WAL senders of this server.
    pub walsenders: Vec<WalSender>,
    /// Replication slots.
    pub slots: Vec<Slot>,
    /// Start of the postmaster, in microseconds of its wall clock: identifies the run.
    pub started_at_micros: i64,
    /// Timeline of the last checkpoint, from the control file.
    pub checkpoint_timeline: TimelineId,
    /// Chosen at random by `initdb`.
    pub system_identifier: SystemIdentifier,
}

/// The WAL positions of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalPositions {
    /// Flushed to disk up to here.
    pub flush: Lsn,
    /// The end of the last record in the WAL buffers.
    pub insert: Lsn,
}

/// A WAL receiver (manual, 28.2.5 "`pg_stat_wal_receiver`").
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receiver {
    /// The process id.
    pub pid: i32,
    /// `starting`, `streaming`, `waiting`, `restarting` or `stopping`.
    pub status: String,
    /// The timeline it receives.
    pub timeline: TimelineId,
    /// The end of the upstream's WAL, as the upstream last reported it.
    pub upstream_end: Option<Lsn>,
    /// The port of the upstream.
    pub port: Option<u16>,
    /// Milliseconds since the last message from the upstream.
    pub silent_ms: Option<i64>,
}

/// A WAL sender (manual, 28.2.4 "`pg_stat_replication`").
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalSender {
    /// The process id.
    pub pid: i32,
    /// The name that the standby gives itself.
    pub application_name: String,
    /// `startup`, `catchup`, `streaming`, `backup` or `stopping`.
    pub state: String,
    /// Flushed by the standby up to here.
    pub flush: Option<Lsn>,
    /// Replayed by the standby up to here.
    pub replay: Option<Lsn>,
    /// How long the standby took to confirm the latest flush. `None` once the primary is idle.
    pub flush_lag: Option<Duration>,
    /// The priority that this process itself derives from `synchronous_standby_names`. After a
    /// reload it is the only proof that the process uses the new value.
    pub sync_priority: u32,
    /// Its start, by PostgreSQL's clock: a process that started after a reload uses the new value.
    pub started_at_micros: i64,
}

/// A replication slot (manual, 54.19 "`pg_replication_slots`").
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    /// Its name.
    pub name: String,
    /// Whether the slot is physical; logical slots belong to the users.
    pub physical: bool,
    /// Logical slots: the OID of the slot's database.
    pub database_oid: Option<u32>,
    /// The name of the slot's database; empty until it has been resolved.
    pub database: String,
    /// Logical slots: the output plugin.
    pub plugin: String,
    /// The process that reads the slot, if there is one.
    pub active_pid: Option<i32>,
    /// PostgreSQL keeps WAL from here on.
    pub restart: Option<Lsn>,
    /// `reserved`, `extended`, `unreserved` or `lost`.
    pub wal_status: Option<String>,
    /// Whether the slot is dropped when its session closes.
    pub temporary: bool,
    /// PostgreSQL 17 and later: whether the slot should be synchronized to replicas.
    pub failover: bool,
    /// Whether PostgreSQL synchronizes this slot from the primary.
    pub synced: bool,
    /// PostgreSQL 17 and later: WAL replay has invalidated the slot.
    pub conflicting: bool,
    /// Whether it keeps vacuum from removing rows.
    pub has_xmin: bool,
    /// A logical slot whose creation still waits for running transactions.
    pub is_being_created: bool,
}

impl Probe {
    /// The end of the WAL that is safe on this node's disk.
    pub fn end(&self) -> Lsn {
        self.flush
            .max(self.receive)
            .max(self.replay)
            .unwrap_or(Lsn::ZERO)
    }
}

impl Session {
    /// Runs a full probe. `limit` applies to each query.
    pub async fn probe(&mut self, limit: Duration) -> Result<Probe, SessionError> {
        self.probe_within(limit, limit).await
    }

    /// Runs a full probe, with `main_limit` for the one query that must succeed. That query reads
    /// the control file, so it blocks while another process flushes the file.
    pub async fn probe_within(
        &mut self,
        main_limit: Duration,
        limit: Duration,
    ) -> Result<Probe, SessionError> {
        let receiver = format!(
            "SELECT {RECEIVER_COLUMNS} FROM pg_catalog.pg_stat_get_wal_receiver() WHERE pid IS NOT NULL"
        );
        let statements = [
            ("pgha_role", BASE),
            ("pgha_receiver", &receiver),
            ("pgha_senders", SENDERS),
            ("pgha_slots", SLOTS),
        ];
        let answer = self.query_prepared(&statements, main_limit).await?;
        let [base, receiver, senders, slots] = answer.as_slice() else {
            let what = format!("got {} result sets, expected 4", answer.len());
            return Err(SessionError::unexpected(what));
        };
        let base = base.one()?;
        let mut probe = parse_base(base)?;
        probe.receiver = receiver.first().map(parse_receiver).transpose()?;
        probe.walsenders = senders.iter().map(parse_sender).collect::<Result<_, _>>()?;
        probe.slots = slots.iter().map(parse_slot).collect::<Result<_, _>>()?;
        probe.timeline = match base.text("walfile") {
            Some(walfile) => timeline_of_walfile(walfile)?,
            None => {
                let at = StandbyProgress {
                    run: probe.started_at_micros,
                    receive: probe.receive,
                    replay: probe.replay,
                };
                let received = probe.receiver.as_ref().map(|receiver| receiver.timeline);
                let control = control_timeline(base)?;
                let (timeline, error) = self.standby_timeline(at, received, control, limit).await;
                probe.timeline_error = error.map(|it| it.to_string());
                timeline
            }
        };
        self.resolve_database_names(&mut probe.slots, limit).await;
        Ok(probe)
    }

    /// Polls for a WAL receiver every millisecond for `span`, and returns the first one found. A
    /// receiver that its upstream rejects lives for about a millisecond, so a probe sees it only by
    /// chance.
    pub async fn await_receiver(
        &self,
        span: Duration,
        limit: Duration,
    ) -> Result<Option<Receiver>, SessionError> {
        let polls = span.as_millis();
        let sql = format!(
            "SELECT {RECEIVER_COLUMNS} FROM (SELECT (seen).* FROM (
              SELECT pg_catalog.pg_sleep(0.001), pg_catalog.pg_stat_get_wal_receiver() AS seen
              FROM pg_catalog.generate_series(1, {polls}) OFFSET 0) AS looks) AS receivers
            WHERE pid IS NOT NULL LIMIT 1"
        );
        let rows = self.rows(&sql, span + limit).await?;
        rows.first().map(parse_receiver).transpose()
    }

    /// The WAL positions of a primary: cheap enough for every renewal.
    pub async fn wal_positions(&self, limit: Duration) -> Result<WalPositions, SessionError> {
        let rows = self
            .prepared_rows(("pgha_wal", WAL_POSITIONS), limit)
            .await?;
        let row = rows.one()?;
        Ok(WalPositions {
            flush: row.required("flush_lsn")?,
            insert: without_page_header(row, row.required("insert_lsn")?)?,
        })
    }

    /// The end of the WAL that is safe on this node's disk.
    pub async fn flush_lsn(&self, limit: Duration) -> Result<Lsn, SessionError> {
        let rows = self.prepared_rows(("pgha_flush", FLUSH_LSN), limit).await?;
        let Some(text) = rows.first().and_then(Row::first_text) else {
            return Ok(Lsn::ZERO);
        };
        text.parse()
            .map_err(|_| SessionError::unexpected(format!("invalid LSN {text}")))
    }
}

fn control_timeline(row: &Row) -> Result<TimelineId, SessionError> {
    let checkpoint: u32 = row.required("control_timeline")?;
    let recovery: Option<u32> = row.optional("recovery_timeline")?;
    Ok(TimelineId(checkpoint.max(recovery.unwrap_or(0))))
}

/// Parses the timeline from the first eight digits of a WAL file name. For the file being written,
/// this is the current timeline.
pub(crate) fn timeline_of_walfile(name: &str) -> Result<TimelineId, SessionError> {
    let digits = name
        .get(..8)
        .and_then(|digits| u32::from_str_radix(digits, 16).ok());
    digits
        .map(TimelineId)
        .ok_or_else(|| SessionError::unexpected(format!("invalid WAL file name {name}")))
}

/// The end of the last inserted record, from the insert position and the WAL sizes in `row`.
fn without_page_header(row: &Row, insert: Lsn) -> Result<Lsn, SessionError> {
    Ok(insert.before_page_header(row.required("page_bytes")?, row.required("segment_bytes")?))
}

fn parse_base(row: &Row) -> Result<Probe, SessionError> {
    let insert = row.optional("insert_lsn")?;
    Ok(Probe {
        in_recovery: row.flag("in_recovery"),
        timeline: TimelineId(0),
        timeline_error: None,
        flush: row.optional("flush_lsn")?,
        insert: insert
            .map(|lsn| without_page_header(row, lsn))
            .transpose()?,
        receive: row.optional("receive_lsn")?,
        replay: row.optional("replay_lsn")?,
        replay_paused: row.flag("replay_paused"),
        startup_wait: row.text("startup_wait").map(str::to_owned),
        awaits_flush: row.flag("awaits_flush"),
        overrides_standbys: row.flag("overrides_standbys"),
        has_hidden_processes: row.flag("misses_processes"),
        processes: row.required("processes")?,
        receiver: None,
        walsenders: Vec::new(),
        slots: Vec::new(),
        started_at_micros: row.required("started_at")?,
        checkpoint_timeline: TimelineId(row.required("control_timeline")?),
        system_identifier: SystemIdentifier(row.required::<u64>("system_identifier")?),
    })
}

fn parse_receiver(row: &Row) -> Result<Receiver, SessionError> {
    Ok(Receiver {
        pid: row.required("pid")?,
        // Version 19 has a separate status between login and the start of streaming. A receiver
        // whose WAL is missing is only ever seen in that state.
        status: (row.text("status").unwrap_or_default()).replace("connecting", "streaming"),
        timeline: TimelineId(row.optional("received_tli")?.unwrap_or(0)),
        upstream_end: row.optional("latest_end_lsn")?,
        port: row.optional("sender_port")?,
        silent_ms: row.optional("silent_ms")?,
    })
}

fn parse_sender(row: &Row) -> Result<WalSender, SessionError> {
    Ok(WalSender {
        pid: row.required("pid")?,
        application_name: row.text("application_name").unwrap_or_default().to_owned(),
        state: row.text("state").unwrap_or_default().to_owned(),
        flush: row.optional("flush_lsn")?,
        replay: row.optional("replay_lsn")?,
        flush_lag: row.optional("flush_lag_us")?.map(Duration::from_micros),
        sync_priority: row.optional("sync_priority")?.unwrap_or(0),
        started_at_micros: row.optional("started_at")?.unwrap_or(0),
    })
}

fn parse_slot(row: &Row) -> Result<Slot, SessionError> {
    Ok(Slot {
        name: row.required::<String>("slot_name")?,
        physical: row.text("slot_type") == Some("physical"),
        database_oid: row.optional("datoid")?,
        database: String::new(),
        plugin: row.text("plugin").unwrap_or_default().to_owned(),
        active_pid: row.optional("active_pid")?,
        restart: row.optional("restart_lsn")?,
        wal_status: row.text("wal_status").map(str::to_owned),
        temporary: row.flag("temporary"),
        has_xmin: row.flag("has_xmin"),
        is_being_created: row.flag("is_being_created"),
        failover: row.text("failover") == Some("true"),
        synced: row.text("synced") == Some("true"),
        conflicting: matches!(
            row.text("invalidation_reason"),
            Some("rows_removed" | "wal_level_insufficient")
        ),
    })
}

// The probe's statements. They are sent in one message, so they take one round trip and describe
// the same instant.
//
// They use functions rather than views: the session views join `pg_authid` and `pg_database`, so a
// lock on either would make a healthy PostgreSQL seem hung. Versions 13 to 19 all have these
// columns; those added in 17 are read as JSON fields of the row.
//
// They skip idle sessions: `pg_stat_get_activity(NULL)` searches all processes for each of its rows.

/// Role, positions and control data. `pg_is_in_recovery` is evaluated once, as it may change
/// between two calls.
const BASE: &str = "\
SELECT r AS in_recovery,
 CASE WHEN NOT r THEN pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_flush_lsn()) END AS walfile,
 CASE WHEN NOT r THEN pg_catalog.pg_current_wal_flush_lsn() END AS flush_lsn,
 CASE WHEN NOT r THEN pg_catalog.pg_current_wal_insert_lsn() END AS insert_lsn,
 pg_catalog.current_setting('wal_block_size') AS page_bytes,
 pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size')) AS segment_bytes,
 CASE WHEN r THEN pg_catalog.pg_last_wal_receive_lsn() END AS receive_lsn,
 CASE WHEN r THEN pg_catalog.pg_last_wal_replay_lsn() END AS replay_lsn,
 CASE WHEN r THEN pg_catalog.pg_is_wal_replay_paused() END AS replay_paused,
 (extract(epoch FROM pg_catalog.pg_postmaster_start_time()) * 1000000)::bigint AS started_at,
 (SELECT system_identifier FROM pg_catalog.pg_control_system()) AS system_identifier,
 (SELECT timeline_id FROM pg_catalog.pg_control_checkpoint()) AS control_timeline,
 (SELECT min_recovery_end_timeline FROM pg_catalog.pg_control_recovery()) AS recovery_timeline,
 pg_catalog.current_setting('pgha.standbys', true)
  <> '=' || pg_catalog.current_setting('synchronous_standby_names') AS overrides_standbys,
 processes, startup_wait, misses_processes, NOT r AND awaits_flush AS awaits_flush
FROM (SELECT pg_catalog.pg_is_in_recovery() AS r OFFSET 0) AS recovery,
 (SELECT min(wait_event) FILTER (WHERE backend_type = 'startup') AS startup_wait,
   bool_or(lower(wait_event) IN ('walwrite', 'walsync'))
    AND NOT bool_or(lower(wait_event) IN ('walinitwrite', 'walinitsync')) AS awaits_flush,
   bool_or(backend_type IS NULL) AS misses_processes
  FROM (SELECT backend_type, wait_event
    FROM (SELECT pg_catalog.pg_stat_get_backend_pid(id) AS own FROM pg_catalog.pg_stat_get_backend_idset() AS id
      WHERE pg_catalog.pg_stat_get_backend_dbid(id) = 0 OFFSET 0) AS background,
      pg_catalog.pg_stat_get_activity(own)
    UNION ALL SELECT '', pg_catalog.pg_stat_get_backend_wait_event(id)
    FROM pg_catalog.pg_stat_get_backend_idset() AS id
    WHERE pg_catalog.pg_stat_get_backend_xact_start(id) IS NOT NULL) AS working) AS activity,
  (SELECT count(*) AS processes FROM pg_catalog.pg_stat_get_backend_idset()) AS total";

const RECEIVER_COLUMNS: &str = "\
pid, status, received_tli, latest_end_lsn, sender_port,
 (extract(epoch FROM pg_catalog.clock_timestamp() - last_msg_receipt_time) * 1000)::bigint AS silent_ms";

const SENDERS: &str = "\
SELECT w.pid, a.application_name, w.state, w.flush_lsn, w.replay_lsn, w.sync_priority,
 (extract(epoch FROM w.flush_lag) * 1000000)::bigint AS flush_lag_us,
 (extract(epoch FROM a.backend_start) * 1000000)::bigint AS started_at
FROM pg_catalog.pg_stat_get_wal_senders() AS w
CROSS JOIN pg_catalog.pg_stat_get_activity(w.pid) AS a
ORDER BY w.pid";

const SLOTS: &str = "\
SELECT slot_name, slot_type, plugin, datoid, active_pid, restart_lsn, wal_status, temporary,
 s.xmin IS NOT NULL OR catalog_xmin IS NOT NULL AS has_xmin,
 slot_type = 'logical' AND confirmed_flush_lsn IS NULL AS is_being_created,
 pg_catalog.to_jsonb(s) ->> 'failover' AS failover, pg_catalog.to_jsonb(s) ->> 'synced' AS synced,
 pg_catalog.to_jsonb(s) ->> 'invalidation_reason' AS invalidation_reason
FROM pg_catalog.pg_get_replication_slots() AS s ORDER BY slot_name";

const WAL_POSITIONS: &str = "\
SELECT pg_catalog.pg_current_wal_flush_lsn() AS flush_lsn, pg_catalog.pg_current_wal_insert_lsn() AS insert_lsn,
 pg_catalog.current_setting('wal_block_size') AS page_bytes,
 pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size')) AS segment_bytes";

/// The end of WAL that is safe on this node's disk, and nothing else.
const FLUSH_LSN: &str = "\
SELECT CASE WHEN r
 THEN greatest(pg_catalog.pg_last_wal_receive_lsn(), pg_catalog.pg_last_wal_replay_lsn())
 ELSE pg_catalog.pg_current_wal_flush_lsn() END
FROM (SELECT pg_catalog.pg_is_in_recovery() AS r OFFSET 0) AS recovery";

/// How long database names are cached, since a database can be renamed.
const DATABASE_NAMES_TTL: Duration = Duration::from_secs(10);
/// A lock on `pg_database` must not keep a probe waiting.
const DATABASE_NAMES_TIMEOUT: Duration = Duration::from_millis(100);

/// A cache of database names by OID.
#[derive(Debug, Default)]
pub(super) struct DatabaseNames {
    fetched_at: Option<Instant>,
    names: HashMap<u32, String>,
}

impl Session {
    /// Fills in the slots' database names. If `pg_database` is locked, the cached names are used.
    pub(super) async fn resolve_database_names(&mut self, slots: &mut [Slot], limit: Duration) {
        if slots.iter().all(|slot| slot.database_oid.is_none()) {
            return;
        }
        if self
            .databases
            .fetched_at
            .is_none_or(|at| at.elapsed() >= DATABASE_NAMES_TTL)
        {
            match self.database_names(limit.min(DATABASE_NAMES_TIMEOUT)).await {
                Ok(names) => self.databases.names = names,
                Err(error) => tracing::debug!(%error, "could not read database names"),
            }
            self.databases.fetched_at = Some(Instant::now());
        }
        for slot in slots {
            let name = slot
                .database_oid
                .and_then(|oid| self.databases.names.get(&oid));
            slot.database = name.cloned().unwrap_or_default();
        }
    }

    async fn database_names(&self, limit: Duration) -> Result<HashMap<u32, String>, SessionError> {
        let sql = "SELECT oid, datname FROM pg_catalog.pg_database";
        let rows = self.rows(sql, limit).await?;
        let named = |row: &Row| Ok((row.required("oid")?, row.required("datname")?));
        rows.iter().map(named).collect()
    }
}

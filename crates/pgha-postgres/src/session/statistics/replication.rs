//! Replication as this PostgreSQL sees it, slots, and the archive.

use super::{Family, MetricQuery, counter, gauge};

/// Maximum number of slots and of receivers reported.
const ROWS_MAX: u32 = 50;

const ROLE: Family = Family {
    prefix: "pg_replication_",
    help: "Whether this is a replica, and age of its last replayed transaction in seconds.",
    labels: &[],
    metrics: &[
        gauge("is_replica"),
        gauge("lag_seconds"),
        gauge("last_replay_seconds"),
    ],
};

const RECEIVERS: Family = Family {
    prefix: "pg_stat_replication_",
    help: "Current WAL position, and replay lag of each receiver, in bytes.",
    labels: &["application_name", "client_addr", "state", "slot_name"],
    metrics: &[gauge("pg_current_wal_lsn_bytes"), gauge("pg_wal_lsn_diff")],
};

const SLOTS: Family = Family {
    prefix: "pg_replication_slots_",
    help: "Whether the slot is active, and bytes of WAL it retains.",
    labels: &["slot_name", "database"],
    metrics: &[gauge("active"), gauge("pg_wal_lsn_diff")],
};

const SLOT_POSITIONS: Family = Family {
    prefix: "pg_replication_slots_",
    help: "WAL positions of the slot in bytes, and how much more WAL can be written before the slot is lost.",
    labels: &["slot_name", "slot_type"],
    metrics: &[
        gauge("slot_is_active"),
        gauge("slot_current_wal_lsn"),
        gauge("slot_confirmed_flush_lsn"),
        gauge("safe_wal_size_bytes"),
    ],
};

const ARCHIVER: Family = Family {
    prefix: "pg_stat_archiver_",
    help: "WAL files archived, failed attempts, and seconds since the last file was archived.",
    labels: &[],
    metrics: &[
        counter("archived_count"),
        counter("failed_count"),
        gauge("last_archive_age"),
    ],
};

/// The end of WAL here.
const WAL_END: &str = "(SELECT CASE WHEN pg_is_in_recovery() \
     THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) \
     ELSE pg_current_wal_lsn() END AS lsn OFFSET 0) AS here";

pub(super) fn queries() -> Vec<MetricQuery> {
    vec![
        MetricQuery {
            family: ROLE,
            sql: "SELECT r::int AS is_replica, age AS last_replay_seconds, CASE
                  WHEN NOT r OR pg_last_wal_receive_lsn() = pg_last_wal_replay_lsn() THEN 0 ELSE age END AS lag_seconds
                FROM (SELECT pg_is_in_recovery() AS r, extract(epoch FROM
                  clock_timestamp() - pg_last_xact_replay_timestamp()) AS age OFFSET 0) AS role"
                .to_owned(),
        },
        MetricQuery {
            family: RECEIVERS,
            sql: format!(
                "SELECT a.application_name, host(a.client_addr) AS client_addr, w.state, s.slot_name,
                 max(here.lsn - '0/0') AS pg_current_wal_lsn_bytes,
                 max(here.lsn - w.replay_lsn) AS pg_wal_lsn_diff
                FROM {WAL_END}, pg_stat_get_wal_senders() AS w
                JOIN pg_stat_get_activity(NULL) AS a ON a.pid = w.pid
                LEFT JOIN pg_get_replication_slots() AS s ON s.active_pid = w.pid
                GROUP BY 1, 2, 3, 4 ORDER BY 6 DESC NULLS LAST LIMIT {ROWS_MAX}"
            ),
        },
        MetricQuery {
            family: SLOTS,
            sql: format!(
                "SELECT s.slot_name, d.datname AS database, s.active::int AS active,
                 here.lsn - s.restart_lsn AS pg_wal_lsn_diff
                FROM {WAL_END}, pg_get_replication_slots() AS s LEFT JOIN pg_database AS d ON d.oid = s.datoid
                ORDER BY s.restart_lsn, s.slot_name LIMIT {ROWS_MAX}"
            ),
        },
        MetricQuery {
            family: SLOT_POSITIONS,
            sql: format!(
                "SELECT slot_name, slot_type, active::int AS slot_is_active, here.lsn - '0/0' AS slot_current_wal_lsn,
                 confirmed_flush_lsn - '0/0' AS slot_confirmed_flush_lsn,
                 safe_wal_size AS safe_wal_size_bytes
                FROM {WAL_END}, pg_get_replication_slots() ORDER BY restart_lsn, slot_name LIMIT {ROWS_MAX}"
            ),
        },
        MetricQuery {
            family: ARCHIVER,
            sql: "SELECT archived_count, failed_count,
                 extract(epoch FROM clock_timestamp() - last_archived_time) AS last_archive_age
                FROM pg_stat_get_archiver()"
                .to_owned(),
        },
    ]
}

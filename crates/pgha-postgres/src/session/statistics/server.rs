//! The server as a whole: its start and version, checkpoints, and sizes on the disk.

use super::{Family, Metric, MetricQuery, counter, gauge, used_databases};

const START: Family = Family {
    prefix: "pg_postmaster_",
    help: "PostgreSQL start time, in seconds since the Unix epoch.",
    labels: &[],
    metrics: &[gauge("start_time_seconds")],
};

const VERSION: Family = Family {
    prefix: "pg_",
    help: "PostgreSQL version.",
    labels: &["short_version", "version"],
    metrics: &[gauge("static")],
};

const WRITER: Family = Family {
    prefix: "pg_stat_bgwriter_",
    help: "As in pg_stat_bgwriter.",
    labels: &[],
    metrics: &[
        counter("buffers_clean_total"),
        counter("maxwritten_clean_total"),
        counter("buffers_alloc_total"),
        counter("stats_reset_total"),
    ],
};

/// PostgreSQL 17 has most of them elsewhere.
const CHECKPOINTS_BEFORE_17: Family = Family {
    prefix: "pg_stat_bgwriter_",
    help: "As in pg_stat_bgwriter before PostgreSQL 17.",
    labels: &[],
    metrics: &[
        counter("checkpoints_timed_total"),
        counter("checkpoints_req_total"),
        counter("checkpoint_write_time_total"),
        counter("checkpoint_sync_time_total"),
        counter("buffers_checkpoint_total"),
        counter("buffers_backend_total"),
        counter("buffers_backend_fsync_total"),
    ],
};

const CHECKPOINTS: Family = Family {
    prefix: "pg_stat_checkpointer_",
    help: "As in pg_stat_checkpointer, since PostgreSQL 17.",
    labels: &[],
    metrics: &[
        counter("num_timed_total"),
        counter("num_requested_total"),
        counter("restartpoints_timed_total"),
        counter("restartpoints_req_total"),
        counter("restartpoints_done_total"),
        counter("write_time_total"),
        counter("sync_time_total"),
        counter("buffers_written_total"),
        counter("stats_reset_total"),
    ],
};

const SIZES: Family = Family {
    prefix: "pg_database_",
    help: "Database size on disk, in bytes.",
    labels: &["datname"],
    metrics: &[gauge("size_bytes")],
};

const WAL: Family = Family {
    prefix: "pg_wal_",
    help: "Number and total size of WAL segments on disk.",
    labels: &[],
    metrics: &[gauge("segments"), gauge("size_bytes")],
};

/// The first query. If it fails, the others would too.
pub(super) fn start_time() -> MetricQuery {
    MetricQuery {
        family: START,
        sql: "SELECT extract(epoch FROM pg_postmaster_start_time()) AS start_time_seconds"
            .to_owned(),
    }
}

pub(super) fn queries(major: u32) -> Vec<MetricQuery> {
    let mut all = vec![
        MetricQuery {
            family: VERSION,
            sql: "SELECT number / 10000 || '.' || number % 10000 || '.0' AS short_version, version(), 1 AS static
                FROM (SELECT current_setting('server_version_num')::int AS number) AS version"
                .to_owned(),
        },
        MetricQuery {
            family: WRITER,
            sql: "SELECT buffers_clean AS buffers_clean_total, maxwritten_clean AS maxwritten_clean_total,
                 buffers_alloc AS buffers_alloc_total, extract(epoch FROM stats_reset) AS stats_reset_total
                FROM pg_stat_bgwriter"
                .to_owned(),
        },
    ];
    all.push(if major < 17 {
        MetricQuery {
            family: CHECKPOINTS_BEFORE_17,
            sql: "SELECT checkpoints_timed AS checkpoints_timed_total, checkpoints_req AS checkpoints_req_total,
                 checkpoint_write_time AS checkpoint_write_time_total, checkpoint_sync_time AS checkpoint_sync_time_total,
                 buffers_checkpoint AS buffers_checkpoint_total, buffers_backend AS buffers_backend_total,
                 buffers_backend_fsync AS buffers_backend_fsync_total
                FROM pg_stat_bgwriter"
                .to_owned(),
        }
    } else {
        MetricQuery {
            family: CHECKPOINTS,
            sql: "SELECT num_timed AS num_timed_total, num_requested AS num_requested_total,
                 restartpoints_timed AS restartpoints_timed_total, restartpoints_req AS restartpoints_req_total,
                 restartpoints_done AS restartpoints_done_total, write_time AS write_time_total,
                 sync_time AS sync_time_total, buffers_written AS buffers_written_total,
                 extract(epoch FROM stats_reset) AS stats_reset_total
                FROM pg_stat_checkpointer"
                .to_owned(),
        }
    });
    all
}

/// The queries that make PostgreSQL scan its directories.
pub(super) fn slow_queries() -> [MetricQuery; 2] {
    [
        MetricQuery {
            family: SIZES,
            sql: format!(
                "WITH {} SELECT datname, pg_database_size(oid) AS size_bytes FROM used",
                used_databases()
            ),
        },
        MetricQuery {
            family: WAL,
            sql: "SELECT count(*) AS segments, coalesce(sum(size), 0) AS size_bytes
                FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'"
                .to_owned(),
        },
    ]
}

const SETTINGS: Family = Family {
    prefix: "pg_settings_",
    help: "Value of the PostgreSQL setting, in the unit given by the metric's suffix.",
    labels: &[],
    metrics: &LIST,
};

const LIST: [Metric; 34] = [
    gauge("autovacuum"),
    gauge("autovacuum_analyze_scale_factor"),
    gauge("autovacuum_analyze_threshold"),
    gauge("autovacuum_freeze_max_age"),
    gauge("autovacuum_max_workers"),
    gauge("autovacuum_naptime_seconds"),
    gauge("autovacuum_vacuum_scale_factor"),
    gauge("autovacuum_vacuum_threshold"),
    gauge("checkpoint_completion_target"),
    gauge("checkpoint_timeout_seconds"),
    gauge("default_statistics_target"),
    gauge("effective_cache_size_bytes"),
    gauge("effective_io_concurrency"),
    gauge("fsync"),
    gauge("full_page_writes"),
    gauge("maintenance_work_mem_bytes"),
    gauge("max_connections"),
    gauge("max_locks_per_transaction"),
    gauge("max_parallel_workers"),
    gauge("max_parallel_workers_per_gather"),
    gauge("max_prepared_transactions"),
    gauge("max_replication_slots"),
    gauge("max_wal_senders"),
    gauge("max_wal_size_bytes"),
    gauge("max_worker_processes"),
    gauge("min_wal_size_bytes"),
    gauge("random_page_cost"),
    gauge("reserved_connections"),
    gauge("seq_page_cost"),
    gauge("shared_buffers_bytes"),
    gauge("superuser_reserved_connections"),
    gauge("track_io_timing"),
    gauge("wal_segment_size_bytes"),
    gauge("work_mem_bytes"),
];

/// Reads the server's settings from `reset_val`, because pgha's session overrides their values.
pub(super) fn settings() -> MetricQuery {
    let columns = LIST.iter().map(|Metric { name, .. }| {
        let setting = name.trim_end_matches("_bytes");
        let setting = setting.trim_end_matches("_seconds");
        format!("max(value) FILTER (WHERE name = '{setting}') AS {name}")
    });
    let columns: Vec<_> = columns.collect();
    MetricQuery {
        family: SETTINGS,
        sql: format!(
            "SELECT {}
            FROM (SELECT name, CASE
              WHEN vartype = 'bool' THEN (reset_val = 'on')::int
              WHEN vartype IN ('integer', 'real') THEN reset_val::float8 * CASE
               WHEN unit LIKE '%kB' THEN 1024 * coalesce(nullif(rtrim(unit, 'kB'), '')::int, 1)
               WHEN unit = 'MB' THEN 1048576 WHEN unit = 'min' THEN 60 WHEN unit = 'ms' THEN 0.001 ELSE 1 END
              END AS value
             FROM pg_show_all_settings()) AS settings",
            columns.join(", ")
        ),
    }
}

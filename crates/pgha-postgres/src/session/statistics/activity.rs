//! Sessions, transactions, locks, and what each database does.

use super::{Family, Metric, MetricQuery, counter, gauge, used_databases};

const SESSIONS: Family = Family {
    prefix: "pg_stat_activity_",
    help: "Number of client sessions, and age of their oldest transaction in seconds.",
    labels: &["datname", "state", "wait_event_type"],
    metrics: &[gauge("count"), gauge("max_tx_duration")],
};

const TRANSACTIONS: Family = Family {
    prefix: "pg_long_running_",
    help: "Number of open client transactions, and age of the oldest in seconds.",
    labels: &[],
    metrics: &[
        gauge("transactions"),
        gauge("transactions_oldest_timestamp_seconds"),
    ],
};

const LOCKS: Family = Family {
    prefix: "pg_locks_",
    help: "Number of locks held or awaited.",
    labels: &["datname", "mode"],
    metrics: &[gauge("count")],
};

const DATABASES: Family = Family {
    prefix: "pg_stat_database_",
    help: "As in pg_stat_database.",
    labels: &["datid", "datname"],
    metrics: &DATABASE_COLUMNS,
};

const DATABASE_COLUMNS: [Metric; 17] = [
    gauge("numbackends"),
    counter("xact_commit"),
    counter("xact_rollback"),
    counter("blks_read"),
    counter("blks_hit"),
    counter("tup_returned"),
    counter("tup_fetched"),
    counter("tup_inserted"),
    counter("tup_updated"),
    counter("tup_deleted"),
    counter("conflicts"),
    counter("temp_files"),
    counter("temp_bytes"),
    counter("deadlocks"),
    counter("blk_read_time"),
    counter("blk_write_time"),
    counter("stats_reset"),
];

const BUSY: Family = Family {
    prefix: "pg_stat_database_",
    help: "Time spent executing statements, in seconds.",
    labels: &["datid", "datname"],
    metrics: &[counter("active_time_seconds_total")],
};

const AGE: Family = Family {
    prefix: "pg_database_wraparound_",
    help: "Age of the oldest unfrozen transaction or multixact ID, in IDs. At about 2 billion, \
           PostgreSQL stops accepting writes.",
    labels: &["datname"],
    metrics: &[
        gauge("age_datfrozenxid_seconds"),
        gauge("age_datminmxid_seconds"),
    ],
};

/// The activity queries. States and lock modes without a session report 0, so that graphs have no
/// gaps. Databases beyond the limit share the empty name.
pub(super) fn queries(major: u32) -> Vec<MetricQuery> {
    let used = used_databases();
    let mut all = vec![
        MetricQuery {
            family: SESSIONS,
            sql: format!(
                "WITH {used}
                SELECT datname, state, wait_event_type, sum(sessions) AS count, max(age) AS max_tx_duration
                FROM (SELECT coalesce(used.datname, '') AS datname, coalesce(s.state, '') AS state,
                  coalesce(s.wait_event_type, '') AS wait_event_type, 1 AS sessions,
                  coalesce(extract(epoch FROM clock_timestamp() - s.xact_start), 0) AS age
                 FROM pg_stat_get_activity(NULL) AS s LEFT JOIN used ON used.oid = s.datid
                 WHERE s.backend_type = 'client backend' AND s.pid <> pg_backend_pid()
                 UNION ALL
                 SELECT datname, state, '', 0, 0
                 FROM used, unnest('{{active,idle,idle in transaction,idle in transaction (aborted)}}'::text[]) AS state)
                 AS sessions
                GROUP BY datname, state, wait_event_type"
            ),
        },
        MetricQuery {
            family: TRANSACTIONS,
            sql: "SELECT count(*) AS transactions, coalesce(extract(epoch FROM
                  max(clock_timestamp() - xact_start)), 0) AS transactions_oldest_timestamp_seconds
                FROM pg_stat_get_activity(NULL)
                WHERE backend_type = 'client backend' AND xact_start IS NOT NULL AND pid <> pg_backend_pid()"
                .to_owned(),
        },
        MetricQuery {
            family: LOCKS,
            sql: format!(
                "WITH {used}
                SELECT datname, mode, sum(locks) AS count
                FROM (SELECT coalesce(used.datname, '') AS datname, lower(l.mode) AS mode, 1 AS locks
                 FROM pg_lock_status() AS l LEFT JOIN used ON used.oid = l.database
                 WHERE l.database IS NOT NULL AND l.pid IS DISTINCT FROM pg_backend_pid()
                 UNION ALL
                 SELECT datname, mode, 0
                 FROM used, unnest('{{accesssharelock,rowsharelock,rowexclusivelock,shareupdateexclusivelock,sharelock,
                  sharerowexclusivelock,exclusivelock,accessexclusivelock,sireadlock}}'::text[]) AS mode) AS locks
                GROUP BY datname, mode"
            ),
        },
        MetricQuery {
            family: DATABASES,
            sql: format!(
                "WITH {used}
                SELECT s.datid, s.datname, numbackends, xact_commit, xact_rollback, blks_read, blks_hit, tup_returned,
                 tup_fetched, tup_inserted, tup_updated, tup_deleted, conflicts, temp_files, temp_bytes, deadlocks,
                 blk_read_time, blk_write_time, extract(epoch FROM stats_reset) AS stats_reset
                FROM pg_stat_database AS s JOIN used ON used.oid = s.datid"
            ),
        },
        MetricQuery {
            family: AGE,
            sql: format!(
                "SELECT datname, age(datfrozenxid) AS age_datfrozenxid_seconds,
                 mxid_age(datminmxid) AS age_datminmxid_seconds
                FROM pg_database WHERE datallowconn
                ORDER BY greatest(age(datfrozenxid), mxid_age(datminmxid)) DESC LIMIT {}",
                super::DATABASES_MAX
            ),
        },
    ];
    if major >= 14 {
        all.push(MetricQuery {
            family: BUSY,
            sql: format!(
                "WITH {used}
                SELECT datid, s.datname, active_time / 1000 AS active_time_seconds_total
                FROM pg_stat_database AS s JOIN used ON used.oid = s.datid"
            ),
        });
    }
    all
}

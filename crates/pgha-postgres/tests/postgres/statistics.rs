//! PostgreSQL's own statistics: all of them are there, and reading them does no harm.

use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pgha_postgres::session::{Family, SampleRow, Statistics, StatisticsReader};
use tokio::time::Instant;
use tokio_postgres::Client;

use crate::common::{self, LIMIT, Node, execute, parameters};

/// The values of a metric whose labels begin with these.
fn values(statistics: &Statistics, name: &str, labels: &[&str]) -> Vec<f64> {
    let mut values = Vec::new();
    for found in &statistics.families {
        let Family {
            prefix, metrics, ..
        } = found.family;
        let mut names = metrics
            .iter()
            .map(|metric| format!("{prefix}{}", metric.name));
        let has_them = |line: &&SampleRow| {
            line.labels
                .iter()
                .zip(labels)
                .all(|(one, other)| one == other)
        };
        let lines = found.rows.iter().filter(has_them);
        if let Some(place) = names.position(|found| found == name) {
            values.extend(lines.filter_map(|line| line.values[place]));
        }
    }
    values
}

async fn read(node: &Node) -> Statistics {
    let statistics = StatisticsReader::new(node.session_options()).read().await;
    let statistics = statistics.unwrap();
    assert_eq!(statistics.failures, 0, "{}", node.log_text());
    statistics
}

#[test]
fn statistics_reflect_activity() {
    common::run(async {
        let (mut node, _) = Node::primary("n1").await;
        node.stop(Signal::SIGINT).await;
        let library = ("shared_preload_libraries", "pg_stat_statements");
        node.settings.parameters = parameters(&[library]);
        node.start(None);
        drop(node.session().await);
        // Unescaped, this name would terminate a statement, a line and a label.
        let name = match common::installation().version.major {
            ..19 => "a\"b'<c>\n;d",
            // Version 19 rejects a name with a newline.
            _ => "a\"b'<c>\\;d",
        };
        let client = node.client().await;
        let quoted = format!("\"{}\"", name.replace('"', "\"\""));
        let create = format!("CREATE DATABASE {quoted}");
        execute(&client, &create).await;
        let client = node.client_in(name).await;
        let fill = "CREATE EXTENSION pg_stat_statements;
             CREATE TABLE t AS SELECT generate_series(1, 1000) AS i;
             DELETE FROM t WHERE i > 100";
        execute(&client, fill).await;
        // A session flushes its statistics on exit at the latest.
        drop(client);
        let client = node.client_in(name).await;
        let holds = "BEGIN; LOCK TABLE t IN ACCESS EXCLUSIVE MODE; SELECT pg_sleep(0.01)";
        execute(&client, holds).await;
        let deadline = Instant::now() + LIMIT;
        let table = [name, "public", "t"];
        let statistics = loop {
            let statistics = read(&node).await;
            if values(&statistics, "pg_stat_user_tables_n_dead_tup", &table) == [900.0] {
                break statistics;
            }
            assert!(Instant::now() < deadline, "{statistics:?}");
        };
        let one = |metric: &str, labels: &[&str]| -> f64 {
            let found = values(&statistics, metric, labels);
            assert_eq!(found.len(), 1, "{metric} {labels:?}: {found:?}");
            found[0]
        };
        let idle = [name, "idle in transaction", "Client"];
        for (metric, labels, expected) in [
            ("pg_stat_activity_count", &idle[..], 1.0),
            ("pg_locks_count", &[name, "accessexclusivelock"], 1.0),
            ("pg_locks_count", &["postgres", "accessexclusivelock"], 0.0),
            ("pg_settings_max_connections", &[], 100.0),
            ("pg_settings_shared_buffers_bytes", &[], 134_217_728.0),
            ("pg_settings_checkpoint_timeout_seconds", &[], 300.0),
            ("pg_replication_is_replica", &[], 0.0),
        ] {
            assert_eq!(one(metric, labels), expected, "{metric}");
        }
        assert!(one("pg_long_running_transactions_oldest_timestamp_seconds", &[]) > 0.0);
        assert!(one("pg_database_size_bytes", &[name]) > 1e6);
        assert!(one("pg_database_wraparound_age_datfrozenxid_seconds", &[name]) < 1e6);
        assert!(one("pg_wal_size_bytes", &[]) > 1e6);
        let of_user = ["postgres", name];
        let calls = values(&statistics, "pg_stat_statements_calls_total", &of_user);
        assert!((1..=20).contains(&calls.len()), "{calls:?}");
        let committed = values(&statistics, "pg_stat_database_xact_commit", &[]);
        assert_eq!(committed.len(), 4, "{committed:?}");
        for found in &statistics.families {
            let all = found.rows.iter().flat_map(|line| &line.values);
            assert!(all.flatten().all(|value| *value >= 0.0), "{found:?}");
        }
        // The same queries work on a standby.
        node.stop(Signal::SIGINT).await;
        drop(node.start_standby().await);
        let statistics = read(&node).await;
        assert_eq!(values(&statistics, "pg_replication_is_replica", &[]), [1.0]);
    });
}

/// The number of sessions that read statistics, and the pid of one.
async fn readers(client: &Client) -> (i64, Option<i32>) {
    let sql =
        "SELECT count(*), max(pid) FROM pg_stat_activity WHERE application_name = 'pgha metrics'";
    let row = client.query_one(sql, &[]).await.unwrap();
    (row.get(0), row.get(1))
}

#[test]
fn statistics_wait_for_no_lock_and_take_one_connection() {
    common::run(async {
        let (node, _) = Node::primary("n1").await;
        let client = node.client().await;
        // An extension whose library is not loaded is skipped without a failure.
        let extension = "CREATE EXTENSION pg_stat_statements";
        execute(&client, extension).await;
        let mut reader = StatisticsReader::new(node.session_options());
        for _ in 0..2 {
            assert_eq!(reader.read().await.unwrap().failures, 0);
        }
        let (count, pid) = readers(&client).await;
        assert_eq!(count, 1);

        let lock = "BEGIN; LOCK TABLE pg_database IN ACCESS EXCLUSIVE MODE";
        execute(&client, lock).await;
        let begun = Instant::now();
        let statistics = reader.read().await.unwrap();
        assert!(statistics.failures > 0);
        let took = begun.elapsed();
        assert!(took < Duration::from_secs(4), "{took:?}");
        execute(&client, "ROLLBACK").await;
        assert_eq!(reader.read().await.unwrap().failures, 0);

        let pid = Pid::from_raw(pid.unwrap());
        kill(pid, Signal::SIGSTOP).unwrap();
        for _ in 0..2 {
            let begun = Instant::now();
            assert!(reader.read().await.is_err());
            assert!(begun.elapsed() < LIMIT / 4, "{:?}", begun.elapsed());
        }
        assert_eq!(readers(&client).await, (1, Some(pid.as_raw())));
        kill(pid, Signal::SIGCONT).unwrap();
        assert_eq!(reader.read().await.unwrap().failures, 0);
    });
}

#[test]
fn counters_from_an_earlier_time_as_primary_are_renewed() {
    common::run(async {
        let (mut node, _) = Node::primary("n1").await;
        let client = node.client().await;
        execute(&client, "CREATE TABLE t AS SELECT 1 AS i; ANALYZE t").await;
        let table = common::value(&client, "SELECT 't'::regclass::oid").await;
        let database = "SELECT oid FROM pg_database WHERE datname = current_database()";
        let database = common::value(&client, database).await;
        // A clean shutdown keeps the counters.
        node.stop(Signal::SIGINT).await;
        node.start(None);
        let session = node.session().await;
        let renew = async || {
            session
                .analyze_stale_tables(database, &[table], LIMIT)
                .await
                .unwrap()
        };
        assert_eq!(renew().await, 1);
        // Up to PostgreSQL 14 the statistics arrive with a delay.
        let deadline = Instant::now() + LIMIT;
        while renew().await > 0 {
            assert!(Instant::now() < deadline, "current counters are renewed");
        }
    });
}

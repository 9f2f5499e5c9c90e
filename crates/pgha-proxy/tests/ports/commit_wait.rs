//! A commit that waits for a standby cannot be interrupted (P2). The standby here never connects.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tokio::time::sleep;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::real::{DELIVERY_DELAY, Postgres, connect, installation, value, wait_for_row};

const SETTINGS: &str = "synchronous_standby_names = absent\nsynchronous_commit = local\n\
                        max_prepared_transactions = 4\nwal_level = logical\n";
const WAITING: &str = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// Returns a server, and a session whose own commits do not wait.
async fn start() -> (Postgres, Client) {
    let postgres = Postgres::primary(SETTINGS).await;
    let other = connect(postgres.rig.read_write).await;
    value(&other, "CREATE TABLE t (n int)").await.unwrap();
    (postgres, other)
}

async fn writer(postgres: &Postgres) -> Client {
    let client = connect(postgres.rig.read_write).await;
    value(&client, "SET synchronous_commit = on").await.unwrap();
    client
}

/// A commit stops waiting when the list is empty.
async fn set_standbys(client: &Client, names: &str) {
    value(
        client,
        &format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"),
    )
    .await
    .unwrap();
    value(client, "SELECT pg_reload_conf()").await.unwrap();
}

/// Interrupts all waiting commits in every way, and checks that they still wait, invisibly.
async fn interrupt(other: &Client, commits: usize) {
    let all_wait = format!("SELECT 1 FROM ({WAITING}) AS w HAVING count(*) = {commits}");
    wait_for_row(other, &all_wait).await;
    for function in ["pg_cancel_backend", "pg_terminate_backend"] {
        value(
            other,
            &format!("SELECT {function}(pid) FROM ({WAITING}) AS w"),
        )
        .await
        .unwrap();
        sleep(DELIVERY_DELAY).await;
        assert_eq!(
            value(other, "SELECT count(*) FROM t").await.unwrap(),
            "0",
            "{function}"
        );
        wait_for_row(other, &all_wait).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_signal_or_timeout_ends_the_wait() {
    let (postgres, other) = start().await;
    value(
        &other,
        "BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'p'",
    )
    .await
    .unwrap();
    let mut sessions = Vec::new();
    for (setup, sql) in [
        ("", "INSERT INTO t VALUES (1)"),
        ("", "COMMIT PREPARED 'p'"),
        (
            "",
            "BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'q'",
        ),
        (
            "SET statement_timeout = 500",
            "DO $$ BEGIN INSERT INTO t VALUES (1); COMMIT; END $$",
        ),
        // The signal arrives after the last check for interrupts, and before the wait.
        (
            "BEGIN; INSERT INTO t VALUES (1); SET CONSTRAINTS ALL DEFERRED; INSERT INTO late VALUES (1)",
            "COMMIT",
        ),
    ] {
        if sql == "COMMIT" {
            let late = "CREATE TABLE late (n int);
                CREATE FUNCTION cancel() RETURNS trigger LANGUAGE plpgsql AS
                  $$ BEGIN RETURN CASE WHEN pg_cancel_backend(pg_backend_pid()) THEN NULL END; END $$;
                CREATE CONSTRAINT TRIGGER cancel AFTER INSERT ON late INITIALLY DEFERRED
                  FOR EACH ROW EXECUTE FUNCTION cancel()";
            value(&other, late).await.unwrap();
        }
        let client = writer(&postgres).await;
        value(&client, setup).await.unwrap();
        sessions.push(tokio::spawn(async move { value(&client, sql).await }));
    }
    interrupt(&other, sessions.len()).await;
    assert!(sessions.iter().all(|session| !session.is_finished()));

    set_standbys(&other, "").await;
    wait_for_row(&other, "SELECT 1 FROM t HAVING count(*) = 4").await;
    // The signals take effect afterward.
    let others =
        "SELECT 1 FROM pg_stat_activity WHERE backend_type = 'client backend' HAVING count(*) = 1";
    wait_for_row(&other, others).await;
    let canceled = value(&other, "SET statement_timeout = 10; SELECT pg_sleep(60)").await;
    assert_eq!(
        canceled.unwrap_err().code(),
        Some(&SqlState::QUERY_CANCELED)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_worker_keeps_waiting_and_can_be_stopped_otherwise() {
    let (postgres, other) = start().await;
    value(&other, "CREATE DATABASE source").await.unwrap();
    let options = format!(
        "host=127.0.0.1 port={} user=app dbname=source",
        postgres.direct.port()
    );
    let source = crate::real::try_connect(&options).await.unwrap();
    let has_two_phase = installation().version.major >= 15;
    let two_phase = if has_two_phase { ", two_phase" } else { "" };
    value(
        &source,
        "CREATE TABLE t (n int); CREATE PUBLICATION p FOR TABLE t",
    )
    .await
    .unwrap();
    value(
        &source,
        "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
    )
    .await
    .unwrap();
    let subscribe = format!(
        "CREATE SUBSCRIPTION s CONNECTION '{options}' PUBLICATION p \
         WITH (create_slot = false, copy_data = false, synchronous_commit = on{two_phase})"
    );
    set_standbys(&other, "").await;
    value(&other, &subscribe).await.unwrap();
    let worker = "SELECT pid FROM pg_stat_subscription WHERE latest_end_lsn IS NOT NULL";
    let mut commit = "INSERT INTO t VALUES (1)";
    if has_two_phase {
        wait_for_row(
            &other,
            "SELECT 1 FROM pg_subscription WHERE subtwophasestate = 'e'",
        )
        .await;
        value(
            &source,
            "BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'p'",
        )
        .await
        .unwrap();
        wait_for_row(
            &other,
            "SELECT 1 FROM pg_prepared_xacts WHERE database = 'postgres'",
        )
        .await;
        commit = "COMMIT PREPARED 'p'";
    }
    let first = wait_for_row(&other, worker).await;
    set_standbys(&other, "absent").await;
    // Commits wait once the checkpointer has reloaded, which it does before its next checkpoint.
    // The postmaster has signaled it by the time that it accepts another login.
    wait_for_row(&other, "SHOW synchronous_standby_names").await;
    value(&postgres.local().await, "CHECKPOINT").await.unwrap();
    value(&source, commit).await.unwrap();
    interrupt(&other, 1).await;

    set_standbys(&other, "").await;
    wait_for_row(&other, "TABLE t").await;
    value(&other, "ALTER SYSTEM SET wal_retrieve_retry_interval = 10")
        .await
        .unwrap();
    value(&other, "SELECT pg_reload_conf()").await.unwrap();
    let idle = wait_for_row(&other, &format!("{worker} AND pid <> {first}")).await;
    value(&other, &format!("SELECT pg_terminate_backend({idle})"))
        .await
        .unwrap();
    wait_for_row(&other, &format!("{worker} AND pid <> {idle}")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_or_crash_ends_the_wait_and_no_client_sees_the_commit() {
    for signal in [Signal::SIGINT, Signal::SIGKILL] {
        let (mut postgres, other) = start().await;
        let (client, reader) = (writer(&postgres).await, connect(postgres.direct).await);
        // It never waits, so it does not notice the death of the postmaster.
        let spin = "DO $$ BEGIN WHILE NOT EXISTS (TABLE t) LOOP END LOOP; RAISE 'seen'; END $$";
        let pid = value(&reader, "SELECT pg_backend_pid()").await.unwrap();
        let stop = async {
            wait_for_row(&other, WAITING).await;
            wait_for_row(
                &other,
                &format!("SELECT 1 FROM pg_stat_activity WHERE pid = {pid} AND state = 'active'"),
            )
            .await;
            postgres.signal(signal);
            Instant::now()
        };
        let (committed, read, stopped_at) = tokio::join!(
            value(&client, "INSERT INTO t VALUES (1)"),
            value(&reader, spin),
            stop
        );
        committed.expect_err("no standby has it");
        assert_ne!(
            read.unwrap_err().code(),
            Some(&SqlState::RAISE_EXCEPTION),
            "{signal}"
        );
        while !postgres.has_exited() {
            assert!(stopped_at.elapsed() < Duration::from_secs(10), "{signal}");
            sleep(Duration::from_millis(5)).await;
        }
    }
}

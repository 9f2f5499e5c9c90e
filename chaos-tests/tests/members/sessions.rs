//! Sessions that harm all others: one that holds vacuum back, and one that makes them queue for a
//! table.

use std::time::{Duration, Instant};

use anyhow::ensure;
use futures_util::future::try_join_all;
use pgha_harness::{Cluster, ClusterOptions};

use crate::helpers::{TIMEOUT, assert_prints, metric_of, set, until_prints, until_value};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schema_change_with_a_queue_is_named_and_cancelled_by_rule() -> anyhow::Result<()> {
    let cluster = Cluster::start(1).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    port.run("CREATE TABLE shop AS SELECT 1 AS n").await?;
    let reader = port.connect(TIMEOUT).await?;
    reader.run("BEGIN; SELECT FROM shop").await?;
    let mut clients = Vec::new();
    for _ in 0..50 {
        clients.push(port.connect(TIMEOUT).await?);
    }
    let alter = "ALTER TABLE shop ADD COLUMN price int";
    let queue = || async {
        until_value(
            &port,
            "SELECT count(*) FROM pg_locks WHERE NOT granted",
            &1_i64,
        )
        .await?;
        let began = Instant::now();
        try_join_all(
            clients
                .iter()
                .map(|client| client.value::<i32>("SELECT n FROM shop")),
        )
        .await?;
        anyhow::Ok(began.elapsed())
    };

    let cause = "is waiting for AccessExclusiveLock on table public.shop in database postgres, blocked by process";
    let operator = async {
        until_prints(
            &ctl,
            &["status"],
            &[cause, "idle in transaction", "pg_cancel_backend"],
        )
        .await?;
        ensure!(metric_of(&cluster, "n1", "pgha_lock_queue_sessions").await? == 50);
        set(&cluster, &["lock_queue_max=2s"]).await
    };
    let (altered, waited, operated) = tokio::join!(port.run(alter), queue(), operator);
    operated?;
    ensure!(altered.is_err() && waited? > Duration::from_secs(2));

    let (altered, waited) = tokio::join!(port.run(alter), queue());
    let waited = waited?;
    ensure!(
        altered.is_err() && (1..6).contains(&waited.as_secs()),
        "{waited:?}"
    );
    until_prints(&ctl, &["events"], &["was blocking 50 sessions", cause]).await?;
    ensure!(cluster.member("n1")?.postgres_log_text().contains(cause));

    // Without a queue behind it the statement may wait, and the lock holder is unaffected.
    let commit = async {
        let outlasts_the_rule = "SELECT count(*) FROM pg_stat_activity \
            WHERE wait_event = 'relation' AND query_start < now() - interval '3 seconds'";
        until_value(&port, outlasts_the_rule, &1_i64).await?;
        reader.run("SELECT n FROM shop; COMMIT").await
    };
    tokio::try_join!(port.run(alter), commit)?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vacuum_blockers_are_named_and_terminated_by_rule() -> anyhow::Result<()> {
    let options =
        ClusterOptions::new(1).initial("postgres.parameters.max_prepared_transactions", 2);
    let cluster = Cluster::start_with(options.initial("vacuum.hold_max", 10_000)).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    port.run("BEGIN; CREATE TABLE forgotten (); PREPARE TRANSACTION 'it''s old'")
        .await?;
    let (idle, bystander) = (port.connect(TIMEOUT).await?, port.connect(TIMEOUT).await?);
    idle.run("BEGIN; SELECT txid_current()").await?;
    bystander
        .run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        .await?;
    let session = port.connect(TIMEOUT).await?;
    session.run("SET synchronous_commit = off").await?;
    session
        .run("DO 'BEGIN FOR n IN 1..11000 LOOP PERFORM txid_current(); COMMIT; END LOOP; END'")
        .await?;

    let words = [
        "vacuum is held back by prepared transaction 'it's old' of user postgres",
        "11000 transactions old",
        "`ROLLBACK PREPARED 'it''s old'` in database postgres",
    ];
    until_prints(&ctl, &["status"], &words).await?;
    assert_prints(
        &ctl,
        &["events"],
        &["vacuum.hold_max (10000) exceeded on n1: terminated process"],
    )
    .await?;
    ensure!(idle.run("SELECT 1").await.is_err());
    // The bystander's snapshot is just as old, but only because of the other transactions.
    bystander.run("COMMIT").await?;
    ensure!(metric_of(&cluster, "n1", "pgha_vacuum_held_transactions").await? >= 11_000);
    set(&cluster, &["vacuum.ends=prepared"]).await?;
    until_value(&port, "SELECT count(*) FROM pg_prepared_xacts", &0_i64).await?;
    cluster.finish();
    Ok(())
}

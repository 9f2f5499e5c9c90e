//! A cluster in which PostgreSQL assigns no more transaction IDs still gets a primary that can
//! vacuum.

use anyhow::ensure;
use pgha_harness::plain::{self, PlainPostgres};
use pgha_harness::{Cluster, ClusterOptions, wait};

use crate::adopt::with_old_password;
use crate::helpers::{TIMEOUT, kill_primary, path_string, until_prints, until_value};

/// PostgreSQL 14 and later stop about 1,000 transactions after this ID.
const NEXT_XID: u32 = 2_144_483_000;
/// A segment of `pg_xact` covers 2^20 transactions.
const LAST_SEGMENT: u32 = NEXT_XID >> 20;

/// Creates old data on n1, where a logical slot keeps vacuum from advancing.
async fn create_old_data(cluster: &mut Cluster) -> anyhow::Result<()> {
    let directory = cluster.member("n1")?.postgres_directory();
    let mut server = PlainPostgres::init(&cluster.account, &directory, cluster.ports.take()?)?;
    server.set("wal_level", "logical");
    server.start(None).await?;
    let hold = "SELECT pg_create_logical_replication_slot('forgotten', 'pgoutput')";
    server.target().run(hold).await?;
    server.stop()?;
    let (next, data) = (NEXT_XID.to_string(), path_string(&directory));
    plain::run_binary(&cluster.account, "pg_resetwal", &["-x", &next, &data])?;
    // A missing segment counts as corruption. Only the last one is read.
    for number in 1..=LAST_SEGMENT {
        let pages = if number == LAST_SEGMENT { 32 } else { 1 };
        let segment = directory.join(format!("pg_xact/{number:04X}"));
        cluster
            .account
            .write_file(&segment, &vec![0; pages << 13], 0o600)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_primary_changes_at_the_wraparound_stop() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3)
        .initial("sync.mode", "sync")
        .initial("postgres.parameters.wal_level", "logical")
        .initial("postgres.parameters.autovacuum_naptime", 1);
    let mut cluster = Cluster::prepare(options)?;
    create_old_data(&mut cluster).await?;
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    let (ctl, port) = (cluster.ctl(), with_old_password(cluster.read_write("n3")?));
    // Until autovacuum has advanced as far as the slot allows, it would lift the stop again.
    let is_held = "SELECT bool_and(datfrozenxid = catalog_xmin) \
                   FROM pg_database, pg_replication_slots WHERE slot_name = 'forgotten'";
    until_value(&port, is_held, &true).await?;
    let session = port.connect(TIMEOUT).await?;
    session
        .run("SET client_min_messages = error; SET synchronous_commit = off")
        .await?;
    let use_ids = "DO $$BEGIN LOOP PERFORM txid_current(); COMMIT; END LOOP; END$$";
    let stop = format!(
        "{:#}",
        session.run(use_ids).await.expect_err("it cannot end")
    );
    ensure!(stop.contains("not accepting commands"), "{stop}");
    until_prints(&ctl, &["status"], &["assigns no more transaction IDs"]).await?;

    // The slot stays behind, so autovacuum repairs the data on n2.
    ctl.run_ok(&["switchover", "--yes", "--to", "n2"]).await?;
    wait::until("a write", TIMEOUT, || {
        port.run("CREATE TABLE IF NOT EXISTS kept AS SELECT 1")
    })
    .await?;
    ensure!(
        port.value::<i64>("SELECT count(*) FROM pg_replication_origin")
            .await?
            == 0
    );

    // The other members have to prove a timeline that has no fork row.
    cluster.wait_standbys(2).await?;
    kill_primary(&mut cluster, "n2").await?;
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    for member in &cluster.members {
        until_value(
            &with_old_password(cluster.direct(&member.name)?),
            "TABLE kept",
            &1,
        )
        .await?;
        ensure!(
            !member.log_text().contains("missing fork id"),
            "{}",
            member.name
        );
    }
    cluster.finish();
    Ok(())
}

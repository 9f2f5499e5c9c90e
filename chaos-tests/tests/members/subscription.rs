//! Logical slot failover: a consumer continues after a change of primary. PostgreSQL 17 and later
//! keep its slot on the replicas (manual, "Replication Slot Synchronization"); for earlier versions
//! pgha does.

mod durability;

use std::collections::BTreeMap;

use pgha_harness::account::Account;
use pgha_harness::plain::{self, PlainPostgres};
use pgha_harness::scratch::Scratch;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, skip, wait};

use crate::access::{self, new_secret};
use crate::helpers::{TIMEOUT, kill_primary, others, path_string, primary_first, set, until_value};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_outlives_its_primary() -> anyhow::Result<()> {
    let version = plain::major()?;
    if version < 17 {
        let reason = format!(
            "PostgreSQL {version} keeps no logical slots on replicas; PGHA_PG_BIN_DIR chooses another"
        );
        skip::report("a_subscription_outlives_its_primary", reason);
        return Ok(());
    }
    let options = ClusterOptions::new(3)
        .initial("postgres.parameters.wal_level", "logical")
        .initial("postgres.parameters.hot_standby_feedback", "on")
        .initial("postgres.parameters.sync_replication_slots", "on");
    let mut cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    let port = cluster.read_write(&primary)?;
    port.run("CREATE TABLE told (i int); CREATE PUBLICATION all_of_it FOR TABLE told")
        .await?;

    let directory = cluster.scratch.path().join("subscriber");
    let mut subscriber = PlainPostgres::init(&cluster.account, &directory, cluster.ports.take()?)?;
    subscriber.start(None).await?;
    let downstream = subscriber.target();
    downstream.run("CREATE TABLE told (i int)").await?;
    downstream
        .run(&create_subscription_sql(&port, "failover = true"))
        .await?;
    let rows = "SELECT count(*) FROM told";
    port.run("INSERT INTO told VALUES (1)").await?;
    until_value(&downstream, rows, &1_i64).await?;

    let ready = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'mirror' AND synced AND NOT temporary";
    for name in others(&cluster, &primary) {
        until_value(&cluster.direct(&name)?, ready, &1_i64).await?;
    }
    cluster.ctl().run_ok(&["switchover", "--yes"]).await?;
    assert_ne!(cluster.primary().await?, primary);
    port.run("INSERT INTO told VALUES (2)").await?;
    until_value(&downstream, rows, &2_i64).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    subscriber.kill();
    cluster.finish();
    Ok(())
}

/// Returns the statement that subscribes to the server at this port.
fn create_subscription_sql(port: &Target, with: &str) -> String {
    let (host, number, password) = (port.address.ip(), port.address.port(), &port.password);
    format!(
        "CREATE SUBSCRIPTION mirror CONNECTION 'host={host} port={number} user=postgres dbname=postgres password={password}' \
         PUBLICATION all_of_it WITH ({with})"
    )
}

/// Counts how often a member has logged a usable copy of the slot.
fn copies(cluster: &Cluster, name: &str) -> anyhow::Result<usize> {
    let log = cluster.member(name)?.log_text();
    let good = "logical slot mirror is ready for failover to this member";
    Ok(log.matches(good).count())
}

/// Waits until every replica has a usable copy of the slot. `before` has each one's previous count.
async fn wait_for_slot_copies(
    cluster: &Cluster,
    primary: &str,
    before: &BTreeMap<String, usize>,
) -> anyhow::Result<()> {
    let synced = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'mirror' \
                  AND to_jsonb(pg_replication_slots) ->> 'synced' = 'true' AND NOT temporary";
    let by_postgres = plain::major()? >= 17;
    for name in others(cluster, primary) {
        let replica = cluster.direct(&name)?;
        wait::until(&format!("a good slot on {name}"), TIMEOUT * 2, || async {
            let good = match by_postgres {
                true => replica.value::<i64>(synced).await? == 1,
                false => copies(cluster, &name)? > before.get(&name).copied().unwrap_or(0),
            };
            anyhow::ensure!(good, "{:?}", cluster.status().await?);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// A consumer reads its unread changes from the next primary. They always include a row from before
/// a schema change, whose decoding needs catalog rows that no session needs any more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_declared_slot_loses_no_change_with_its_primary() -> anyhow::Result<()> {
    // With a secret, replicas reach the primary by TLS only: so must the copies of its slots.
    let account = Account::detect()?;
    let files = Scratch::new(&account)?;
    let secret = new_secret(files.path(), "secret", &account)?;
    let options = ClusterOptions::new(3)
        .initial("postgres.parameters.wal_level", "logical")
        .flag(access::SECRET_FLAG, &path_string(&secret));
    let mut cluster = Cluster::start_with(options).await?;
    let ctl = cluster.ctl();
    let mut primary = cluster.primary().await?;
    let mut port = cluster.read_write(&primary)?;
    port.run("CREATE TABLE told (i int); CREATE PUBLICATION all_of_it FOR TABLE told")
        .await?;
    let slot = ["slots.mirror=logical:postgres:pgoutput"];
    wait::until("settings of this version", TIMEOUT, || set(&cluster, &slot)).await?;

    let directory = cluster.scratch.path().join("subscriber");
    let mut subscriber = PlainPostgres::init(&cluster.account, &directory, cluster.ports.take()?)?;
    subscriber.start(None).await?;
    let downstream = subscriber.target();
    downstream
        .run("CREATE TABLE told (i int, c1 int, c2 int)")
        .await?;
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'mirror'";
    until_value(&port, slots, &1_i64).await?;
    // Every member's port routes to the primary, except that of the member that is killed below.
    let [_, spared, second] = primary_first(&cluster).await?;
    // PostgreSQL 17 and later drop the slot on the replicas unless the subscription enables
    // failover.
    let failover = match plain::major()? {
        ..17 => "",
        _ => ", failover = true",
    };
    let with = format!("create_slot = false, slot_name = 'mirror'{failover}");
    let stays = cluster.read_write(&spared)?;
    downstream
        .run(&create_subscription_sql(&stays, &with))
        .await?;
    let rows = "SELECT coalesce(string_agg(i::text, ' ' ORDER BY i), '') FROM told";
    port.run("INSERT INTO told VALUES (1)").await?;
    until_value(&downstream, rows, "1").await?;

    for (number, arrived) in [(1, "1 10 11 12"), (2, "1 10 11 12 20 21 22")] {
        downstream.run("ALTER SUBSCRIPTION mirror DISABLE").await?;
        let unread = format!(
            "INSERT INTO told VALUES ({number}0); ALTER TABLE told ADD COLUMN c{number} int; \
             INSERT INTO told VALUES ({number}1)"
        );
        port.run(&unread).await?;
        port.run("VACUUM pg_attribute").await?;
        port.run("VACUUM pg_class").await?;
        let names = cluster.names().into_iter();
        let before = names.map(|name| anyhow::Ok((name.clone(), copies(&cluster, &name)?)));
        let before: BTreeMap<_, _> = before.collect::<anyhow::Result<_>>()?;
        let next = if number == 1 {
            ctl.run_ok(&["switchover", "--yes", "--to", &second])
                .await?;
            cluster.primary().await?
        } else {
            cluster.wait_healthy(TIMEOUT).await?;
            kill_primary(&mut cluster, &primary).await?
        };
        assert_ne!(next, primary);
        port = cluster.read_write(&next)?;
        port.run(&format!("INSERT INTO told VALUES ({number}2)"))
            .await?;
        downstream.run("ALTER SUBSCRIPTION mirror ENABLE").await?;
        until_value(&downstream, rows, arrived).await?;
        primary = next;
        if number == 1 {
            // A crash comes next, which cannot wait for the copies as the switchover did.
            wait_for_slot_copies(&cluster, &primary, &before).await?;
        }
    }
    let events = ctl.run_ok(&["events"]).await?.stdout;
    let made = events.matches("logical slot mirror begins").count();
    assert_eq!(made, 1, "{events}");
    subscriber.kill();
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    cluster.finish();
    Ok(())
}

//! Replication slots, which retain WAL for absent members, and cascading replication.

use std::collections::BTreeSet;

use pgha_harness::member::Component;
use pgha_harness::status::MemberStatus;
use pgha_harness::{Cluster, ClusterOptions, plain, wait};

use crate::helpers::{
    TIMEOUT, kill_primary, others, primary_first, set, until_detail, until_member, until_prints,
    until_state, until_value,
};

/// Writes more WAL than a slot may keep, on whichever member is the primary.
async fn outgrow_the_slots(cluster: &Cluster) -> anyhow::Result<()> {
    let port = cluster.read_write(&cluster.primary().await?)?;
    port.run("CREATE TABLE IF NOT EXISTS t (n int)").await?;
    for _ in 0..8 {
        // Each iteration starts a new 16 MiB segment.
        port.run("INSERT INTO t VALUES (1)").await?;
        port.run("SELECT pg_switch_wal()").await?;
    }
    port.run("CHECKPOINT").await
}

/// Both replicas need a re-clone. The second reports that it waits for the first, and starts when
/// the first one's host is lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "minutes: make members-long"]
async fn members_without_their_wal_reclone_one_at_a_time() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let ctl = cluster.ctl();
    let settings = [
        "max_slot_wal=64MiB",
        "clone.max_rate=256KiB",
        "postgres.parameters.wal_keep_size=0",
    ];
    wait::until("settings of this version", TIMEOUT, || {
        set(&cluster, &settings)
    })
    .await?;
    let [primary, first, second] = primary_first(&cluster).await?;
    let server = cluster.direct(&primary)?;
    until_value(&server, "SHOW max_slot_wal_keep_size", "64MB").await?;
    ctl.run_ok(&["stop", &first, &second, "--yes"]).await?;
    for name in [&first, &second] {
        until_state(&cluster, name, "stopped").await?;
    }
    outgrow_the_slots(&cluster).await?;

    ctl.run_ok(&["start", &first]).await?;
    until_state(&cluster, &first, "cloning").await?;
    ctl.run_ok(&["start", &second]).await?;
    until_member(&cluster, &second, "waits", |member| {
        let detail = member.detail.as_deref().unwrap_or_default();
        member.reason.as_deref() == Some("waiting_to_clone") && detail.contains(&first)
    })
    .await?;
    let status = cluster.status().await?;
    let copies = |member: &&MemberStatus| member.state == "cloning";
    let copying = status.members.iter().filter(copies).count();
    assert_eq!(copying, 1, "{status:?}");

    set(&cluster, &["--unset=clone.max_rate"]).await?;
    cluster.member_mut(&first)?.kill(Component::Node)?;
    until_state(&cluster, &second, "streaming").await?;
    cluster.member_mut(&first)?.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    for name in [&first, &second] {
        let log = cluster.member(name)?.log_text();
        let kept = "moved the previous data directory aside";
        assert!(log.contains(kept), "{name}: {log}");
    }

    // Without slots no WAL is kept: the member that is away has to find what `wal_keep_size` has
    // left.
    set(&cluster, &["use_slots=false"]).await?;
    ctl.run_ok(&["stop", &second, "--yes"]).await?;
    outgrow_the_slots(&cluster).await?;
    let server = cluster.direct(&cluster.primary().await?)?;
    wait::until("slots that keep no WAL", TIMEOUT, || async {
        let kept = "SELECT coalesce(max(pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn)), 0)::int8 \
                    FROM pg_replication_slots";
        let kept: i64 = server.value(kept).await?;
        anyhow::ensure!(kept < 32 << 20, "{kept} bytes are kept");
        Ok(())
    })
    .await?;
    cluster.finish();
    Ok(())
}

async fn slots_of(cluster: &Cluster, name: &str) -> anyhow::Result<BTreeSet<String>> {
    let sql =
        "SELECT slot_name::text FROM pg_replication_slots WHERE slot_name !~ '^pgha_t[0-9]+_'";
    let session = cluster.direct(name)?.connect(TIMEOUT).await;
    let session = session.map_err(|error| anyhow::anyhow!("{name}: {error:?}"))?;
    let rows = session.rows(sql).await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

async fn wait_for_slots(cluster: &Cluster, name: &str, wanted: &[&str]) -> anyhow::Result<()> {
    let wanted: BTreeSet<String> = wanted.iter().map(|slot| (*slot).to_owned()).collect();
    wait::until(&format!("{wanted:?} on {name}"), TIMEOUT, || async {
        let there = slots_of(cluster, name).await?;
        anyhow::ensure!(there == wanted, "{there:?}");
        Ok(())
    })
    .await
}

/// Users' slots and a logical consumer's progress. Without standby feedback the replicas have no
/// copy of a logical slot, so a failover loses it. PostgreSQL 17 and later keep the
/// copies themselves. The subscription tests cover consumers that continue from a copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn declared_slots_follow_the_primary_and_foreign_ones_stay() -> anyhow::Result<()> {
    let copied = plain::major()? >= 17;
    let options = ClusterOptions::new(3).initial("postgres.parameters.wal_level", "logical");
    let options = match copied {
        true => options,
        false => options.initial("postgres.parameters.hot_standby_feedback", "off"),
    };
    let mut cluster = Cluster::start_with(options).await?;
    let ctl = cluster.ctl();
    let first = cluster.primary().await?;
    let port = cluster.read_write(&first)?;
    port.run("CREATE TABLE told (i int); SELECT pg_create_physical_replication_slot('pgha_by_hand', true)")
        .await?;
    let declare = [
        "slots.backup=physical",
        "slots.changes=logical:postgres:test_decoding",
    ];
    wait::until("settings of this version", TIMEOUT, || {
        set(&cluster, &declare)
    })
    .await?;
    wait_for_slots(&cluster, &first, &["backup", "changes", "pgha_by_hand"]).await?;
    let on_replicas: &[&str] = if copied {
        &["backup", "changes"]
    } else {
        &["backup"]
    };
    for name in others(&cluster, &first) {
        wait_for_slots(&cluster, &name, on_replicas).await?;
    }
    let read = "SELECT count(*) FROM pg_logical_slot_get_changes('changes', NULL, NULL) WHERE data LIKE 'table%'";
    port.run("INSERT INTO told VALUES (1)").await?;
    assert_eq!(port.value::<i64>(read).await?, 1);

    // Positions sent to a consumer may be lost with the primary, so the new WAL must continue
    // beyond them.
    let given: String = port.value("SELECT pg_current_wal_lsn()::text").await?;
    let second = kill_primary(&mut cluster, &first).await?;
    let port = cluster.read_write(&second)?;
    let beyond = format!("SELECT pg_current_wal_lsn() > '{given}'::pg_lsn + (48 << 20)");
    let is_beyond = port.value::<bool>(&beyond).await?;
    assert!(is_beyond, "positions after {given} are used again");
    if !copied {
        let says = async |text| {
            let said = ctl.run(&["doctor"]).await?;
            anyhow::ensure!(said.stdout.contains(text), "{said:?}");
            Ok(())
        };
        wait::until("the report", TIMEOUT, || {
            says("logical slot changes is lost")
        })
        .await?;
        assert!(
            port.value::<i64>(read).await.is_err(),
            "changes are skipped"
        );
        set(&cluster, &["--unset=slots.changes"]).await?;
        set(&cluster, &declare).await?;
        let message = format!("logical slot changes begins on {second}");
        until_prints(&ctl, &["events"], &[&message]).await?;
    }
    wait_for_slots(&cluster, &second, &["backup", "changes"]).await?;
    port.run("INSERT INTO told VALUES (2)").await?;
    assert_eq!(port.value::<i64>(read).await?, 1);

    // The slot follows its setting.
    port.run("CREATE DATABASE other").await?;
    set(&cluster, &["slots.changes=logical:other:test_decoding"]).await?;
    let place = "SELECT coalesce(max(database), '')::text FROM pg_replication_slots WHERE slot_name = 'changes'";
    until_value(&port, place, "other").await?;

    cluster.member_mut(&first)?.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    wait::until("the slots of the old primary", TIMEOUT, || async {
        let there = slots_of(&cluster, &first).await?;
        // A logical slot that is not a copy would return wrong changes after another promotion.
        let good = there.contains("backup") && (copied || !there.contains("changes"));
        anyhow::ensure!(good, "{there:?}");
        Ok(())
    })
    .await?;
    set(&cluster, &["--unset=slots.backup"]).await?;
    for name in others(&cluster, &second) {
        let copies = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'backup'";
        until_value(&cluster.direct(&name)?, copies, &0_i64).await?;
    }
    wait_for_slots(&cluster, &second, &["backup", "changes"]).await?;
    cluster.finish();
    Ok(())
}

/// Waits until `name` streams from `from`.
async fn wait_streaming_from(cluster: &Cluster, name: &str, from: &str) -> anyhow::Result<()> {
    let server = cluster.direct(name)?;
    let port = i32::from(cluster.direct(from)?.address.port());
    let sender = "SELECT sender_port FROM pg_stat_wal_receiver WHERE status = 'streaming'";
    until_value(&server, sender, &port).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "minutes: make members-long"]
async fn a_replica_streams_from_another_falls_back_and_returns() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let [first, middle, last] = primary_first(&cluster).await?;
    let ctl = cluster.ctl();
    let from = format!("replicate_from={middle}");
    wait::until("tags of this version", TIMEOUT, || async {
        ctl.run_ok(&["member", "set", &last, &from]).await.map(drop)
    })
    .await?;
    wait_streaming_from(&cluster, &last, &middle).await?;
    let port = cluster.read_write(&first)?;
    port.run("CREATE TABLE t AS SELECT 1 AS i").await?;
    until_value(&cluster.direct(&last)?, "SELECT count(*) FROM t", &1_i64).await?;

    cluster.member_mut(&middle)?.kill(Component::Node)?;
    wait_streaming_from(&cluster, &last, &first).await?;
    cluster.member_mut(&middle)?.start()?;
    wait_streaming_from(&cluster, &last, &middle).await?;

    // Another primary, on another timeline.
    for next in [&middle, &first] {
        ctl.run_ok(&["switchover", "--to", next, "--yes"]).await?;
        wait_streaming_from(&cluster, &last, &middle).await?;
    }
    ctl.run_ok(&["member", "set", &last, "no_fallback=true"])
        .await?;
    cluster.member_mut(&middle)?.kill(Component::Node)?;
    until_detail(&cluster, &last, &["no_fallback"]).await?;
    cluster.member_mut(&middle)?.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    wait_streaming_from(&cluster, &last, &middle).await?;
    cluster.finish();
    Ok(())
}

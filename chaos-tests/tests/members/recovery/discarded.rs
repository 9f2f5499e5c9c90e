//! The only copy of a commit is never discarded silently (P18).

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pgha_harness::member::Component;
use pgha_harness::process::run_ok;
use pgha_harness::{Cluster, plain, wait};
use serde_json::Value;

use super::{COUNT, boot, ctl, options, power_off, restore_from, until_finding, with_backup};
use crate::helpers::{TIMEOUT, primary_first, set, until_prints, until_rows, until_state};
use crate::standby_cluster::{demote_to_standby, insert_rows, source};

const MANUAL: &str = include_str!("../../../../docs/lost-commits.md");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_primary_can_wait_and_saves_its_wal() -> Result<()> {
    let (mut cluster, _) = source(3).await?;
    let [old, one, other] = primary_first(&cluster).await?;
    set(&cluster, &["on_divergence=wait", "sync.mode=async"]).await?;
    until_rows(&cluster, "notes", 100).await?;
    for name in [&one, &other] {
        ctl(&cluster, &format!("stop --yes {name}")).await?;
    }
    cluster
        .read_write(&old)?
        .run("CREATE TABLE orders AS SELECT 'ann@example.com' AS customer")
        .await?;
    cluster.member_mut(&old)?.kill(Component::Node)?;
    for name in [&one, &other] {
        until_prints(&cluster.ctl_of(name)?, &["start", name], &[]).await?;
    }
    cluster.wait_primary_other_than(&old, TIMEOUT).await?;
    cluster.restart_stopped()?;
    until_finding(&cluster, "problem", "waits instead of rewinding").await?;
    assert_eq!(
        cluster
            .direct(&old)?
            .value::<String>("TABLE orders")
            .await?,
        "ann@example.com"
    );

    set(&cluster, &["on_divergence=rewind"]).await?;
    until_state(&cluster, &old, "streaming").await?;
    until_prints(&cluster.ctl(), &["history"], &["saved in"]).await?;
    let history: Vec<Value> = cluster.ctl().json(&["history"]).await?;
    let path = history
        .iter()
        .find_map(|it| it["discarded_wal"][0]["path"].as_str())
        .context("no path")?;
    let summary: Value = serde_json::from_slice(&fs::read(format!("{path}/summary.json"))?)?;
    let range = &summary["ranges"][0];
    let lsn = |key: &str| {
        anyhow::Ok(serde_json::from_value::<pgha_core::Lsn>(range[key].clone())?.to_string())
    };
    let commands: Vec<_> = MANUAL
        .lines()
        .filter(|it| it.starts_with("pg_waldump ") || it.starts_with("grep "))
        .collect();
    let script = commands
        .join("\n")
        .replace("0/3000148", &lsn("from")?)
        .replace("0/3000A30", &lsn("to")?);
    let search = format!("{}:/usr/bin", plain::binaries()?.display());
    let read = run_ok(
        Command::new("/bin/sh")
            .args(["-ec", &script])
            .env("PATH", search)
            .current_dir(path),
    )?;
    ensure!(
        ["COMMIT 2", "INSERT", "ann@example.com"]
            .iter()
            .all(|it| read.contains(it)),
        "{read}"
    );
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_cluster_keeps_what_its_restored_source_lacks() -> Result<()> {
    let (mut site_a, site_b) = (with_backup(options(1)).await?, Cluster::start(2).await?);
    demote_to_standby(&site_b, &site_a).await?;
    until_rows(&site_b, "notes", 100).await?;
    ctl(&site_a, "backup check").await?;
    insert_rows(&site_a, 7).await?;
    until_rows(&site_b, "notes", 107).await?;
    power_off(&mut site_a)?;
    site_a.members[0].remove_postgres_directory()?;
    site_a.members[0].remove_raft_directory()?;
    restore_from(&site_a, "latest")?;
    boot(&mut site_a).await?;
    assert_eq!(site_a.direct("n1")?.value::<i64>(COUNT).await?, 100);

    until_finding(&site_b, "problem", "waits instead of rewinding").await?;
    until_rows(&site_b, "notes", 107).await?;
    ctl(&site_b, "promote-cluster --yes --source-is-down").await?;
    insert_rows(&site_b, 1).await?;
    until_rows(&site_b, "notes", 108).await?;

    demote_to_standby(&site_b, &site_a).await?;
    until_rows(&site_b, "notes", 100).await?;
    until_prints(&site_b.ctl(), &["history"], &["saved in"]).await?;
    site_b.finish();
    site_a.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_replica_that_does_not_start_saves_its_wal() -> Result<()> {
    let (mut cluster, _) = source(3).await?;
    let [old, ahead, behind] = primary_first(&cluster).await?;
    set(&cluster, &["sync.mode=async"]).await?;
    until_rows(&cluster, "notes", 100).await?;
    ctl(&cluster, &format!("stop --yes {behind}")).await?;
    insert_rows(&cluster, 7).await?;
    wait::until("the rows on one replica", TIMEOUT, || async {
        ensure!(cluster.direct(&ahead)?.value::<i64>(COUNT).await? == 107);
        Ok(())
    })
    .await?;
    ctl(&cluster, &format!("stop --yes {ahead}")).await?;
    let data = cluster.member(&ahead)?.postgres_directory();
    fs::remove_dir_all(data.join("pg_xact"))?;
    cluster.member_mut(&old)?.kill(Component::Node)?;
    let client = cluster.ctl_of(&behind)?;
    until_prints(&client, &["start", &behind], &[]).await?;
    let failover = ["failover", "--yes", "--allow-data-loss", "--to", &behind];
    wait::until("the failover", TIMEOUT, || async {
        client.run(&failover).await?;
        cluster
            .direct(&behind)?
            .run("CREATE TABLE IF NOT EXISTS later ()")
            .await
    })
    .await?;

    client.run_ok(&["start", "--no-wait", &ahead]).await?;
    until_prints(
        &client,
        &["history"],
        &["saved in", &format!("{ahead}/discarded-wal")],
    )
    .await?;
    cluster.finish();
    Ok(())
}

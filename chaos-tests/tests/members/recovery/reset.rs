//! A cluster whose PostgreSQL data is intact comes back without a dump.

use std::process::Command;

use anyhow::{Result, ensure};
use pgha_harness::process::run_ok;
use pgha_harness::{Cluster, plain, wait};

use super::{boot, ctl, options, power_off, repository, with_backup};
use crate::helpers::{
    TIMEOUT, assert_prints, primary_first, set, until_prints, until_rows, until_value,
};
use crate::standby_cluster::{insert_rows, source};

fn reset(cluster: &Cluster, name: &str, more: &[&str]) -> Result<String> {
    let mut command = cluster.account.command(&cluster.binaries.pgha, None);
    command
        .args(["reset", "--confirm", &options(1).cluster])
        .args(more);
    run_ok(command.args(&cluster.member(name)?.flags).current_dir("/"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_and_the_settings_outlive_all_raft_stores() -> Result<()> {
    let mut cluster = with_backup(options(3)).await?;
    set(&cluster, &["max_slot_wal=3GiB"]).await?;
    let stored = [
        "-rq",
        "max_slot_wal",
        &repository(&cluster),
        "--include=pgha-cluster.json",
    ];
    wait::until("the stored settings", TIMEOUT, || async {
        run_ok(Command::new("grep").args(stored))
    })
    .await?;
    until_rows(&cluster, "notes", 100).await?;
    let running = format!("{:?}", reset(&cluster, "n1", &[]));
    ensure!(
        running.contains("stop pgha on this host first"),
        "{running}"
    );
    power_off(&mut cluster)?;
    for member in &mut cluster.members {
        member.remove_raft_directory()?;
    }
    cluster.restart_stopped()?;
    until_prints(&cluster.ctl(), &["status"], &["pgha reset"]).await?;

    power_off(&mut cluster)?;
    for name in cluster.names() {
        reset(&cluster, &name, &[])?;
    }
    boot(&mut cluster).await?;
    insert_rows(&cluster, 1).await?;
    until_rows(&cluster, "notes", 101).await?;
    assert_prints(&cluster.ctl(), &["settings", "show"], &["3GiB"]).await?;
    ctl(&cluster, "backup check").await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manually_promoted_data_becomes_the_first_primary() -> Result<()> {
    let (mut cluster, _) = source(3).await?;
    let [old, promoted, other] = primary_first(&cluster).await?;
    let chosen = [
        "postgres.hba.10=host all intern all reject",
        "sync.site=any",
        "sync.mode=strict",
    ];
    set(&cluster, &chosen).await?;
    let is_published = "SELECT current_setting('pgha.settings') ~ 'intern'";
    until_value(&cluster.direct(&promoted)?, is_published, &true).await?;
    until_rows(&cluster, "notes", 100).await?;
    power_off(&mut cluster)?;
    for name in [&old, &other] {
        cluster.member_mut(name)?.remove_postgres_directory()?;
    }
    let data = cluster.member(&promoted)?.postgres_directory();
    // This also leaves the control file with a limit above the member's own, as a primary can.
    let script = "rm postmaster.pid && mv standby.signal recovery.signal && echo 'CREATE TABLE manual AS SELECT 1' | \
                  \"$0\" --single -D . -c restore_command=false -c synchronous_standby_names= \
                  -c max_connections=500 postgres";
    let mut shell = cluster.account.command("/bin/sh", None);
    run_ok(
        shell
            .args(["-c", script])
            .arg(plain::binaries()?.join("postgres"))
            .current_dir(data),
    )?;
    cluster.restart_stopped()?;
    until_prints(&cluster.ctl(), &["status"], &["no_candidate"]).await?;

    power_off(&mut cluster)?;
    reset(&cluster, &promoted, &["--promote"])?;
    for name in [&old, &other] {
        reset(&cluster, name, &[])?;
    }
    boot(&mut cluster).await?;
    until_rows(&cluster, "notes", 100).await?;
    until_rows(&cluster, "manual", 1).await?;
    wait::until("the former settings", TIMEOUT, || async {
        let shown: serde_json::Value = cluster.ctl().json(&["settings", "show"]).await?;
        for (key, value) in chosen.iter().filter_map(|it| it.split_once('=')) {
            ensure!(shown["values"][key] == value, "{shown}");
        }
        Ok(())
    })
    .await?;
    cluster.finish();
    Ok(())
}

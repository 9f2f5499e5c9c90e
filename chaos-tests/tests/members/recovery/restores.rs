//! Restores of a running cluster (P19), and of a lost one.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use anyhow::{Result, ensure};
use pgha_harness::member::Component;
use pgha_harness::process::{KillOnDrop, run_ok};
use pgha_harness::{ClusterOptions, plain, wait};

use super::{
    COUNT, UNBUNDLED, block, boot, ctl, options, prepare_copy, repository, restore_from,
    restored_rows, stored_file, with_backup,
};
use crate::helpers::{
    TIMEOUT, assert_prints, path_string, primary_first, set, until_prints, until_rows,
};
use crate::standby_cluster::insert_rows;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accepted_restore_is_checked_first_and_survives_interruptions() -> Result<()> {
    let mut cluster = with_backup(options(3)).await?;
    let [primary, excluded, eligible] = primary_first(&cluster).await?;
    let (client, port) = (cluster.ctl(), cluster.read_write(&primary)?);
    ctl(&cluster, &format!("member set {excluded} priority=0")).await?;
    let home = cluster.member(&eligible)?.directory.clone();
    let wal = home.join("postgres/pg_wal");
    ctl(&cluster, &format!("stop --yes {eligible}")).await?;
    fs::rename(&wal, home.join("wal"))?;
    symlink(home.join("wal"), &wal)?;
    ctl(&cluster, &format!("start {eligible}")).await?;
    let second: String = port.value("SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS') FROM pg_sleep(2)").await?;
    port.run("CREATE TABLE last ()").await?;
    let time: String = port.value("SELECT to_json(now()) #>> '{}'").await?;
    port.run("SELECT pg_create_restore_point('good'); DELETE FROM notes")
        .await?;
    let unknown = client
        .run(&["--output", "json", "restore", "--to", "yesterday"])
        .await?;
    ensure!(
        unknown.code == 1
            && unknown.stdout.contains("\"refused\"")
            && !unknown.stderr.contains("MiB"),
        "{unknown:?}"
    );

    let (accept, session) = (["restore", "accept", "--yes"], port.connect(TIMEOUT).await?);
    let staged = ctl(&cluster, &format!("restore --to {time} --on {excluded}")).await?;
    ensure!(staged.split("as of ").nth(1) > Some(&second), "{staged}");
    client
        .run(&accept)
        .await?
        .assert_refused(1, &["priority"])?;
    assert_eq!(session.value::<i64>(COUNT).await?, 0);
    ctl(&cluster, "restore cancel").await?;

    ensure!(
        ctl(&cluster, "restore --to good")
            .await?
            .starts_with(&eligible)
    );
    let accepting = KillOnDrop(client.command(&accept).spawn()?);
    let former = home.join("postgres.before-restore-1");
    wait::until_true("the swap of the data", TIMEOUT, || former.exists()).await?;
    drop(accepting);
    cluster.member_mut(&eligible)?.kill(Component::Node)?;
    cluster.restart_stopped()?;
    until_rows(&cluster, "notes", 100).await?;
    assert_eq!(fs::read_link(wal)?, home.join("pgha-wal-1"));
    until_prints(&client, &["events"], &["was restored to good"]).await?;
    for command in ["history", "explain"] {
        assert_prints(&client, &[command], &["restore to good"]).await?;
    }
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_survives_a_crash_in_its_promotion() -> Result<()> {
    let directory = tempfile::tempdir()?;
    fs::set_permissions(directory.path(), Permissions::from_mode(0o777))?;
    let [script, data, promoted] =
        ["script", "data", "promoted"].map(|it| directory.path().join(it));
    // The first run promotes PostgreSQL in pgha's place, and then keeps pgha from continuing.
    let text = format!(
        "#!/bin/sh\n[ -e {promoted:?} ] && exit\n{:?} promote -D {data:?} && touch {promoted:?} && sleep 60\n",
        path_string(&plain::binaries()?.join("pg_ctl")),
        promoted = path_string(&promoted),
        data = path_string(&data),
    );
    fs::write(&script, text)?;
    fs::set_permissions(&script, Permissions::from_mode(0o755))?;
    let mut cluster =
        with_backup(options(3).flag("--scripts-pre-promote", &path_string(&script))).await?;
    let [primary, replica, _] = primary_first(&cluster).await?;
    symlink(cluster.member(&replica)?.directory.join("postgres"), data)?;
    cluster
        .read_write(&primary)?
        .run("SELECT pg_create_restore_point('good'); DELETE FROM notes")
        .await?;
    ctl(&cluster, &format!("restore --to good --on {replica}")).await?;
    let client = cluster.ctl();
    let _accepting = KillOnDrop(client.command(&["restore", "accept", "--yes"]).spawn()?);
    wait::until_true("the promotion", TIMEOUT, || promoted.exists()).await?;
    cluster.member_mut(&replica)?.kill(Component::Node)?;
    cluster.restart_stopped()?;
    until_prints(&client, &["events"], &["was restored to good"]).await?;
    until_rows(&cluster, "notes", 100).await?;
    ensure!(!ctl(&cluster, "history").await?.contains("failed restore"));
    ensure!(ctl(&cluster, "backup prove").await?.contains("replayed to"));
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_gets_the_settings_but_nothing_that_acts_on_production() -> Result<()> {
    let cluster = with_backup(options(2)).await?;
    let port = cluster.read_write("n1")?;
    port.run("CREATE SUBSCRIPTION feed CONNECTION 'host=127.0.0.1 port=1' PUBLICATION p WITH (connect = false)").await?;
    port.run("ALTER SUBSCRIPTION feed ENABLE").await?;
    set(
        &cluster,
        &[
            "sync.mode=strict",
            "slots.receive=physical",
            "postgres.hba.intern=host all intern all reject",
            "postgres.parameters.app.secret=hunter2",
        ],
    )
    .await?;
    ctl(&cluster, "backup now --yes").await?;
    let search = Command::new("grep")
        .args(["-rq", "--include=pgha-*", "hunter2", &repository(&cluster)])
        .status()?;
    assert_eq!(search.code(), Some(1));

    let mut copy = prepare_copy(&cluster)?;
    let shown = restore_from(&copy, "latest")?;
    ensure!(
        shown.contains("intern all reject") && shown.contains("app.secret: left out"),
        "{shown}"
    );
    boot(&mut copy).await?;
    let port = copy.read_write("n1")?;
    port.run("CREATE ROLE intern LOGIN").await?;
    let inherited = "SELECT count(*) + (SELECT count(*) FROM pg_replication_slots) FROM pg_subscription WHERE subenabled";
    assert_eq!(port.value::<i64>(inherited).await?, 0);
    let url = format!("postgresql://intern@{}/postgres", port.address);
    let refusal = format!(
        "{:?}",
        Command::new(plain::binaries()?.join("psql"))
            .args(["-wc", "", &url])
            .output()?
    );
    ensure!(refusal.contains("reject"), "{refusal}");
    copy.finish();
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_timeouts_and_retired_libraries_do_not_matter() -> Result<()> {
    const LIBRARIES: &str = "postgres.parameters.shared_preload_libraries";
    let cluster = with_backup(ClusterOptions {
        secret: true,
        ..options(1)
    })
    .await?;
    let library = cluster.scratch.path().join("retired.so");
    let installed = run_ok(Command::new(plain::binaries()?.join("pg_config")).arg("--pkglibdir"))?;
    fs::copy(format!("{}/auto_explain.so", installed.trim()), &library)?;
    set(
        &cluster,
        &[format!("{LIBRARIES}={}", path_string(&library))],
    )
    .await?;
    let timeouts = async |value| {
        set(
            &cluster,
            &["idle_session", "statement"]
                .map(|it| format!("postgres.parameters.{it}_timeout={value}")),
        )
        .await
    };
    timeouts("50ms").await?;
    ctl(&cluster, "backup now --yes --kind full").await?;
    timeouts("0").await?;
    set(&cluster, &[format!("{LIBRARIES}=auto_explain")]).await?;
    fs::remove_file(library)?;
    ensure!(ctl(&cluster, "backup prove").await?.contains("replayed to"));
    assert_eq!(restored_rows(&cluster, "latest").await?, 100);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_that_a_rollback_discarded_can_be_recovered() -> Result<()> {
    let cluster = with_backup(options(2)).await?;
    let port = cluster.read_write("n1")?;
    port.run("SELECT pg_create_restore_point('good'); DELETE FROM notes")
        .await?;
    ctl(&cluster, "backup now --yes --kind full").await?;
    insert_rows(&cluster, 3).await?;
    port.run("SELECT pg_create_restore_point('discarded')")
        .await?;
    for line in [
        "restore --to good",
        "restore accept --yes",
        "wait",
        "backup check",
    ] {
        ctl(&cluster, line).await?;
    }
    assert_eq!(restored_rows(&cluster, "discarded --timeline 1").await?, 3);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_copy_with_the_same_name_gets_another_timeline() -> Result<()> {
    let cluster = with_backup(options(1)).await?;
    let mut first = prepare_copy(&cluster)?;
    restore_from(&first, "latest")?;
    boot(&mut first).await?;
    until_prints(&first.ctl(), &["backup", "check"], &["works"]).await?;
    let taken = first.status().await?.timeline;
    first.finish();

    let mut second = prepare_copy(&cluster)?;
    restore_from(&second, "latest")?;
    boot(&mut second).await?;
    ensure!(second.status().await?.timeline > taken);
    second.finish();
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_test_restore_runs_beside_a_restore_that_awaits_inspection() -> Result<()> {
    // Both run on the only replica.
    let cluster = with_backup(options(2)).await?;
    let port = cluster.read_write("n1")?;
    port.run("SELECT pg_create_restore_point('good'); DELETE FROM notes")
        .await?;
    ctl(&cluster, "restore --to good").await?;
    ctl(&cluster, "backup prove").await?;
    ctl(&cluster, "restore cancel").await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_fails_when_its_member_is_removed() -> Result<()> {
    let cluster = with_backup(options(3).flag("--backup-option", UNBUNDLED)).await?;
    let [_, replica, _] = primary_first(&cluster).await?;
    let port = cluster.read_write("n1")?;
    port.run("SELECT pg_create_restore_point('good'); DELETE FROM notes")
        .await?;
    block(&stored_file(&cluster, "pg_attribute").await?)?;
    let client = cluster.ctl();
    let arguments = ["restore", "--to", "good", "--on", &replica];
    let remove = async {
        until_prints(&client, &["operations", "list"], &["restore to good"]).await?;
        ctl(&cluster, &format!("member remove --yes {replica}")).await
    };
    let (restore, _) = tokio::try_join!(client.run(&arguments), remove)?;
    let reason = format!("{replica} was removed from the cluster");
    ensure!(
        restore.code == 1 && restore.stderr.contains(&reason),
        "{restore:?}"
    );
    cluster.finish();
    Ok(())
}

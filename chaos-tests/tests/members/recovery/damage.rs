//! Restores from a repository in which some files are damaged.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pgha_harness::Cluster;
use pgha_harness::process::run_ok;
use serde_json::Value;

use super::{
    ctl, options, power_off, prepare_copy, repository, restore_from, restored_rows, with_backup,
};
use crate::helpers::until_value;
use crate::standby_cluster::insert_rows;

/// Changes the size of the repository's files that match `pattern`.
fn resize(cluster: &Cluster, pattern: &str, size: &str) -> Result<()> {
    let mut find = Command::new("find");
    find.args([&repository(cluster), "-type", "f", "-path", pattern]);
    let found = run_ok(find.args(["-print", "-exec", "truncate", "-s", size, "{}", "+"]))?;
    ensure!(!found.is_empty(), "no file matches {pattern}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_needs_none_of_the_files_of_pgha() -> Result<()> {
    let mut cluster = with_backup(options(1)).await?;
    ctl(&cluster, "backup check").await?;
    power_off(&mut cluster)?;
    resize(&cluster, "*/pgha-owner.json", "0")?;
    resize(&cluster, "*/pgha-cluster.json", "9M")?;
    assert_eq!(restored_rows(&cluster, "latest").await?, 100);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_target_before_a_corrupt_wal_file_is_reached() -> Result<()> {
    let mut cluster = with_backup(options(1)).await?;
    let port = cluster.direct("n1")?;
    let switch = "SELECT pg_walfile_name(pg_switch_wal())";
    // A target has to be later than the second in which the backup ended.
    let time: String = port
        .value("SELECT to_json(clock_timestamp()) #>> '{}' FROM pg_sleep(2)")
        .await?;
    let mut segment = String::new();
    for _ in 0..3 {
        insert_rows(&cluster, 1).await?;
        segment = port.value(switch).await?;
    }
    ctl(&cluster, "backup check").await?;
    power_off(&mut cluster)?;
    resize(&cluster, &format!("*/{segment}-*"), "200")?;
    assert_eq!(restored_rows(&cluster, &time).await?, 100);

    let copy = prepare_copy(&cluster)?;
    let refusal = restore_from(&copy, "latest").expect_err("WAL is lost");
    copy.finish();
    let refusal = refusal.to_string();
    ensure!(
        refusal.contains(&format!("{segment} is corrupt")),
        "{refusal}"
    );
    let (_, advice) = refusal.split_once("`--to ").context("no target")?;
    let (target, _) = advice.split_once('`').context("no target")?;
    assert_eq!(restored_rows(&cluster, target).await?, 102);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_last_wal_file_is_not_taken_for_the_end() -> Result<()> {
    let mut cluster = with_backup(options(1)).await?;
    let switch = "SELECT pg_walfile_name(pg_switch_wal())";
    let segment: String = cluster.direct("n1")?.value(switch).await?;
    let is_archived = format!("SELECT last_archived_wal = '{segment}' FROM pg_stat_archiver");
    until_value(&cluster.direct("n1")?, &is_archived, &true).await?;
    power_off(&mut cluster)?;
    resize(&cluster, &format!("*/{segment}-*"), "0")?;
    let copy = prepare_copy(&cluster)?;
    let refusal = format!("{:?}", restore_from(&copy, "latest"));
    ensure!(
        refusal.contains(&format!("{segment} is corrupt")),
        "{refusal}"
    );
    copy.finish();
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_backup_is_reported() -> Result<()> {
    let cluster = with_backup(options(1)).await?;
    let list: Value = cluster.ctl().json(&["backup", "list"]).await?;
    let label = list["backups"][0]["label"].as_str().context("no label")?;
    let stanzas = cluster.scratch.path().join("repository/backup");
    let stanza = std::fs::read_dir(stanzas)?.next().context("no stanza")??;
    std::fs::remove_dir_all(stanza.path().join(label))?;
    pgha_harness::wait::until("the damage", crate::helpers::TIMEOUT, || async {
        cluster.ctl().run(&["backup", "check"]).await?;
        let list = ctl(&cluster, "backup list").await?;
        ensure!(list.contains(&format!("{label} is damaged")), "{list}");
        Ok(())
    })
    .await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_backups_are_passed_over() -> Result<()> {
    let mut cluster = with_backup(options(1)).await?;
    let port = cluster.direct("n1")?;
    ctl(&cluster, "backup now --yes --kind full").await?;
    let list: Value = cluster.ctl().json(&["backup", "list"]).await?;
    let truncated = list["backups"][1]["label"].as_str().context("no label")?;

    port.run("VACUUM FREEZE notes").await?;
    port.run("CHECKPOINT").await?;
    let file: String = port.value("SELECT pg_relation_filepath('notes')").await?;
    let file = cluster.members[0].postgres_directory().join(file);
    File::options()
        .write(true)
        .open(file)?
        .write_all_at(b"damage", 6000)?;
    ctl(&cluster, "backup now --yes --kind full").await?;
    ctl(&cluster, "backup check").await?;
    power_off(&mut cluster)?;
    resize(&cluster, &format!("*/{truncated}/*/*"), "200")?;
    assert_eq!(restored_rows(&cluster, "latest").await?, 100);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_wal_file_that_a_test_restore_finds_ends_the_window() -> Result<()> {
    let cluster = with_backup(options(1)).await?;
    let mut segments: Vec<String> = Vec::new();
    for _ in 0..3 {
        insert_rows(&cluster, 1).await?;
        segments.push(
            cluster
                .direct("n1")?
                .value("SELECT pg_walfile_name(pg_switch_wal())")
                .await?,
        );
    }
    ctl(&cluster, "backup check").await?;
    resize(&cluster, &format!("*/{}-*", segments[1]), "100")?;

    let failed = cluster.ctl().run(&["backup", "prove"]).await?;
    let corrupt = format!("WAL file {} is corrupt", segments[1]);
    ensure!(
        failed.stderr.contains(&corrupt) && failed.stderr.contains("use `--to "),
        "{failed:?}"
    );
    ctl(&cluster, "backup check").await?;
    let list: Value = cluster.ctl().json(&["backup", "list"]).await?;
    assert_eq!(list["windows"][0]["next_wal_file"], segments[1]);
    ensure!(
        list["windows"][1].is_object() && list.to_string().contains(&corrupt),
        "{list}"
    );
    cluster.finish();
    Ok(())
}

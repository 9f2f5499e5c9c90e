//! Recovery on the worst day: incidents in which backups, restores and standby clusters are needed.

mod clones;
mod damage;
mod discarded;
mod large_clones;
mod members;
mod repository;
mod reset;
mod restores;
mod s3;
mod tablespaces;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pgha_harness::{Cluster, ClusterOptions, process, wait};
use serde_json::Value;

use crate::backup::{enable_backups, restore};
use crate::helpers::{TIMEOUT, path_string, until_logged};
use crate::standby_cluster::prepare_source;

const COUNT: &str = "SELECT count(*) FROM notes";

/// Backups and restores keep the processors busy, and must not cause a failover.
fn options(members: usize) -> ClusterOptions {
    ClusterOptions::new(members).initial("lease_ms", 4_000)
}

fn repository(cluster: &Cluster) -> String {
    path_string(&cluster.scratch.path().join("repository"))
}

/// Starts a cluster, waits for its first backup, and then writes 100 rows to `notes`.
async fn with_backup(options: ClusterOptions) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(options)?;
    let repository = repository(&cluster);
    cluster.account.create_dir(repository.as_ref(), 0o700)?;
    for member in &mut cluster.members {
        enable_backups(member, &repository);
    }
    boot(&mut cluster).await?;
    until_logged(
        cluster.member(&cluster.primary().await?)?,
        "completed full backup",
    )
    .await?;
    prepare_source(&cluster).await?;
    Ok(cluster)
}

/// The option that [`stored_file`] needs.
const UNBUNDLED: &str = "repo1-bundle=n";

/// A table's file in the newest backup.
async fn stored_file(cluster: &Cluster, table: &str) -> Result<PathBuf> {
    let path: String = cluster
        .read_write("n1")?
        .value(&format!("SELECT pg_relation_filepath('{table}')"))
        .await?;
    let backup = Path::new(&repository(cluster)).join("backup/chaos/latest/pg_data");
    backup
        .join(format!("{path}.lz4"))
        .canonicalize()
        .context(path)
}

/// Blocks the readers of a file until [`release`].
fn block(file: &Path) -> Result<()> {
    fs::rename(file, file.with_extension("held"))?;
    process::run_ok(Command::new("mkfifo").args(["-m", "666"]).arg(file)).map(drop)
}

fn release(file: &Path) -> Result<()> {
    Ok(fs::rename(file.with_extension("held"), file)?)
}

fn power_off(cluster: &mut Cluster) -> Result<()> {
    cluster.kill_at_once(cluster.names())
}

async fn boot(cluster: &mut Cluster) -> Result<()> {
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

/// Runs `pgha-ctl`, which has to succeed, and returns its output.
async fn ctl(cluster: &Cluster, line: &str) -> Result<String> {
    Ok(cluster
        .ctl()
        .run_ok(&Vec::from_iter(line.split(' ')))
        .await?
        .stdout)
}

/// Prepares a cluster with a different name on the same repository.
fn prepare_copy(of: &Cluster) -> Result<Cluster> {
    let mut options = options(1).flag("--backup-repository", &repository(of));
    "copy".clone_into(&mut options.cluster);
    Cluster::prepare(options)
}

/// Runs `pgha restore`, and returns its output or its error.
fn restore_from(new: &Cluster, target: &str) -> Result<String> {
    let line = format!("{target} --of {}", options(1).cluster);
    let output = restore(new, &Vec::from_iter(line.split(' ')))?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// The number of rows in a separate cluster that is restored to this target.
async fn restored_rows(of: &Cluster, target: &str) -> Result<i64> {
    let mut copy = prepare_copy(of)?;
    restore_from(&copy, target)?;
    boot(&mut copy).await?;
    let rows = copy.read_write("n1")?.value(COUNT).await?;
    copy.finish();
    Ok(rows)
}

/// The findings of `doctor` at a level, as text.
async fn findings(cluster: &Cluster, level: &str) -> Result<String> {
    let all: Vec<Value> = serde_json::from_str(
        &cluster
            .ctl()
            .run(&["--output", "json", "doctor"])
            .await?
            .stdout,
    )?;
    Ok(all
        .iter()
        .filter(|it| it["level"] == level)
        .map(Value::to_string)
        .collect())
}

async fn until_finding(cluster: &Cluster, level: &str, words: &str) -> Result<()> {
    wait::until(words, TIMEOUT, || async {
        let found = findings(cluster, level).await?;
        ensure!(found.contains(words), "{found}");
        Ok(())
    })
    .await
}

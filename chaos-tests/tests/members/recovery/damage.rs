//! Restores from a repository in which some files are damaged.

use std::process::Command;

use anyhow::{Result, ensure};
use pgha_harness::Cluster;
use pgha_harness::process::run_ok;

use super::{ctl, options, power_off, repository, restored_rows, with_backup};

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

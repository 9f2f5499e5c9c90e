//! `pgha-ctl wait` returns only once replication has settled.

use anyhow::ensure;
use pgha_harness::{Cluster, ClusterOptions};

const WALSENDERS: &str =
    "SELECT array(SELECT pid FROM pg_stat_replication WHERE sync_priority > 0 ORDER BY 1)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_passes_right_after_wait() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(3).initial("sync.mode", "sync"))?;
    cluster.restart_stopped()?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    let changes: [&[&str]; 4] = [
        &["wait", "primary"],
        &["settings", "set", "--yes", "sync.count=2"],
        &["switchover", "--yes"],
        &["settings", "set", "--yes", "sync.count=1"],
    ];
    for change in changes {
        ctl.run_ok(change).await?;
        ctl.run_ok(&["wait"]).await?;
        let before: Vec<i32> = port.value(WALSENDERS).await?;
        ctl.run_ok(&["doctor"]).await?;
        let after: Vec<i32> = port.value(WALSENDERS).await?;
        ensure!(
            before.len() == 2 && before == after,
            "{change:?}: {before:?}, then {after:?}"
        );
    }
    cluster.finish();
    Ok(())
}

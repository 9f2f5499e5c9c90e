//! The sidecar's background tasks keep running, and do not hold each other up.

use futures_util::future::try_join_all;
use pgha_harness::{Cluster, ClusterOptions};

use crate::helpers::{TIMEOUT, path_string, until_value};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_checks_run_without_a_socket_directory() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(1).initial("lock_queue_max", "2s"))?;
    let member = &mut cluster.members[0];
    let sockets = member.directory.join("sockets");
    member.set_flag("--pg-socket-dir", &path_string(&sockets));
    member.start()?;
    cluster.wait_healthy(TIMEOUT).await?;

    let port = cluster.read_write("n1")?;
    let holder = port.connect(TIMEOUT).await?;
    holder.run("CREATE TABLE shop ()").await?;
    holder.run("BEGIN; TABLE shop").await?;
    let queue = async {
        until_value(
            &port,
            "SELECT count(*) FROM pg_locks WHERE NOT granted",
            &1_i64,
        )
        .await?;
        try_join_all((0..20).map(async |_| port.connect(TIMEOUT).await?.run("TABLE shop").await))
            .await
    };
    let (dropped, queue) = tokio::join!(port.run("DROP TABLE shop"), queue);
    queue?;
    assert!(dropped.is_err(), "the lock check cancels it");
    cluster.finish();
    Ok(())
}

//! The order of replays, and the objects that prevent them.

use anyhow::ensure;
use pgha_harness::Cluster;

use super::client::Client;
use super::client::Request::Simple;
use super::{LONG_LEASE_MS, Proxy, options};
use crate::helpers::until_prints;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_keep_their_jobs_and_obstacles_are_named() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(options(2, LONG_LEASE_MS)).await?;
    let proxy = Proxy::start(&mut cluster, &["--replay"]).await?;
    let mut import = Client::connect(&proxy.read_write).await?;
    import
        .run("CREATE TABLE jobs AS SELECT generate_series(1, 9) id; CREATE UNLOGGED TABLE staging (a int)")
        .await?;
    until_prints(
        &cluster.ctl(),
        &["doctor"],
        &["unlogged table staging in postgres"],
    )
    .await?;
    import.run("BEGIN").await?;
    import.run("TABLE staging").await?;

    let mut workers = Vec::new();
    for _ in 0..4 {
        workers.push(Client::connect(&proxy.read_write).await?);
    }
    // Not in the order of their logins.
    for index in [2, 0, 3, 1] {
        workers[index].run("BEGIN").await?;
        workers[index]
            .run("SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED")
            .await?;
    }
    cluster.ctl().run_ok(&["switchover", "--yes"]).await?;
    for worker in &mut workers {
        worker.run("SELECT 1").await?;
    }
    import
        .request(Simple("COMMIT"))
        .await?
        .assert_error("40001", 'I')?;
    proxy.until_logged("unlogged table staging").await?;
    ensure!(proxy.reasons().await?["replayed"] == 4);
    cluster.finish();
    Ok(())
}

//! Which transactions are replayed, and the objects that prevent it.

use anyhow::ensure;
use pgha_harness::Cluster;

use super::client::Client;
use super::client::Request::Simple;
use super::{LONG_LEASE_MS, Proxy, options};
use crate::helpers::until_prints;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_readers_are_replayed_and_obstacles_are_named() -> anyhow::Result<()> {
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

    let mut reader = Client::connect(&proxy.read_write).await?;
    reader.run("BEGIN").await?;
    reader.run("SELECT count(*) FROM jobs").await?;
    let mut worker = Client::connect(&proxy.read_write).await?;
    worker.run("BEGIN").await?;
    worker.run("SELECT id FROM jobs LIMIT 1 FOR UPDATE").await?;

    cluster.ctl().run_ok(&["switchover", "--yes"]).await?;
    reader.run("SELECT 1").await?;
    for client in [&mut import, &mut worker] {
        client
            .request(Simple("COMMIT"))
            .await?
            .assert_error("40001", 'I')?;
    }
    proxy.until_logged("unlogged table staging").await?;
    ensure!(proxy.reasons().await?["replayed"] == 1);
    cluster.finish();
    Ok(())
}

//! Standby clusters, delayed replicas, late disks and wrong keys.

use std::fs;

use anyhow::{Context, Result, ensure};
use pgha_harness::account::Certificate;
use pgha_harness::{Cluster, ClusterOptions};

use super::{ctl, findings, power_off, until_finding};
use crate::helpers::{TIMEOUT, primary_first, set, until_member, until_rows, until_value};
use crate::standby_cluster::{demote_to_standby, insert_rows, source};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_cluster_is_healthy_exactly_while_it_replicates() -> Result<()> {
    let ((site_a, _), site_b) = (source(1).await?, Cluster::start(2).await?);
    demote_to_standby(&site_b, &site_a).await?;
    until_rows(&site_b, "notes", 100).await?;
    ctl(&site_b, "restart --rolling --yes").await?;
    ctl(&site_b, "wait --timeout 90").await?;
    assert_eq!(findings(&site_b, "problem").await?, "");
    site_a
        .direct("n1")?
        .run("ALTER ROLE site_b PASSWORD 'new'")
        .await?;
    ctl(&site_a, "restart n1 --in-place --yes").await?;
    until_finding(&site_b, "problem", "cannot replicate from the source").await?;
    site_b.finish();
    site_a.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_replica_is_restarted_but_not_cloned() -> Result<()> {
    let (cluster, _) = source(3).await?;
    let [primary, replica, delayed] = primary_first(&cluster).await?;
    ctl(
        &cluster,
        &format!("member set {delayed} apply_delay=1h no_load_balance=true"),
    )
    .await?;
    until_value(
        &cluster.direct(&delayed)?,
        "SHOW recovery_min_apply_delay",
        "1h",
    )
    .await?;
    insert_rows(&cluster, 1).await?;
    let before = cluster.member(&replica)?.log_text().len();
    ctl(&cluster, &format!("reinit --yes {replica}")).await?;
    ensure!(
        cluster.member(&replica)?.log_text()[before..]
            .contains(&format!("cloned the data from {primary}"))
    );

    set(&cluster, &["postgres.parameters.shared_buffers=24MB"]).await?;
    ctl(&cluster, "restart --rolling --yes").await?;
    ctl(&cluster, "wait --timeout 90").await?;
    assert_eq!(findings(&cluster, "problem").await?, "");
    for name in cluster.names() {
        assert_eq!(
            cluster
                .direct(&name)?
                .value::<String>("SHOW shared_buffers")
                .await?,
            "24MB"
        );
    }
    ctl(&cluster, &format!("member set {delayed} apply_delay=")).await?;
    insert_rows(&cluster, 1).await?;
    until_rows(&cluster, "notes", 102).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_are_mounted_late_are_noticed() -> Result<()> {
    let (mut cluster, _) = source(2).await?;
    power_off(&mut cluster)?;
    let rename = |cluster: &Cluster, from, to| {
        cluster
            .members
            .iter()
            .try_for_each(|it| fs::rename(it.directory.join(from), it.directory.join(to)))
    };
    rename(&cluster, "postgres", "unmounted")?;
    cluster.restart_stopped()?;
    for name in cluster.names() {
        until_member(&cluster, &name, "no data", |it| {
            it.reason.as_deref() == Some("data_missing")
        })
        .await?;
    }
    rename(&cluster, "unmounted", "postgres")?;
    cluster.wait_healthy(TIMEOUT).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reload_fails_for_a_key_that_does_not_match() -> Result<()> {
    let cluster = Cluster::start_with(ClusterOptions {
        tls: true,
        ..ClusterOptions::new(1)
    })
    .await?;
    ctl(&cluster, "reload").await?;
    let other = Certificate::generate(&cluster.members[0].directory, &cluster.account)?;
    fs::copy(
        other.certificate,
        &cluster.certificate.as_ref().context("no TLS")?.certificate,
    )?;
    let reload = cluster.ctl().run(&["reload"]).await?;
    ensure!(
        reload.code == 1 && reload.stderr.contains("key"),
        "{reload:?}"
    );
    cluster.finish();
    Ok(())
}

//! Memory settings that are tuned to the host. `deploy/test/image.sh` tests a container's limit.

use std::io::Write as _;

use pgha_harness::{Cluster, ClusterOptions};

use crate::helpers::{TIMEOUT, assert_prints, primary_first, set, until_prints, until_value};

const BUFFERS: &str = "SELECT pg_size_bytes(current_setting('shared_buffers')) / 1024 / 1024";

/// Returns 25% of each member's share of this machine's memory, in megabytes.
async fn quarter(cluster: &Cluster, members: i64) -> anyhow::Result<i64> {
    let shown = cluster
        .ctl()
        .run_ok(&["settings", "show", "-o", "json"])
        .await?;
    let shown: serde_json::Value = serde_json::from_str(&shown.stdout)?;
    let memory = shown["sizes"][0]["memory_bytes"].as_i64().expect("memory");
    Ok(((memory / members) >> 20) / 4)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_tunes_unset_parameters() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(ClusterOptions::with_default_sizes(2)).await?;
    let [primary, replica] = primary_first(&cluster).await?;
    let (first, second) = (cluster.direct(&primary)?, cluster.direct(&replica)?);
    let quarter = quarter(&cluster, 2).await?;
    assert_eq!(first.value::<i64>(BUFFERS).await?, quarter);
    assert_eq!(second.value::<i64>(BUFFERS).await?, quarter);

    // This takes effect without a reload, although pgha's file is read after this one.
    let conf = cluster.member(&replica)?.postgres_directory();
    let mut options = std::fs::OpenOptions::new();
    let mut conf = options.append(true).open(conf.join("postgresql.conf"))?;
    writeln!(conf, "work_mem = 3MB")?;
    until_value(&second, "SHOW work_mem", "3MB").await?;
    set(&cluster, &["postgres.parameters.maintenance_work_mem=33MB"]).await?;
    until_value(&first, "SHOW maintenance_work_mem", "33MB").await?;
    first
        .run("ALTER SYSTEM SET maintenance_work_mem = '44MB'")
        .await?;
    first.run("SELECT pg_reload_conf()").await?;
    until_value(&first, "SHOW maintenance_work_mem", "44MB").await?;

    let shown = cluster.ctl().run_ok(&["settings", "show"]).await?.stdout;
    for (member, row) in [
        (&primary, format!("shared_buffers {quarter}MB fitted")),
        (&primary, "44MB ALTER SYSTEM".to_owned()),
        (
            &replica,
            "33MB postgres.parameters.maintenance_work_mem".to_owned(),
        ),
        (&replica, "work_mem 3MB postgresql.conf".to_owned()),
    ] {
        let lines = shown.lines().filter(|line| line.starts_with(member));
        let mut lines = lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        assert!(lines.any(|line| line.ends_with(&row)), "{row}: {shown}");
    }
    let file = cluster.scratch.path().join("settings");
    std::fs::write(&file, "postgres.parameters.maintenance_work_mem=33MB\n")?;
    let apply = [
        "settings",
        "apply",
        "--yes",
        &crate::helpers::path_string(&file),
    ];
    assert_prints(&cluster.ctl(), &apply, &["nothing changed"]).await?;
    assert_prints(
        &cluster.ctl(),
        &["settings", "suggest"],
        &["nothing to suggest"],
    )
    .await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_cluster_keeps_its_sizes_until_the_suggestion_is_accepted() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(ClusterOptions::new(2)).await?;
    let (ctl, quarter) = (cluster.ctl(), quarter(&cluster, 2).await?);
    let suggested = format!("{quarter}MB");
    assert_prints(&ctl, &["settings", "show"], &["settings suggest"]).await?;
    assert_prints(&ctl, &["settings", "suggest"], &[&suggested, "--yes"]).await?;
    assert_eq!(cluster.direct("n1")?.value::<i64>(BUFFERS).await?, 128);

    assert_prints(&ctl, &["settings", "suggest", "--yes"], &[&suggested]).await?;
    until_prints(
        &ctl,
        &["settings", "show"],
        &["pending a PostgreSQL restart: shared_buffers"],
    )
    .await?;
    ctl.run_ok(&["restart", "--pending", "--yes"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    for name in cluster.names() {
        assert_eq!(cluster.direct(&name)?.value::<i64>(BUFFERS).await?, quarter);
    }
    cluster.finish();
    Ok(())
}

//! Clusters that are old or large from the start.

use std::fmt::Write as _;

use anyhow::{Result, ensure};
use pgha_harness::cluster::FORMATION_TIMEOUT;
use pgha_harness::plain::{self, PlainPostgres};
use pgha_harness::{Cluster, ClusterOptions};

use crate::adopt::with_old_password;
use crate::helpers::{TIMEOUT, until_prints, until_value};

const TIMELINE: u32 = 5000;

/// Gives n1 the data of a server that has been promoted thousands of times.
fn old_server(cluster: &mut Cluster) -> Result<()> {
    let data = cluster.member("n1")?.postgres_directory();
    PlainPostgres::init(&cluster.account, &data, cluster.ports.take()?)?;
    let next_file = format!("{TIMELINE:08X}{:08X}{:08X}", 1, 1);
    let arguments = ["-l", &next_file, &data.display().to_string()];
    plain::run_binary(&cluster.account, "pg_resetwal", &arguments)?;
    let mut history = String::new();
    for timeline in 1..TIMELINE {
        let switch = timeline << 16;
        writeln!(
            history,
            "{timeline}\t0/{switch:X}\tno recovery target specified\n"
        )?;
    }
    let file = data.join(format!("pg_wal/{TIMELINE:08X}.history"));
    cluster.account.write_file(&file, history.as_bytes(), 0o600)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_history_and_large_settings_form_a_cluster_that_changes_its_primary() -> Result<()> {
    let mut options = ClusterOptions::new(2);
    for number in 0..250 {
        let rule = format!("host application_{number} all 10.0.{number}.0/24 scram-sha-256");
        options = options.initial(&format!("postgres.hba.rule{number}"), rule);
    }
    let mut cluster = Cluster::prepare(options)?;
    old_server(&mut cluster)?;
    cluster.restart_stopped()?;
    cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    let ctl = cluster.ctl();
    for (to, other) in [("n2", "n1"), ("n1", "n2")] {
        ctl.run_ok(&["switchover", "--to", to, "--yes"]).await?;
        let create = format!("CREATE TABLE on_{to} AS SELECT 1 AS n");
        with_old_password(cluster.read_write(other)?)
            .run(&create)
            .await?;
        let replica = with_old_password(cluster.direct(other)?);
        until_value(&replica, &format!("SELECT n FROM on_{to}"), &1).await?;
        cluster.wait_healthy(TIMEOUT).await?;
    }
    assert_eq!(cluster.status().await?.timeline, Some(TIMELINE + 2));
    let rules = "SELECT count(*) FROM pg_hba_file_rules WHERE database[1] LIKE 'application%'";
    let port = with_old_password(cluster.read_write("n1")?);
    ensure!(port.value::<i64>(rules).await? >= 250);

    // Slots that pgha knows nothing about raise the limit too.
    port.run("SELECT pg_create_physical_replication_slot('own' || n) FROM generate_series(1, 8) n")
        .await?;
    let warning = ["max_replication_slots", "raised the limit to 20"];
    until_prints(&ctl, &["doctor"], &warning).await?;
    until_prints(&ctl, &["status"], &["max_wal_senders"]).await?;
    cluster.finish();
    Ok(())
}

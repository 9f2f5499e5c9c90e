//! A member's own configuration: a reload applies it, and a re-clone keeps it.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use pgha_harness::{Cluster, ClusterOptions, http, wait};

use crate::helpers::{
    TIMEOUT, assert_prints, finish_converged, path_string, primary_first, set, until_state,
    until_value,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_applies_the_file_and_keeps_the_sessions() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(1))?;
    let file = cluster.scratch.path().join("pgha.yml");
    fs::write(&file, "postgres.parameters: {work_mem: 3MB}")?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644))?;
    cluster.members[0].set_flag("--config", &path_string(&file));
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    let session = port.connect(TIMEOUT).await?;

    let rule = "postgres.hba: [host all nobody all reject]";
    fs::write(
        &file,
        format!(
            "postgres.parameters: {{work_mem: 5MB}}\n{rule}\nlog_level: debug\nprimary_hang_ms: 20000"
        ),
    )?;
    assert_prints(
        &ctl,
        &["reload", "n1"],
        &["the new value of primary_hang_ms takes effect"],
    )
    .await?;
    ensure!(session.value::<String>("SHOW work_mem").await? == "5MB");
    let rules = "SELECT count(*) > 0 FROM pg_hba_file_rules WHERE user_name = '{nobody}'";
    ensure!(session.value::<bool>(rules).await?);
    TcpStream::connect(cluster.members[0].addresses.http)?.write_all(b"?\r\n\r\n")?;
    wait::until_true("a debug message", TIMEOUT, || {
        cluster.members[0].log_text().contains("DEBUG")
    })
    .await?;
    ensure!(
        ctl.run(&["doctor"])
            .await?
            .stdout
            .contains("primary_hang_ms")
    );

    fs::write(&file, "postgres.parameters: {work_mem: lots}")?;
    let refused = ctl.run(&["reload", "n1"]).await?;
    let printed = refused.stdout + &refused.stderr;
    ensure!(
        printed.contains("keeps its previous configuration") && printed.contains("work_mem"),
        "{printed}"
    );
    ensure!(session.value::<String>("SHOW work_mem").await? == "5MB");
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reclone_is_shown_pages_nobody_and_keeps_alter_system() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let [primary, _, name] = primary_first(&cluster).await?;
    for (member, size) in [(&primary, "200MB"), (&name, "2MB")] {
        let sql = format!("ALTER SYSTEM SET work_mem = '{size}'");
        cluster.direct(member)?.run(&sql).await?;
    }
    let ctl = cluster.ctl();
    ctl.run_ok(&["member", "set", &name, "site=east"]).await?;
    set(&cluster, &["clone.max_rate=2MiB"]).await?;
    ctl.run_ok(&["reinit", &name, "--yes", "--no-wait"]).await?;
    until_state(&cluster, &name, "cloning").await?;
    assert_prints(
        &ctl,
        &["status"],
        &["running since", "requested by", "SITE", "east"],
    )
    .await?;
    let page = http::get(cluster.member(&primary)?.addresses.http, "/ui/data").await?;
    ensure!(
        page.body.contains(r#""outcome":"running""#),
        "{}",
        page.body
    );
    let metrics = http::get(cluster.member(&primary)?.addresses.http, "/metrics").await?;
    let sample = format!("pgha_member_maintenance{{member=\"{name}\"}} 1");
    ensure!(metrics.body.contains(&sample), "{}", metrics.body);
    let checked = ctl.run(&["check"]).await?.stdout;
    ensure!(checked.starts_with("PGHA WARNING"), "{checked}");
    ctl.run_ok(&["wait", "--timeout", "120"]).await?;
    until_value(&cluster.direct(&name)?, "SHOW work_mem", "2MB").await?;
    finish_converged(cluster).await
}

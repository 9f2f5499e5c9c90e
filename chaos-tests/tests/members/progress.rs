//! Commits resume although a fault lasts, and pgha reports it while they cannot (P22).

use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use pgha_harness::account::Account;
use pgha_harness::load::Load;
use pgha_harness::member::Component;
use pgha_harness::netns::{self, Cut};
use pgha_harness::scratch::Scratch;
use pgha_harness::sql::Session;
use pgha_harness::{Cluster, ClusterOptions, http, process, wait};

use crate::helpers::{
    TIMEOUT, kill_primary, metric_of, path_string, primary_first, set, start_load,
    stop_and_check_load, until_prints, until_value,
};
use crate::interface::assert_alerts_match_check;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_behind_a_firewall_is_replaced() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_primary_behind_a_firewall_is_replaced") {
        return Ok(());
    }
    let cluster = Cluster::start_with(ClusterOptions::new(3).in_namespaces()).await?;
    let load = start_load(cluster.read_write_except(&[])?, 30).await?;
    replace_primary(&cluster, &load, Cut::Incoming, "commits were blocked").await?;
    replace_primary(&cluster, &load, Cut::LargePackets, UNREACHABLE).await?;
    stop_and_check_load(&cluster, load, true).await?;
    the_last_standby_stays_if_the_primary_cannot_be_told(&cluster).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "the simulator covers it; `make members-long` runs it"]
async fn a_primary_that_takes_no_new_connections_is_replaced() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(ClusterOptions::new(3).in_namespaces()).await?;
    let load = start_load(cluster.read_write_except(&[])?, 30).await?;
    replace_primary(&cluster, &load, Cut::NewConnections, UNREACHABLE).await?;
    stop_and_check_load(&cluster, load, true).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for `primary_hang_ms`; `make members-long` runs it"]
async fn a_primary_whose_log_blocks_is_replaced() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3)
        .initial("postgres.parameters.logging_collector", "on")
        .initial("postgres.parameters.log_statement", "all");
    let cluster = Cluster::start_with(options).await?;
    cluster.wait_standbys(2).await?;
    let load = start_load(cluster.read_write_except(&[])?, 30).await?;
    let [primary, other, _] = primary_first(&cluster).await?;
    process::signal_all(
        &cluster.member(&primary)?.backends("logger"),
        Signal::SIGSTOP,
    );
    cluster.wait_primary_other_than(&primary, TIMEOUT).await?;
    until_prints(&cluster.ctl_of(&other)?, &["history"], &["log is hanging"]).await?;
    stop_and_check_load(&cluster, load, true).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the periodic checks; `make members-long` runs it"]
async fn a_member_without_descriptors_reports_no_false_facts() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    let [primary, replica, _] = primary_first(&cluster).await?;
    let ctl = cluster.ctl_of(&primary)?;
    until_prints(&ctl, &["doctor"], &["no known problem prevents"]).await?;
    // Nothing shows that the replica's periodic check has listed the files that it needs.
    tokio::time::sleep(Duration::from_secs(12)).await;
    let pid = cluster.member(&replica)?.sidecar_pid()?.to_string();
    let mut prlimit = cluster.account.command("prlimit", None);
    process::run_ok(prlimit.args(["--pid", &pid, "--nofile=8:"]))?;
    until_prints(&ctl, &["doctor"], &["could not compare this host's files"]).await?;
    let printed = ctl.run(&["doctor"]).await?.stdout;
    for claim in [
        "lacks",
        "outdated",
        "no known problem prevents",
        "would fail",
        "cannot log in",
        "new connections from",
    ] {
        ensure!(!printed.contains(claim), "{printed}");
    }
    cluster.finish();
    Ok(())
}

const UNREACHABLE: &str = "new clients could not connect to its port";

async fn replace_primary(
    cluster: &Cluster,
    load: &Load,
    cut: fn(usize) -> Cut,
    cause: &str,
) -> anyhow::Result<()> {
    let network = cluster.network.as_ref().context("no namespaces")?;
    cluster.wait_standbys(2).await?;
    let [primary, other, _] = primary_first(cluster).await?;

    network.cut(cut(cluster.index(&primary)?))?;
    cluster.wait_primary_other_than(&primary, TIMEOUT).await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    until_prints(&cluster.ctl_of(&other)?, &["history"], &[cause]).await?;

    network.heal()?;
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

async fn the_last_standby_stays_if_the_primary_cannot_be_told(
    cluster: &Cluster,
) -> anyhow::Result<()> {
    let network = cluster.network.as_ref().context("no namespaces")?;
    let [primary, first, last] = primary_first(cluster).await?;
    let ctl = cluster.ctl_of(&last)?;
    // A primary that is still the Raft leader needs nobody to tell it.
    cluster.wait_raft_leader_other_than(&primary).await?;
    ctl.run_ok(&["stop", &first, "--yes"]).await?;
    network.cut(Cut::ClosedPort(cluster.index(&primary)?, netns::RAFT))?;
    until_prints(&ctl, &["status"], &["unreachable"]).await?;
    let stop = ctl.run(&["stop", &last, "--yes"]).await?;
    stop.assert_refused(1, &["all commits would block"])?;
    cluster
        .read_write(&primary)?
        .run("CREATE TABLE later ()")
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_raft_leader_behind_a_firewall_is_named() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_raft_leader_behind_a_firewall_is_named") {
        return Ok(());
    }
    let cluster = Cluster::start_with(ClusterOptions::new(2).in_namespaces()).await?;
    let network = cluster.network.as_ref().context("no namespaces")?;
    let primary = cluster.primary().await?;
    let leader = cluster.wait_raft_leader_other_than(&primary).await?;
    network.cut(Cut::ClosedPort(cluster.index(&leader)?, netns::RAFT))?;
    let pause = cluster.ctl_of(&primary)?.run(&["pause"]).await?;
    pause.assert_refused(1, &[&format!("hears the Raft leader {leader}")])?;
    cluster.ctl_of(&leader)?.run_ok(&["pause"]).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_replicas_take_over_after_a_shutdown_of_all_hosts() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.wait_standbys(2).await?;
    let load = start_load(cluster.read_write_except(&[])?, 30).await?;
    let [primary, one, other] = primary_first(&cluster).await?;
    for name in [&one, &other, &primary] {
        process::signal(cluster.member(name)?.sidecar_pid()?, Signal::SIGTERM);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for member in &mut cluster.members {
        member.wait_for_exit(TIMEOUT).await?;
    }
    for name in [&one, &other] {
        cluster.member_mut(name)?.start()?;
    }
    cluster.wait_primary_other_than(&primary, TIMEOUT).await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    cluster.restart_stopped()?;
    stop_and_check_load(&cluster, load, true).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_commits_are_reported_everywhere_with_a_hint_that_works() -> anyhow::Result<()> {
    const BLOCKED: &str = "commits are blocked: sync.mode is strict";
    let account = Account::detect()?;
    let files = Scratch::new(&account)?;
    let [script, targets, sent] = ["script", "notify.yml", "sent"].map(|it| files.path().join(it));
    let text = format!("#!/bin/sh\ncat >> '{}'\n", sent.display());
    account.write_file(&script, text.as_bytes(), 0o700)?;
    let text = format!("- script: '{}'\n", script.display());
    account.write_file(&targets, text.as_bytes(), 0o600)?;
    let options = ClusterOptions::new(2)
        .initial("sync.mode", "strict")
        .flag("--notify-file", &path_string(&targets))
        // pgha would restart the frozen standby.
        .flag("--primary-hang-ms", "300000");
    let cluster = Cluster::start_with(options).await?;
    cluster.wait_standbys(1).await?;
    let [primary, standby] = primary_first(&cluster).await?;
    let ctl = cluster.ctl();
    let session = cluster.read_write(&primary)?.connect(TIMEOUT).await?;
    let metric = || metric_of(&cluster, &primary, "pgha_commits_blocked");
    ensure!(metric().await? == 0);
    ctl.run_ok(&["pause"]).await?;
    until_prints(&ctl, &["doctor"], &["the pause has no end"]).await?;
    assert_alerts_match_check(&cluster, false).await?;
    ctl.run_ok(&["resume"]).await?;
    let checkpointer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let checkpointer: i32 = cluster.direct(&primary)?.value(checkpointer).await?;

    cluster.member(&standby)?.freeze(Component::Postgres)?;

    let commit = session.client().batch_execute("CREATE TABLE waited ()");
    let operator = async {
        until_prints(&ctl, &["status"], &[BLOCKED, "sync.mode=sync"]).await?;
        for (command, code) in [("doctor", 1), ("check", 2)] {
            let output = ctl.run(&[command]).await?;
            let is_named = output
                .stdout
                .contains(&format!("cannot accept writes: {BLOCKED}"));
            ensure!(is_named && output.code == code, "{output:?}");
        }
        let web_ui = http::get(cluster.member(&primary)?.addresses.http, "/ui/data").await?;
        ensure!(web_ui.body.contains(BLOCKED), "{}", web_ui.body);
        ensure!(metric().await? == 1);
        let is_sent = || std::fs::read_to_string(&sent).is_ok_and(|it| it.contains(BLOCKED));
        wait::until_true("a notification", TIMEOUT, is_sent).await?;
        assert_alerts_match_check(&cluster, true).await?;
        process::signal(checkpointer, Signal::SIGSTOP);
        set(&cluster, &["sync.mode=sync"]).await?;
        until_prints(
            &ctl,
            &["status"],
            &["only the checkpointer can release them"],
        )
        .await?;
        process::signal(checkpointer, Signal::SIGCONT);
        Ok(())
    };
    tokio::try_join!(operator, async {
        Ok(tokio::time::timeout(TIMEOUT * 2, commit).await??)
    })?;
    wait::until("the end of the problem", TIMEOUT, || async {
        ensure!(metric().await? == 0);
        Ok(())
    })
    .await?;
    cluster.finish();
    Ok(())
}

/// Opens a transaction on `replica` that blocks its WAL replay.
async fn block_replay(cluster: &Cluster, replica: &str) -> anyhow::Result<Session> {
    let (primary, server) = (cluster.read_write(replica)?, cluster.direct(replica)?);
    primary.run("CREATE TABLE IF NOT EXISTS report ()").await?;
    until_value(&server, "SELECT count(*) FROM report", &0_i64).await?;
    let reader = server.connect(TIMEOUT).await?;
    reader.run("BEGIN; TABLE report").await?;
    primary.run("TRUNCATE report").await?;
    let blocked = "SELECT count(*) FROM pg_locks WHERE NOT granted";
    until_value(&server, blocked, &1_i64).await?;
    Ok(reader)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_query_on_a_standby_blocks_commits_for_long() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3)
        .initial("sync.count", 2)
        .initial("postgres.parameters.track_activities", "off")
        .initial("postgres.parameters.max_standby_streaming_delay", -1);
    let mut cluster = Cluster::start_with(options).await?;
    cluster.wait_standbys(2).await?;
    let [primary, _, busy] = primary_first(&cluster).await?;
    let ctl = cluster.ctl();
    ctl.run_ok(&["member", "set", &busy, "priority=0"]).await?;
    // A change of the standbys restarts their streams, and a blocked replica could not reconnect.
    ctl.run_ok(&["wait"]).await?;
    let reader = block_replay(&cluster, &busy).await?;

    // The commit can do without this standby, so the query continues.
    let applied = "SET synchronous_commit = remote_apply; CREATE TABLE applied ()";
    cluster.read_write(&primary)?.run(applied).await?;
    reader.run("SELECT").await?;

    // The next primary cannot.
    set(&cluster, &["sync.mode=strict", "sync.count=1"]).await?;
    let load = start_load(cluster.read_write_except(&[&primary])?, 10).await?;
    kill_primary(&mut cluster, &primary).await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    ensure!(reader.run("SELECT").await.is_err(), "the query still runs");
    until_prints(&ctl, &["events"], &["that blocked WAL replay"]).await?;
    cluster.restart_stopped()?;
    stop_and_check_load(&cluster, load, true).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cascading_replica_holds_back_neither_vacuum_nor_a_strict_primary() -> anyhow::Result<()>
{
    let options = ClusterOptions::new(3)
        .initial("sync.mode", "strict")
        .initial("postgres.parameters.hot_standby_feedback", "on")
        .initial("postgres.parameters.wal_receiver_status_interval", 1);
    let mut cluster = Cluster::start_with(options).await?;
    cluster.wait_standbys(2).await?;
    let [primary, upstream, cascading] = primary_first(&cluster).await?;
    let server = cluster.direct(&primary)?;
    let slots = |which| format!("SELECT count(*) FROM pg_replication_slots WHERE {which}");
    until_value(&server, &slots("xmin IS NOT NULL"), &2_i64).await?;

    let tag = format!("replicate_from={upstream}");
    cluster
        .ctl()
        .run_ok(&["member", "set", &cascading, &tag])
        .await?;
    until_value(&server, &slots("NOT active AND xmin IS NULL"), &1_i64).await?;

    let load = start_load(cluster.read_write_except(&[&primary])?, 10).await?;
    kill_primary(&mut cluster, &primary).await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    cluster.restart_stopped()?;
    stop_and_check_load(&cluster, load, true).await?;
    cluster.finish();
    Ok(())
}

//! Gaps in the WAL archive, and a second history in the repository (P20).

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pgha_harness::netns::{self, Cut};
use pgha_harness::process::run_ok;
use pgha_harness::{Cluster, skip, wait};
use serde_json::Value;

use super::{
    boot, ctl, options, power_off, prepare_copy, repository, restore_from, restored_rows,
    until_finding, with_backup,
};
use crate::helpers::{
    TIMEOUT, assert_prints, metric_of, path_string, primary_first, until_prints, until_rows,
    until_value,
};
use crate::standby_cluster::{demote_to_standby, insert_rows};

async fn listed(cluster: &Cluster, what: &str) -> Result<usize> {
    let list: Value = cluster.ctl().json(&["backup", "list"]).await?;
    Ok(list[what].as_array().context("no list")?.len())
}

fn archived_segments(cluster: &Cluster, timeline: i32) -> Result<usize> {
    let name = format!("{timeline:08X}????????????????-*");
    let found = run_ok(Command::new("find").args([&repository(cluster), "-name", &name]))?;
    Ok(found.lines().count())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_segment_is_reported_and_followed_by_a_backup() -> Result<()> {
    let cluster = with_backup(options(1).flag("--backup-keep", "1")).await?;
    let segment: String = cluster
        .direct("n1")?
        .value("SELECT pg_walfile_name(pg_current_wal_lsn())")
        .await?;
    ctl(&cluster, "backup check").await?;
    assert_eq!(listed(&cluster, "windows").await?, 1);
    run_ok(Command::new("find").args([
        &repository(&cluster),
        "-name",
        &format!("{segment}-*"),
        "-delete",
    ]))?;
    until_finding(&cluster, "problem", &format!("gap at {segment}")).await?;
    ctl(&cluster, "backup check").await?;
    assert_eq!(listed(&cluster, "windows").await?, 2, "nothing has expired");
    ensure!(metric_of(&cluster, "n1", "pgha_backup_restorable_age_seconds").await? < 30);
    assert_eq!(restored_rows(&cluster, "latest").await?, 100);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_sidecar_leaves_every_commit_in_the_repository() -> Result<()> {
    let mut cluster = with_backup(options(2)).await?;
    let [primary, replica] = primary_first(&cluster).await?;
    for name in [&replica, &primary] {
        cluster.member_mut(name)?.stop(TIMEOUT).await?;
    }
    assert_eq!(restored_rows(&cluster, "latest").await?, 100);

    // Without its record, pgha takes the backups for those of another tool.
    run_ok(Command::new("find").args([
        &repository(&cluster),
        "-name",
        "pgha-owner.json",
        "-delete",
    ]))?;
    let unshared = cluster.scratch.path().join("unshared");
    cluster.account.create_dir(&unshared, 0o700)?;
    cluster
        .member_mut(&replica)?
        .set_flag("--backup-repository", &path_string(&unshared));
    boot(&mut cluster).await?;
    until_finding(&cluster, "warning", "backups from before pgha").await?;
    let check = cluster.ctl().run(&["backup", "check"]).await?;
    ensure!(
        check.stderr.contains("is not the same storage"),
        "{check:?}"
    );
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_of_sites_and_back_is_followed_by_a_backup() -> Result<()> {
    let (site_a, site_b) = (with_backup(options(1)).await?, Cluster::start(1).await?);
    demote_to_standby(&site_b, &site_a).await?;
    for (from, to, rows) in [(&site_a, &site_b, 100), (&site_b, &site_a, 101)] {
        until_rows(to, "notes", rows).await?;
        ctl(to, "wait --timeout 90").await?;
        demote_to_standby(from, to).await?;
        ctl(to, "promote-cluster --yes").await?;
        insert_rows(to, 1).await?;
        to.direct("n1")?.run("SELECT pg_switch_wal()").await?;
    }
    until_finding(&site_a, "problem", "has a gap").await?;
    ctl(&site_a, "backup check").await?;
    assert_eq!(restored_rows(&site_a, "latest").await?, 102);
    site_b.finish();
    site_a.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reverted_hosts_move_to_an_unused_timeline() -> Result<()> {
    let options = options(1).flag("--backup-keep", "1");
    let mut cluster = with_backup(options.flag("--backup-option", "archive-async=y")).await?;
    let (host, snapshot) = (
        cluster.members[0].directory.clone(),
        cluster.scratch.path().join("snapshot"),
    );
    // An asynchronous push can complete the backup before `archive_command` has returned.
    let waiting = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";
    until_value(&cluster.direct("n1")?, waiting, &0_i64).await?;
    power_off(&mut cluster)?;
    run_ok(Command::new("cp").arg("-a").args([&host, &snapshot]))?;
    boot(&mut cluster).await?;
    insert_rows(&cluster, 50).await?;
    let timeline: i32 = cluster
        .direct("n1")?
        .value("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)::int")
        .await?;
    let abandoned: String = cluster
        .direct("n1")?
        .value("SELECT to_json(now()) #>> '{}'")
        .await?;
    ctl(&cluster, "backup check").await?;
    power_off(&mut cluster)?;
    fs::remove_dir_all(&host)?;
    fs::rename(snapshot, host)?;
    boot(&mut cluster).await?;
    insert_rows(&cluster, 1).await?;
    let reverted: String = cluster
        .direct("n1")?
        .value("SELECT to_json(now()) #>> '{}'")
        .await?;
    // These files wait while the cluster asks for the repository, and go beyond the other history.
    let segments = archived_segments(&cluster, timeline)?;
    for _ in 0..5 {
        let switch = "SELECT pg_create_restore_point('x'), pg_switch_wal()";
        cluster.direct("n1")?.run(switch).await?;
    }
    ctl(&cluster, "backup check").await?;
    assert_prints(&cluster.ctl(), &["events"], &["ahead of the cluster"]).await?;
    assert_eq!(archived_segments(&cluster, timeline)?, segments);
    assert_eq!(restored_rows(&cluster, "latest").await?, 101);
    assert_eq!(listed(&cluster, "windows").await?, 1);
    let before_the_move = format!("{reverted} --timeline {}", timeline + 1);
    assert_eq!(restored_rows(&cluster, &before_the_move).await?, 101);

    let copy = prepare_copy(&cluster)?;
    let refusal = format!("{:?}", restore_from(&copy, &abandoned));
    ensure!(
        [timeline, timeline + 1]
            .iter()
            .all(|it| refusal.contains(&format!("timeline {it} ("))),
        "{refusal}"
    );
    copy.finish();
    assert_eq!(
        restored_rows(&cluster, &format!("{abandoned} --timeline {timeline}")).await?,
        150
    );
    until_finding(&cluster, "warning", "--resume-expiry").await?;
    ctl(&cluster, "backup now --yes --resume-expiry --kind full").await?;
    assert_eq!(listed(&cluster, "backups").await?, 1);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cloned_host_does_not_archive_beside_production() -> Result<()> {
    if let Some(reason) = netns::unavailable_reason() {
        skip::report("a cloned host", reason);
        return Ok(());
    }
    let production = with_backup(options(1).in_namespaces()).await?;
    let mut clone = Cluster::prepare(
        options(1)
            .in_namespaces()
            .flag("--backup-repository", &repository(&production)),
    )?;
    ctl(&production, "stop --all --yes").await?;
    run_ok(
        Command::new("cp")
            .arg("-aT")
            .args([&production, &clone].map(|it| &it.members[0].directory)),
    )?;

    clone.restart_stopped()?;
    until_prints(&clone.ctl(), &["start", "--all"], &[]).await?;
    clone.wait_healthy(TIMEOUT).await?;
    insert_rows(&clone, 50).await?;
    for _ in 0..3 {
        clone
            .direct("n1")?
            .run("SELECT txid_current(), pg_create_restore_point('x'), pg_switch_wal()")
            .await?;
    }
    until_finding(&clone, "problem", "another cluster with the same data").await?;
    assert_eq!(clone.ctl().run(&["backup", "now", "--yes"]).await?.code, 1);
    ctl(&production, "start --all").await?;
    production.wait_healthy(TIMEOUT).await?;
    insert_rows(&production, 1).await?;
    ctl(&production, "backup check").await?;
    assert_eq!(restored_rows(&production, "latest").await?, 101);
    clone.finish();
    production.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for a question to go unanswered; `make members-long` runs it"]
async fn an_isolated_former_primary_does_not_refuse_its_successor() -> Result<()> {
    let cluster = with_backup(options(3).in_namespaces()).await?;
    let network = cluster.network.as_ref().context("no namespaces")?;
    cluster.wait_standbys(2).await?;
    let [primary, other, _] = primary_first(&cluster).await?;
    let (index, other) = (cluster.index(&primary)?, cluster.ctl_of(&other)?);
    cluster.wait_raft_leader_other_than(&primary).await?;

    // The primary writes a token that no report carries to the others.
    network.cut(Cut::ClosedPort(index, netns::RAFT))?;
    until_prints(&other, &["status"], &["unreachable"]).await?;
    let record = owner_record(&cluster)?;
    fs::remove_file(&record)?;
    wait::until_true("a new token", TIMEOUT, || Path::new(&record).exists()).await?;
    network.cut(Cut::Isolated(index))?;

    wait::until("another primary", TIMEOUT, || async {
        let status: Value = other.json(&["status"]).await?;
        ensure!(status["primary"].as_str().is_some_and(|it| it != primary));
        Ok(())
    })
    .await?;
    until_prints(&other, &["backup", "check"], &["works"]).await?;
    cluster.finish();
    Ok(())
}

fn owner_record(cluster: &Cluster) -> Result<String> {
    let find = [&repository(cluster), "-name", "pgha-owner.json"];
    Ok(run_ok(Command::new("find").args(find))?.trim().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_owner_archives_although_its_record_cannot_be_updated() -> Result<()> {
    let cluster = with_backup(options(2)).await?;
    fs::create_dir(format!("{}.pgbackrest.tmp", owner_record(&cluster)?))?;
    ctl(&cluster, "wait").await?;
    ctl(&cluster, "switchover --yes").await?;
    ctl(&cluster, "backup check").await?;
    until_finding(&cluster, "problem", "cannot be updated").await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_repository_that_is_down_does_not_stop_archiving() -> Result<()> {
    let mut cluster = with_backup(options(2).flag("--backup-option", "archive-async=y")).await?;
    let second = cluster.scratch.path().join("second");
    cluster.account.create_dir(&second, 0o700)?;
    power_off(&mut cluster)?;
    for member in &mut cluster.members {
        let option = format!("repo2-path={}", second.display());
        member.flags.extend(["--backup-option".to_owned(), option]);
    }
    boot(&mut cluster).await?;
    until_prints(&cluster.ctl(), &["backup", "check"], &["works"]).await?;

    fs::set_permissions(&second, fs::Permissions::from_mode(0o000))?;
    ctl(&cluster, "switchover --yes").await?;
    insert_rows(&cluster, 1).await?;
    let switch = "SELECT left(pg_walfile_name(pg_switch_wal()), 8)::int";
    let timeline: i32 = cluster.read_write("n1")?.value(switch).await?;
    let has_arrived = || archived_segments(&cluster, timeline).is_ok_and(|it| it > 0);
    wait::until_true("WAL of the new primary", TIMEOUT, has_arrived).await?;
    until_finding(&cluster, "problem", "additional backup repository").await?;
    fs::set_permissions(&second, fs::Permissions::from_mode(0o700))?;
    assert_eq!(restored_rows(&cluster, "latest").await?, 101);
    cluster.finish();
    Ok(())
}

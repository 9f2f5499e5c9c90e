//! How members rejoin with lost data, or with a lost or stale Raft store.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::Context;
use pgha_harness::member::Component;
use pgha_harness::netns::{self, Cut};
use pgha_harness::{Cluster, ClusterOptions, wait};

use crate::helpers::{
    TIMEOUT, others, primary_first, raft_ids, set, start_load, status_of, stop_and_check_load,
    until_converged,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_return_without_data_without_store_without_either() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let load = start_load(cluster.read_write_except(&[])?, 60).await?;
    let before = cluster.status().await?;
    for (part, data, store) in [
        (Component::Node, true, false),
        (Component::Node, false, true),
        (Component::Node, true, true),
        (Component::Sidecar, false, true),
    ] {
        let [_, name] = primary_first(&cluster).await?;
        let ids = raft_ids(&cluster).await?;
        let member = cluster.member_mut(&name)?;
        member.kill(part)?;
        if data {
            member.remove_postgres_directory()?;
        }
        if store {
            member.remove_raft_directory()?;
        }
        member.start()?;
        if store {
            wait_for_new_raft_id(&cluster, &name, &ids).await?;
        }
        cluster.wait_healthy(TIMEOUT).await?;
        load.wait_for_rows(20, TIMEOUT).await?;
    }
    // Without its WAL, a standby would never become consistent.
    let [_, name] = primary_first(&cluster).await?;
    let member = cluster.member_mut(&name)?;
    member.kill(Component::Node)?;
    for entry in std::fs::read_dir(member.postgres_directory().join("pg_wal"))? {
        let path = entry?.path();
        if path.is_file() {
            std::fs::write(path, "")?;
        }
    }
    member.start()?;
    stop_and_check_load(&cluster, load, true).await?;
    let after = cluster.status().await?;
    assert_eq!(before.primary, after.primary);
    assert_eq!(
        (before.epoch, before.cluster_id),
        (after.epoch, after.cluster_id)
    );
    // The returned ones vote: with one of them and the primary there is a quorum.
    let [_, _, third] = primary_first(&cluster).await?;
    cluster.member_mut(&third)?.kill(Component::Node)?;
    set(&cluster, &["proxy.hold_ms=9000"]).await?;
    cluster.finish();
    Ok(())
}

/// A stale store has forgotten its later votes and grants. The other members know how often it had
/// been written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_of_a_store_does_not_vote() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let (name, before) = restore_stale_store(&mut cluster).await?;
    cluster.member_mut(&name)?.start()?;
    assert_rejoins_with_new_store(&cluster, &name, &before).await?;
    cluster.finish();
    Ok(())
}

/// A stale store is also detected if the network comes up after the sidecar, so that no member
/// answers at startup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_store_that_starts_isolated_is_detected_on_contact() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_stale_store_that_starts_isolated_is_detected_on_contact") {
        return Ok(());
    }
    let mut cluster = Cluster::start_with(ClusterOptions::new(3).in_namespaces()).await?;
    let (name, before) = restore_stale_store(&mut cluster).await?;
    let network = cluster.network.as_ref().context("no namespaces")?;
    for other in others(&cluster, &name) {
        let ends = (cluster.index(&name)?, cluster.index(&other)?);
        network.cut(Cut::Between(ends.0, ends.1))?;
    }
    cluster.member_mut(&name)?.start()?;
    wait::until("it goes on with the old copy", TIMEOUT, || async {
        let status = status_of(&cluster, &name).await?;
        anyhow::ensure!(!status.quorum, "{status:?}");
        Ok(())
    })
    .await?;
    cluster.network.as_ref().context("no namespaces")?.heal()?;
    assert_rejoins_with_new_store(&cluster, &name, &before).await?;
    cluster.finish();
    Ok(())
}

/// Members rejoin without their stores under new Raft ids, and then the old stores, whose ids no
/// member uses any more, are put back. When the second one starts, no other member is running to
/// detect it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn superseded_stores_are_detected() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let [_, one, other] = primary_first(&cluster).await?;
    for (name, starts_first) in [(one, false), (other, true)] {
        let first = raft_ids(&cluster).await?;
        let member = cluster.member_mut(&name)?;
        member.kill(Component::Node)?;
        let store = member.raft_directory();
        let old = store.with_file_name("found-again");
        std::fs::rename(&store, &old)?;
        member.start()?;
        wait_for_new_raft_id(&cluster, &name, &first).await?;
        let second = raft_ids(&cluster).await?;
        cluster.member_mut(&name)?.kill(Component::Node)?;
        std::fs::remove_dir_all(&store)?;
        std::fs::rename(&old, &store)?;
        if starts_first {
            cluster.kill_at_once(others(&cluster, &name))?;
        }
        cluster.member_mut(&name)?.start()?;
        if starts_first {
            wait::until("it goes on with the old store", TIMEOUT, || async {
                let status = status_of(&cluster, &name).await?;
                anyhow::ensure!(status.cluster_id.is_some() && !status.quorum, "{status:?}");
                Ok(())
            })
            .await?;
            cluster.restart_stopped()?;
        }
        assert_rejoins_with_new_store(&cluster, &name, &second).await?;
    }
    cluster.finish();
    Ok(())
}

/// Kills a replica and restores a copy of its store from before a switchover to it. Returns its
/// name and the previous Raft ids.
async fn restore_stale_store(
    cluster: &mut Cluster,
) -> anyhow::Result<(String, BTreeMap<String, u64>)> {
    let [_, name] = primary_first(cluster).await?;
    let before = raft_ids(cluster).await?;
    let copy = cluster.scratch.path().join("old-store");
    let member = cluster.member_mut(&name)?;
    member.kill(Component::Node)?;
    let from = member.raft_directory();
    let copied = Command::new("cp").arg("-a").args([&from, &copy]).status()?;
    assert!(copied.success(), "{copied}");
    // Its last report keeps it healthy in the status for a while.
    wait::until("it is missed", TIMEOUT, || async {
        let reason = cluster.status().await?.unhealthy_reason(&cluster.names());
        reason.map(drop).context("not yet")
    })
    .await?;
    cluster.member_mut(&name)?.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    assert_eq!(raft_ids(cluster).await?, before, "a start loses nothing");

    // After a switchover to it, it has the new entries and the others have its report of the next
    // state. The switchover is refused until it streams, which an old report may wrongly suggest.
    let ctl = cluster.ctl();
    let to = ["switchover", "--to", &name, "--yes"];
    wait::until("a switchover to it", TIMEOUT, || ctl.run_ok(&to)).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    cluster.member_mut(&name)?.kill(Component::Node)?;
    std::fs::remove_dir_all(&from)?;
    std::fs::rename(&copy, &from)?;
    Ok((name, before))
}

async fn assert_rejoins_with_new_store(
    cluster: &Cluster,
    name: &str,
    before: &BTreeMap<String, u64>,
) -> anyhow::Result<()> {
    wait_for_new_raft_id(cluster, name, before).await?;
    let member = cluster.member(name)?;
    let log = member.log_text();
    assert!(log.contains("an old copy was restored"), "{log}");
    let aside = member.raft_directory().with_file_name("raft.quarantined-1");
    assert!(aside.exists(), "{}", aside.display());
    until_converged(cluster).await.map(drop)
}

async fn wait_for_new_raft_id(
    cluster: &Cluster,
    name: &str,
    before: &BTreeMap<String, u64>,
) -> anyhow::Result<()> {
    // The cluster appears healthy until the others notice that the old process is gone.
    let after = wait::until(&format!("a new raft id of {name}"), TIMEOUT, || async {
        let after = raft_ids(cluster).await?;
        anyhow::ensure!(after[name] > before[name], "{after:?}");
        Ok(after)
    })
    .await?;
    cluster.wait_healthy(TIMEOUT).await?;
    let highest = before.values().max().context("no ids")?;
    assert!(after[name] > *highest, "{before:?} {after:?}");
    for other in others(cluster, name) {
        assert_eq!(before[&other], after[&other]);
    }
    Ok(())
}

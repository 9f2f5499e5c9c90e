//! A foreign cluster at a peer's address, a duplicate member name, foreign data, or a full disk.
//! The sidecar stays up and touches nothing, and `status` shows what it waits for in one line with
//! the item, its value and a hint.

use std::time::Duration;

use pgha_harness::end_state::assert_status_line;
use pgha_harness::member::{Component, Member};
use pgha_harness::options::Addresses;
use pgha_harness::plain::PlainPostgres;
use pgha_harness::scratch::DirSnapshot;
use pgha_harness::scratch::{self, SmallDisk};
use pgha_harness::{Cluster, ClusterOptions, skip};

use crate::helpers::{TIMEOUT, path_string, primary_first, run_as};

/// How long to wait before asserting that nothing happened.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

fn replace_in_flags(member: &mut Member, from: &str, to: &str) {
    for flag in &mut member.flags {
        *flag = flag.replace(from, to);
    }
}

fn without_flag(flags: &[String], flag: &str) -> Vec<String> {
    let at = flags.iter().position(|word| word == flag);
    let at = at.expect("the flag is given");
    [&flags[..at], &flags[at + 2..]].concat()
}

/// A typo in a peer list points to a foreign cluster, with a different name or with the same: most
/// clusters use the default.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_cluster_at_a_peers_address_when_forming() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(3))?;
    let first = cluster.members[0].addresses.raft.to_string();
    let same = cluster.members[0].flags[1].clone();
    for (name, words) in [
        ("other", vec!["belongs to cluster", "\"other\""]),
        (same.as_str(), vec!["not a member of cluster", "n1"]),
    ] {
        let options = ClusterOptions {
            cluster: name.to_owned(),
            ..ClusterOptions::new(1)
        };
        let foreign = Cluster::start_with(options).await?;
        foreign.assert_writable("n1").await?;
        let theirs = foreign.members[0].addresses.raft.to_string();
        for member in &mut cluster.members[1..] {
            replace_in_flags(member, &first, &theirs);
            member.start()?;
        }
        for member in &cluster.members[1..] {
            let at = member.addresses.raft;
            cluster
                .wait_for_formation_reason(at, "foreign_cluster", &words)
                .await?;
        }
        tokio::time::sleep(QUIET_PERIOD).await;
        for member in &mut cluster.members[1..] {
            member.assert_not_bootstrapped()?;
            member.stop(TIMEOUT).await?;
            replace_in_flags(member, &theirs, &first);
        }
        foreign.assert_writable("n1").await?;
        foreign.wait_recovered(1).await?;
        assert_eq!(foreign.status().await?.members.len(), 1);
        foreign.finish();
    }
    cluster.restart_stopped()?;
    cluster.wait_recovered(1).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_cluster_at_the_address_of_a_member_that_is_down() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let [primary, name] = primary_first(&cluster).await?;
    cluster.member_mut(&name)?.stop(TIMEOUT).await?;
    let address = cluster.member(&name)?.addresses.raft;

    let mut foreign = Cluster::prepare(ClusterOptions::new(1))?;
    let theirs = &mut foreign.members[0];
    let own = theirs.addresses.raft.to_string();
    replace_in_flags(theirs, &own, &address.to_string());
    theirs.addresses.raft = address;
    theirs.start()?;
    foreign.wait_healthy(TIMEOUT).await?;

    let id = foreign.status().await?.cluster_id.expect("formed");
    let address = address.to_string();
    let words = [address.as_str(), "belongs to cluster", id.as_str()];
    cluster
        .wait_for_member_state(&name, ("unreachable", "unreachable"), &words)
        .await?;
    cluster.assert_writable(&primary).await?;
    foreign.assert_writable("n1").await?;
    foreign.wait_recovered(1).await?;
    foreign.members[0].stop(TIMEOUT).await?;
    foreign.finish();

    cluster.member_mut(&name)?.start()?;
    cluster.wait_recovered(1).await?;
    cluster.finish();
    Ok(())
}

/// With a copied configuration, the second sidecar stays out, whatever address it advertises.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_sidecars_with_one_name() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let before = cluster.status().await?;
    for name in cluster.names() {
        let original = cluster.member(&name)?.addresses;
        let flags = cluster.member(&name)?.flags.clone();
        let directory = cluster.scratch.path().join(format!("second-{name}"));
        cluster.account.create_dir(&directory, 0o700)?;
        let at = Addresses::on_loopback(&mut cluster.ports)?;
        let data_dir = cluster.member(&name)?.directory.clone();
        let mut second = Member::new(
            &name,
            directory.clone(),
            at,
            flags,
            &cluster.binaries.pgha,
            &cluster.account,
            None,
        );
        let peers_at = second.flags.iter().position(|flag| flag == "--peers");
        let peers_at = peers_at.expect("a list") + 1;
        let peers = second.flags[peers_at].clone();
        for (from, to) in [
            (
                data_dir.display().to_string(),
                directory.display().to_string(),
            ),
            (original.raft.to_string(), at.raft.to_string()),
            (original.http.to_string(), at.http.to_string()),
            (original.read_write.to_string(), at.read_write.to_string()),
            (original.read_only.to_string(), at.read_only.to_string()),
            (original.postgres.to_string(), at.postgres.to_string()),
        ] {
            replace_in_flags(&mut second, &from, &to);
        }
        // Its peer list has its own address, but the other members know the real one.
        second.start()?;
        let listed = original.raft.to_string();
        let words = [name.as_str(), "already running", listed.as_str(), "unique"];
        cluster
            .wait_for_formation_reason(at.raft, "name_taken", &words)
            .await?;
        second.assert_not_bootstrapped()?;
        second.stop(TIMEOUT).await?;

        // Its peer list has the first sidecar's address, and it advertises another.
        second.flags[peers_at] = peers;
        let refused = run_as(&cluster, &second).await?;
        let own = at.raft.to_string();
        refused.assert_refused(
            2,
            &["advertise", &own, &listed, "use the same address in both"],
        )?;

        // Its peer list has the first sidecar's address, and it advertises none.
        second.flags = without_flag(&second.flags, "--advertise");
        second.start()?;
        let words = [name.as_str(), listed.as_str(), "a different sidecar"];
        cluster
            .wait_for_formation_reason(at.raft, "name_taken", &words)
            .await?;
        second.assert_not_bootstrapped()?;
        second.stop(TIMEOUT).await?;
        cluster.assert_writable(&name).await?;
    }
    let after = cluster.status().await?;
    assert_eq!(before.raft.voters, after.raft.voters);
    assert_eq!(before.epoch, after.epoch);
    cluster.wait_recovered(1).await?;
    cluster.finish();
    Ok(())
}

/// Foreign data that was put there while the node was down is neither started nor overwritten by a
/// clone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_of_another_cluster() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let old = cluster.primary().await?;
    let status = cluster.status().await?;
    let mine = status.system_identifier.expect("formed");
    let mine = mine.as_str().expect("text").to_owned();
    let port = cluster.ports.take()?;
    let account = cluster.account.clone();
    let member = cluster.member_mut(&old)?;
    let (directory, aside) = (
        member.postgres_directory(),
        member.directory.join("elsewhere"),
    );
    member.kill(Component::Node)?;
    std::fs::rename(&directory, &aside)?;
    let foreign = PlainPostgres::init(&account, &directory, port)?;
    let before = DirSnapshot::of(&directory)?;
    member.start()?;

    let new = cluster.wait_primary_other_than(&old, TIMEOUT).await?;
    let shown = format!("postgres.data_dir = {}", directory.display());
    let words = [shown.as_str(), mine.as_str(), "move it away"];
    cluster
        .wait_for_member_state(&old, ("failed", "data_foreign"), &words)
        .await?;
    cluster.assert_writable(&new).await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    before.assert_unchanged(&directory)?;
    assert!(cluster.member(&old)?.postgres_processes().is_empty());

    let member = cluster.member_mut(&old)?;
    member.stop(TIMEOUT).await?;
    before.assert_unchanged(&directory)?;
    drop(foreign);
    std::fs::remove_dir_all(&directory)?;
    std::fs::rename(&aside, &directory)?;
    member.start()?;
    cluster.wait_recovered(2).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_different_clusters_at_formation() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(3))?;
    let mut found = Vec::new();
    for index in 0..2 {
        let directory = cluster.members[index].postgres_directory();
        let port = cluster.ports.take()?;
        let plain = PlainPostgres::init(&cluster.account, &directory, port)?;
        let before = DirSnapshot::of(&directory)?;
        found.push((plain, before, directory));
    }
    cluster.restart_stopped()?;
    for member in &cluster.members {
        let reason = "system_identifiers_differ";
        let words = ["n1", "n2", "different clusters", "move the wrong one away"];
        let at = member.addresses.raft;
        let ctl = cluster.ctl().with_endpoint(&at.to_string());
        cluster
            .wait_for_formation_reason(at, reason, &words[..2])
            .await?;
        assert_status_line(&ctl.run_ok(&["status"]).await?.stdout, reason, &words)?;
    }
    tokio::time::sleep(QUIET_PERIOD).await;
    cluster.members[2].assert_not_bootstrapped()?;
    for member in &mut cluster.members {
        assert!(member.is_up(), "{} gave up", member.name);
        member.stop(TIMEOUT).await?;
    }
    for (plain, before, directory) in found {
        before.assert_unchanged(&directory)?;
        drop(plain);
        std::fs::rename(&directory, directory.with_file_name("elsewhere"))?;
    }
    cluster.restart_stopped()?;
    cluster.wait_recovered(1).await?;
    cluster.finish();
    Ok(())
}

/// The clone reports the full disk, is retried, and completes once there is free space. No other
/// member is affected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_disk_is_full_while_cloning() -> anyhow::Result<()> {
    if let Some(reason) = scratch::mount_unavailable_reason() {
        skip::report("the_disk_is_full_while_cloning", reason);
        return Ok(());
    }
    let mut cluster = Cluster::prepare(ClusterOptions::new(3))?;
    let mount = cluster.scratch.path().join("small");
    cluster.account.create_dir(&mount, 0o700)?;
    let disk = SmallDisk::mount_tmpfs(&mount, 10)?;
    cluster.account.chown(&mount)?;
    let directory = mount.join("postgres");
    // n1 makes the first data directory.
    cluster.members[2].set_flag("--pg-data-dir", &path_string(&directory));
    cluster.restart_stopped()?;
    let words = ["ran out of disk space", "enlarge the disk"];
    cluster
        .wait_for_member_state("n3", ("cloning", "job_failed"), &words)
        .await?;
    assert!(cluster.members[2].is_up());
    cluster.assert_writable("n3").await?;
    let copied = directory.join("PG_VERSION").exists();
    assert!(!copied, "half a copy is in {}", directory.display());

    disk.grow(2000)?;
    cluster.wait_recovered(1).await?;
    cluster.members[2].stop(TIMEOUT).await?;
    // A mount point would keep the cluster's directory from being removed.
    drop(disk);
    cluster.finish();
    Ok(())
}

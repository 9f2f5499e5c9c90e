//! Two data sites and a witness, with 20 ms between any two members.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pgha_harness::load::Load;
use pgha_harness::member::Component;
use pgha_harness::netns::{self, Cut, Delay, Network};
use pgha_harness::{Cluster, ClusterOptions, trial, wait};
use serde_json::Value;

use crate::helpers::{TIMEOUT, assert_prints, set, start_load, until_prints};

/// The site of each member. The last one is the witness.
const SITES: [&str; 4] = ["a", "a", "b", "c"];

fn hosts(site: &str) -> impl Iterator<Item = usize> {
    (0..SITES.len()).filter(move |host| SITES[*host] == site)
}

fn network(cluster: &Cluster) -> Result<&Network> {
    cluster.network.as_ref().context("no namespaces")
}

/// Waits until `doctor` predicts that the cluster survives the loss of each site.
async fn until_survivable(cluster: &Cluster) -> Result<()> {
    wait::until("a good prediction for each site", TIMEOUT, || async {
        cluster.ctl().run_ok(&["wait"]).await?;
        let findings: Vec<Value> = cluster.ctl().json(&["doctor"]).await?;
        for site in SITES {
            let finding = findings
                .iter()
                .find(|it| it["check"] == format!("site {site}"));
            ensure!(finding.is_some_and(|it| it["level"] == "ok"), "{finding:?}");
        }
        Ok(())
    })
    .await
}

/// `PGHA_SITE_ROUNDS` adds that many losses of a random site.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_commit_is_lost_with_a_site_or_a_link() -> Result<()> {
    if netns::skip_if_unavailable("no_commit_is_lost_with_a_site_or_a_link") {
        return Ok(());
    }
    let mut cluster = Cluster::prepare(ClusterOptions::new(SITES.len()).in_namespaces())?;
    for (member, site) in cluster.members.iter_mut().zip(SITES) {
        member.set_flag("--site", site);
    }
    cluster.members[3].flags.push("--witness".to_owned());
    cluster.restart_stopped()?;
    until_survivable(&cluster).await?;
    check_reads_and_standbys(&cluster).await?;
    let _delay = Delay::start(network(&cluster)?, None, Duration::from_millis(11))?;
    network(&cluster)?.cut(Cut::Delayed(None))?;
    let load = start_load(cluster.read_write_except(&["n4"])?, 20).await?;

    let rounds = std::env::var("PGHA_SITE_ROUNDS").map_or(Ok(0), |it| it.parse())?;
    let random = (0..rounds).map(|_| SITES[rand::random_range(1..SITES.len())]);
    for site in ["a"].into_iter().chain(random) {
        let (primary, before) = (cluster.primary().await?, load.acknowledged());
        // A host that has lost its power does not even reset its connections.
        for host in hosts(site) {
            network(&cluster)?.cut(Cut::Host(host))?;
        }
        for host in hosts(site) {
            cluster.members[host].kill(Component::Node)?;
        }
        load.wait_for_rows(100, TIMEOUT).await?;
        let gap = load.rows()[before - 1..]
            .windows(2)
            .map(|it| it[1].ended - it[0].ended)
            .max();
        println!(
            "lost site {site} with {primary} as primary: no writes for {:.2?}",
            gap.unwrap_or_default()
        );
        for host in hosts(site) {
            network(&cluster)?.heal_cut(Cut::Host(host))?;
        }
        cluster.restart_stopped()?;
        until_survivable(&cluster).await?;
    }

    // A primary that has no standby in its own site moves to the other site. There it stays.
    if cluster.primary().await? == "n3" {
        break_link(&cluster, &load).await?;
        assert_ne!(cluster.primary().await?, "n3");
    }
    let primary = cluster.primary().await?;
    break_link(&cluster, &load).await?;
    assert_eq!(cluster.primary().await?, primary);
    trial::check_rows(&cluster, load.stop().await?, true).await?;
    cluster.finish();
    Ok(())
}

/// Cuts the link between the data sites until commits have resumed.
async fn break_link(cluster: &Cluster, load: &Load) -> Result<()> {
    hosts("a").try_for_each(|host| network(cluster)?.cut(Cut::Between(host, 2)))?;
    until_prints(&cluster.ctl_of("n4")?, &["status"], &["not_streaming"]).await?;
    load.wait_for_rows(100, TIMEOUT).await?;
    network(cluster)?.heal()?;
    until_survivable(cluster).await
}

async fn check_reads_and_standbys(cluster: &Cluster) -> Result<()> {
    let ctl = cluster.ctl();
    if cluster.primary().await? != "n1" {
        ctl.run_ok(&["switchover", "--yes", "--to", "n1"]).await?;
    }
    for (site, standby, loss) in [
        ("same", "n2", "needs a manual failover"),
        ("other", "n3", "automatic failover without data loss"),
    ] {
        set(cluster, &[format!("sync.site={site}")]).await?;
        until_prints(&ctl, &["doctor"], &[loss]).await?;
        assert_prints(&ctl, &["wait"], &[]).await?;
        assert_eq!(cluster.status().await?.sync.standbys, [standby]);
    }
    // More sessions than affinity keeps on one replica.
    for (through, replica) in [("n1", "n2"), ("n3", "n3")] {
        let (port, mut sessions) = (cluster.read_only(through)?, Vec::new());
        for _ in 0..12 {
            let session = port.connect(TIMEOUT).await?;
            let slot: String = session.value("SHOW primary_slot_name").await?;
            ensure!(slot.ends_with(replica), "{through} routes to {slot}");
            sessions.push(session);
        }
    }
    Ok(())
}

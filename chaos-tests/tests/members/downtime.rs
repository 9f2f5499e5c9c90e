//! The reported downtime is what a client saw.

use std::time::Duration;

use anyhow::ensure;
use nix::sys::signal::Signal;
use pgha_harness::load::{Load, LoadOptions};
use pgha_harness::member::Component;
use pgha_harness::{Cluster, process, wait};
use serde_json::Value;
use tokio::time::sleep;

use crate::helpers::{TIMEOUT, assert_prints, primary_first, until_prints};

/// The client has to reconnect, and the start of an outage is known only to a lease renewal or three.
const TOLERANCE: Duration = Duration::from_secs(1);
/// Well above the tolerance, and below the time after which a shutdown is forced.
const DELAY: Duration = Duration::from_secs(3);

/// Runs `fault` while a client writes through the member `via`, and compares the client's longest
/// gap with the history.
async fn compare(
    cluster: &Cluster,
    via: &str,
    fault: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let (ctl, changes) = (cluster.ctl_of(via)?, cluster.history().await?.len());
    let options = LoadOptions::new(i32::try_from(changes)?, vec![cluster.read_write(via)?]);
    let load = Load::start(options).await?;
    load.wait_for_rows(20, TIMEOUT).await?;
    let began = load.now();
    fault.await?;
    let reported = wait::until("the downtime in the history", TIMEOUT, || async {
        let history: Vec<Value> = ctl.json(&["history"]).await?;
        let mut new = history.iter().skip(changes);
        let ms = new.find_map(|entry| entry["downtime_ms"].as_u64());
        ms.ok_or_else(|| anyhow::anyhow!("{history:?}"))
    })
    .await?;
    load.wait_for_rows(20, TIMEOUT).await?;
    let gap = load.stop().await?.longest_gap(began);
    let seen = gap.map(|gap| gap.length()).unwrap_or_default();
    println!("reported {reported} ms, the client saw {seen:?}");
    ensure!(seen.abs_diff(Duration::from_millis(reported)) < TOLERANCE);
    assert_prints(&ctl, &["history"], &[&format!("  {reported} ms")]).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downtime_includes_the_shutdown_and_the_wait_for_a_standby() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    cluster.set_synchronous(&["sync.mode=strict"], 2).await?;
    let [old, new, other] = primary_first(&cluster).await?;
    let ctl = cluster.ctl_of(&new)?;
    let slow_switchover = async {
        // A shutdown waits for every process.
        let slow = cluster.member(&old)?.backends("autovacuum launcher");
        ensure!(!slow.is_empty());
        process::signal_all(&slow, Signal::SIGSTOP);
        let resume = async {
            sleep(DELAY).await;
            process::signal_all(&slow, Signal::SIGCONT);
        };
        let command = ["switchover", "--yes", "--to", &new];
        tokio::join!(ctl.run_ok(&command), resume).0.map(drop)
    };
    compare(&cluster, &new, slow_switchover).await?;

    // The only possible standby of the next primary is the old one, which is away for a while.
    ctl.run_ok(&["wait"]).await?;
    ctl.run_ok(&["member", "set", &other, "no_sync=true", "priority=0"])
        .await?;
    cluster.wait_standbys(1).await?;
    ctl.run_ok(&["wait"]).await?;
    let lost_host = async {
        cluster.member(&new)?.freeze(Component::Node)?;
        sleep(DELAY * 2).await;
        cluster.member(&new)?.thaw(Component::Node)
    };
    compare(&cluster, &old, lost_host).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downtime_includes_a_lost_quorum_and_the_detection_of_a_failure() -> anyhow::Result<()> {
    let cluster = Cluster::start(3).await?;
    let [primary, one, two] = primary_first(&cluster).await?;
    let frozen_majority = async {
        let majority = [cluster.member(&one)?, cluster.member(&two)?];
        majority
            .iter()
            .try_for_each(|it| it.freeze(Component::Node))?;
        // The suspended primary is killed after 31 s.
        sleep(Duration::from_secs(35)).await;
        majority.iter().try_for_each(|it| it.thaw(Component::Node))
    };
    compare(&cluster, &primary, frozen_majority).await?;
    until_prints(&cluster.ctl(), &["doctor"], &["24 hours, for up to 3"]).await?;

    for part in [Component::Postgres, Component::Node] {
        cluster.wait_healthy(TIMEOUT).await?;
        let [primary, replica] = primary_first(&cluster).await?;
        compare(&cluster, &replica, async {
            cluster.member(&primary)?.freeze(part)
        })
        .await?;
    }
    cluster.finish();
    Ok(())
}

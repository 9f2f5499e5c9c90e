//! Slow disks, long round trips and outages of the whole network.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::tests::harness::{Cluster, WAIT_TIMEOUT, command};

fn slow_down_disks(cluster: &Cluster, fsync: Duration) {
    for id in cluster.running() {
        cluster.node(id).store().times().slow_down(fsync);
    }
}

#[test]
fn slow_disks_elect_a_leader_and_commit() {
    let (mut cluster, old) = Cluster::with_leader();
    slow_down_disks(&cluster, Duration::from_millis(400));
    cluster.kill(old);
    let new = cluster.wait_for_other_leader(old);
    assert!(cluster.command(new, command("x"), WAIT_TIMEOUT).is_ok());
}

/// The leader sends no heartbeat for two seconds, and no member has measured the new speed before.
#[test]
fn a_leader_stays_if_all_disks_are_slow() {
    let (cluster, leader) = Cluster::with_leader();
    let term = cluster.role(leader).term;
    slow_down_disks(&cluster, Duration::from_secs(1));
    let outcome = cluster.command(leader, command("x"), WAIT_TIMEOUT);
    assert!(outcome.is_ok(), "{outcome:?}");
    cluster.assert_leader_stable(leader, term, Duration::from_secs(1));
    slow_down_disks(&cluster, Duration::ZERO);
}

#[test]
fn a_leader_is_replaced_if_only_its_disk_hangs() {
    let (cluster, old) = Cluster::with_leader();
    let hangs = &cluster.members[&old].delay_ms;
    hangs.store(8000, Ordering::SeqCst);
    let outcome = cluster.command(old, command("x"), Duration::from_millis(100));
    assert!(outcome.is_err());
    let new = cluster.wait_for_other_leader(old);
    assert!(cluster.propose(new).is_ok());
    let store = cluster.node(old).store();
    assert!(
        store
            .times()
            .current_write_time(crate::clock::now())
            .is_some()
    );
    hangs.store(0, Ordering::SeqCst);
}

#[test]
fn distant_members_elect_commit_and_transfer_leadership() {
    let (mut cluster, old) = Cluster::with_leader();
    cluster.network.one_way_ms.store(175, Ordering::SeqCst);
    let end = std::time::Instant::now() + WAIT_TIMEOUT;
    let knows_distance = |id| {
        let times = cluster.node(id).round_trips();
        let far = times.values().filter(|time| time.as_millis() >= 350);
        far.count() == 2
    };
    while !(1..=3).all(knows_distance) {
        assert!(std::time::Instant::now() < end, "never measured");
        std::thread::sleep(Duration::from_millis(50));
    }
    let leader = cluster.wait_for_leader();
    let next = if leader == old { old % 3 + 1 } else { old };
    cluster.transfer(leader, next, WAIT_TIMEOUT).unwrap();
    cluster.kill(next);
    cluster.wait_for_other_leader(next);
    cluster.assert_commits();
}

/// The old connections never deliver again, like those in a long retransmission backoff.
#[test]
fn the_leader_stays_through_an_outage_and_uses_new_connections() {
    let (cluster, leader) = Cluster::with_leader();
    let term = cluster.role(leader).term;
    (1..=3).for_each(|id| cluster.isolate(id));
    // Long enough for the leader to pause its heartbeats.
    cluster.assert_leader_stable(leader, term, Duration::from_secs(2));
    cluster.network.kill_connections();
    cluster.heal();
    for id in 1..=3 {
        cluster.wait_follows(id, leader);
    }
    assert!(cluster.propose(leader).is_ok());
    assert_eq!(cluster.role(leader).term, term);
}

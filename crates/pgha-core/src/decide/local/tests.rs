//! What events change in what a member knows of its own node.

use super::*;
use crate::lineage::Position;
use crate::{Epoch, Mono, TimelineId};

fn standby() -> Local {
    Local {
        tree: Tree::Standby {
            since: Mono::ZERO,
            pinned: None,
        },
        data: Data::Cluster(DataCluster::default()),
        wal: Wal {
            settled: Some(Position::default()),
            ..Wal::default()
        },
        ..Local::default()
    }
}

#[test]
fn a_manual_promotion_invalidates_the_settled_position() {
    let mut seen = standby();
    seen.record_probe(Probe {
        in_recovery: false,
        ..Probe::default()
    });
    assert_eq!(seen.wal.settled, None);

    let mut unseen = standby();
    unseen.record_exit();
    assert!(unseen.wal.settled.is_some());
    unseen.set_data(Data::Cluster(DataCluster {
        was_primary: true,
        ..DataCluster::default()
    }));
    assert_eq!(unseen.wal.settled, None);
}

#[test]
fn the_settled_position_of_a_standby_survives_its_exit() {
    let mut local = standby();
    local.record_exit();
    local.set_data(Data::Cluster(DataCluster::default()));
    assert!(local.wal.settled.is_some());
}

#[test]
fn an_exited_primary_is_inspected_again() {
    let mut local = standby();
    local.assume_primary(Epoch(2), Mono::ZERO);
    local.record_exit();
    assert_eq!(local.wal.settled, None);
}

#[test]
fn detaching_detects_a_received_history_file() {
    let mut local = standby();
    local.begin_job(JobKind::DetachAndReadEnd, Mono::ZERO);
    local.finish_job(JobDone::Settled {
        position: Position {
            timeline: TimelineId(1),
            ..Position::default()
        },
        newest_history: Some(TimelineId(2)),
        unreplayed: None,
        is_standby: true,
    });
    let Data::Cluster(cluster) = &local.data else {
        panic!("{:?}", local.data)
    };
    assert!(cluster.history_ahead);
}

#[test]
fn a_probe_from_before_an_upstream_change_is_ignored() {
    let mut local = standby();
    let changed_at = Mono::from_millis(10);
    local.set_upstream(
        Upstream {
            node: "n2".into(),
            epoch: Epoch(2),
            slot: String::new(),
            address: String::new(),
        },
        changed_at,
    );
    let answer = |ms| Probe {
        at: Mono::from_millis(ms),
        in_recovery: true,
        streaming: true,
        receiver: Some(1),
        ..Probe::default()
    };
    local.record_probe(answer(5));
    assert_eq!(local.run.detached_since, Some(changed_at));
    local.record_probe(answer(15));
    assert_eq!(local.run.detached_since, None);
}

#[test]
fn consecutive_failures_are_counted_per_job() {
    let mut local = standby();
    let mut failures_after = |kind| {
        local.begin_job(kind, Mono::ZERO);
        local.fail_job("it ended".to_owned(), Mono::ZERO);
        local.faults.job.as_ref().map(|failure| failure.count)
    };
    for (from, count) in [("n2", 1), ("n3", 2)] {
        let kind = JobKind::Clone {
            from: from.into(),
            epoch: Epoch(2),
        };
        assert_eq!(failures_after(kind), Some(count));
    }
    // A switchover is not delayed by an earlier failed checkpoint.
    for (handover, count) in [(None, 1), (None, 2), (Some(12), 1), (Some(12), 2)] {
        let kind = JobKind::Checkpoint { handover };
        assert_eq!(failures_after(kind), Some(count));
    }
}

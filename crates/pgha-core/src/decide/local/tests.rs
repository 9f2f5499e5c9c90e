//! What events change in what a member knows of its own node.

use super::*;

fn standby() -> Local {
    Local {
        tree: Tree::Standby {
            since: Mono::ZERO,
            pinned: None,
        },
        data: Data::Cluster(DataCluster::default()),
        settled: Some(Position::default()),
        ..Local::default()
    }
}

#[test]
fn a_promotion_by_hand_voids_what_was_settled() {
    let mut seen = standby();
    seen.answers(Probe {
        in_recovery: false,
        ..Probe::default()
    });
    assert_eq!(seen.settled, None);

    let mut unseen = standby();
    unseen.ends();
    assert!(unseen.settled.is_some());
    unseen.finds(Data::Cluster(DataCluster {
        was_primary: true,
        ..DataCluster::default()
    }));
    assert_eq!(unseen.settled, None);
}

#[test]
fn what_a_standby_was_settled_at_outlives_its_end() {
    let mut local = standby();
    local.ends();
    local.finds(Data::Cluster(DataCluster::default()));
    assert!(local.settled.is_some());
}

#[test]
fn an_ended_primary_is_looked_at_anew() {
    let mut local = standby();
    local.assumes(Epoch(2), Mono::ZERO);
    local.ends();
    assert_eq!(local.settled, None);
}

#[test]
fn settling_tells_of_a_history_that_a_receiver_brought() {
    let mut local = standby();
    local.begins(JobKind::DetachAndReadEnd, Mono::ZERO);
    local.finishes(JobDone::Settled {
        position: Position {
            timeline: TimelineId(1),
            ..Position::default()
        },
        newest_history: Some(TimelineId(2)),
        unreplayed: None,
    });
    let Data::Cluster(cluster) = &local.data else {
        panic!("{:?}", local.data)
    };
    assert!(cluster.history_ahead);
}

#[test]
fn an_answer_from_before_the_order_is_not_about_the_new_upstream() {
    let mut local = standby();
    let order = Mono::from_millis(10);
    local.follows(
        Upstream {
            node: "n2".into(),
            epoch: Epoch(2),
            slot: String::new(),
            address: String::new(),
        },
        order,
    );
    let answer = |ms| Probe {
        at: Mono::from_millis(ms),
        in_recovery: true,
        streaming: true,
        receiver: Some(1),
        ..Probe::default()
    };
    local.answers(answer(5));
    assert_eq!(local.detached_since, Some(order));
    local.answers(answer(15));
    assert_eq!(local.detached_since, None);
}

#[test]
fn what_fails_in_a_row() {
    let mut local = standby();
    let mut failures_after = |kind| {
        local.begins(kind, Mono::ZERO);
        local.fails("it ended".to_owned(), Mono::ZERO);
        local.failed.as_ref().map(|failure| failure.count)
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

//! Positions on and off the cluster's timeline history.

use super::*;
use crate::journal::LostRange;
use crate::{Epoch, Lsn, TimelineId};

fn fork(parent: u32, lsn: u64, id: &str) -> Fork {
    Fork {
        epoch: Epoch(u64::from(parent) + 1),
        node: None,
        parent: TimelineId(parent),
        fork_lsn: Lsn(lsn),
        fork_id: id.into(),
        fork_row_lsn: Some(Lsn(lsn + 10)),
    }
}

fn position(timeline: u32, end: u64, ids: &[(u32, &str)]) -> Position {
    Position {
        timeline: TimelineId(timeline),
        end: Lsn(end),
        fork_ids: ids
            .iter()
            .map(|(t, id)| (TimelineId(*t), (*id).into()))
            .collect(),
        left: BTreeMap::new(),
    }
}

/// 1 -> 2 at 100 -> 4 at 200; 3 was assigned out of 2 at 150 and never opened.
fn lineage() -> Lineage {
    let mut lineage = Lineage::new(TimelineId(1));
    lineage.forks.insert(TimelineId(2), fork(1, 100, "b"));
    lineage.forks.insert(TimelineId(3), fork(2, 150, "x"));
    lineage.forks.insert(TimelineId(4), fork(2, 200, "c"));
    lineage.head = TimelineId(4);
    lineage.highest = TimelineId(4);
    lineage
}

#[test]
fn an_ancestor_is_on_the_history_up_to_its_fork_point() {
    let lineage = lineage();
    assert_eq!(
        lineage.check(&position(1, 100, &[]), TimelineId(4)),
        Verdict::OnHistory
    );
    assert_eq!(
        lineage.check(&position(1, 101, &[]), TimelineId(4)),
        Verdict::Diverged { at: Lsn(100) }
    );
    assert_eq!(
        lineage.check(&position(2, 200, &[(2, "b")]), TimelineId(4)),
        Verdict::OnHistory
    );
}

#[test]
fn a_forked_timeline_with_the_same_id_is_an_impostor() {
    let lineage = lineage();
    for ids in [&[][..], &[(2, "other")][..]] {
        let verdict = lineage.check(&position(2, 120, ids), TimelineId(4));
        assert!(matches!(verdict, Verdict::Impostor { .. }), "{verdict:?}");
    }
}

#[test]
fn an_attempt_that_never_opened_is_rewound_to_its_fork() {
    let lineage = lineage();
    let attempt = position(3, 170, &[(2, "b"), (3, "x")]);
    assert_eq!(
        lineage.check(&attempt, TimelineId(4)),
        Verdict::Diverged { at: Lsn(150) }
    );
    assert_eq!(
        lineage.check_promotable(&attempt),
        Verdict::Diverged { at: Lsn(150) }
    );
}

#[test]
fn an_unopened_child_of_the_head_is_promotable_with_its_fork_id() {
    let mut lineage = lineage();
    lineage.forks.insert(TimelineId(5), fork(4, 300, "y"));
    lineage.highest = TimelineId(5);
    if let Some(attempt) = lineage.forks.get_mut(&TimelineId(5)) {
        attempt.fork_row_lsn = None;
    }
    let ids = [(2, "b"), (4, "c"), (5, "y")];
    assert_eq!(
        lineage.check_promotable(&position(5, 310, &ids)),
        Verdict::OnHistory
    );
    assert!(matches!(
        lineage.check_promotable(&position(5, 310, &ids[..2])),
        Verdict::Impostor { .. }
    ));
    assert_eq!(
        lineage.check_promotable(&position(4, 310, &ids[..2])),
        Verdict::OnHistory
    );
    assert!(lineage.lacks_only_own_row(&position(5, 310, &ids[..2])));
    assert!(!lineage.lacks_only_own_row(&position(5, 310, &ids[..1])));
    assert!(!lineage.lacks_only_own_row(&position(5, 310, &[ids[0], ids[1], (5, "z")])));
}

#[test]
fn discarded_wal_is_reported_with_the_epoch_that_lost_it() {
    let lineage = lineage();
    let reported = |p: &Position| lineage.discarded_wal(p, TimelineId(4));
    let range = |from, to| LostRange {
        from: Lsn(from),
        to: Lsn(to),
        is_final: true,
    };
    // Timeline 2 was assigned for epoch 2, timelines 3 and 4 for epoch 3 (see `fork`).
    assert_eq!(
        reported(&position(1, 130, &[])),
        Some((Epoch(2), range(100, 130)))
    );
    assert_eq!(
        reported(&position(2, 230, &[(2, "b")])),
        Some((Epoch(3), range(200, 230)))
    );
    assert_eq!(reported(&position(2, 200, &[(2, "b")])), None);
    // A promotion that died before its row was stored had the tail of its parent.
    let mut attempt = lineage.clone();
    attempt.forks.insert(TimelineId(5), fork(2, 240, "y"));
    let mut without_row = position(5, 245, &[(2, "b")]);
    without_row.left = BTreeMap::from([(TimelineId(1), Lsn(100)), (TimelineId(2), Lsn(240))]);
    assert_eq!(
        attempt.discarded_wal(&without_row, TimelineId(4)),
        Some((Epoch(3), range(200, 240)))
    );
    // An operator who goes back to timeline 4 gives up what was written on a later one.
    attempt.forks.insert(TimelineId(6), fork(4, 400, "z"));
    let later = attempt.forks.get_mut(&TimelineId(6)).unwrap();
    later.epoch = Epoch(7);
    let row = attempt.forks.get_mut(&TimelineId(5)).unwrap();
    row.epoch = Epoch(6);
    assert_eq!(
        attempt.discarded_wal(&position(5, 260, &[(2, "b"), (5, "y")]), TimelineId(6)),
        Some((Epoch(7), range(200, 260)))
    );
}

#[test]
fn wal_from_before_a_manual_promotion_is_reported() {
    let lineage = lineage();
    let reported = |timeline, ids: &[(u32, &str)], left: &[(u32, u64)]| {
        let mut manual = position(timeline, 900, ids);
        let left = left.iter().map(|(t, end)| (TimelineId(*t), Lsn(*end)));
        manual.left = left.collect();
        let (epoch, range) = lineage.discarded_wal(&manual, TimelineId(4))?;
        Some((epoch.0, range.from.0, range.to.0))
    };
    // The number was assigned to no member, or to another one: for timeline 3 and for timeline 4.
    for number in [7, 3, 4] {
        let left = [(1, 100), (2, 230)];
        assert_eq!(reported(number, &[(2, "b")], &left), Some((3, 200, 230)));
    }
    // Promoted manually twice, and with a row from another member's promotion.
    let twice = [(1, 100), (2, 230), (3, 300)];
    assert_eq!(
        reported(4, &[(2, "b"), (4, "x")], &twice),
        Some((3, 200, 230))
    );
    // The member had nothing that the cluster's history lacks.
    assert_eq!(reported(7, &[(2, "b")], &[(1, 100), (2, 200)]), None);
    assert_eq!(reported(7, &[], &[(1, 90)]), None);
}

/// The member's history file is missing, corrupt or truncated.
#[test]
fn an_unknown_fork_point_reports_the_largest_possible_loss() {
    let lineage = lineage();
    let reported = |timeline, ids: &[(u32, &str)], left: &[(u32, u64)]| {
        let mut manual = position(timeline, 900, ids);
        let left = left.iter().map(|(t, end)| (TimelineId(*t), Lsn(*end)));
        manual.left = left.collect();
        let (epoch, range) = lineage.discarded_wal(&manual, TimelineId(4))?;
        Some((epoch.0, range.from.0, range.to.0, range.is_final))
    };
    for number in [7, 3, 4] {
        for left in [&[][..], &[(1, 100)]] {
            let all = Some((3, 200, 900, false));
            assert_eq!(
                reported(number, &[(2, "b")], left),
                all,
                "{number} {left:?}"
            );
        }
        let known = [(1, 100), (2, 230)];
        assert_eq!(
            reported(number, &[(2, "b")], &known),
            Some((3, 200, 230, true))
        );
    }
    // A row with another fork id proves nothing.
    assert_eq!(reported(7, &[(2, "x")], &[]), Some((2, 100, 900, false)));
    assert_eq!(reported(7, &[], &[]), Some((2, 100, 900, false)));
}

#[test]
fn two_histories_share_wal_up_to_their_fork_point() {
    let lineage = lineage();
    // Timeline 1 was left at 100, timeline 2 at 150 for 3 and at 200 for 4.
    let shared = |timeline, end, with| lineage.shared_lsn(&position(timeline, end, &[]), with);
    assert_eq!(shared(1, 90, TimelineId(4)), Lsn(90));
    assert_eq!(shared(1, 130, TimelineId(4)), Lsn(100));
    assert_eq!(shared(2, 230, TimelineId(2)), Lsn(230));
    assert_eq!(shared(2, 230, TimelineId(4)), Lsn(200));
    assert_eq!(shared(3, 500, TimelineId(4)), Lsn(150));
    assert_eq!(shared(4, 500, TimelineId(3)), Lsn(150));
    // For an unassigned timeline, only its end is known.
    assert_eq!(shared(7, 500, TimelineId(4)), Lsn(500));
}

#[test]
fn a_decision_for_an_ancestor_of_the_head_holds() {
    let mut lineage = lineage();
    // Only a member at the fork point of timeline 4 was left, and it crashed before its opening was
    // recorded.
    lineage.forks.insert(TimelineId(5), fork(2, 200, "y"));
    lineage.highest = TimelineId(5);
    let attempt = position(5, 260, &[(2, "b"), (5, "y")]);
    assert_eq!(lineage.check_promotable(&attempt), Verdict::OnHistory);
}

#[test]
fn a_child_of_an_unopened_timeline_needs_only_its_own_fork_id() {
    let mut lineage = lineage();
    lineage.forks.insert(TimelineId(5), fork(4, 300, "y"));
    if let Some(attempt) = lineage.forks.get_mut(&TimelineId(5)) {
        attempt.fork_row_lsn = None;
    }
    lineage.forks.insert(TimelineId(6), fork(5, 320, "w"));
    let ids = [(2, "b"), (4, "c"), (6, "w")];
    let verdict = lineage.check(&position(6, 400, &ids), TimelineId(6));
    assert_eq!(verdict, Verdict::OnHistory);
    let wrong = [(2, "b"), (4, "c"), (5, "other"), (6, "w")];
    let verdict = lineage.check(&position(6, 400, &wrong), TimelineId(6));
    assert!(matches!(verdict, Verdict::Impostor { .. }), "{verdict:?}");
}

#[test]
fn a_manual_promotion_diverges_and_its_timeline_id_is_skipped() {
    let lineage = lineage();
    let manual = position(7, 90, &[]);
    assert!(matches!(
        lineage.check_promotable(&manual),
        Verdict::Diverged { .. }
    ));
    assert_eq!(lineage.next_timeline([manual.timeline]), TimelineId(8));
    assert_eq!(lineage.next_timeline([]), TimelineId(5));
}

#[test]
fn a_manual_promotion_to_an_assigned_timeline_id_is_an_impostor() {
    let lineage = lineage();
    let verdict = lineage.check_promotable(&position(4, 90, &[(2, "b")]));
    assert!(matches!(verdict, Verdict::Impostor { .. }));
}

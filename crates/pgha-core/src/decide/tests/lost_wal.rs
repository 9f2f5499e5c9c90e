//! WAL that only a former primary has is reported, and kept until it is journaled.

use super::fixtures::{at, begins, cluster, name};
use super::follow::diverged;
use super::scene::{NOW, Scene};
use crate::command::Command;
use crate::decide::*;
use crate::journal::LostRange;
use crate::{Epoch, Lsn};

#[test]
fn a_tail_is_told_and_kept_until_it_is_in_the_journal() {
    let mut scene = diverged();
    let waits = scene.decide();
    assert_eq!(waits.actions, []);
    let range = LostRange {
        from: Lsn(0x1000),
        to: Lsn(0x1200),
        is_final: true,
    };
    assert_eq!(scene.tells().lost, Some((Epoch(2), range)));
    scene.apply(Command::Lost {
        epoch: Epoch(2),
        range,
        by: name(1),
    });
    assert_eq!(scene.decide().actions, [Action::Stop(StopMode::Fast)]);
    scene.local.tree = Tree::Empty;
    let rewind = JobKind::Rewind {
        from: name(3),
        epoch: Epoch(2),
    };
    assert_eq!(begins(&scene.decide()), [rewind]);
}

/// PostgreSQL may have reported the whole page as flushed.
#[test]
fn a_tail_is_told_to_the_end_of_its_page() {
    let mut scene = diverged();
    scene.local.wal_page_bytes = 0x2000;
    let told = |scene: &Scene| scene.tells().lost.map(|(_, range)| (range.from, range.to));
    assert_eq!(told(&scene), Some((Lsn(0x1000), Lsn(0x2000))));
    scene.settled(at(1, 0x2000, &[]));
    assert_eq!(told(&scene), Some((Lsn(0x1000), Lsn(0x2000))));
    scene.settled(at(1, u64::MAX, &[]));
    assert_eq!(told(&scene), Some((Lsn(0x1000), Lsn(u64::MAX))));
    scene.settled(at(1, 0x1000, &[]));
    assert_eq!(told(&scene), None, "nothing was beyond");
    scene.local.gone = Some((TimelineId(1), Lsn(0x2008)));
    assert_eq!(told(&scene), Some((Lsn(0x1000), Lsn(0x4000))));
}

/// The directory with that WAL is gone, and the new clone does not contain it.
#[test]
fn the_tail_of_removed_data_is_told_also_once_it_was_cloned_anew() {
    let mut scene = diverged();
    scene.local.settled = None;
    scene.local.tree = Tree::Empty;
    scene.local.data = Data::Missing;
    assert_eq!(scene.tells().lost, None, "nothing was held");
    scene.local.gone = Some((TimelineId(1), Lsn(0x1000)));
    assert_eq!(scene.tells().lost, None, "nothing was beyond");
    scene.local.gone = Some((TimelineId(1), Lsn(0x1200)));
    let range = LostRange {
        from: Lsn(0x1000),
        to: Lsn(0x1200),
        is_final: true,
    };
    let lost = Some((Epoch(2), range));
    assert_eq!(scene.tells().lost, lost);
    scene.local.data = Data::Cluster(cluster());
    scene.local.settled = Some(at(2, 0x1300, &[2]));
    assert_eq!(scene.tells().lost, lost);
    scene.apply(Command::Lost {
        epoch: Epoch(2),
        range,
        by: name(1),
    });
    assert_eq!(scene.tells().lost, None, "it is in the journal");
}

/// The files show where the WAL ends, and the member is re-cloned once that is journaled.
#[test]
fn the_tail_of_data_that_does_not_start_is_told_before_it_is_replaced() {
    let mut scene = diverged();
    scene.local.settled = None;
    scene.local.tree = Tree::Empty;
    scene.local.finds_end(TimelineId(1), Lsn(0x1200));
    assert_eq!(scene.local.gone, None, "it may start, and tell itself");
    for _ in 0..3 {
        scene.local.start_failed("it ended".to_owned(), NOW);
    }
    scene.local.finds_end(TimelineId(1), Lsn(0x1200));
    scene.local.finds_end(TimelineId(1), Lsn(0x1000));
    assert_eq!(scene.decide().actions, []);
    let (epoch, range) = scene.tells().lost.expect("a tail");
    assert_eq!(range.to, Lsn(0x1200));
    scene.apply(Command::Lost {
        epoch,
        range,
        by: name(1),
    });
    let clone = JobKind::Clone {
        from: name(3),
        epoch: Epoch(2),
    };
    assert_eq!(begins(&scene.decide()), [clone]);
}

/// Another member's tail, on a timeline that was left at the same point, may be in the journal
/// already.
#[test]
fn a_longer_tail_than_the_journals_is_told_as_well() {
    let mut scene = diverged();
    let lost = |to: u64| Command::Lost {
        epoch: Epoch(2),
        range: LostRange {
            from: Lsn(0x1000),
            to: Lsn(to),
            is_final: true,
        },
        by: name(1),
    };
    scene.apply(lost(0x1100));
    assert_eq!(scene.decide().actions, [], "its own tail is not there yet");
    scene.raft.leads = true;
    let proposed = scene.decide().actions;
    assert_eq!(proposed, [Action::Propose(Box::new(lost(0x1200)))]);
    scene.apply(lost(0x1200));
    scene.raft.leads = false;
    assert_eq!(scene.decide().actions, [Action::Stop(StopMode::Fast)]);
    // A shorter one takes nothing away.
    scene.apply(lost(0x1100));
    let journaled = scene.state.journal.last().unwrap().lost.unwrap();
    assert_eq!(journaled.to, Lsn(0x1200));
}

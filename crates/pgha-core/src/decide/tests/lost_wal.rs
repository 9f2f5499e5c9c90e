//! WAL that only a former primary has is reported, and kept until it is journaled.

use super::fixtures::{at, begun_jobs, cluster, name};
use super::follow::diverged;
use super::scene::{NOW, Scene};
use crate::command::Command;
use crate::decide::*;
use crate::journal::LostRange;
use crate::{Epoch, Lsn, TimelineId};

#[test]
fn lost_wal_is_reported_and_kept_until_it_is_journaled() {
    let mut scene = diverged();
    let waits = scene.decide();
    assert_eq!(waits.actions, []);
    let range = LostRange {
        from: Lsn(0x1000),
        to: Lsn(0x1200),
        is_final: true,
    };
    assert_eq!(scene.own_report().lost, Some((Epoch(2), range)));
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
    assert_eq!(begun_jobs(&scene.decide()), [rewind]);
}

/// PostgreSQL may have reported the whole page as flushed.
#[test]
fn lost_wal_is_reported_to_the_end_of_its_page() {
    let mut scene = diverged();
    scene.local.wal.page_bytes = 0x2000;
    let reported = |scene: &Scene| {
        scene
            .own_report()
            .lost
            .map(|(_, range)| (range.from, range.to))
    };
    assert_eq!(reported(&scene), Some((Lsn(0x1000), Lsn(0x2000))));
    scene.run_detached_standby(at(1, 0x2000, &[]));
    assert_eq!(reported(&scene), Some((Lsn(0x1000), Lsn(0x2000))));
    scene.run_detached_standby(at(1, u64::MAX, &[]));
    assert_eq!(reported(&scene), Some((Lsn(0x1000), Lsn(u64::MAX))));
    scene.run_detached_standby(at(1, 0x1000, &[]));
    assert_eq!(reported(&scene), None, "nothing was beyond");
    scene.local.wal.lost_wal_end = Some((TimelineId(1), Lsn(0x2008)));
    assert_eq!(reported(&scene), Some((Lsn(0x1000), Lsn(0x4000))));
}

/// The directory with that WAL is gone, and the new clone does not contain it.
#[test]
fn lost_wal_of_removed_data_is_reported_after_a_reclone() {
    let mut scene = diverged();
    scene.local.wal.settled = None;
    scene.local.tree = Tree::Empty;
    scene.local.data = Data::Missing;
    assert_eq!(scene.own_report().lost, None, "nothing was held");
    scene.local.wal.lost_wal_end = Some((TimelineId(1), Lsn(0x1000)));
    assert_eq!(scene.own_report().lost, None, "nothing was beyond");
    scene.local.wal.lost_wal_end = Some((TimelineId(1), Lsn(0x1200)));
    let range = LostRange {
        from: Lsn(0x1000),
        to: Lsn(0x1200),
        is_final: true,
    };
    let lost = Some((Epoch(2), range));
    assert_eq!(scene.own_report().lost, lost);
    scene.local.data = Data::Cluster(cluster());
    scene.local.wal.settled = Some(at(2, 0x1300, &[2]));
    assert_eq!(scene.own_report().lost, lost);
    scene.apply(Command::Lost {
        epoch: Epoch(2),
        range,
        by: name(1),
    });
    assert_eq!(scene.own_report().lost, None, "it is in the journal");
}

/// The files show where the WAL ends, and the member is re-cloned once that is journaled.
#[test]
fn lost_wal_of_unstartable_data_is_reported_before_a_reclone() {
    let mut scene = diverged();
    scene.local.wal.settled = None;
    scene.local.tree = Tree::Empty;
    scene.local.record_wal_end(TimelineId(1), Lsn(0x1200));
    assert_eq!(
        scene.local.wal.lost_wal_end, None,
        "it may start, and tell itself"
    );
    for _ in 0..3 {
        scene.local.record_start_failure("it ended".to_owned(), NOW);
    }
    scene.local.record_wal_end(TimelineId(1), Lsn(0x1200));
    scene.local.record_wal_end(TimelineId(1), Lsn(0x1000));
    assert_eq!(scene.decide().actions, []);
    let (epoch, range) = scene.own_report().lost.expect("a tail");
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
    assert_eq!(begun_jobs(&scene.decide()), [clone]);
}

/// Another member's tail, on a timeline that was left at the same point, may be in the journal
/// already.
#[test]
fn a_loss_beyond_the_journaled_one_is_reported() {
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

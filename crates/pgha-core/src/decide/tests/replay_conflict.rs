//! Which queries are terminated because they block WAL replay.

use super::fixtures::{at, report_of};
use super::scene::Scene;
use super::synchronous::synchronous;
use crate::decide::*;
use crate::report::{MemberReport, Role};
use crate::settings::SyncMode;

/// n1 does not stream from the primary n2, because a query blocks its replay.
fn blocked(mode: SyncMode) -> Scene {
    let mut scene = synchronous(mode);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    let probe = scene.local.run.probe.as_mut().expect("it answers");
    probe.is_replay_blocked = true;
    scene.receive(report_of(2));
    scene
}

fn unblocks(scene: &Scene) -> bool {
    scene.decide().actions.contains(&Action::UnblockReplay)
}

#[test]
fn a_query_is_terminated_only_on_a_standby_that_commits_need() {
    assert!(!unblocks(&blocked(SyncMode::Async)));
    for mode in [SyncMode::Sync, SyncMode::Strict] {
        let mut scene = blocked(mode);
        assert!(unblocks(&scene));
        scene.receive(MemberReport {
            role: Role::Replica,
            ..report_of(3)
        });
        assert!(!unblocks(&scene), "n3 can be the standby");
        scene.state.settings.sync_count = 2;
        assert!(unblocks(&scene));
        for member in scene.state.members.values_mut() {
            member.tags.no_sync = true;
        }
        assert!(!unblocks(&scene));
    }
}

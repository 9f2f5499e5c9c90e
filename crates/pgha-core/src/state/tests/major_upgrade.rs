//! The steps of a major upgrade, interleaved arbitrarily with other commands.

use proptest::prelude::*;

use super::Two;
use super::draw::{Draw, UPGRADE, command, draw};
use crate::major_upgrade::Stage;
use crate::{ClusterState, SystemIdentifier, TimelineId, invariant};

/// As (what, node, small): n1 serves on a timeline that the cluster assigned.
const SERVES: [(u8, u64, u32); 7] = [
    (0, 1, 0),
    (1, 1, 0),
    (5, 1, 1),
    (8, 1, 0),
    (2, 1, 2),
    (5, 1, 1),
    (8, 1, 0),
];
/// The shadows are prepared, the primary stops, the cutover happens, and n2 serves. Then a rollback
/// to n1.
const THERE_AND_BACK: [(u8, u64, u32); 10] = [
    (UPGRADE, 2, 1),
    (UPGRADE, 2, 1),
    (2, 1, 0),
    (UPGRADE, 2, 1),
    (5, 2, 1),
    (8, 2, 0),
    (UPGRADE, 1, 1),
    (UPGRADE, 1, 1),
    (2, 1, 0),
    (UPGRADE, 1, 1),
];

fn after(steps: usize) -> Two {
    let mut two = Two::default();
    for &(what, node, small) in SERVES.iter().chain(&THERE_AND_BACK[..steps]) {
        let draw = Draw {
            what,
            node,
            beyond: 0,
            small,
        };
        let command = command(&two.state, draw);
        two.deliver(&command).expect("accepted");
    }
    two
}

#[test]
fn the_way_back_brings_back_the_former_data_and_no_number_of_a_timeline() {
    let (before, there, back) = (after(0).state, after(6).state, after(10).state);
    let [old, new] = [7, 108].map(SystemIdentifier);
    let data = |state: &ClusterState| (state.system_identifier, state.given_up.clone());
    assert_eq!(data(&there), (Some(new), [old].into()));
    assert_eq!(data(&back), (Some(old), [new].into()));
    assert_eq!((there.major, back.major), (Some(16), Some(15)));
    assert_eq!(there.lineage.head, TimelineId(3));
    assert_eq!(back.lineage.forks, before.lineage.forks);
    assert_eq!(back.lineage.highest, TimelineId(3));
    assert!(back.upgrade.is_some_and(|upgrade| !upgrade.has_twins()));
}

proptest! {
    #[test]
    fn no_command_leaves_a_change_of_version_in_doubt(
        steps in 0..THERE_AND_BACK.len(),
        draws in prop::collection::vec((draw(), any::<bool>(), any::<prop::sample::Index>()), 1..30),
    ) {
        let mut two = after(steps);
        for (draw, is_step, late) in draws {
            let what = if is_step { UPGRADE } else { draw.what };
            let next = command(&two.state, Draw { what, ..draw });
            for command in [next, late.get(&two.accepted).clone()] {
                let before = two.state.clone();
                let _refused = two.deliver(&command);
                let state = &two.state;
                if state.source.is_none() {
                    prop_assert_eq!(invariant::order(&before, state), Ok(()));
                }
                prop_assert!(state.system_identifier.is_some_and(|it| !state.given_up.contains(&it)));
                let upgrade = state.upgrade.as_ref().filter(|it| it.has_twins());
                if let Some((upgrade, record)) = upgrade.zip(state.primary()) {
                    prop_assert_eq!(&upgrade.primary, &record.node, "it alone has the slots");
                    prop_assert!(upgrade.stage != Stage::Switching || state.handover.is_some());
                }
            }
        }
    }
}

//! Raises the WAL limit of slots while a member clones and catches up. A clone that outlasted its
//! slot would start over, and never finish.

use std::collections::BTreeSet;

use pgha_core::free_space::{WalRetainer, WalSpace};
use pgha_core::report::{MemberReport, MemberState};
use pgha_core::{Lsn, MemberName};

/// Half of the lowest `max_slot_wal`.
const CAUGHT_UP_BYTES: u64 = 32 << 20;

/// The members that have begun a clone, and have not caught up since.
#[derive(Default)]
pub(crate) struct Clones(BTreeSet<MemberName>);

impl Clones {
    /// `end` is the end of the primary's WAL.
    pub(crate) fn observe(&mut self, reports: &[&MemberReport], end: Option<Lsn>) {
        let needs_wal = |it: &&&MemberReport| {
            let is_near = it
                .received
                .zip(end)
                .is_some_and(|(has, end)| has.bytes_behind(end) <= CAUGHT_UP_BYTES);
            let has_caught_up =
                is_near && matches!(it.state, MemberState::Streaming | MemberState::Running);
            it.state == MemberState::Cloning || self.0.contains(&it.name) && !has_caught_up
        };
        self.0 = reports
            .iter()
            .filter(needs_wal)
            .map(|it| it.name.clone())
            .collect();
    }

    /// The limit that replaces `max_slot_wal`, once that is near. PostgreSQL has one for all slots.
    pub(crate) fn slot_limit(&self, space: WalSpace, configured: u64) -> Option<u64> {
        let share = space.limit(WalRetainer::AbsentMember)?;
        // Coarse steps, because each change reloads PostgreSQL.
        let share = share - share % (share.next_power_of_two() / 16).max(1);
        let is_near = configured > 0 && space.used > configured / 4;
        (!self.0.is_empty() && is_near && share > configured).then_some(share)
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::{Addresses, Member, MemberKind, Nonce, RaftId};

    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn the_limit_is_raised_until_the_clone_has_caught_up() {
        let member = Member::new(
            MemberKind::Data,
            RaftId(1),
            "s".into(),
            Addresses::default(),
        );
        let space = WalSpace {
            used: 8 * GIB,
            spare: 120 * GIB,
            segment: 16 << 20,
            is_urgent: false,
        };
        let mut clones = Clones::default();
        for (state, received, limit) in [
            (MemberState::Streaming, 1, None),
            (MemberState::Cloning, 1, Some(64 * GIB)),
            (MemberState::Starting, 1, Some(64 * GIB)),
            (MemberState::Streaming, 8, Some(64 * GIB)),
            (MemberState::Streaming, 9, None),
        ] {
            let report = MemberReport {
                state,
                received: Some(Lsn(received * GIB)),
                ..MemberReport::initial("n1".into(), &member, Nonce(1))
            };
            clones.observe(&[&report], Some(Lsn(9 * GIB)));
            assert_eq!(clones.slot_limit(space, 16 * GIB), limit, "{state:?}");
            assert_eq!(clones.slot_limit(space, 0), None, "no limit stays none");
            assert_eq!(
                clones.slot_limit(
                    WalSpace {
                        spare: GIB,
                        ..space
                    },
                    16 * GIB
                ),
                None
            );
        }
    }
}

//! Which replication slots are invalidated, when a checkpoint is forced, and which WAL files may be
//! deleted without one.

use std::time::Duration;

use pgha_core::Lsn;
use pgha_core::decide::is_member_slot;
use pgha_core::free_space::{FreeSpace, WalRetainer, WalSpace};

use crate::sql::RetainingSlot;

/// The interval between two restartpoint requests on a replica with a full disk.
const RESTARTPOINT_INTERVAL: Duration = Duration::from_secs(3);
/// Enough for blocked writes to resume, and for a checkpoint afterwards.
const FILES_MAX: usize = 3;

/// WAL that a slot or the archive retains, and the limit that the disk sets for it.
pub(crate) struct Retention {
    pub(crate) retainer: WalRetainer,
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) limit: u64,
}

impl Retention {
    /// `None` if the disk sets this slot no limit.
    pub(crate) fn error_prefix(slot: &RetainingSlot, space: WalSpace) -> Option<Self> {
        let idle_limit = space.limit(WalRetainer::IdleSlot)?;
        let retainer = match slot.is_active {
            true => WalRetainer::SlowReader,
            // A member that is reachable but does not stream loses its slot with the other idle
            // ones.
            false if is_member_slot(&slot.name) && slot.bytes <= idle_limit => {
                WalRetainer::AbsentMember
            }
            false => WalRetainer::IdleSlot,
        };
        Some(Self {
            retainer,
            name: format!("slot {}", slot.name),
            bytes: slot.bytes,
            limit: space.limit(retainer)?,
        })
    }
}

/// The `max_slot_wal_keep_size` with which a checkpoint invalidates the slots that are over their
/// limit, if there are any.
pub(crate) fn slot_cutoff(slots: &[Retention], segment: u64) -> Option<u64> {
    // The agent drops the slot of an absent member, because a cutoff that low would invalidate
    // other slots too.
    let over = slots
        .iter()
        .filter(|slot| slot.bytes > slot.limit && slot.retainer != WalRetainer::AbsentMember);
    // Half a file less, because PostgreSQL counts whole files.
    over.map(|slot| slot.limit - segment / 2).max()
}

/// Of those above half of their limit, the one that loses its WAL first.
pub(crate) fn first_at_risk<'a>(all: impl Iterator<Item = &'a Retention>) -> Option<&'a Retention> {
    all.filter(|it| it.bytes > it.limit / 2)
        .min_by_key(|it| it.retainer)
}

/// Returns true if a checkpoint would free space that is needed. `last` has what was needed at the
/// last forced checkpoint, and its age.
pub(crate) fn should_checkpoint(
    space: WalSpace,
    needed_from: Lsn,
    is_replica: bool,
    last: Option<(Lsn, Duration)>,
) -> bool {
    let frees_enough = last.is_none_or(|(from, age)| {
        // A replica frees files only at a checkpoint of its primary, and an earlier request costs
        // nothing.
        from.bytes_behind(needed_from) >= (space.spare / 4).max(space.segment)
            || space.spare == 0 && is_replica && age >= RESTARTPOINT_INTERVAL
    });
    frees_enough && space.used > space.spare
}

/// Returns true if more WAL was written since the last checkpoint than still fits. A checkpoint has
/// to write WAL before it frees any, so the rest must be left to it. Less than one file frees
/// nothing.
pub(crate) fn outruns_checkpoints(redo: Lsn, end: Lsn, limit: Lsn, segment: u64) -> bool {
    redo.bytes_behind(end) > end.bytes_behind(limit).max(segment)
}

/// Returns true if PostgreSQL lacks the space for a checkpoint, so that pgha has to delete WAL
/// itself.
pub(crate) fn must_delete_wal(free: FreeSpace, space: WalSpace) -> bool {
    free == FreeSpace::Exhausted && space.is_urgent
}

/// The oldest files that may be deleted, from the segment numbers and names in `pg_wal`. Stops at
/// the first file that is needed or not archived, so that no gap appears.
pub(crate) fn deletable_files(
    mut files: Vec<(u64, String)>,
    first_needed: u64,
    awaits_archive: impl Fn(&str) -> bool,
) -> Vec<String> {
    files.sort();
    files
        .into_iter()
        .take(FILES_MAX)
        .take_while(|(number, name)| *number < first_needed && !awaits_archive(name))
        .map(|(_, name)| name)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An absent member may retain 400 bytes here, and an idle slot 600.
    const SPACE: WalSpace = WalSpace {
        used: 700,
        spare: 100,
        segment: 10,
        is_urgent: false,
    };
    const URGENT: WalSpace = WalSpace {
        is_urgent: true,
        ..SPACE
    };

    fn slot(name: &str, is_active: bool, bytes: u64, space: WalSpace) -> Option<Retention> {
        let name = name.to_owned();
        Retention::error_prefix(
            &RetainingSlot {
                name,
                is_active,
                bytes,
            },
            space,
        )
    }

    fn cutoff(slot: Option<Retention>) -> Option<u64> {
        slot_cutoff(slot.as_slice(), SPACE.segment)
    }

    #[test]
    fn an_idle_slot_is_invalidated_above_its_limit() {
        assert_eq!(cutoff(slot("cdc", false, 600, SPACE)), None);
        assert_eq!(cutoff(slot("cdc", false, 601, SPACE)), Some(595));
    }

    #[test]
    fn an_active_slot_is_invalidated_only_when_the_reserve_runs_out() {
        assert_eq!(cutoff(slot("cdc", true, 700, SPACE)), None);
        assert_eq!(cutoff(slot("cdc", true, 700, URGENT)), Some(595));
    }

    #[test]
    fn an_absent_member_does_not_lower_the_limit_of_other_slots() {
        assert_eq!(cutoff(slot("pgha_t1_n2", false, 500, SPACE)), None);
        assert_eq!(cutoff(slot("pgha_t1_n2", false, 601, SPACE)), Some(595));
    }

    #[test]
    fn the_warning_names_what_is_dropped_first() {
        let named = |member_bytes| {
            let slots = [
                slot("cdc", false, 590, SPACE),
                slot("pgha_t1_n2", false, member_bytes, SPACE),
            ];
            first_at_risk(slots.iter().flatten()).map(|it| it.retainer)
        };
        assert_eq!(named(200), Some(WalRetainer::IdleSlot));
        assert_eq!(named(201), Some(WalRetainer::AbsentMember));
    }

    #[test]
    fn a_checkpoint_is_forced_only_if_it_frees_needed_space() {
        let last = Some((Lsn(100), RESTARTPOINT_INTERVAL));
        assert!(!should_checkpoint(SPACE, Lsn(124), false, last));
        assert!(should_checkpoint(SPACE, Lsn(125), false, last));
        let [full, half] = [0, 700].map(|spare| WalSpace { spare, ..SPACE });
        assert!(!should_checkpoint(half, Lsn(900), false, None));
        assert!(!should_checkpoint(full, Lsn(100), false, last));
        assert!(should_checkpoint(full, Lsn(100), true, last));
    }

    #[test]
    fn writers_may_take_half_of_the_space_after_a_checkpoint() {
        let outruns = |end, limit| outruns_checkpoints(Lsn(100), Lsn(end), Lsn(limit), 16);
        assert!(!outruns(150, 200));
        assert!(outruns(151, 200));
        // The WAL buffers hold more than fits.
        assert!(outruns(210, 200));
        assert!(!outruns(110, 112));
    }

    #[test]
    fn wal_is_deleted_only_when_its_own_disk_is_exhausted() {
        assert!(must_delete_wal(FreeSpace::Exhausted, URGENT));
        assert!(!must_delete_wal(FreeSpace::Exhausted, SPACE));
        assert!(!must_delete_wal(FreeSpace::Full, URGENT));
    }

    #[test]
    fn needed_and_unarchived_wal_is_never_deleted() {
        let files = || [5, 3, 1, 4, 2].map(|it| (it, it.to_string())).to_vec();
        assert_eq!(deletable_files(files(), 9, |_| false), ["1", "2", "3"]);
        assert_eq!(deletable_files(files(), 3, |_| false), ["1", "2"]);
        assert_eq!(deletable_files(files(), 9, |name| name == "2"), ["1"]);
    }
}

//! When a disk counts as low or full, and when data that was moved aside is deleted.

use std::time::Duration;

use pgha_core::free_space::FreeSpace;
use pgha_core::report::Disk;

use crate::volumes::has_postgres;

const GIB: u64 = 1 << 30;

const HOUR: u64 = 3600;

/// Time for the warning to reach operators, and for a query's temporary files to go, before
/// anything is deleted.
const DELETE_DELAY: Duration = Duration::from_secs(120);

/// How near a disk is to full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AlarmLevel {
    /// `status` and `doctor` warn.
    Low,
    /// Operators are notified.
    Critical,
    Full,
    Exhausted,
}

impl AlarmLevel {
    pub(crate) fn of(disk: &Disk, space: FreeSpace) -> Option<Self> {
        let within = |seconds| disk.full_in_seconds.is_some_and(|full| full < seconds);
        match disk.spare_bytes {
            0 if space == FreeSpace::Exhausted && has_postgres(disk) => Some(Self::Exhausted),
            0 => Some(Self::Full),
            _ if is_critical(disk) || within(6 * HOUR) => Some(Self::Critical),
            spare if spare < (disk.total_bytes / 10).min(50 * GIB) => Some(Self::Low),
            _ => within(48 * HOUR).then_some(Self::Low),
        }
    }
}

fn is_critical(disk: &Disk) -> bool {
    disk.spare_bytes < (disk.total_bytes / 20).min(5 * GIB)
}

/// Decides when old data directories and Raft stores are deleted from one disk.
#[derive(Default)]
pub(crate) struct Cleanup {
    critical_since: Option<Duration>,
}

impl Cleanup {
    /// Records a measurement, and returns true if the old data must go now.
    pub(crate) fn observe(&mut self, disk: &Disk, is_serving: bool, now: Duration) -> bool {
        let since = self.critical_since.unwrap_or(now);
        // Until a new clone serves, the old data may be all that this member has.
        let is_due = is_critical(disk) && is_serving && now.saturating_sub(since) >= DELETE_DELAY;
        self.critical_since = (is_critical(disk) && !is_due).then_some(since);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::DATA;

    /// A disk of 100 GiB.
    fn disk(spare_gib: u64) -> Disk {
        Disk {
            holds: vec![DATA.to_owned()],
            total_bytes: 100 * GIB,
            spare_bytes: spare_gib * GIB,
            ..Disk::default()
        }
    }

    /// The seconds at which old data is deleted, for measurements of (second, spare GiB, serving).
    fn deletions(measurements: &[(u64, u64, bool)]) -> Vec<u64> {
        let mut cleanup = Cleanup::default();
        let due = measurements.iter().filter(|(at, spare, serving)| {
            cleanup.observe(&disk(*spare), *serving, Duration::from_secs(*at))
        });
        due.map(|(at, ..)| *at).collect()
    }

    #[test]
    fn old_data_is_deleted_after_two_minutes_of_shortage() {
        assert_eq!(
            deletions(&[(0, 1, true), (119, 1, true), (120, 1, true), (121, 1, true)]),
            [120]
        );
    }

    #[test]
    fn old_data_is_kept_while_the_member_does_not_serve() {
        assert_eq!(
            deletions(&[(0, 0, false), (900, 0, false), (901, 0, true)]),
            [901]
        );
    }

    #[test]
    fn old_data_is_kept_once_there_is_space_again() {
        assert!(
            deletions(&[
                (0, 1, true),
                (120, 50, true),
                (121, 1, true),
                (240, 1, true)
            ])
            .is_empty()
        );
    }

    #[test]
    fn the_alarm_level_depends_on_free_space_and_fill_rate() {
        let level = |total: u64, spare: u64, hours: Option<u64>| {
            let disk = Disk {
                total_bytes: total * GIB,
                spare_bytes: spare * GIB,
                full_in_seconds: hours.map(|hours| hours * HOUR),
                ..Disk::default()
            };
            AlarmLevel::of(&disk, FreeSpace::Enough)
        };
        assert_eq!(level(100, 10, None), None);
        assert_eq!(level(100, 9, None), Some(AlarmLevel::Low));
        assert_eq!(level(100, 4, None), Some(AlarmLevel::Critical));
        assert_eq!(level(100, 0, None), Some(AlarmLevel::Full));
        assert_eq!(level(10_000, 400, Some(100)), None);
        assert_eq!(level(10_000, 400, Some(30)), Some(AlarmLevel::Low));
        assert_eq!(level(10_000, 400, Some(5)), Some(AlarmLevel::Critical));
    }
}

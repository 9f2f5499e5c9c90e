//! Disk-full protection: the free-space reserve, and the limits on WAL retention (decision 0042).

use serde::{Deserialize, Serialize};

const MIB: u64 = 1 << 20;

/// PostgreSQL leaves this much free in addition to one WAL file, for the Raft store and a
/// checkpoint's files.
pub const LAST_BYTES: u64 = 4 * MIB;

/// The free space on the fullest disk of a member's PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Room {
    /// Tables can grow. Members of earlier releases count as this.
    #[default]
    Enough,
    /// Only the reserve is left: PostgreSQL runs, and refuses growth.
    Full,
    /// The reserve is gone too: PostgreSQL waits as soon as it needs a new WAL file.
    Exhausted,
}

impl Room {
    /// Whether tables can grow.
    pub const fn is_enough(&self) -> bool {
        matches!(self, Self::Enough)
    }
}

/// The reserve on each disk. It has two equal halves: free space that tables may not use, and a
/// reserve file with which the sidecar holds space against other applications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reserve {
    /// The minimum free-space reserve, in bytes.
    pub floor_min: u64,
    /// The maximum free-space reserve, in bytes.
    pub floor_max: u64,
}

impl Reserve {
    /// The free-space reserve is the disk size divided by this, within the limits.
    pub const FLOOR_PART: u64 = 64;
    /// The free-space reserve never exceeds the disk size divided by this, so that a small disk
    /// stays usable.
    pub const FLOOR_PART_MAX: u64 = 8;
    /// A reserve that scales with the size of the disk.
    pub const AUTO: Self = Self {
        floor_min: 64 * MIB,
        floor_max: 512 * MIB,
    };

    /// A reserve of this size, both halves together.
    pub const fn fixed(bytes: u64) -> Self {
        Self {
            floor_min: bytes / 2,
            floor_max: bytes / 2,
        }
    }

    /// The free-space reserve for a disk of `total` bytes.
    pub fn floor(self, total: u64) -> u64 {
        let floor = (total / Self::FLOOR_PART).clamp(self.floor_min, self.floor_max);
        floor.min(total / Self::FLOOR_PART_MAX)
    }
}

/// What retains WAL on a disk. pgha drops the earlier variants first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Keeper {
    /// An unreachable or stopped member. It re-clones, and loses nothing.
    AbsentMember,
    /// The archive. Backups have a gap until the next full one.
    Archive,
    /// A slot without a reader. Its consumer has to start over.
    IdleSlot,
    /// A slot whose reader is slow.
    SlowReader,
}

/// The space for WAL on its disk. The sum of `used` and `spare` stays constant while WAL grows, and
/// so do the limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct WalRoom {
    /// Bytes used by WAL files.
    pub used: u64,
    /// Free bytes above the reserve.
    pub spare: u64,
    /// The size of one WAL file.
    pub segment: u64,
    /// Most of the reserve is gone.
    pub is_urgent: bool,
}

impl WalRoom {
    /// Normal operation briefly retains a few segments, and dropping them would free almost
    /// nothing.
    const KEPT_SEGMENTS_MIN: u64 = 4;

    /// The total space that WAL may use.
    pub const fn size(self) -> u64 {
        self.used.saturating_add(self.spare)
    }

    /// How many bytes of WAL this retainer may keep, in whole segments. `None` if this disk imposes
    /// no limit.
    pub fn limit(self, keeper: Keeper) -> Option<u64> {
        let eighths = match keeper {
            Keeper::AbsentMember => 4,
            Keeper::Archive => 5,
            Keeper::IdleSlot => 6,
            // Given time, a reader frees the WAL itself.
            Keeper::SlowReader if self.is_urgent => 6,
            Keeper::SlowReader => return None,
        };
        let segments = (self.size() / 8 * eighths).checked_div(self.segment)?;
        Some(segments.max(Self::KEPT_SEGMENTS_MIN) * self.segment)
    }

    /// The `max_wal_size` that fits this space, if `usual` is too large.
    pub fn between_checkpoints(self, usual: u64) -> Option<u64> {
        // With fewer segments, PostgreSQL deletes and recreates them instead of recycling them.
        let bytes = self.part(4).max(Self::KEPT_SEGMENTS_MIN * self.segment);
        (bytes < usual).then_some(bytes)
    }

    /// The `wal_keep_size` that fits this space, if `usual` is too large.
    pub fn kept_without_slot(self, usual: u64) -> Option<u64> {
        Some(self.part(8)).filter(|bytes| *bytes < usual)
    }

    /// A fraction of the space, rounded down to a power of two so that PostgreSQL seldom has to
    /// reload.
    fn part(self, divisor: u64) -> u64 {
        let power = (self.size() / divisor).checked_ilog2();
        power.map_or(0, |power| 1 << power)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn room(used: u64, spare: u64) -> WalRoom {
        WalRoom {
            used,
            spare,
            segment: 16 * MIB,
            is_urgent: false,
        }
    }

    #[test]
    fn the_floor_follows_the_disk() {
        let floors = [100 * MIB, 600 * MIB, 10 * GIB, 1000 * GIB];
        let floors = floors.map(|total| Reserve::AUTO.floor(total) / MIB);
        assert_eq!(floors, [12, 64, 160, 512]);
        assert_eq!(Reserve::fixed(8 * GIB).floor(100 * GIB), 4 * GIB);
        assert_eq!(Reserve::fixed(0).floor(100 * GIB), 0);
    }

    #[test]
    fn keepers_are_given_up_in_order_and_before_the_disk_is_full() {
        let keepers = [Keeper::AbsentMember, Keeper::Archive, Keeper::IdleSlot];
        let limits = |room: WalRoom| keepers.map(|keeper| room.limit(keeper).expect("one") / MIB);
        assert_eq!(limits(room(GIB, 7 * GIB)), [4096, 5120, 6144]);
        assert_eq!(limits(room(7 * GIB, GIB)), [4096, 5120, 6144]);
        assert_eq!(limits(room(32 * MIB, 0)), [64, 64, 64]);
    }

    #[test]
    fn a_reader_is_given_up_only_for_the_last_of_the_reserve() {
        let full = room(GIB, 0);
        assert_eq!(full.limit(Keeper::SlowReader), None);
        let urgent = WalRoom {
            is_urgent: true,
            ..full
        };
        assert_eq!(urgent.limit(Keeper::SlowReader), Some(768 * MIB));
    }

    #[test]
    fn postgresql_keeps_less_where_there_is_less() {
        let kept = |spare| {
            let room = room(0, spare);
            let kept = [
                room.between_checkpoints(GIB),
                room.kept_without_slot(128 * MIB),
            ];
            kept.map(|bytes| bytes.map(|bytes| bytes / MIB))
        };
        assert_eq!(kept(4 * GIB), [None, None]);
        assert_eq!(kept(3 * GIB), [Some(512), None]);
        assert_eq!(kept(600 * MIB), [Some(128), Some(64)]);
        assert_eq!(kept(0), [Some(64), Some(0)]);
    }
}

//! Room on a disk: the reserve, and how much WAL each reader may keep there (decision 0042).

use serde::{Deserialize, Serialize};

const MIB: u64 = 1 << 20;

/// PostgreSQL leaves this much free beside one WAL file: the Raft store and the files of a checkpoint need it.
pub const LAST_BYTES: u64 = 4 * MIB;

/// How much room a member's PostgreSQL has on the fullest of its disks.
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

/// The reserve on each disk. It has two equal halves: the floor, which is free space that tables may not take, and a file that
/// the sidecar holds against other programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reserve {
    /// The lowest floor, in bytes.
    pub floor_min: u64,
    /// The highest one.
    pub floor_max: u64,
}

impl Reserve {
    /// The floor is this part of a disk, within the limits.
    pub const FLOOR_PART: u64 = 64;
    /// It is never more than this part, so that a small disk stays usable.
    pub const FLOOR_PART_MAX: u64 = 8;
    /// The reserve that follows the size of the disk.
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

    /// The floor of a disk of this size.
    pub fn floor(self, total: u64) -> u64 {
        let floor = (total / Self::FLOOR_PART).clamp(self.floor_min, self.floor_max);
        floor.min(total / Self::FLOOR_PART_MAX)
    }
}

/// What keeps WAL on a disk, in the order in which pgha gives it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Keeper {
    /// A member that is away or stopped. It copies the data anew, and loses nothing.
    AbsentMember,
    /// The archive. Backups have a gap until the next full one.
    Archive,
    /// A slot without a reader. Its consumer has to begin anew.
    IdleSlot,
    /// A slot whose reader is slow.
    SlowReader,
}

/// The room for WAL on its disk. The sum of `used` and `spare` stays the same while WAL grows, and so do the limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct WalRoom {
    /// What the WAL files take.
    pub used: u64,
    /// What is free above the floor.
    pub spare: u64,
    /// The size of one WAL file.
    pub segment: u64,
    /// Most of the reserve is gone.
    pub is_urgent: bool,
}

impl WalRoom {
    /// Ordinary work keeps a few files for a moment, and to give these up would free next to nothing.
    const KEPT_SEGMENTS_MIN: u64 = 4;

    /// All that WAL may take.
    pub const fn size(self) -> u64 {
        self.used.saturating_add(self.spare)
    }

    /// How many bytes `keeper` may keep, in whole files. `None` where this disk sets it no limit.
    pub fn limit(self, keeper: Keeper) -> Option<u64> {
        let eighths = match keeper {
            Keeper::AbsentMember => 4,
            Keeper::Archive => 5,
            Keeper::IdleSlot => 6,
            // A reader frees the WAL by itself, if it gets the time.
            Keeper::SlowReader if self.is_urgent => 6,
            Keeper::SlowReader => return None,
        };
        let segments = (self.size() / 8 * eighths).checked_div(self.segment)?;
        Some(segments.max(Self::KEPT_SEGMENTS_MIN) * self.segment)
    }

    /// `max_wal_size` for this room, if `usual` is too much.
    pub fn between_checkpoints(self, usual: u64) -> Option<u64> {
        // With fewer files PostgreSQL deletes them and makes new ones, where it could recycle them.
        let bytes = self.part(4).max(Self::KEPT_SEGMENTS_MIN * self.segment);
        (bytes < usual).then_some(bytes)
    }

    /// `wal_keep_size` for this room, if `usual` is too much.
    pub fn kept_without_slot(self, usual: u64) -> Option<u64> {
        Some(self.part(8)).filter(|bytes| *bytes < usual)
    }

    /// A power of two, so that PostgreSQL seldom has to reload.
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

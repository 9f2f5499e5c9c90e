//! Disk-full protection: the free-space reserve, and the limits on WAL retention (decision 0042).

pub use pgha_board::reserve::{MIN_FREE_BYTES, Reserve};

use serde::{Deserialize, Serialize};

/// The free space on the fullest disk of a member's PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FreeSpace {
    /// Tables can grow.
    #[default]
    Enough,
    /// Only the reserve is left: PostgreSQL runs, and refuses growth.
    Full,
    /// The reserve is gone too: PostgreSQL waits as soon as it needs a new WAL file.
    Exhausted,
}

impl FreeSpace {
    /// Whether tables can grow.
    pub const fn is_enough(&self) -> bool {
        matches!(self, Self::Enough)
    }
}

/// What retains WAL on a disk. pgha drops the earlier variants first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WalRetainer {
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
pub struct WalSpace {
    /// Bytes used by WAL files.
    pub used: u64,
    /// Free bytes above the reserve.
    pub spare: u64,
    /// The size of one WAL file.
    pub segment: u64,
    /// Most of the reserve is gone.
    pub is_urgent: bool,
}

impl WalSpace {
    /// Normal operation briefly retains a few segments, and dropping them would free almost
    /// nothing.
    const KEPT_SEGMENTS_MIN: u64 = 4;

    /// The total space that WAL may use.
    pub const fn size(self) -> u64 {
        self.used.saturating_add(self.spare)
    }

    /// How many bytes of WAL this retainer may keep, in whole segments. `None` if this disk imposes
    /// no limit.
    pub fn limit(self, retainer: WalRetainer) -> Option<u64> {
        let eighths = match retainer {
            WalRetainer::AbsentMember => 4,
            WalRetainer::Archive => 5,
            WalRetainer::IdleSlot => 6,
            // Given time, a reader frees the WAL itself.
            WalRetainer::SlowReader if self.is_urgent => 6,
            WalRetainer::SlowReader => return None,
        };
        let segments = (self.size() / 8 * eighths).checked_div(self.segment)?;
        Some(segments.max(Self::KEPT_SEGMENTS_MIN) * self.segment)
    }

    /// The `max_wal_size` that fits this space, if `usual` is too large.
    pub fn max_wal_size(self, usual: u64) -> Option<u64> {
        // With fewer segments, PostgreSQL deletes and recreates them instead of recycling them.
        let bytes = self.fraction(4).max(Self::KEPT_SEGMENTS_MIN * self.segment);
        (bytes < usual).then_some(bytes)
    }

    /// The `wal_keep_size` that fits this space, if `usual` is too large.
    pub fn wal_keep_size(self, usual: u64) -> Option<u64> {
        Some(self.fraction(8)).filter(|bytes| *bytes < usual)
    }

    /// A fraction of the space, rounded down to a power of two so that PostgreSQL seldom has to
    /// reload.
    fn fraction(self, divisor: u64) -> u64 {
        let power = (self.size() / divisor).checked_ilog2();
        power.map_or(0, |power| 1 << power)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    const GIB: u64 = 1 << 30;

    fn wal_space(used: u64, spare: u64) -> WalSpace {
        WalSpace {
            used,
            spare,
            segment: 16 * MIB,
            is_urgent: false,
        }
    }

    #[test]
    fn the_reserve_scales_with_the_disk() {
        let reserves = [100 * MIB, 600 * MIB, 10 * GIB, 1000 * GIB];
        let reserves = reserves.map(|total| Reserve::AUTO.free_bytes(total) / MIB);
        assert_eq!(reserves, [12, 64, 160, 512]);
        assert_eq!(Reserve::fixed(8 * GIB).free_bytes(100 * GIB), 4 * GIB);
        assert_eq!(Reserve::fixed(0).free_bytes(100 * GIB), 0);
    }

    #[test]
    fn retainers_are_dropped_in_sequence_before_the_disk_is_full() {
        let retainers = [
            WalRetainer::AbsentMember,
            WalRetainer::Archive,
            WalRetainer::IdleSlot,
        ];
        let limits =
            |space: WalSpace| retainers.map(|retainer| space.limit(retainer).expect("one") / MIB);
        assert_eq!(limits(wal_space(GIB, 7 * GIB)), [4096, 5120, 6144]);
        assert_eq!(limits(wal_space(7 * GIB, GIB)), [4096, 5120, 6144]);
        assert_eq!(limits(wal_space(32 * MIB, 0)), [64, 64, 64]);
    }

    #[test]
    fn a_slow_reader_is_dropped_only_when_the_reserve_is_nearly_gone() {
        let full = wal_space(GIB, 0);
        assert_eq!(full.limit(WalRetainer::SlowReader), None);
        let urgent = WalSpace {
            is_urgent: true,
            ..full
        };
        assert_eq!(urgent.limit(WalRetainer::SlowReader), Some(768 * MIB));
    }

    #[test]
    fn wal_settings_shrink_with_free_space() {
        let kept = |spare| {
            let space = wal_space(0, spare);
            let kept = [space.max_wal_size(GIB), space.wal_keep_size(128 * MIB)];
            kept.map(|bytes| bytes.map(|bytes| bytes / MIB))
        };
        assert_eq!(kept(4 * GIB), [None, None]);
        assert_eq!(kept(3 * GIB), [Some(512), None]);
        assert_eq!(kept(600 * MIB), [Some(128), Some(64)]);
        assert_eq!(kept(0), [Some(64), Some(0)]);
    }
}

//! The size of the disk reserve, and how free space is counted on XFS.

const MIB: u64 = 1 << 20;

/// PostgreSQL leaves this much free in addition to one WAL file, for the Raft store and a
/// checkpoint's files.
pub const MIN_FREE_BYTES: u64 = 4 * MIB;

/// XFS preallocates space beyond the end of growing files. Anything smaller than this is just
/// rounding to whole blocks.
pub const PREALLOCATION_MIN: u64 = 64 << 10;
/// How many levels of directories a scan for preallocated space enters.
pub const SCAN_DEPTH: u32 = 3;
/// Space that XFS moves during a scan is counted twice or not at all, so the scan is repeated.
pub const SCAN_ATTEMPTS: u32 = 3;

/// The reserve on each disk. It has two equal halves: free space that tables may not use, and a
/// reserve file with which the sidecar holds space against other applications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reserve {
    /// The minimum free-space reserve, in bytes.
    pub free_min: u64,
    /// The maximum free-space reserve, in bytes.
    pub free_max: u64,
}

impl Reserve {
    /// The free-space reserve is the disk size divided by this, within the limits.
    const DISK_DIVISOR: u64 = 64;
    /// The free-space reserve never exceeds the disk size divided by this, so that a small disk
    /// stays usable.
    const DISK_DIVISOR_MIN: u64 = 8;
    /// A reserve that scales with the size of the disk.
    pub const AUTO: Self = Self {
        free_min: 64 * MIB,
        free_max: 512 * MIB,
    };

    /// A reserve of this size, both halves together.
    pub const fn fixed(bytes: u64) -> Self {
        Self {
            free_min: bytes / 2,
            free_max: bytes / 2,
        }
    }

    /// The free-space reserve for a disk of `total` bytes.
    pub fn free_bytes(self, total: u64) -> u64 {
        let reserve = (total / Self::DISK_DIVISOR).max(self.free_min);
        reserve
            .min(self.free_max)
            .min(total / Self::DISK_DIVISOR_MIN)
    }
}

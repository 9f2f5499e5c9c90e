//! Measures the free space of PostgreSQL's disks. The working directory of every server process is
//! the data directory.

use core::ffi::{CStr, c_int};
use core::sync::atomic::{AtomicI32, AtomicU64, Ordering::Relaxed};

use pgha_board::reserve::{MIN_FREE_BYTES, PREALLOCATION_MIN, Reserve, SCAN_ATTEMPTS, SCAN_DEPTH};

use crate::postgres::Postgres;
use crate::shared::{Active, Scan, Shared, active};
use crate::sys::{self, Path, StatFs};

/// Stands for the disk of `pg_wal` where a descriptor is expected.
pub(super) const WAL_DISK: c_int = -1;
/// No disk writes this much within the cache time.
const PLENTY_BYTES: u64 = 512 << 20;
const CACHE_TIME: u64 = 100 * sys::MILLISECOND;
/// The result of a scan is kept this many times as long as the scan took.
const SCAN_PAUSE_FACTOR: u64 = 10;
const XFS: u64 = 0x5846_5342;
const AT_FDCWD: c_int = -100;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Space {
    Plenty,
    Enough,
    /// Temporary files stop here, half a reserve before tables do: one query must not make the
    /// inserts of others fail.
    Short,
    Full,
    Exhausted,
}

/// The disks of a server that has a reserve.
#[derive(Clone, Copy)]
pub(super) struct Disks {
    pub(super) pg: &'static Postgres,
    shared: &'static Shared,
    reserve: Reserve,
}

impl Disks {
    #[inline]
    pub(super) fn get() -> Option<Self> {
        let Active {
            pg, board, shared, ..
        } = active()?;
        let reserve = board.reserve()?;
        Some(Self {
            pg,
            shared,
            reserve,
        })
    }

    pub(super) fn wal_segment_bytes(self) -> u64 {
        self.pg.wal_segment_size.load(Relaxed).into()
    }

    /// A disk that does not report its size counts as unlimited.
    pub(super) fn left_and_reserve(self, fd: c_int) -> (u64, u64) {
        let Some(disk) = disk_of(fd).filter(|disk| disk.blocks > 0) else {
            return (u64::MAX, 0);
        };
        let reserve = self.reserve.free_bytes(disk.blocks * disk.fragment_size);
        match disk.kind == XFS && available(&disk) < reserve + reserve / 2 {
            true => (self.left_on_xfs(fd, disk, reserve / 8), reserve),
            false => (available(&disk), reserve),
        }
    }

    pub(super) fn space(self, fd: c_int) -> Space {
        match self.left_and_reserve(fd) {
            (left, reserve) if left >= 2 * reserve + PLENTY_BYTES => Space::Plenty,
            (left, reserve) if left >= reserve + reserve / 2 => Space::Enough,
            (left, reserve) if left >= reserve => Space::Short,
            (left, _) if left >= MIN_FREE_BYTES + self.wal_segment_bytes() => Space::Full,
            _ => Space::Exhausted,
        }
    }

    /// Asks the kernel ten times a second at most while there is plenty: on a network file system,
    /// each question is a round trip.
    pub(super) fn have_plenty(self, fd: c_int) -> bool {
        static KNOWN: [(AtomicI32, AtomicU64); 64] =
            [const { (AtomicI32::new(0), AtomicU64::new(0)) }; 64];
        let (now, (of, until)) = (
            sys::now(),
            &KNOWN[fd.cast_unsigned() as usize % KNOWN.len()],
        );
        if of.load(Relaxed) == fd && now < until.load(Relaxed) {
            return true;
        }
        let is_plenty = self.space(fd) == Space::Plenty && self.space(WAL_DISK) == Space::Plenty;
        if is_plenty {
            of.store(fd, Relaxed);
            until.store(now + CACHE_TIME, Relaxed);
        }
        is_plenty
    }

    fn scan_of(self, disk: &StatFs) -> &'static Scan {
        &self.shared.scans[id(disk) as usize % self.shared.scans.len()]
    }

    /// XFS preallocates up to a growing file's size beyond its end, reports that as used, and
    /// releases it when a write would fail. Returns the sum of free and preallocated space. Neither
    /// step changes that sum, so it can be cached.
    fn left_on_xfs(self, fd: c_int, mut disk: StatFs, tolerance: u64) -> u64 {
        let (scan, began) = (self.scan_of(&disk), sys::now());
        let mut left = scan.left.load(Relaxed);
        if scan.disk.load(Relaxed) != id(&disk) || began >= scan.until.load(Relaxed) {
            for _ in 0..SCAN_ATTEMPTS {
                let before = available(&disk);
                left = sum_directories(&disk, |path| preallocated(path, SCAN_DEPTH));
                disk = disk_of(fd).unwrap_or(disk);
                left += available(&disk);
                if available(&disk).abs_diff(before) <= tolerance {
                    break;
                }
            }
            let ended = sys::now();
            scan.left.store(left, Relaxed);
            scan.disk.store(id(&disk), Relaxed);
            scan.until.store(
                ended + CACHE_TIME + SCAN_PAUSE_FACTOR * (ended - began),
                Relaxed,
            );
        }
        left.max(available(&disk))
    }

    /// Subtracts growth from the cached scan, so that a bulk load cannot pass the reserve between
    /// two scans.
    pub(super) fn count_growth(self, fd: c_int, bytes: u64) {
        let Some(disk) = disk_of(fd) else { return };
        let scan = self.scan_of(&disk);
        if scan.disk.load(Relaxed) == id(&disk) {
            scan.left
                .store(scan.left.load(Relaxed).saturating_sub(bytes), Relaxed);
        }
    }
}

fn disk_of(fd: c_int) -> Option<StatFs> {
    let mut disk = StatFs::default();
    match fd {
        WAL_DISK => disk_at(c"pg_wal"),
        _ => (sys::fstatfs(fd, &mut disk) == 0).then_some(disk),
    }
}

fn disk_at(path: &CStr) -> Option<StatFs> {
    let mut disk = StatFs::default();
    // SAFETY: the path is terminated.
    (unsafe { sys::statfs(path.as_ptr(), &raw mut disk) } == 0).then_some(disk)
}

fn available(disk: &StatFs) -> u64 {
    disk.available * disk.fragment_size
}

/// Not the device, which on overlayfs can differ between a file and its directory.
fn id(disk: &StatFs) -> u64 {
    disk.id ^ disk.kind
}

fn is_on(disk: &StatFs, path: &CStr) -> bool {
    disk_at(path).is_some_and(|other| id(&other) == id(disk))
}

/// Whether the file is on a disk with the data directory, the WAL or a tablespace.
pub(super) fn is_own_disk(fd: c_int) -> bool {
    disk_of(fd).is_some_and(|disk| is_on(&disk, c"pg_wal") || sum_directories(&disk, |_| 1) > 0)
}

/// Sums `measure` over the data directory and the tablespaces that are on this disk.
fn sum_directories(disk: &StatFs, measure: fn(&CStr) -> u64) -> u64 {
    let measure = |path: &CStr| if is_on(disk, path) { measure(path) } else { 0 };
    measure(c".") + sum_entries(c"pg_tblspc", &measure)
}

/// Sums the blocks beyond the end of files. Follows no links and enters no other disks.
fn preallocated(directory: &CStr, depth: u32) -> u64 {
    const FILE_TYPE: u16 = 0o170_000;
    const DIRECTORY: u16 = 0o040_000;
    let top = sys::stat(
        AT_FDCWD,
        Path::join(&[directory.to_bytes(), b"/."]).as_c_str(),
    );
    let device = top.map(|top| top.device);
    sum_entries(directory, &|path| match sys::stat(AT_FDCWD, path) {
        Some(file) if Some(file.device) != device => 0,
        Some(file) if file.mode & FILE_TYPE != DIRECTORY => {
            let beyond = (file.blocks * 512).saturating_sub(file.size);
            if beyond >= PREALLOCATION_MIN {
                beyond
            } else {
                0
            }
        }
        Some(_) if depth > 0 => preallocated(path, depth - 1),
        Some(_) | None => 0,
    })
}

/// Sums `measure` over the paths in a directory, except for hidden ones.
fn sum_entries(directory: &CStr, measure: &dyn Fn(&CStr) -> u64) -> u64 {
    let mut sum = 0;
    // SAFETY: an entry is used only until the next one is read, and its name is terminated.
    unsafe {
        let entries = sys::opendir(directory.as_ptr());
        if entries.is_null() {
            return 0;
        }
        while let entry = sys::readdir(entries)
            && !entry.is_null()
        {
            let name = CStr::from_ptr(&raw const (*entry).name).to_bytes();
            if !name.starts_with(b".") {
                sum += measure(Path::join(&[directory.to_bytes(), b"/", name]).as_c_str());
            }
        }
        sys::closedir(entries);
    }
    sum
}

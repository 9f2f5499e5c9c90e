//! Free space as the library in PostgreSQL counts it. XFS preallocates space beyond the end of growing
//! files, reports it as used, and releases it when a write would fail, so that space counts as
//! free.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::statfs::{FsType, statfs};
use nix::sys::statvfs::statvfs;
use parking_lot::{Mutex, MutexGuard};
use pgha_board::reserve::{PREALLOCATION_MIN, SCAN_ATTEMPTS, SCAN_DEPTH};

/// `nix` lacks this constant for musl.
const XFS: FsType = FsType(0x5846_5342);
/// Scans take up to 10% of the time below this much free space, and 0.1% above it.
const LOW_BYTES: u64 = 1 << 30;

/// The last scan of each XFS disk, by device. A scan reads every inode, so one task makes it for
/// the whole process.
static SCANS: Mutex<BTreeMap<u64, Scan>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy)]
struct Scan {
    available: u64,
    preallocated: u64,
    at: Instant,
    took: Duration,
}

fn scans() -> MutexGuard<'static, BTreeMap<u64, Scan>> {
    SCANS.lock()
}

fn available(directory: &Path) -> Option<u64> {
    let disk = statvfs(directory).ok()?;
    Some(disk.blocks_available() * disk.fragment_size())
}

fn is_similar(before: u64, now: u64) -> bool {
    before.abs_diff(now) <= (before / 16).max(1 << 20)
}

/// Returns the free bytes on the disk of `directory`, including the preallocation that [`measure`]
/// last found there.
pub fn free_bytes(directory: &Path) -> Option<u64> {
    let device = directory.metadata().ok()?.dev();
    let preallocated = scans().get(&device).map_or(0, |scan| scan.preallocated);
    Some(available(directory)? + preallocated)
}

/// Like [`free_bytes`], but first scans the files of `data_dir` on that disk if the last scan is
/// outdated. Blocks meanwhile.
pub fn measure(directory: &Path, data_dir: &Path) -> Option<u64> {
    let mut now = available(directory)?;
    if statfs(directory).ok()?.filesystem_type() != XFS {
        return Some(now);
    }
    let device = directory.metadata().ok()?.dev();
    let pause = if now < LOW_BYTES { 10 } else { 1000 };
    if let Some(scan) = scans().get(&device)
        && is_similar(scan.available, now)
        && scan.at.elapsed() < scan.took * pause
    {
        return Some(now + scan.preallocated);
    }
    let (at, mut preallocated) = (Instant::now(), 0);
    for _ in 0..SCAN_ATTEMPTS {
        let links = fs::read_dir(data_dir.join("pg_tblspc")).into_iter();
        let roots = links.flatten().flatten().map(|link| link.path());
        preallocated = roots
            .chain([data_dir.to_owned()])
            .map(|root| preallocated_below(&root, device, SCAN_DEPTH))
            .sum();
        let before = std::mem::replace(&mut now, available(directory)?);
        if is_similar(before, now) {
            break;
        }
    }
    let scan = Scan {
        available: now,
        preallocated,
        at,
        took: at.elapsed(),
    };
    scans().insert(device, scan);
    Some(now + preallocated)
}

fn preallocated_below(directory: &Path, device: u64, depth: u32) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = |entry: fs::DirEntry| {
        let file = entry.metadata().ok().filter(|it| it.dev() == device)?;
        if file.is_dir() {
            let depth = depth.checked_sub(1)?;
            return Some(preallocated_below(&entry.path(), device, depth));
        }
        let beyond = (file.blocks() * 512).saturating_sub(file.len());
        (beyond >= PREALLOCATION_MIN).then_some(beyond)
    };
    entries.filter_map(bytes).sum()
}

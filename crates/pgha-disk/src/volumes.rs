//! Finds this member's disks, measures their free space, and maintains their reserves.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::sys::statvfs::statvfs;
use pgha_core::Lsn;
use pgha_core::free_space::{FreeSpace, MIN_FREE_BYTES, Reserve, WalSpace};
use pgha_core::report::Disk;
use pgha_data::free_space;
use pgha_data::segment_number;
use pgha_node::context::Node;

use crate::reserve_file::ReserveFile;

pub(crate) const DATA: &str = "data";
pub(crate) const WAL: &str = "WAL";
pub(crate) const STORE: &str = "Raft store";
pub(crate) const BACKUPS: &str = "backups";
/// Below the data directory.
pub(crate) const TEMPORARY: &str = "base/pgsql_tmp";

/// The reserve of a disk without PostgreSQL's files. The Raft store takes a few MiB.
const STORE_RESERVE: u64 = 32 << 20;
const DEFAULT_SEGMENT_BYTES: u64 = 16 << 20;
/// Timeline, log and segment in hexadecimal.
const SEGMENT_CHARS: usize = 24;
/// Tables stop growing slightly before or beyond the reserve, so less spare space than this counts
/// as none.
const SPARE_MIN: u64 = 1 << 20;
/// On tmpfs the reserve file takes memory, so by default it is held only where less than this is
/// spare.
const TMPFS_LOW_BYTES: u64 = 1 << 30;

/// One measurement of all disks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurement {
    pub(crate) disks: Vec<Disk>,
    /// The state of the fullest disk that has PostgreSQL files.
    pub(crate) free_space: FreeSpace,
    /// All zero where there is no WAL.
    pub(crate) wal: WalSpace,
    /// If the disk of the WAL is full: the position at which the recycled files and the reserve are
    /// used up.
    pub(crate) wal_limit: Option<Lsn>,
}

/// Each disk by its device.
#[derive(Debug, Default)]
pub(crate) struct Volumes(BTreeMap<u64, Volume>);

#[derive(Debug)]
struct Volume {
    reserve_file: ReserveFile,
    saves_memory: bool,
    is_full: bool,
    /// Free bytes at the last poll.
    free: u64,
}

impl Volume {
    fn new(node: &Node, disk: &Disk) -> Self {
        let reserve_file = match holds(disk, STORE) {
            true => ReserveFile::of_sidecar(&node.config),
            false => ReserveFile::Anonymous(None),
        };
        let is_tmpfs =
            statfs(disk.path.as_str()).is_ok_and(|it| it.filesystem_type() == TMPFS_MAGIC);
        Self {
            reserve_file,
            saves_memory: is_tmpfs && node.config.reserve == Some(Reserve::AUTO),
            is_full: false,
            free: 0,
        }
    }

    /// Shrinks or grows the reserve file, and updates the free space in `disk`.
    fn maintain_reserve(
        &mut self,
        node: &Node,
        disk: &mut Disk,
        reserved: u64,
        segment: u64,
    ) -> FreeSpace {
        // PostgreSQL waits where less is free.
        let needed = MIN_FREE_BYTES + segment;
        // A process that is still writing would take the released space too. Most stop once the
        // disk is full.
        if disk.free_bytes + SPARE_MIN > self.free {
            let wanted = (needed + segment).min(reserved);
            disk.free_bytes += self
                .reserve_file
                .release(wanted.saturating_sub(disk.free_bytes));
        }
        let is_unneeded = self.saves_memory
            && disk.free_bytes + self.reserve_file.bytes() > TMPFS_LOW_BYTES + reserved;
        let held = if is_unneeded { 0 } else { reserved };
        // `disk.reserve` may be less than at the last start.
        disk.free_bytes += self.reserve_file.shrink_to(held);
        let above = disk.free_bytes.saturating_sub(reserved);
        match self.reserve_file.fill(disk.path.as_ref(), held, above) {
            Ok(added) => disk.free_bytes -= added,
            Err(error) => {
                let error = format!("{}: {error}", disk.path);
                (node.findings).attempted_minor("allocate the disk reserve", Some(error));
            }
        }
        (self.free, disk.held_bytes) = (disk.free_bytes, self.reserve_file.bytes());
        let spare = disk.free_bytes.saturating_sub(reserved);
        // WAL files come and go, so space for one or two of them does not clear the full state.
        self.is_full = spare < SPARE_MIN || self.is_full && spare < (3 * segment).min(reserved);
        disk.spare_bytes = if self.is_full { 0 } else { spare };
        match self.is_full {
            true if disk.free_bytes + self.reserve_file.releasable() < needed => {
                FreeSpace::Exhausted
            }
            true => FreeSpace::Full,
            false => FreeSpace::Enough,
        }
    }
}

impl Volumes {
    pub(crate) fn measure(&mut self, node: &Node, repository: Option<(u64, Disk)>) -> Measurement {
        let data_dir = node.server.as_ref().map(|it| &it.layout.data_dir);
        let (used, segment) = data_dir.map_or((0, DEFAULT_SEGMENT_BYTES), |at| wal_files(at));
        let mut found = disks(directories(node));
        if let Some((device, disk)) = repository {
            match found.iter_mut().find(|(id, _)| *id == device) {
                Some((_, shared)) => shared.holds.extend(disk.holds),
                None => found.push((device, disk)),
            }
        }
        self.0.retain(|id, _| found.iter().any(|(it, _)| it == id));
        let mut measured = Measurement::default();
        for (device, mut disk) in found {
            let free = data_dir.filter(|_| has_postgres(&disk));
            let free = free.and_then(|at| free_space::measure(disk.path.as_ref(), at));
            disk.free_bytes = free.unwrap_or(disk.free_bytes);
            let reserved = reserve_bytes(node, &disk);
            let volume = self
                .0
                .entry(device)
                .or_insert_with(|| Volume::new(node, &disk));
            let space = volume.maintain_reserve(node, &mut disk, reserved, segment);
            if has_postgres(&disk) {
                measured.free_space = measured.free_space.max(space);
            }
            if holds(&disk, WAL) {
                let is_urgent = disk.free_bytes + disk.held_bytes < reserved / 4 * 3;
                // Temporary files go away with their query, and must not cause a slot to be
                // dropped.
                let temporary = data_dir.filter(|_| holds(&disk, DATA) && !is_urgent);
                let temporary = temporary.map_or(0, |at| bytes_below(&at.join(TEMPORARY)));
                measured.wal = WalSpace {
                    used,
                    spare: disk.spare_bytes + temporary,
                    segment,
                    is_urgent,
                };
                let usable = disk.free_bytes + volume.reserve_file.releasable();
                let full = data_dir.filter(|_| volume.is_full && reserved > 0);
                measured.wal_limit = full.and_then(|at| wal_limit(at, segment, usable));
            }
            measured.disks.push(disk);
        }
        measured
    }
}

pub(crate) fn holds(disk: &Disk, what: &str) -> bool {
    disk.holds.iter().any(|held| held == what)
}

pub(crate) fn has_postgres(disk: &Disk) -> bool {
    let is_other = |held: &String| held == STORE || held == BACKUPS;
    !disk.holds.iter().all(is_other)
}

fn reserve_bytes(node: &Node, disk: &Disk) -> u64 {
    let reserve = node.config.reserve;
    match reserve.map_or(0, |reserve| reserve.free_bytes(disk.total_bytes)) {
        reserved if has_postgres(disk) => reserved,
        reserved if holds(disk, STORE) => reserved.min(STORE_RESERVE),
        _ => 0,
    }
}

/// What this member and its PostgreSQL write, and where.
pub(crate) fn directories(node: &Node) -> Vec<(String, PathBuf)> {
    let mut all = Vec::new();
    if let Some(server) = &node.server {
        let data_dir = &server.layout.data_dir;
        all.push((DATA.to_owned(), data_dir.clone()));
        all.push((WAL.to_owned(), data_dir.join("pg_wal")));
        let links = fs::read_dir(data_dir.join("pg_tblspc"));
        let links = links.into_iter().flatten().flatten();
        let mut links: Vec<_> = links.map(|it| (it.file_name(), it.path())).collect();
        links.sort();
        let named =
            |(oid, path): (std::ffi::OsString, _)| (format!("tablespace {}", oid.display()), path);
        all.extend(links.into_iter().map(named));
    }
    all.push((STORE.to_owned(), node.config.data_dir.clone()));
    all
}

/// The repository for backups, if it is a directory.
pub(crate) fn repository(node: &Node) -> Option<(String, PathBuf)> {
    let directory = node.config.backup.as_ref()?.repository.directory()?;
    Some((BACKUPS.to_owned(), directory.into()))
}

/// Groups the directories by device. Skips missing ones, and file systems that report no size.
pub(crate) fn disks(directories: Vec<(String, PathBuf)>) -> Vec<(u64, Disk)> {
    let mut found: Vec<(u64, Disk)> = Vec::new();
    for (what, directory) in directories {
        let Ok(device) = directory.metadata().map(|file| file.dev()) else {
            continue;
        };
        if let Some((_, known)) = found.iter_mut().find(|(id, _)| *id == device) {
            known.holds.push(what);
        } else if let Some(disk) = statvfs(&directory).ok().filter(|disk| disk.blocks() > 0) {
            let path = fs::read_link(&directory).ok().filter(|to| to.is_absolute());
            let disk = Disk {
                holds: vec![what],
                path: path.unwrap_or(directory).display().to_string(),
                free_bytes: disk.blocks_available() * disk.fragment_size(),
                total_bytes: disk.blocks() * disk.fragment_size(),
                ..Disk::default()
            };
            found.push((device, disk));
        }
    }
    found
}

/// The total size of the WAL files, and the segment size.
fn wal_files(data_dir: &Path) -> (u64, u64) {
    let files = fs::read_dir(data_dir.join("pg_wal")).into_iter().flatten();
    let files = files.flatten();
    let mut files = files.filter(|file| file.file_name().len() == SEGMENT_CHARS);
    let first = files.next().and_then(|file| file.metadata().ok());
    // A clone in progress may have a shorter file.
    let segment = first.map(|file| file.len());
    let segment = segment.filter(|bytes| bytes.is_power_of_two() && *bytes >= 1 << 20);
    let segment = segment.unwrap_or(DEFAULT_SEGMENT_BYTES);
    ((1 + files.count() as u64) * segment, segment)
}

/// Returns the end of the last WAL file that can exist if `usable` more bytes go to WAL.
fn wal_limit(data_dir: &Path, segment: u64, usable: u64) -> Option<Lsn> {
    let files = fs::read_dir(data_dir.join("pg_wal")).ok()?.flatten();
    let names = files.filter_map(|file| file.file_name().into_string().ok());
    // By name, because recycled files of an earlier timeline are of no use.
    let (_, last) = names
        .filter_map(|name| segment_number(&name, segment).map(|number| (name, number)))
        .max()?;
    let new_files = usable.saturating_sub(MIN_FREE_BYTES) / segment;
    Some(Lsn((last + 1 + new_files) * segment))
}

/// The disk usage of `path` and everything below it. Links, other disks and preallocated space do
/// not count.
pub(crate) fn bytes_below(path: &Path) -> u64 {
    fn walk(path: &Path, device: u64) -> u64 {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        let bytes = |entry: fs::DirEntry| match entry.metadata() {
            Ok(file) if file.dev() != device => 0,
            Ok(file) if file.is_dir() => walk(&entry.path(), device),
            Ok(file) => (file.blocks() * 512).min(file.len().next_multiple_of(4096)),
            Err(_) => 0,
        };
        entries.map(bytes).sum()
    }
    let top = path.metadata();
    top.map_or(0, |top| top.blocks() * 512 + walk(path, top.dev()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_on_the_same_disk_are_grouped() {
        let here = tempfile::tempdir().expect("a directory");
        let directories = [
            (DATA, here.path().to_owned()),
            (WAL, "/dev/shm".into()),
            ("tablespace 1", here.path().join("missing")),
            ("tablespace 2", "/proc".into()),
            (STORE, here.path().to_owned()),
        ];
        let found = disks(directories.map(|(what, at)| (what.to_owned(), at)).into());
        let holds: Vec<_> = found.iter().map(|(_, it)| it.holds.join(", ")).collect();
        assert_eq!(holds, ["data, Raft store", "WAL"]);
    }
}

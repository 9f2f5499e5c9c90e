//! Keeps the code of sidecar and guard in memory. Under memory pressure the kernel evicts it like
//! any cached file, and a process that waits for a busy disk to read it back misses its lease.
//!
//! Containers rarely allow `mlockall`. There, pages of code that are used repeatedly become
//! anonymous copies, which the kernel can only evict to swap.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::ptr::NonNull;
use std::time::Duration;
use std::{io, thread};

use nix::libc::MCL_ONFAULT;
use nix::sys::mman::{MlockAllFlags, MmapAdvise, madvise, mlockall};
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use nix::unistd::{SysconfVar, sysconf};
use parking_lot::Mutex;
use pgha_core::report::MemoryResidency;
use pgha_data::config::memory_tuning::Memory;

use crate::tick;

/// How often the used pages are sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// Copies take at most this fraction of the memory limit, because the kernel cannot reclaim them.
const LIMIT_SHARE: u64 = 8;
/// A page fault maps up to 2 MiB around the page, but stays within its mapping. Mappings are split
/// into chunks of this size, so that little is mapped that is not used.
const CHUNK_BYTES: u64 = 16 << 10;
/// The bits of a pagemap entry for a page that is mapped and still belongs to its file.
const PRESENT_FILE_PAGE: u64 = 1 << 63 | 1 << 61;
const ENTRY_BYTES: u64 = 8;

static RESIDENCE: Mutex<Option<MemoryResidency>> = Mutex::new(None);

/// What [`keep`] has achieved.
pub fn residence() -> Option<MemoryResidency> {
    *RESIDENCE.lock()
}

fn set(residence: MemoryResidency) {
    *RESIDENCE.lock() = Some(residence);
}

/// Locks the memory of this process. If that is refused under a memory limit, starts a thread that
/// copies the code in use.
pub fn keep() {
    let Err(error) = lock() else {
        return set(MemoryResidency::Locked);
    };
    tracing::debug!(%error, "could not lock memory");
    set(MemoryResidency::Unlocked);
    let Some(limit) = Memory::detect().filter(|memory| memory.is_limit) else {
        return;
    };
    let copy = move || {
        if let Err(error) = keep_copying(limit.bytes / LIMIT_SHARE) {
            tracing::warn!(%error, "cannot keep all of the sidecar's code in memory");
        }
        set(MemoryResidency::Unlocked);
    };
    let _ = thread::Builder::new().name("resident".into()).spawn(copy);
}

/// Future mappings are locked only without a limit: at the limit no allocation would succeed.
fn lock() -> nix::Result<()> {
    let mut flags = MlockAllFlags::MCL_CURRENT | MlockAllFlags::from_bits_retain(MCL_ONFAULT);
    if getrlimit(Resource::RLIMIT_MEMLOCK)?.0 == RLIM_INFINITY {
        flags |= MlockAllFlags::MCL_FUTURE;
    }
    mlockall(flags)
}

fn has_swap() -> bool {
    // The first line is a header.
    fs::read_to_string("/proc/swaps").is_ok_and(|swaps| swaps.lines().count() > 1)
}

/// Copies each page that is used in two samples, until `budget` bytes are copied. Code that runs
/// once is left out.
fn keep_copying(budget: u64) -> io::Result<()> {
    let pages = Pages::open()?;
    let mappings = read_only_files(&fs::read_to_string("/proc/self/maps")?);
    for mapping in &mappings {
        pages.split(mapping)?;
        pages.take_used(mapping)?;
    }
    if !has_swap() {
        set(MemoryResidency::Copied);
    }
    let (mut seen, mut copied) = (BTreeSet::new(), 0);
    loop {
        thread::sleep(tick::until_next(SAMPLE_INTERVAL));
        let used = mappings.iter().map(|mapping| pages.take_used(mapping));
        for address in used.collect::<io::Result<Vec<_>>>()?.concat() {
            if seen.insert(address) {
                continue;
            }
            copied += pages.bytes;
            if copied > budget {
                return Err(io::Error::other("the memory limit is too low"));
            }
            pages.copy(address)?;
        }
    }
}

/// The addresses of the code and constants of the binary and its libraries, which stay mapped and
/// never change.
fn read_only_files(maps: &str) -> Vec<Range<u64>> {
    let mappings = maps.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [range, access, _, _, inode, ..] = fields[..] else {
            return None;
        };
        let (start, end) = range.split_once('-')?;
        let address = |hex| u64::from_str_radix(hex, 16).ok();
        (inode != "0").then_some((address(start)?..address(end)?, access, inode))
    });
    let mappings: Vec<_> = mappings.collect();
    let has_code = |file| mappings.iter().any(|it| (it.1, it.2) == ("r-xp", file));
    let kept = mappings.iter();
    let kept =
        kept.filter(|(_, access, file)| matches!(*access, "r-xp" | "r--p") && has_code(*file));
    kept.map(|(range, ..)| range.clone()).collect()
}

/// The memory of this process, page by page.
struct Pages {
    memory: File,
    map: File,
    bytes: u64,
}

impl Pages {
    fn open() -> io::Result<Self> {
        let bytes = sysconf(SysconfVar::PAGE_SIZE)?.and_then(|it| u64::try_from(it).ok());
        let mut options = File::options();
        Ok(Self {
            memory: options.read(true).write(true).open("/proc/self/mem")?,
            map: File::open("/proc/self/pagemap")?,
            bytes: bytes.ok_or(io::ErrorKind::Unsupported)?,
        })
    }

    /// The addresses of the pages in `range` that are mapped from their file.
    fn of_file(&self, range: &Range<u64>) -> io::Result<Vec<u64>> {
        let (first, count) = (
            range.start / self.bytes,
            (range.end - range.start) / self.bytes,
        );
        let mut entries = vec![0; (count * ENTRY_BYTES) as usize];
        self.map.read_exact_at(&mut entries, first * ENTRY_BYTES)?;
        let pages = (first..).zip(entries.as_chunks().0);
        let of_file = |entry| u64::from_ne_bytes(entry) & PRESENT_FILE_PAGE == PRESENT_FILE_PAGE;
        let pages = pages.filter(|(_, entry)| of_file(**entry));
        Ok(pages.map(|(page, _)| page * self.bytes).collect())
    }

    /// Returns the pages of the file that were used since the last call, and unmaps them. They stay
    /// in the page cache.
    fn take_used(&self, range: &Range<u64>) -> io::Result<Vec<u64>> {
        let used = self.of_file(range)?;
        for run in used.chunk_by(|page, next| page + self.bytes == *next) {
            let bytes = run.len() as u64 * self.bytes;
            advise(run[0], bytes, MmapAdvise::MADV_DONTNEED)?;
        }
        Ok(used)
    }

    /// Marks every other chunk, which makes it a mapping of its own. The mark only concerns core
    /// dumps.
    fn split(&self, range: &Range<u64>) -> io::Result<()> {
        let chunk = CHUNK_BYTES.max(self.bytes);
        let mut starts = range.clone().step_by(2 * chunk as usize);
        starts.try_for_each(|start| {
            let bytes = chunk.min(range.end - start);
            advise(start, bytes, MmapAdvise::MADV_DONTDUMP)
        })
    }

    /// Writes one byte of a page back unchanged, which makes the kernel copy the page.
    fn copy(&self, address: u64) -> io::Result<()> {
        let mut byte = [0];
        self.memory.read_exact_at(&mut byte, address)?;
        self.memory.write_all_at(&byte, address)
    }
}

#[allow(unsafe_code)]
fn advise(address: u64, bytes: u64, advice: MmapAdvise) -> io::Result<()> {
    let start = NonNull::new(address as *mut _).ok_or(io::ErrorKind::InvalidInput)?;
    // SAFETY: no content changes. MADV_DONTDUMP only sets a flag, and MADV_DONTNEED is only given
    // for read-only pages that are mapped from their file, where the next access finds them again.
    Ok(unsafe { madvise(start, bytes as usize, advice) }?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_read_only_mappings_of_binaries_are_copied() {
        let maps = "1000-3000 r--p 00000000 fe:00 7 /usr/bin/pgha\n\
                    3000-9000 r-xp 00002000 fe:00 7 /usr/bin/pgha\n\
                    9000-a000 rw-p 00008000 fe:00 7 /usr/bin/pgha\n\
                    a000-b000 r--p 00000000 fe:00 8 /usr/lib/locale/locale-archive\n\
                    b000-c000 r--s 00000000 00:01 9 /memfd:board (deleted)\n\
                    c000-d000 r-xp 00000000 00:00 0 [vdso]\n";
        assert_eq!(read_only_files(maps), [0x1000..0x3000, 0x3000..0x9000]);
    }

    #[test]
    fn code_that_has_run_no_longer_depends_on_its_file() {
        let pages = Pages::open().unwrap();
        let function: fn() -> bool = has_swap;
        let before = function();
        let start = function as usize as u64 / pages.bytes * pages.bytes;
        let page = start..start + pages.bytes;
        pages.split(&page).unwrap();
        assert_eq!(pages.take_used(&page).unwrap(), [start]);
        pages.copy(start).unwrap();
        assert_eq!(function(), before);
        assert!(pages.take_used(&page).unwrap().is_empty());
    }
}

//! Reads the primary's prewarm snapshot. Each line has only numbers: six for pages (see
//! [`pgha_postgres::Session::dump_buffer_map`]), or two for a table.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use pgha_data::pages::PageFormat;

const DEFAULT_TABLESPACE: i64 = 1663;
const GLOBAL_TABLESPACE: i64 = 1664;
/// File suffixes by fork number. The fourth fork, of unlogged tables, is left out.
const FORKS: [&str; 3] = ["", "_fsm", "_vm"];

fn lines<const N: usize>(snapshot: File) -> impl Iterator<Item = [i64; N]> {
    BufReader::new(snapshot)
        .lines()
        .map_while(Result::ok)
        .filter_map(|line| {
            let numbers: Option<Vec<i64>> =
                line.split('\t').map(|word| word.parse().ok()).collect();
            numbers?.try_into().ok()
        })
}

/// The listed tables by database. Empty without a snapshot.
pub(super) fn tables(snapshot: &Path) -> BTreeMap<u32, Vec<u32>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for numbers in File::open(snapshot).into_iter().flat_map(lines) {
        if let [Ok(database), Ok(table)] = numbers.map(u32::try_from) {
            all.entry(database).or_default().push(table);
        }
    }
    all
}

/// The files of a replica.
pub(super) struct DataFiles {
    pub(super) directory: PathBuf,
    pub(super) major: u32,
    pub(super) format: PageFormat,
}

impl DataFiles {
    /// Reads the listed pages into the kernel's page cache, leaving PostgreSQL's buffers to the
    /// replica's readers. Only actual disk reads count towards `rate`. Blocks.
    pub(super) fn read_pages(&self, snapshot: &Path, rate: u64) -> io::Result<()> {
        let (per_file, page_bytes) = (
            i64::from(self.format.pages_per_file),
            self.format.page_bytes as u64,
        );
        let (mut open, mut read) = (None, read_bytes());
        for [space, database, file, fork, first, bits] in lines(File::open(snapshot)?) {
            let key = [space, database, file, fork, first / per_file];
            if open.as_ref().is_none_or(|(known, _)| *known != key) {
                // The table may be dropped, or not replayed yet.
                open = Some((key, self.path(key).and_then(|path| File::open(path).ok())));
            }
            let Some((_, Some(file))) = &open else {
                continue;
            };
            let offset =
                |page: u32| (first % per_file + i64::from(page)) * page_bytes.cast_signed();
            for (from, to) in bit_runs(bits.cast_unsigned()) {
                let length = offset(to) - offset(from);
                posix_fadvise(
                    file,
                    offset(from),
                    length,
                    PosixFadviseAdvice::POSIX_FADV_WILLNEED,
                )?;
            }
            let before = std::mem::replace(&mut read, read_bytes());
            let all = u64::from(bits.count_ones()) * page_bytes;
            let from_disk = read
                .zip(before)
                .map_or(all, |(now, before)| now.saturating_sub(before));
            if let Some(micros) = (from_disk * 1_000_000).checked_div(rate) {
                std::thread::sleep(Duration::from_micros(micros));
            }
        }
        Ok(())
    }

    fn path(&self, [space, database, file, fork, segment]: [i64; 5]) -> Option<PathBuf> {
        let directory = match space {
            GLOBAL_TABLESPACE => self.directory.join("global"),
            DEFAULT_TABLESPACE => self.directory.join(format!("base/{database}")),
            _ => {
                let own = format!("PG_{}_", self.major);
                let mut versions = fs::read_dir(self.directory.join(format!("pg_tblspc/{space}")))
                    .ok()?
                    .flatten();
                let version =
                    versions.find(|it| it.file_name().to_string_lossy().starts_with(&own))?;
                version.path().join(database.to_string())
            }
        };
        let name = format!("{file}{}", FORKS.get(usize::try_from(fork).ok()?)?);
        Some(directory.join(match segment {
            0 => name,
            _ => format!("{name}.{segment}"),
        }))
    }
}

/// The start and end of each run of set bits.
fn bit_runs(mut bits: u64) -> impl Iterator<Item = (u32, u32)> {
    std::iter::from_fn(move || {
        let from = (bits != 0).then(|| bits.trailing_zeros())?;
        let to = from + (bits >> from).trailing_ones();
        bits &= u64::MAX.checked_shl(to).unwrap_or(0);
        Some((from, to))
    })
}

/// The bytes that this thread has read from disk, if the kernel counts them.
fn read_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/thread-self/io").ok()?;
    text.lines()
        .find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn only_the_listed_pages_are_read_from_disk() {
        // The usual place for temporary files may be in memory.
        let binary = std::env::current_exe().unwrap();
        let disk = tempfile::tempdir_in(binary.parent().unwrap()).unwrap();
        let (table, snapshot) = (disk.path().join("base/5/77.1"), disk.path().join("note"));
        fs::create_dir_all(table.parent().unwrap()).unwrap();
        fs::write(&table, vec![1; 256 << 13]).unwrap();
        fs::write(&snapshot, "1663\t5\t77\t0\t320\t255\n").unwrap();
        let file = File::open(&table).unwrap();
        file.sync_all().unwrap();
        let from_disk = |work: &dyn Fn()| {
            let before = read_bytes().unwrap_or_default();
            work();
            read_bytes().unwrap_or_default() - before
        };
        let read_listed = || file.read_exact_at(&mut vec![0; 8 << 13], 64 << 13).unwrap();
        let evict = || posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM).unwrap();
        evict();
        if from_disk(&read_listed) == 0 {
            return eprintln!("SKIPPED: this kernel does not count what the disk reads");
        }
        evict();
        let data = DataFiles {
            directory: disk.path().to_owned(),
            major: 15,
            format: PageFormat {
                page_bytes: 8192,
                pages_per_file: 256,
                checksums: false,
            },
        };
        let warmed = from_disk(&|| data.read_pages(&snapshot, 0).unwrap());
        assert!((8 << 13..128 << 13).contains(&warmed), "{warmed}");
        assert!(from_disk(&read_listed) < 1 << 13);
    }

    #[test]
    fn neighbours_are_read_together() {
        let of = |bits| bit_runs(bits).collect::<Vec<_>>();
        assert_eq!(of(0), []);
        assert_eq!(of(u64::MAX), [(0, 64)]);
        assert_eq!(of(0b1101 | 1 << 63), [(0, 1), (2, 4), (63, 64)]);
    }
}

//! Scrubs the files of a running PostgreSQL for corrupt pages. `pg_checksums` needs a stopped
//! server, and a base backup logs at most five pages per file.

mod checksum;
mod replayed;
mod required;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use nix::libc;

use crate::files::{At, FileError};
pub use replayed::{WalRange, replayed_blocks};
pub use required::RequiredFile;

/// An alignment that suits direct I/O on any disk.
const ALIGNMENT: usize = 4096;
/// PostgreSQL may be writing a page while it is read. An invalid page counts as corrupt only if it
/// is unchanged after each of these delays.
const REREAD_DELAY: Duration = Duration::from_millis(50);
const REREADS: u32 = 3;
const GLOBAL_TABLESPACE: u32 = 1664;

/// The page format, fixed at build time and by `initdb`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageFormat {
    /// The size of a page.
    pub page_bytes: usize,
    /// How many pages a file has at most.
    pub pages_per_file: u32,
    /// Whether pages have checksums.
    pub checksums: bool,
}

/// A segment file of a table or an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelationFile {
    /// Relative to the data directory, as in PostgreSQL's messages.
    pub path: String,
    /// The database OID; 0 for a shared catalog.
    pub database: u32,
    /// Its tablespace; 0 for the default one.
    pub tablespace: u32,
    /// The number that `pg_filenode_relation` takes.
    pub filenode: u32,
    /// The segment number within the relation.
    pub segment: u32,
}

impl RelationFile {
    /// Parses the path of a main fork file; returns `None` for any other. PostgreSQL rebuilds
    /// corrupt free space and visibility maps.
    pub fn parse(path: &str) -> Option<Self> {
        let parts: Vec<&str> = path.split('/').collect();
        let (tablespace, database, name) = match parts[..] {
            ["global", name] => (GLOBAL_TABLESPACE, 0, name),
            ["base", database, name] => (0, database.parse().ok()?, name),
            ["pg_tblspc", space, _, database, name] => {
                (space.parse().ok()?, database.parse().ok()?, name)
            }
            _ => return None,
        };
        let (filenode, segment) = name.split_once('.').unwrap_or((name, "0"));
        Some(Self {
            path: path.to_owned(),
            database,
            tablespace,
            filenode: filenode.parse().ok()?,
            segment: segment.parse().ok()?,
        })
    }
}

/// The directories with relation files of PostgreSQL `major`.
fn relation_directories(data_dir: &Path, major: u32) -> Result<Vec<String>, FileError> {
    let mut parents = vec!["base".to_owned()];
    for space in entries(data_dir, "pg_tblspc")? {
        let own = |path: &String| path.contains(&format!("/PG_{major}_"));
        parents.extend(entries(data_dir, &space)?.into_iter().filter(own));
    }
    let mut directories = vec!["global".to_owned()];
    for parent in parents {
        directories.extend(entries(data_dir, &parent)?);
    }
    Ok(directories)
}

/// The OIDs of the databases that have an init fork, which is cheaper to find than a login to each.
pub fn databases_with_unlogged_relations(
    data_dir: &Path,
    major: u32,
) -> Result<BTreeSet<u32>, FileError> {
    let mut databases = BTreeSet::new();
    for directory in relation_directories(data_dir, major)? {
        let paths = entries(data_dir, &directory)?;
        let init_fork = |path: &String| RelationFile::parse(path.strip_suffix("_init")?);
        databases.extend(paths.iter().find_map(init_fork).map(|it| it.database));
    }
    Ok(databases)
}

/// Lists the replicated relation files of PostgreSQL `major` with their sizes, sorted by path.
pub fn relation_files(data_dir: &Path, major: u32) -> Result<Vec<(RelationFile, u64)>, FileError> {
    let mut files = Vec::new();
    for directory in relation_directories(data_dir, major)? {
        let paths = entries(data_dir, &directory)?;
        for file in paths.iter().filter_map(|path| RelationFile::parse(path)) {
            // An unlogged table exists only on the primary, and a handover would empty it.
            let unlogged = format!("{directory}/{}_init", file.filenode);
            let size = fs::metadata(data_dir.join(&file.path)).map(|it| it.len());
            if paths.binary_search(&unlogged).is_err() {
                files.push((file, size.unwrap_or_default()));
            }
        }
    }
    files.sort_by(|(one, _), (other, _)| one.path.cmp(&other.path));
    Ok(files)
}

/// Returns the sorted entries of a directory, or none if it was dropped meanwhile.
fn entries(data_dir: &Path, directory: &str) -> Result<Vec<String>, FileError> {
    let path = data_dir.join(directory);
    let listed = match fs::read_dir(&path) {
        Err(error) if is_gone(&error) => return Ok(Vec::new()),
        listed => listed.at("list", &path)?,
    };
    let mut paths = Vec::new();
    for entry in listed {
        let name = entry.at("list", &path)?.file_name();
        paths.push(format!("{directory}/{}", name.to_string_lossy()));
    }
    paths.sort();
    Ok(paths)
}

fn is_gone(error: &io::Error) -> bool {
    [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&error.kind())
}

/// Direct reads return the block layer's codes: ENODATA for a medium error, EILSEQ for a failed
/// integrity check. File systems report their own corruption as EBADMSG or EUCLEAN.
fn is_corruption(error: &io::Error) -> bool {
    let codes = [
        libc::EIO,
        libc::ENODATA,
        libc::EILSEQ,
        libc::EBADMSG,
        libc::EUCLEAN,
    ];
    error
        .raw_os_error()
        .is_some_and(|code| codes.contains(&code))
}

/// The result of [`check_pages`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckedPages {
    /// The number of pages read; fewer than requested at the end of the file.
    pub pages: u32,
    /// The corrupt pages, numbered from the start of the file.
    pub corrupt: Vec<u32>,
}

/// Verifies up to `count` pages starting at `first`. This call blocks.
pub fn check_pages(
    data_dir: &Path,
    file: &RelationFile,
    format: PageFormat,
    (first, count): (u32, u32),
) -> Result<CheckedPages, FileError> {
    let path = data_dir.join(&file.path);
    // Bypass the page cache: it would hide disk errors, and the scrub would evict what clients
    // read.
    let mut options = File::options();
    let direct = options.read(true).custom_flags(libc::O_DIRECT).open(&path);
    let source = match direct.or_else(|_| File::open(&path)) {
        Err(error) if is_gone(&error) => return Ok(CheckedPages::default()),
        Err(error) if is_corruption(&error) => {
            return Ok(CheckedPages {
                pages: 0,
                corrupt: vec![first],
            });
        }
        opened => opened.at("open", &path)?,
    };
    let reader = Reader {
        source,
        format,
        first_block: file.segment.wrapping_mul(format.pages_per_file),
    };
    reader.check(first, count).at("read", &path)
}

struct Reader {
    source: File,
    format: PageFormat,
    first_block: u32,
}

impl Reader {
    fn check(&self, first: u32, count: u32) -> io::Result<CheckedPages> {
        let pages = self.source.metadata()?.len() / self.format.page_bytes as u64;
        let pages = pages.saturating_sub(first.into()).min(count.into()) as u32;
        let mut suspects = self.suspects(first, pages)?;
        for _ in 0..REREADS {
            if suspects.is_empty() {
                break;
            }
            std::thread::sleep(REREAD_DELAY);
            let again = self.suspects(first, pages)?;
            suspects.retain(|suspect| again.contains(suspect));
        }
        let corrupt = suspects.into_iter().map(|(page, _)| page).collect();
        Ok(CheckedPages { pages, corrupt })
    }

    /// Returns the pages that PostgreSQL would reject, with their content, which is empty if the
    /// disk cannot read it.
    fn suspects(&self, first: u32, count: u32) -> io::Result<Vec<(u32, Vec<u8>)>> {
        let size = self.format.page_bytes;
        let mut memory = vec![0; size * count as usize + ALIGNMENT];
        let start = memory.as_ptr().align_offset(ALIGNMENT);
        let buffer = &mut memory[start..start + size * count as usize];
        let each = || {
            let each = (first..first + count).map(|page| self.suspects(page, 1));
            Ok(each.collect::<io::Result<Vec<_>>>()?.concat())
        };
        match self.source.read_at(buffer, u64::from(first) * size as u64) {
            // A buffered read stops before a bad sector without an error.
            Ok(read) if read < buffer.len() && count > 1 => each(),
            Ok(read) => {
                let pages = (first..).zip(buffer[..read].chunks_exact(size));
                let invalid = pages.filter(|(number, page)| {
                    let block = self.first_block.wrapping_add(*number);
                    !checksum::is_valid(page, block, self.format.checksums)
                });
                Ok(invalid
                    .map(|(number, page)| (number, page.to_vec()))
                    .collect())
            }
            Err(error) if !is_corruption(&error) => Err(error),
            Err(_) if count == 1 => Ok(vec![(first, Vec::new())]),
            Err(_) => each(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medium_errors_are_corruption_and_resource_errors_are_not() {
        let is = |code| is_corruption(&io::Error::from_raw_os_error(code));
        assert!(
            [
                libc::EIO,
                libc::ENODATA,
                libc::EILSEQ,
                libc::EBADMSG,
                libc::EUCLEAN
            ]
            .into_iter()
            .all(is)
        );
        assert!(
            ![libc::EMFILE, libc::ENOMEM, libc::EACCES]
                .into_iter()
                .any(is)
        );
    }

    #[test]
    fn only_files_that_every_member_has_are_listed() {
        let dir = tempfile::tempdir().unwrap();
        let listed = [
            "base/5/100",
            "base/5/100.1",
            "global/1262",
            "pg_tblspc/9/PG_15_202209061/5/300",
        ];
        let others = [
            "base/5/100_fsm",
            "base/5/100_vm",
            "base/5/200",
            "base/5/200.1",
            "base/5/200_init",
            "base/5/t3_400",
            "base/5/pg_internal.init",
            "base/pgsql_tmp/7",
            "base/a note",
            "global/pg_control",
            "pg_tblspc/9/PG_14_202107181/5/300",
        ];
        for path in listed.iter().chain(&others) {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let files = relation_files(dir.path(), 15).unwrap();
        let paths: Vec<_> = files.iter().map(|(file, _)| file.path.as_str()).collect();
        assert_eq!(paths, listed);
    }
}

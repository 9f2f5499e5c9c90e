//! Applies the result of `pg_upgrade --link` to another standby of the same primary in a major
//! upgrade (manual, "pg_upgrade", the `rsync` step).
//!
//! A **catalog archive** is a tar archive of the converted data directory with the catalogs and the
//! WAL. For tables and indexes it stores only the old file name, because each standby already has
//! the file.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, BufReader, BufWriter, Read};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

use pgha_core::{Lsn, TimelineId};
use pgha_data::files::{At, FileError, names_in, sync_directory};
use pgha_data::shadow_directory::{copy_config_files, is_postgres_entry};
use serde::{Deserialize, Serialize};
use tar::{Archive, Builder, EntryType, Header};

/// The first entry, with the [`StopPosition`].
const FIRST_ENTRY: &str = "pgha-first";
/// The last entry. Without it, a tar archive truncated between two entries would appear complete.
const LAST_ENTRY: &str = "pgha-last";
/// Longer than the coarsest modification time granularity of any file system.
const MTIME_MARGIN: Duration = Duration::from_secs(5);

/// The WAL position at which a standby stopped. Standbys stopped at the same position have the same
/// rows at the same physical locations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StopPosition {
    /// The timeline of `checkpoint`.
    pub timeline: TimelineId,
    /// The checkpoint up to which its files are written.
    pub checkpoint: Lsn,
    /// The end of its replay.
    pub end: Lsn,
}

/// A standby's files at its stop position, keyed by device and inode.
pub(crate) struct FileInventory {
    stop: StopPosition,
    files: HashMap<(u64, u64), (PathBuf, SystemTime)>,
}

impl FileInventory {
    /// Records the standby's relation files. `pg_upgrade` requires a promotion, after which vacuum
    /// may write; a file changed in that way is archived in full.
    pub(crate) fn scan(standby_dir: &Path, stop: StopPosition) -> Result<Self, FileError> {
        let (mut files, latest) = (HashMap::new(), SystemTime::now() - MTIME_MARGIN);
        walk(standby_dir, &mut |name, found| {
            // PostgreSQL renames other files at any time, and `pg_upgrade` links only these.
            let own = name.file_name().unwrap_or_default().to_string_lossy();
            let is_relation = own.starts_with(|first: char| first.is_ascii_digit());
            if found.is_file() && is_relation && !name.starts_with("pg_wal") {
                if found.modified()? > latest {
                    File::open(standby_dir.join(name))?.set_modified(latest)?;
                }
                let changed = fs::metadata(standby_dir.join(name))?.modified()?;
                files.insert((found.dev(), found.ino()), (name.to_owned(), changed));
            }
            Ok(())
        })?;
        Ok(Self { stop, files })
    }

    fn original_name(&self, file: &Metadata) -> Option<&Path> {
        let (name, changed) = self.files.get(&(file.dev(), file.ino()))?;
        (file.modified().ok() == Some(*changed)).then_some(name)
    }

    /// Writes the catalog archive of the data directory that `pg_upgrade` created from these files.
    /// PostgreSQL must not have run on it since.
    pub(crate) fn pack(&self, converted: &Path, archive: &Path) -> Result<(), FileError> {
        let mut tar = Builder::new(BufWriter::new(create_empty(archive)?));
        let stop = serde_json::to_vec(&self.stop).map_err(io::Error::from);
        append(&mut tar, FIRST_ENTRY, &stop.at("write", archive)?).at("write", archive)?;
        walk(
            converted,
            &mut |name, found| match self.original_name(found) {
                Some(former) => tar.append_link(&mut header(EntryType::Link, 0), name, former),
                None => tar.append_path_with_name(converted.join(name), name),
            },
        )?;
        append(&mut tar, LAST_ENTRY, &[]).at("write", archive)?;
        let written = tar.into_inner().and_then(|file| Ok(file.into_inner()?));
        written.map(drop).at("write", archive)
    }
}

/// Reads the stop position of the converted standby from the archive.
pub(crate) fn read_stop_position(archive: &Path) -> Result<StopPosition, FileError> {
    let read = || {
        let mut tar = Archive::new(File::open(archive)?);
        let first = tar.entries()?.next().ok_or_else(truncated_error)??;
        Ok::<_, io::Error>(serde_json::from_reader(first)?)
    };
    read().at("read", archive)
}

/// Builds the converted data directory in `new` from the catalog archive and a clone that stopped
/// at `stop`. `wal` is an empty directory for the WAL, if that is on another disk.
pub(crate) fn unpack(
    archive: &Path,
    (standby_dir, stop): (&Path, StopPosition),
    new: &Path,
    wal: Option<&Path>,
) -> Result<(), FileError> {
    let converted = read_stop_position(archive)?;
    if converted != stop {
        let why = format!(
            "the catalog archive is from a clone that stopped at {}, but this one stopped at {}",
            converted.end, stop.end
        );
        return Err(io::Error::other(why)).at("use", archive);
    }
    let mut tar = Archive::new(BufReader::new(File::open(archive).at("open", archive)?));
    let mut directories = vec![new.to_owned()];
    make_directory(new, None).at("create", new)?;
    for entry in tar.entries().at("read", archive)?.skip(1) {
        let mut entry = entry.at("read", archive)?;
        let name =
            validate_relative_path(&entry.path().at("read", archive)?).at("read", archive)?;
        if name == Path::new(LAST_ENTRY) {
            directories.iter().try_for_each(|it| sync_directory(it))?;
            return copy_config_files(standby_dir, new);
        }
        let path = new.join(&name);
        let made = match entry.link_name().at("read", archive)? {
            Some(former) => validate_relative_path(&former)
                .and_then(|former| link(&standby_dir.join(former), &path)),
            None if entry.header().entry_type().is_dir() => {
                directories.push(path.clone());
                // A tablespace keeps the files of both versions in one location.
                let link_target = match name == Path::new("pg_wal") {
                    true => wal.map(Path::to_owned),
                    false => fs::read_link(standby_dir.join(&name)).ok(),
                };
                make_directory(&path, link_target)
            }
            None => write(&mut entry, &path),
        };
        made.at("create", &path)?;
    }
    Err(truncated_error()).at("read", archive)
}

/// Visits PostgreSQL's own files in a data directory, each directory before its entries. Follows
/// links to other disks.
fn walk(
    data: &Path,
    visit: &mut dyn FnMut(&Path, &Metadata) -> io::Result<()>,
) -> Result<(), FileError> {
    let names = names_in(data)?.into_iter();
    let own = names.filter(|name| name != "log" && is_postgres_entry(&name.to_string_lossy()));
    let mut pending: Vec<PathBuf> = own.map(PathBuf::from).collect();
    // Visit `PG_VERSION` first: handling the tablespaces of an incomplete data directory depends on
    // it.
    pending.sort_by(|one, other| other.cmp(one));
    while let Some(name) = pending.pop() {
        let path = data.join(&name);
        let found = match fs::metadata(&path) {
            // A running standby renames WAL and statistics files.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found.at("inspect", &path)?,
        };
        visit(&name, &found).at("read", &path)?;
        if found.is_dir() {
            pending.extend(names_in(&path)?.iter().map(|entry| name.join(entry)));
        }
    }
    Ok(())
}

fn header(kind: EntryType, bytes: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(bytes as u64);
    header
}

fn append(tar: &mut Builder<impl io::Write>, name: &str, content: &[u8]) -> io::Result<()> {
    let mut header = header(EntryType::Regular, content.len());
    tar.append_data(&mut header, name, content)
}

fn truncated_error() -> io::Error {
    io::Error::other("the catalog archive is truncated")
}

fn validate_relative_path(name: &Path) -> io::Result<PathBuf> {
    match name
        .components()
        .all(|it| matches!(it, Component::Normal(_)))
    {
        true => Ok(name.to_owned()),
        false => Err(io::Error::other(
            "the catalog archive contains a path outside the data directory",
        )),
    }
}

fn make_directory(path: &Path, link_target: Option<PathBuf>) -> io::Result<()> {
    match link_target {
        Some(target) => symlink(target, path),
        None => DirBuilder::new().mode(0o700).create(path),
    }
}

/// Creates an empty catalog archive file and its parent directory.
pub(crate) fn create_empty(archive: &Path) -> Result<File, FileError> {
    let made = archive.parent().map_or(Ok(()), fs::create_dir_all);
    made.and_then(|()| create(archive)).at("create", archive)
}

fn create(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(0o600).open(path)
}

fn write(content: &mut impl Read, path: &Path) -> io::Result<()> {
    let mut file = create(path)?;
    io::copy(content, &mut file)?;
    file.sync_all()
}

/// Hard-links a relation file. Free space and visibility maps may be missing: standbys create them
/// at different times, and PostgreSQL works without them.
fn link(former: &Path, path: &Path) -> io::Result<()> {
    let name = former.file_name().unwrap_or_default().to_string_lossy();
    let is_map = name.contains("_fsm") || name.contains("_vm");
    match fs::hard_link(former, path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && is_map => Ok(()),
        linked => linked,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STOP: StopPosition = StopPosition {
        timeline: TimelineId(1),
        checkpoint: Lsn(100),
        end: Lsn(200),
    };

    fn put(path: PathBuf, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Creates a standby with a tablespace. Each file contains the member's name.
    fn standby(disk: &Path, member: &str) -> PathBuf {
        let (standby_dir, location) = (disk.join(member), disk.join(format!("fast-{member}")));
        for file in ["base/1/10", "base/1/11", "postgresql.conf"] {
            put(standby_dir.join(file), member);
        }
        put(location.join("PG_14/1/12"), member);
        fs::create_dir(standby_dir.join("pg_tblspc")).unwrap();
        symlink(location, standby_dir.join("pg_tblspc/7")).unwrap();
        standby_dir
    }

    fn packed(disk: &Path) -> PathBuf {
        let (subscriber, new) = (standby(disk, "lead"), disk.join("converted"));
        put(subscriber.join("base/1/10_fsm"), "lead");
        let before = FileInventory::scan(&subscriber, STOP).unwrap();
        put(subscriber.join("base/1/11"), "vacuumed");
        for file in ["PG_VERSION", "base/5/1259", "pg_wal/1", "postgresql.conf"] {
            put(new.join(file), "new");
        }
        fs::create_dir(new.join("pg_tblspc")).unwrap();
        symlink(disk.join("fast-lead"), new.join("pg_tblspc/7")).unwrap();
        fs::create_dir_all(new.join("pg_tblspc/7/PG_17/5")).unwrap();
        for (former, name) in [
            ("base/1/10", "base/5/20"),
            ("base/1/10_fsm", "base/5/20_fsm"),
            ("base/1/11", "base/5/21"),
            ("pg_tblspc/7/PG_14/1/12", "pg_tblspc/7/PG_17/5/22"),
        ] {
            fs::hard_link(subscriber.join(former), new.join(name)).unwrap();
        }
        fs::remove_dir_all(disk.join("fast-lead/PG_14")).unwrap();
        before.pack(&new, &disk.join("parcel")).unwrap();
        disk.join("parcel")
    }

    #[test]
    fn standby_reuses_own_files_unless_changed_on_subscriber() {
        let disk = tempfile::tempdir().unwrap();
        let (disk, read) = (disk.path(), |path| fs::read_to_string(path).unwrap());
        let (archive, own, new) = (packed(disk), standby(disk, "own"), disk.join("new"));
        fs::create_dir(disk.join("wal")).unwrap();
        unpack(&archive, (&own, STOP), &new, Some(&disk.join("wal"))).unwrap();
        for (file, text) in [
            ("new/base/5/20", "own"),
            ("new/base/5/21", "vacuumed"),
            ("new/base/5/1259", "new"),
            ("new/postgresql.conf", "own"),
            ("fast-own/PG_17/5/22", "own"),
            ("wal/1", "new"),
        ] {
            assert_eq!(read(disk.join(file)), text, "{file}");
        }
    }

    #[test]
    fn rejects_wrong_stop_position_missing_table_and_truncated_archive() {
        let disk = tempfile::tempdir().unwrap();
        let disk = disk.path();
        let archive = packed(disk);
        let refusal = |member: &str, stop, tamper: &dyn Fn(&Path)| {
            let (own, new) = (standby(disk, member), disk.join(format!("new-{member}")));
            tamper(&own);
            let refused = unpack(&archive, (&own, stop), &new, None).unwrap_err();
            format!("{refused} {:?}", std::error::Error::source(&refused))
        };
        let end = Lsn(199);
        assert!(
            refusal("a", StopPosition { end, ..STOP }, &|_| ()).contains("this one stopped at")
        );
        let lose = |own: &Path| fs::remove_file(own.join("base/1/10")).unwrap();
        assert!(refusal("b", STOP, &lose).contains("base/5/20"));
        let bytes = fs::read(&archive).unwrap();
        let cut = |_: &Path| fs::write(&archive, &bytes[..bytes.len() - 3 * 512]).unwrap();
        assert!(refusal("c", STOP, &cut).contains("the catalog archive is truncated"));
    }
}

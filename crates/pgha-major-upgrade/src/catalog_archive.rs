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

/// The first entry, with the [`Stop`].
const FIRST: &str = "pgha-first";
/// The last entry. Without it, a tar archive truncated between two entries would appear complete.
const LAST: &str = "pgha-last";
/// Longer than the coarsest modification time granularity of any file system.
const TICK: Duration = Duration::from_secs(5);

/// The WAL position at which a standby stopped. Standbys stopped at the same position have the same
/// rows at the same physical locations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stop {
    /// The timeline of `checkpoint`.
    pub timeline: TimelineId,
    /// The checkpoint up to which its files are written.
    pub checkpoint: Lsn,
    /// The end of its replay.
    pub end: Lsn,
}

/// A standby's files at its stop position, keyed by device and inode.
pub(crate) struct Before {
    stop: Stop,
    files: HashMap<(u64, u64), (PathBuf, SystemTime)>,
}

impl Before {
    /// Records the standby's relation files. `pg_upgrade` requires a promotion, after which vacuum
    /// may write; a file changed in that way is archived in full.
    pub(crate) fn note(copy: &Path, stop: Stop) -> Result<Self, FileError> {
        let (mut files, latest) = (HashMap::new(), SystemTime::now() - TICK);
        walk(copy, &mut |name, found| {
            // PostgreSQL renames other files at any time, and `pg_upgrade` links only these.
            let own = name.file_name().unwrap_or_default().to_string_lossy();
            let is_relation = own.starts_with(|first: char| first.is_ascii_digit());
            if found.is_file() && is_relation && !name.starts_with("pg_wal") {
                if found.modified()? > latest {
                    File::open(copy.join(name))?.set_modified(latest)?;
                }
                let changed = fs::metadata(copy.join(name))?.modified()?;
                files.insert((found.dev(), found.ino()), (name.to_owned(), changed));
            }
            Ok(())
        })?;
        Ok(Self { stop, files })
    }

    fn name_of(&self, file: &Metadata) -> Option<&Path> {
        let (name, changed) = self.files.get(&(file.dev(), file.ino()))?;
        (file.modified().ok() == Some(*changed)).then_some(name)
    }

    /// Writes the catalog archive of the data directory that `pg_upgrade` created from these files.
    /// PostgreSQL must not have run on it since.
    pub(crate) fn pack(&self, converted: &Path, parcel: &Path) -> Result<(), FileError> {
        let mut tar = Builder::new(BufWriter::new(begin(parcel)?));
        let stop = serde_json::to_vec(&self.stop).map_err(io::Error::from);
        append(&mut tar, FIRST, &stop.at("write", parcel)?).at("write", parcel)?;
        walk(converted, &mut |name, found| match self.name_of(found) {
            Some(former) => tar.append_link(&mut header(EntryType::Link, 0), name, former),
            None => tar.append_path_with_name(converted.join(name), name),
        })?;
        append(&mut tar, LAST, &[]).at("write", parcel)?;
        let written = tar.into_inner().and_then(|file| Ok(file.into_inner()?));
        written.map(drop).at("write", parcel)
    }
}

/// Reads the stop position of the converted standby from the archive.
pub(crate) fn stop_of(parcel: &Path) -> Result<Stop, FileError> {
    let read = || {
        let mut tar = Archive::new(File::open(parcel)?);
        let first = tar.entries()?.next().ok_or_else(cut)??;
        Ok::<_, io::Error>(serde_json::from_reader(first)?)
    };
    read().at("read", parcel)
}

/// Builds the converted data directory in `new` from the catalog archive and a clone that stopped
/// at `stop`. `wal` is an empty directory for the WAL, if that is on another disk.
pub(crate) fn unpack(
    parcel: &Path,
    (copy, stop): (&Path, Stop),
    new: &Path,
    wal: Option<&Path>,
) -> Result<(), FileError> {
    let converted = stop_of(parcel)?;
    if converted != stop {
        let why = format!(
            "it is of a copy that stopped at {}, and this one stopped at {}",
            converted.end, stop.end
        );
        return Err(io::Error::other(why)).at("use", parcel);
    }
    let mut tar = Archive::new(BufReader::new(File::open(parcel).at("open", parcel)?));
    let mut directories = vec![new.to_owned()];
    make_directory(new, None).at("create", new)?;
    for entry in tar.entries().at("read", parcel)?.skip(1) {
        let mut entry = entry.at("read", parcel)?;
        let name = inside(&entry.path().at("read", parcel)?).at("read", parcel)?;
        if name == Path::new(LAST) {
            directories.iter().try_for_each(|it| sync_directory(it))?;
            return copy_config_files(copy, new);
        }
        let path = new.join(&name);
        let made = match entry.link_name().at("read", parcel)? {
            Some(former) => inside(&former).and_then(|former| link(&copy.join(former), &path)),
            None if entry.header().entry_type().is_dir() => {
                directories.push(path.clone());
                // A tablespace keeps the files of both versions in one location.
                let elsewhere = match name == Path::new("pg_wal") {
                    true => wal.map(Path::to_owned),
                    false => fs::read_link(copy.join(&name)).ok(),
                };
                make_directory(&path, elsewhere)
            }
            None => write(&mut entry, &path),
        };
        made.at("create", &path)?;
    }
    Err(cut()).at("read", parcel)
}

/// Visits PostgreSQL's own files in a data directory, each directory before its entries. Follows
/// links to other disks.
fn walk(
    data: &Path,
    visit: &mut dyn FnMut(&Path, &Metadata) -> io::Result<()>,
) -> Result<(), FileError> {
    let names = names_in(data)?.into_iter();
    let own = names.filter(|name| name != "log" && is_postgres_entry(&name.to_string_lossy()));
    let mut due: Vec<PathBuf> = own.map(PathBuf::from).collect();
    // Visit `PG_VERSION` first: handling the tablespaces of an incomplete data directory depends on
    // it.
    due.sort_by(|one, other| other.cmp(one));
    while let Some(name) = due.pop() {
        let path = data.join(&name);
        let found = match fs::metadata(&path) {
            // A running standby renames WAL and statistics files.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found.at("inspect", &path)?,
        };
        visit(&name, &found).at("read", &path)?;
        if found.is_dir() {
            due.extend(names_in(&path)?.iter().map(|entry| name.join(entry)));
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

fn cut() -> io::Error {
    io::Error::other("its end is missing")
}

fn inside(name: &Path) -> io::Result<PathBuf> {
    match name
        .components()
        .all(|it| matches!(it, Component::Normal(_)))
    {
        true => Ok(name.to_owned()),
        false => Err(io::Error::other("it names a file outside of the data")),
    }
}

fn make_directory(path: &Path, elsewhere: Option<PathBuf>) -> io::Result<()> {
    match elsewhere {
        Some(target) => symlink(target, path),
        None => DirBuilder::new().mode(0o700).create(path),
    }
}

/// Creates an empty catalog archive file and its parent directory.
pub(crate) fn begin(parcel: &Path) -> Result<File, FileError> {
    let made = parcel.parent().map_or(Ok(()), fs::create_dir_all);
    made.and_then(|()| create(parcel)).at("create", parcel)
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

    const STOP: Stop = Stop {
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
        let (copy, location) = (disk.join(member), disk.join(format!("fast-{member}")));
        for file in ["base/1/10", "base/1/11", "postgresql.conf"] {
            put(copy.join(file), member);
        }
        put(location.join("PG_14/1/12"), member);
        fs::create_dir(copy.join("pg_tblspc")).unwrap();
        symlink(location, copy.join("pg_tblspc/7")).unwrap();
        copy
    }

    fn packed(disk: &Path) -> PathBuf {
        let (lead, new) = (standby(disk, "lead"), disk.join("converted"));
        put(lead.join("base/1/10_fsm"), "lead");
        let before = Before::note(&lead, STOP).unwrap();
        put(lead.join("base/1/11"), "vacuumed");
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
            fs::hard_link(lead.join(former), new.join(name)).unwrap();
        }
        fs::remove_dir_all(disk.join("fast-lead/PG_14")).unwrap();
        before.pack(&new, &disk.join("parcel")).unwrap();
        disk.join("parcel")
    }

    #[test]
    fn a_standby_keeps_its_own_files_but_for_those_that_changed_on_the_lead() {
        let disk = tempfile::tempdir().unwrap();
        let (disk, read) = (disk.path(), |path| fs::read_to_string(path).unwrap());
        let (parcel, own, new) = (packed(disk), standby(disk, "own"), disk.join("new"));
        fs::create_dir(disk.join("wal")).unwrap();
        unpack(&parcel, (&own, STOP), &new, Some(&disk.join("wal"))).unwrap();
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
    fn another_stop_a_missing_table_and_a_cut_parcel_are_refused() {
        let disk = tempfile::tempdir().unwrap();
        let disk = disk.path();
        let parcel = packed(disk);
        let refusal = |member: &str, stop, spoil: &dyn Fn(&Path)| {
            let (own, new) = (standby(disk, member), disk.join(format!("new-{member}")));
            spoil(&own);
            let refused = unpack(&parcel, (&own, stop), &new, None).unwrap_err();
            format!("{refused} {:?}", std::error::Error::source(&refused))
        };
        let end = Lsn(199);
        assert!(refusal("a", Stop { end, ..STOP }, &|_| ()).contains("this one stopped at"));
        let lose = |own: &Path| fs::remove_file(own.join("base/1/10")).unwrap();
        assert!(refusal("b", STOP, &lose).contains("base/5/20"));
        let bytes = fs::read(&parcel).unwrap();
        let cut = |_: &Path| fs::write(&parcel, &bytes[..bytes.len() - 3 * 512]).unwrap();
        assert!(refusal("c", STOP, &cut).contains("its end is missing"));
    }
}

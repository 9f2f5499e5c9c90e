//! Tablespaces in a clone. `pg_basebackup` refuses a non-empty tablespace directory, which every
//! member that ever had the data has. So a clone puts its tablespaces into new subdirectories: the
//! old data stays intact until the clone is complete, and only the data directory has to be
//! swapped.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, symlink};
use std::path::{Path, PathBuf};

use crate::files::{At, FileError, names_in, sync_parent};
use crate::layout::neighbors;

/// The prefix of the directories that clones create.
const CLONE_DIR_PREFIX: &str = "pgha-copy-";

/// The parameter for tablespaces whose files are in the data directory.
pub const ALLOW_IN_PLACE: &str = "allow_in_place_tablespaces";

/// Returns true if there is an in-place tablespace: one created with an empty location, which is a
/// directory instead of a link.
pub fn has_in_place(data_dir: &Path) -> bool {
    let entries = fs::read_dir(data_dir.join("pg_tblspc"));
    let is_directory = |entry: fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
    entries.into_iter().flatten().flatten().any(is_directory)
}

/// How the error of [`require_all`] begins.
pub const MISSING: &str = "a tablespace is missing";

/// The `pg_tblspc/OID/PG_*` directories that are absent, as when a disk is not mounted.
pub fn missing(data_dir: &Path, major: u32) -> Result<Vec<String>, FileError> {
    let links = data_dir.join("pg_tblspc");
    if !links.exists() {
        return Ok(Vec::new());
    }
    let names = names_in(&links)?;
    let mut missing = Vec::new();
    for oid in names
        .iter()
        .filter_map(|name| name.to_str()?.parse::<u32>().ok())
    {
        let path = format!("pg_tblspc/{oid}/PG_{major}_{}", catalog_version(data_dir)?);
        missing.extend((!data_dir.join(&path).is_dir()).then_some(path));
    }
    Ok(missing)
}

/// Reads `ControlFileData.catalog_version_no`, which has the same offset in every version.
fn catalog_version(data_dir: &Path) -> Result<u32, FileError> {
    let (path, mut bytes) = (data_dir.join("global/pg_control"), [0; 4]);
    fs::File::open(&path)
        .and_then(|file| file.read_exact_at(&mut bytes, 12))
        .at("read", &path)?;
    Ok(u32::from_ne_bytes(bytes))
}

/// Fails if a tablespace is [`missing`]. PostgreSQL would start without it, and replay would write
/// below the empty mount point.
pub fn require_all(data_dir: &Path, major: u32) -> Result<(), String> {
    let missing = missing(data_dir, major).map_err(|error| error.to_string())?;
    let Some((link, version)) = missing.first().and_then(|path| path.rsplit_once('/')) else {
        return Ok(());
    };
    let link = data_dir.join(link);
    let path = fs::read_link(&link).unwrap_or(link).join(version);
    Err(format!(
        "{MISSING}: cannot access {}. Mount its disk. If its files are lost, run `pgha-ctl reinit` for this member; \
         if it held only temporary files, create the directory",
        path.display()
    ))
}

/// The tablespace directories of a clone in progress.
#[derive(Default)]
pub struct TablespaceMapping {
    sources: Vec<PathBuf>,
    targets: Vec<PathBuf>,
}

impl TablespaceMapping {
    /// Makes one directory for each tablespace of the source.
    pub fn create(locations: Vec<PathBuf>) -> Result<Self, FileError> {
        let mut mapping = Self::default();
        for location in locations {
            mapping.targets.push(create_for_clone(&location)?);
            mapping.sources.push(location);
        }
        Ok(mapping)
    }

    /// The arguments that make `pg_basebackup` use these directories.
    pub fn args(&self) -> impl Iterator<Item = String> {
        let pairs = self.sources.iter().zip(&self.targets);
        pairs.map(|(from, to)| format!("--tablespace-mapping={}={}", escaped(from), escaped(to)))
    }

    /// Removes the directories after a failed clone, because `pg_basebackup` leaves its files
    /// there. Other members on this host have directories next to them, so only this list
    /// identifies the clone's own.
    pub fn discard(&self) {
        for path in self.targets.iter().filter(|path| path.exists()) {
            if let Err(error) = fs::remove_dir_all(path) {
                tracing::warn!(%error, path = %path.display(), "could not remove the tablespace \
                    files of a failed clone; they still use disk space");
            }
        }
    }
}

/// Makes a new directory for the tablespace that another server has at `location`.
pub fn create_for_clone(location: &Path) -> Result<PathBuf, FileError> {
    let home = original_location(location);
    fs::create_dir_all(home).at("create tablespace directory", home)?;
    make_in(home)
}

/// Like [`create_for_clone`], but the files go into `directory`, on another disk. The returned path
/// leads there through the tablespace's own location, so the next clone returns to that.
pub fn create_elsewhere(location: &Path, directory: &Path) -> Result<PathBuf, FileError> {
    // pgBackRest refuses a link to a link, and base backups a path of over 99 bytes.
    const INNER: &str = "r";
    let link = create_for_clone(location)?;
    fs::create_dir_all(directory.join(INNER)).at("create", directory)?;
    fs::remove_dir(&link)
        .and_then(|()| symlink(directory, &link))
        .at("create", &link)?;
    Ok(link.join(INNER))
}

/// The directory in which the tablespace was created. The source may itself be a clone.
pub fn original_location(location: &Path) -> &Path {
    let is_clone = |path: &&Path| {
        let name = path.file_name().unwrap_or_default();
        name.to_string_lossy().starts_with(CLONE_DIR_PREFIX)
    };
    let clone = location.ancestors().take(2).find(is_clone);
    clone.and_then(Path::parent).unwrap_or(location)
}

/// Adds an empty tablespace to a data directory, as replaying its creation would.
pub fn link(data_dir: &Path, major: u32, oid: u32, location: &Path) -> Result<(), FileError> {
    let files = location.join(format!("PG_{major}_{}", catalog_version(data_dir)?));
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&files)
        .at("create", &files)?;
    let link = data_dir.join(format!("pg_tblspc/{oid}"));
    symlink(location, &link).at("create", &link)?;
    sync_parent(&link)
}

/// Returns true if a clone created this location, so that no other server uses it.
pub(crate) fn is_clone_location(location: &Path) -> bool {
    original_location(location) != location
}

/// Escapes `=`, which separates the two directories of a mapping.
fn escaped(path: &Path) -> String {
    path.to_string_lossy().replace('=', "\\=")
}

fn make_in(home: &Path) -> Result<PathBuf, FileError> {
    let mut number = 1;
    loop {
        let made = home.join(format!("{CLONE_DIR_PREFIX}{number}"));
        match fs::create_dir(&made) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            outcome => return outcome.map(|()| made).at("create", home),
        }
    }
}

/// The locations of a data directory's tablespaces, by OID.
pub fn locations(data_dir: &Path) -> BTreeMap<u32, PathBuf> {
    let links = fs::read_dir(data_dir.join("pg_tblspc"));
    let read = |link: fs::DirEntry| {
        Some((
            link.file_name().to_str()?.parse().ok()?,
            fs::read_link(link.path()).ok()?,
        ))
    };
    links
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(read)
        .collect()
}

fn links(data_dir: &Path) -> BTreeSet<PathBuf> {
    locations(data_dir).into_values().collect()
}

/// Creates the location of a tablespace that replay will add. Fails if it has files of this version,
/// which replay would overwrite.
pub fn claim(location: &Path, major: u32) -> Result<(), FileError> {
    fs::create_dir_all(location).at("create tablespace directory", location)?;
    let prefix = format!("PG_{major}_");
    match names_in(location)?
        .iter()
        .find(|it| it.to_string_lossy().starts_with(&prefix))
    {
        Some(name) => Err(io::Error::other(
            "it exists, and a restore never overwrites data: move it aside",
        ))
        .at("restore a tablespace to", &location.join(name)),
        None => Ok(()),
    }
}

/// Removes the files of this major version from every linked tablespace, wherever it is. Only for
/// data that a restore has written there.
pub fn remove_files(data_dir: &Path, major: u32) -> Result<(), FileError> {
    let prefix = format!("PG_{major}_");
    for location in links(data_dir).iter().filter(|it| it.exists()) {
        for name in names_in(location)? {
            let path = location.join(&name);
            if name.to_string_lossy().starts_with(&prefix) {
                fs::remove_dir_all(&path).at("remove", &path)?;
            }
        }
    }
    Ok(())
}

/// Removes a clone's external tablespaces, before its data directory is removed. Files in the
/// tablespace's original location stay, because another server on this host might use them.
pub fn remove(data_dir: &Path) -> Result<(), FileError> {
    let own = links(data_dir);
    if own.is_empty() {
        return Ok(());
    }
    let others = neighbors(data_dir)?
        .iter()
        .flat_map(|it| links(it))
        .collect();
    for location in own.difference(&others).filter(|location| location.exists()) {
        if !is_clone_location(location) {
            tracing::warn!(
                path = %location.display(),
                "a tablespace of a deleted data directory still uses disk space; delete its files \
                 manually if no other server uses them"
            );
        } else {
            remove_location(location)?;
        }
    }
    Ok(())
}

/// Removes what [`create_for_clone`] or [`create_elsewhere`] has returned.
pub fn remove_location(location: &Path) -> Result<(), FileError> {
    fs::remove_dir_all(location).at("remove", location)?;
    let link = location.parent().filter(|it| is_clone_location(it));
    if let Some((link, directory)) = link.and_then(|it| Some((it, fs::read_link(it).ok()?))) {
        fs::remove_file(link).at("remove", link)?;
        // Each goes only if it is empty.
        directory
            .ancestors()
            .take(2)
            .for_each(|it| drop(fs::remove_dir(it)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tablespace_on_another_disk_remembers_its_location() {
        let disk = tempfile::tempdir().unwrap();
        let (home, other) = (disk.path().join("fast"), disk.path().join("restored/16384"));
        let location = create_elsewhere(&home.join("pgha-copy-7"), &other).unwrap();
        assert!(
            location
                .canonicalize()
                .unwrap()
                .starts_with(other.canonicalize().unwrap())
        );
        assert_eq!(
            create_for_clone(&location).unwrap(),
            home.join("pgha-copy-2")
        );
        remove_location(&location).unwrap();
        assert_eq!(names_in(&home).unwrap(), ["pgha-copy-2"]);
        assert_eq!(names_in(disk.path()).unwrap(), ["fast"]);
    }

    /// PostgreSQL recovers such data only with `allow_in_place_tablespaces`.
    #[test]
    fn a_tablespace_without_a_location_is_a_directory() {
        let disk = tempfile::tempdir().unwrap();
        assert!(!has_in_place(disk.path()));
        let links = disk.path().join("pg_tblspc");
        fs::create_dir(&links).unwrap();
        symlink("/elsewhere", links.join("16384")).unwrap();
        assert!(!has_in_place(disk.path()));
        fs::create_dir(links.join("16385")).unwrap();
        assert!(has_in_place(disk.path()));
    }

    #[test]
    fn clone_tablespace_directories_are_private_and_removed_with_it() {
        let disk = tempfile::tempdir().unwrap();
        let data_dir = disk.path().join("data");
        let home = disk.path().join("fast=disk");
        let old = home.join("PG_15_202209061");
        fs::create_dir_all(&old).unwrap();
        let make = || TablespaceMapping::create(vec![home.join("pgha-copy-7")]).unwrap();
        let first = make();
        let arg = first.args().next().unwrap();
        assert!(arg.ends_with("fast\\=disk/pgha-copy-1"), "{arg}");
        let second = make();
        fs::write(home.join("pgha-copy-2/half"), "x").unwrap();
        second.discard();
        assert!(home.join("pgha-copy-1").exists() && !home.join("pgha-copy-2").exists());

        let aside = disk.path().join("data.aside-1");
        for (data, place) in [
            (&aside, home.clone()),
            (&data_dir, home.join("pgha-copy-1")),
        ] {
            fs::create_dir_all(data.join("pg_tblspc")).unwrap();
            symlink(place, data.join("pg_tblspc/16384")).unwrap();
        }
        remove(&aside).unwrap();
        assert!(old.exists(), "another server may use it");
        assert!(home.join("pgha-copy-1").exists(), "it is used beside");
        remove(&data_dir).unwrap();
        assert!(!home.join("pgha-copy-1").exists());
    }
}

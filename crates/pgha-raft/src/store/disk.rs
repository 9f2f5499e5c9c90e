//! The store's database interface, kept minimal so that sled can be replaced, and helpers that make
//! directory entries durable.

use std::fs::{self, File};
use std::io;
use std::path::Path;

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyChange {
    /// Sets the key to this value.
    Put(Vec<u8>, Vec<u8>),
    /// Deletes the key.
    Remove(Vec<u8>),
}

/// A key and its value.
pub(crate) type Record = (Vec<u8>, Vec<u8>);

/// An open database.
pub(crate) trait Disk: Send {
    /// Reads all records, sorted by key. Stops at the first error: skipping unreadable records
    /// would make a corrupt log appear merely short.
    fn read_all(&mut self) -> Result<Vec<Record>, DiskError>;

    /// Applies the changes atomically and durably.
    fn commit(&mut self, changes: Vec<KeyChange>) -> io::Result<()>;

    /// Size on disk in bytes.
    fn size_bytes(&self) -> io::Result<u64>;
}

/// Why a database cannot be opened or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    /// A host problem (permission, memory, space, device) that does not imply corruption.
    #[error("{0}")]
    Host(#[source] io::Error),
    /// The content is corrupt.
    #[error("{0}")]
    Corruption(String),
}

impl DiskError {
    /// Classifies an I/O error. A file that is missing, too short or invalid is corruption. Any other
    /// error of the operating system, such as that of a lost SAN path, says nothing about the content.
    pub(crate) fn from_io(error: io::Error) -> Self {
        use io::ErrorKind::{
            InvalidData, InvalidInput, IsADirectory, NotADirectory, NotFound, Other, UnexpectedEof,
        };
        match error.kind() {
            InvalidData | InvalidInput | IsADirectory | NotADirectory | NotFound | Other
            | UnexpectedEof => Self::Corruption(error.to_string()),
            _ => Self::Host(error),
        }
    }
}

/// Makes the file names in `dir` durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Makes the name of `path` in its parent directory durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    match path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
    {
        Some(parent) => sync_dir(parent),
        None => sync_dir(Path::new(".")),
    }
}

/// Makes everything in `dir` durable, names and contents.
pub(crate) fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            sync_tree(&path)?;
        } else {
            File::open(&path)?.sync_all()?;
        }
    }
    sync_dir(dir)
}

/// Makes the name of `path` durable, and that of each directory above it: their creator may not
/// have done so.
pub(crate) fn sync_ancestors(path: &Path) -> io::Result<()> {
    for (above, dir) in path.canonicalize()?.ancestors().skip(1).enumerate() {
        match sync_dir(dir) {
            // This user cannot have created a directory that it cannot read. Only the parent of
            // `path` has to be readable.
            Err(error) if above > 0 && error.kind() == io::ErrorKind::PermissionDenied => {}
            other => other?,
        }
    }
    Ok(())
}

/// Renames, durably.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

/// Treats the removal of a missing file as success.
pub(crate) fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

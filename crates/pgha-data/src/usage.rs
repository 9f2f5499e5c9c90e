//! The disk space that a data directory takes, with its tablespaces and without its WAL.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// What the relations of a data directory take on one file system.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// One of its directories there.
    pub directory: PathBuf,
    /// The length of the files.
    pub bytes: u64,
    /// The space that they take, which is less if the file system compresses.
    pub allocated: u64,
}

/// The usage by device. Skips what is unreadable, or disappears meanwhile.
pub fn by_device(data_dir: &Path) -> BTreeMap<u64, Usage> {
    let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
    // The other directories in a tablespace's location belong to clones.
    let versions = entries(data_dir.join("pg_tblspc")).flat_map(|link| entries(link.path()));
    let versions = versions.filter(|it| it.file_name().to_string_lossy().starts_with("PG_"));
    let mut all = BTreeMap::<u64, Usage>::new();
    for root in versions.map(|it| it.path()).chain([data_dir.join("base")]) {
        let Ok(found) = fs::metadata(&root) else {
            continue;
        };
        let usage = all.entry(found.dev()).or_default();
        usage.directory.clone_from(&root);
        for file in entries(root)
            .flat_map(|database| entries(database.path()))
            .flat_map(|it| it.metadata())
        {
            usage.bytes += file.len();
            usage.allocated += file.blocks() * 512;
        }
    }
    all
}

/// The length of all relations.
pub fn total_bytes(data_dir: &Path) -> u64 {
    by_device(data_dir).values().map(|it| it.bytes).sum()
}

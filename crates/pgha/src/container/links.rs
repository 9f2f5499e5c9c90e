//! Symbolic links in `PGDATA` to the first member's files. Entry scripts for the official image
//! test `PG_VERSION` there before they empty the volume, and edit the configuration files.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, ensure};
use pgha_data::existing::{HBA_FILE, IDENT_FILE};
use pgha_data::is_mount_point;

const DATA: &str = "member-1/postgres";
const VERSION: &str = "PG_VERSION";
/// The name in `PGDATA`, and in the data directory.
const LINKS: [(&str, &str); 5] = [
    ("postgresql.conf", "postgresql.conf"),
    ("postgresql.auto.conf", "postgresql.auto.conf"),
    ("pg_hba.conf", HBA_FILE),
    ("pg_ident.conf", IDENT_FILE),
    (VERSION, VERSION),
];

/// Returns true if `PG_VERSION` in this directory is such a link, and not the file of a database.
pub(super) fn exist(volume: &Path) -> bool {
    fs::read_link(volume.join(VERSION)).is_ok_and(|target| target.starts_with(DATA))
}

/// Creates the links if `data` is the first member's. They dangle until it has a database.
pub(super) fn create(volume: &Path, data: &Path) -> anyhow::Result<()> {
    let is_linked = exist(volume);
    // The files of another database are not ours to replace.
    if volume.join(DATA) != data || !is_linked && volume.join("global").exists() {
        return Ok(());
    }
    let mut mounted = Vec::new();
    for (name, target) in LINKS {
        let (link, file) = (volume.join(name), data.join(target));
        let updated = if link.is_symlink() && is_mount_point(&file) {
            mounted.push(name);
            fs::remove_file(&link)
        } else if link.is_symlink() || is_mount_point(&link) || is_mount_point(&file) {
            Ok(())
        } else {
            let is_edit = is_linked && data.join(VERSION).exists();
            move_file(&link, is_edit.then_some(file))
                .and_then(|()| symlink(Path::new(DATA).join(target), &link))
        };
        updated
            .with_context(|| format!("pgha: could not create symbolic link {}", link.display()))?;
    }
    // The runtime has followed the link, and mounted the file over one that pgha writes.
    ensure!(
        mounted.is_empty(),
        "pgha: {} was mounted over a symbolic link in {}. The link has been removed: restart the container",
        mounted.join(", "),
        volume.display()
    );
    Ok(())
}

/// Moves a file that is in the place of a link to `edited`, or else aside. `sed -i` replaces a link
/// by an edited copy.
fn move_file(file: &Path, edited: Option<PathBuf>) -> io::Result<()> {
    match fs::metadata(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        // A former mount leaves an empty file.
        Ok(found) if found.len() == 0 => fs::remove_file(file),
        Ok(_) => {
            let to = edited.unwrap_or_else(|| file.with_extension("unused"));
            println!("pgha: moving {} to {}", file.display(), to.display());
            fs::rename(file, to)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_of_an_earlier_release_gets_links_and_keeps_its_configuration() {
        let volume = tempfile::tempdir().expect("a directory");
        let (volume, data) = (volume.path(), volume.path().join(DATA));
        let read = |name| fs::read_to_string(volume.join(name)).expect("a file");
        fs::create_dir_all(&data).expect("a directory");
        fs::write(data.join(VERSION), "15").expect("written");
        fs::write(data.join("postgresql.conf"), "in use").expect("written");
        fs::write(volume.join("postgresql.conf"), "never read").expect("written");
        for _ in 0..2 {
            create(volume, &data).expect("links");
            assert_eq!(read(VERSION), "15");
            assert_eq!(read("postgresql.conf"), "in use");
            assert_eq!(read("postgresql.unused"), "never read");
        }
    }
}

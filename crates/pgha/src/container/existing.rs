//! Adopts a volume of another image. Such a volume is a bare data directory. pgha stores more
//! beside it, so the data moves into the first member's directory.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use pgha_data::{is_mount_point, mount_points};

use super::directories::is_member_dir_name;
use super::links;
use super::variables::MemberDir;

const FIRST_MEMBER: &str = "member-1";
const VERSION: &str = "PG_VERSION";
/// The Raft directory, which exists from a member's first start.
const RAFT: &str = "raft";
/// Subdirectories that may lead to a data directory, in addition to version numbers: `18/docker`,
/// `data/userdata`.
const SEARCHED_DIRS: [&str; 7] = [
    "data", "docker", "main", "pgdata", "pgroot", "postgres", "userdata",
];
const DEPTH_MAX: usize = 3;
/// Configuration files that users mount into a data directory. They are read in place.
const CONFIG_FILES: [&str; 3] = ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"];

/// A PostgreSQL data directory that does not belong to a member.
#[derive(Debug)]
pub(super) struct Database {
    directory: PathBuf,
    major: String,
    /// True if images normally keep their data here. Anywhere else it may be a mere copy.
    is_standard_location: bool,
}

impl Database {
    /// Whether an image with PostgreSQL `major` serves it.
    pub(super) fn is_usable(&self, major: &str) -> bool {
        self.is_standard_location && self.matches_major(major)
    }

    fn matches_major(&self, major: &str) -> bool {
        major.is_empty() || major.split(" and ").any(|own| own == self.major)
    }

    /// Why an image with PostgreSQL `major` does not serve it.
    pub(super) fn refusal(&self, major: &str) -> String {
        let (directory, found) = (self.directory.display(), &self.major);
        match self.matches_major(major) {
            true => format!(
                "pgha: {directory} contains a database that may be a copy: set PGDATA to that \
                 directory to use it, or move it out of the volume"
            ),
            false => format!(
                "pgha: {directory} contains a PostgreSQL {found} database, but this image has \
                 PostgreSQL {major}: use the image for PostgreSQL {found}, or use one built with \
                 PG_FORMER={found} and run `pgha-ctl upgrade postgres`"
            ),
        }
    }
}

/// Finds the data directories under `directory`, skipping member directories and nested mounts.
pub(super) fn databases(directory: &Path, is_mounted: &dyn Fn(&Path) -> bool) -> Vec<Database> {
    let mut found = Vec::new();
    collect_databases(directory, is_mounted, (true, DEPTH_MAX), &mut found);
    found
}

fn collect_databases(
    directory: &Path,
    is_mounted: &dyn Fn(&Path) -> bool,
    (is_standard_location, depth): (bool, usize),
    found: &mut Vec<Database>,
) {
    if !links::exist(directory)
        && let Ok(version) = fs::read_to_string(directory.join(VERSION))
    {
        found.push(Database {
            directory: directory.to_owned(),
            major: version.trim().to_owned(),
            is_standard_location,
        });
        return;
    }
    if depth == 0 || !is_standard_location {
        return;
    }
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if !is_member_dir_name(&name) && !is_mounted(&entry.path()) {
            let is_searched = name.parse::<u32>().is_ok() || SEARCHED_DIRS.contains(&&*name);
            collect_databases(&entry.path(), is_mounted, (is_searched, depth - 1), found);
        }
    }
}

/// Moves an existing data directory into the first member's directory. Returns true if this member
/// has data.
pub(super) fn move_existing_data(
    volume: &Path,
    major: &str,
    member_dir: &MemberDir,
) -> anyhow::Result<bool> {
    let data = member_dir.directory.join("postgres");
    let is_first = member_dir.directory.file_name() == Some(OsStr::new(FIRST_MEMBER));
    if is_first && !data.exists() && !member_dir.directory.join(RAFT).exists() {
        let found = databases(volume, &is_mount_point);
        let usable: Vec<&Database> = found.iter().filter(|old| old.is_usable(major)).collect();
        let old = match (&usable[..], found.first()) {
            ([], Some(other)) => bail!(other.refusal(major)),
            ([one, another, ..], _) => bail!(
                "pgha: found databases in both {} and {}: set PGDATA to the directory to use",
                one.directory.display(),
                another.directory.display()
            ),
            (usable, _) => usable.first().map(|old| old.directory.as_path()),
        };
        move_to(old, &data)
            .with_context(|| format!("pgha: could not move the data in {}", volume.display()))?;
    }
    Ok(data.join(VERSION).exists())
}

/// Moves the files, `PG_VERSION` last, so that the next start resumes a move that a crash
/// interrupted.
fn move_to(old: Option<&Path>, data: &Path) -> std::io::Result<()> {
    let staging = data.with_extension("moving");
    if let Some(old) = old {
        let mounted = mount_points().into_iter().find(|point| {
            let name = point.file_name().unwrap_or_default();
            point.parent() == Some(old) && !CONFIG_FILES.iter().any(|setting| name == *setting)
        });
        if let Some(point) = mounted {
            return Err(std::io::Error::other(format!(
                "{} is a separate mount and cannot be moved: mount it elsewhere and create a symbolic link to it",
                point.display()
            )));
        }
        let (from, to) = (old.display(), data.display());
        println!("pgha: moving data from {from} to {to}");
        fs::create_dir_all(&staging)?;
        for entry in fs::read_dir(old)? {
            let name = entry?.file_name();
            let text = name.to_string_lossy();
            let is_pghas = is_member_dir_name(&text) || text.starts_with("secret");
            let stays = is_pghas || text == "lost+found" || is_mount_point(&old.join(&name));
            if !stays && text != VERSION {
                fs::rename(old.join(&name), staging.join(&name))?;
            }
        }
        fs::rename(old.join(VERSION), staging.join(VERSION))?;
    }
    if staging.join(VERSION).exists() {
        fs::set_permissions(&staging, Permissions::from_mode(0o700))?;
        fs::rename(staging, data)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_of_the_official_image_moves_to_the_first_member_once() {
        let volume = tempfile::tempdir().expect("a directory");
        let place = |name: &str| MemberDir {
            directory: volume.path().join(name),
            name: None,
        };
        let (first, second) = (place("member-1"), place("member-2"));
        let at = |name: &str| volume.path().join(name);
        let write = |name: &str| fs::write(at(name), "18").expect("written");
        fs::create_dir_all(&first.directory).expect("a directory");
        assert!(!move_existing_data(volume.path(), "18", &first).expect("nothing there"));
        write("PG_VERSION");
        write("postgresql.conf");
        write("secret");
        assert!(!move_existing_data(volume.path(), "18", &second).expect("not its own"));
        // Simulate a crash in the middle of the move.
        let staging = first.directory.join("postgres.moving");
        fs::create_dir(&staging).expect("a directory");
        let conf = "postgresql.conf";
        fs::rename(at(conf), staging.join(conf)).expect("moved");
        assert!(move_existing_data(volume.path(), "18", &first).expect("moved"));
        assert!(first.directory.join("postgres/postgresql.conf").exists());
        assert!(at("secret").exists() && !at("PG_VERSION").exists());
        assert!(move_existing_data(volume.path(), "18", &first).expect("still there"));
    }

    #[test]
    fn the_directory_layout_of_version_18_is_found() {
        let volume = tempfile::tempdir().expect("a directory");
        let old = volume.path().join("18/docker");
        fs::create_dir_all(&old).expect("a directory");
        fs::write(old.join(VERSION), "18").expect("written");
        let place = MemberDir {
            directory: volume.path().join(FIRST_MEMBER),
            name: None,
        };
        fs::create_dir(&place.directory).expect("a directory");
        assert!(move_existing_data(volume.path(), "18", &place).expect("moved"));
    }
}

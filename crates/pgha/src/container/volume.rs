//! Finds the user's volume. The official image has used several data paths, and other images use
//! yet others. A database in the container itself, or in an anonymous volume, would be lost with
//! the container.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::bail;
use pgha_data::mount_points;

use super::directories::is_member_dir_name;
use super::existing::{Database, databases};
use super::variables::Variables;

const HOME: &str = "/var/lib/postgresql";
/// Where the images of Bitnami, Red Hat, Timescale and Zalando, and Crunchy have their data.
const OTHER_IMAGE_PATHS: [&str; 4] = [
    "/bitnami/postgresql",
    "/var/lib/pgsql",
    "/home/postgres",
    "/pgdata",
];
/// Number of hex digits in the name of an anonymous Docker volume.
const ANONYMOUS_DIGITS: usize = 64;

/// A directory that is mounted.
#[derive(Clone, Debug)]
struct Mount {
    point: PathBuf,
    /// True if the mount outlives the container.
    is_persistent: bool,
    is_writable: bool,
}

struct VolumeSearch {
    mounts: Vec<Mount>,
    home: PathBuf,
    major: String,
    /// The WAL directory, which is never a candidate for data.
    wal: Option<PathBuf>,
}

/// Returns the directory to use as `PGDATA`: the volume, or a directory in it.
pub(super) fn find(variables: &Variables) -> anyhow::Result<PathBuf> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mounts = table.lines().filter_map(Mount::parse);
    let search = VolumeSearch {
        mounts: mounts.filter(|mount| mount.point.is_dir()).collect(),
        home: HOME.into(),
        major: variables.major(),
        wal: variables.wal(),
    };
    search.volume(&variables.data())
}

/// Configuration files that the user has mounted over those of a database. They stay where they are
/// when the data moves.
pub(super) fn mounted_settings(volume: &Path) -> Vec<(String, String)> {
    let points = mount_points();
    let named = |(setting, name): (&str, &str)| {
        let mut files = points.iter().filter(|point| point.starts_with(volume));
        let file = files.find(|point| point.ends_with(name))?;
        Some((setting.to_owned(), file.display().to_string()))
    };
    let settings = [
        ("config_file", "postgresql.conf"),
        ("hba_file", "pg_hba.conf"),
        ("ident_file", "pg_ident.conf"),
    ];
    settings.into_iter().filter_map(named).collect()
}

impl Mount {
    /// Reads a line of `/proc/self/mountinfo` (man 5 proc).
    fn parse(line: &str) -> Option<Self> {
        let (own, filesystem) = line.split_once(" - ")?;
        let fields: Vec<&str> = own.split(' ').collect();
        let [_, _, _, root, point, options, ..] = fields[..] else {
            return None;
        };
        let is_anonymous = |name: &str| {
            name.len() == ANONYMOUS_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        let is_in_memory = filesystem.starts_with("tmpfs ") || filesystem.starts_with("ramfs ");
        Some(Self {
            point: point.replace("\\040", " ").into(),
            is_persistent: point != "/" && !is_in_memory && !root.split('/').any(is_anonymous),
            is_writable: options.split(',').any(|option| option == "rw"),
        })
    }
}

impl VolumeSearch {
    /// Chooses the directory, given `PGDATA`. If that is the image's default, a volume at another
    /// known data path takes precedence.
    fn volume(&self, requested: &Path) -> anyhow::Result<PathBuf> {
        if requested == self.default_pgdata() {
            return self.detect_volume();
        }
        if has_members(requested) || !self.databases(requested).is_empty() {
            return Ok(requested.to_owned());
        }
        let mut others = self.mounts.iter().map(|mount| &mount.point);
        if let Some(other) = others
            .find(|candidate| self.is_data_path(candidate) && self.has_usable_database(candidate))
        {
            bail!(
                "pgha: PGDATA = {} contains no database, but the volume at {} does: set PGDATA to \
                 that database's directory, or mount a different volume",
                requested.display(),
                other.display()
            );
        }
        self.check_persistent(requested)
    }

    /// The image's default `PGDATA`, where Docker always mounts a volume.
    fn default_pgdata(&self) -> PathBuf {
        self.home.join("data")
    }

    fn detect_volume(&self) -> anyhow::Result<PathBuf> {
        let default_pgdata = self.default_pgdata();
        let usual = match self.is_mounted(&self.home) {
            true => &self.home,
            false => &default_pgdata,
        };
        if has_members(usual) && self.is_persistent(usual) {
            return Ok(usual.clone());
        }
        let others = self.mounts.iter().map(|mount| &mount.point);
        let others = others.filter(|point| *point != usual && self.is_data_path(point));
        let candidates: Vec<&PathBuf> = std::iter::once(usual).chain(others).collect();
        let used = candidates
            .iter()
            .filter(|candidate| self.has_usable_database(candidate));
        let used: Vec<&PathBuf> = used.copied().collect();
        if let [candidate] = used[..] {
            return Ok(candidate.clone());
        }
        if let [one, another, ..] = used[..] {
            bail!(
                "pgha: found databases in both {} and {}: mount only the volume to use, or set PGDATA to its data directory",
                one.display(),
                another.display()
            );
        }
        if let Some(other) = candidates
            .iter()
            .flat_map(|candidate| self.databases(candidate))
            .next()
        {
            bail!(other.refusal(&self.major));
        }
        // Only a user's volume outlives the container. Prefer the official image's path.
        let official = match self.major.parse::<u32>() {
            Ok(..18) => default_pgdata.clone(),
            _ => self.home.join(&self.major).join("docker"),
        };
        let is_volume = |candidate: &&PathBuf| {
            let mut mounts = self
                .mounts
                .iter()
                .filter(|mount| mount.point == **candidate);
            mounts.any(|mount| mount.is_persistent && mount.is_writable)
        };
        let chosen = candidates
            .into_iter()
            .filter(is_volume)
            .max_by_key(|candidate| {
                let depth = candidate.components().count();
                (
                    official.starts_with(candidate),
                    **candidate == default_pgdata,
                    depth,
                )
            });
        match chosen {
            Some(candidate) => Ok(candidate.clone()),
            None => self.check_persistent(&default_pgdata),
        }
    }

    /// Refuses to create a database on ephemeral storage if the user has mounted a volume for it.
    fn check_persistent(&self, candidate: &Path) -> anyhow::Result<PathBuf> {
        if self.is_persistent(candidate) {
            return Ok(candidate.to_owned());
        }
        let is_meant = |mount: &&Mount| {
            let mut wal = self.wal.iter();
            let has_wal = wal.any(|wal| wal.starts_with(&mount.point));
            let is_empty = mount.point.starts_with(&self.home) && self.is_empty(&mount.point);
            let is_usable = mount.is_persistent && mount.is_writable && !has_wal;
            is_usable && (is_empty || !self.databases(&mount.point).is_empty())
        };
        if let Some(mount) = self.mounts.iter().find(is_meant) {
            bail!(
                "pgha: a new database in {} would be lost when the container is removed, but a \
                 volume is mounted at {}: mount it at {} instead, or set PGDATA to a directory on \
                 it",
                candidate.display(),
                mount.point.display(),
                self.default_pgdata().display()
            );
        }
        Ok(candidate.to_owned())
    }

    /// Returns true if images keep their data at this path. The official one uses `data`, and
    /// `18/docker` since version 18.
    fn is_data_path(&self, point: &Path) -> bool {
        let is_of_others = OTHER_IMAGE_PATHS
            .iter()
            .any(|candidate| point.starts_with(candidate));
        let Ok(below) = point.strip_prefix(&self.home) else {
            return is_of_others;
        };
        let first = below.iter().next().and_then(|name| name.to_str());
        first.is_none_or(|name| name == "data" || name.parse::<u32>().is_ok())
    }

    /// Returns true if the directory has a database that this image can serve.
    fn has_usable_database(&self, candidate: &Path) -> bool {
        let is_usable = |found: &Database| found.is_usable(&self.major);
        has_members(candidate) || self.databases(candidate).iter().any(is_usable)
    }

    /// Returns true if files written to `path` outlive the container.
    fn is_persistent(&self, path: &Path) -> bool {
        let mounts = self.mounts.iter();
        let around = mounts.filter(|mount| path.starts_with(&mount.point));
        let nearest = around.max_by_key(|mount| mount.point.components().count());
        nearest.is_some_and(|mount| mount.is_persistent)
    }

    fn databases(&self, directory: &Path) -> Vec<Database> {
        databases(directory, &|path| self.is_mounted(path))
    }

    fn is_mounted(&self, path: &Path) -> bool {
        self.mounts.iter().any(|mount| mount.point == path)
    }

    /// Returns true if the directory is empty apart from mount points.
    fn is_empty(&self, directory: &Path) -> bool {
        let Ok(entries) = fs::read_dir(directory) else {
            return false;
        };
        let mut entries = entries.flatten();
        entries.all(|entry| entry.file_name() == "lost+found" || self.is_mounted(&entry.path()))
    }
}

/// Returns true if a member has started in the volume. Empty member directories, left by a refused
/// start, do not count.
fn has_members(volume: &Path) -> bool {
    let mut entries = fs::read_dir(volume).into_iter().flatten().flatten();
    entries.any(|entry| {
        let is_member = is_member_dir_name(&entry.file_name().to_string_lossy());
        is_member && fs::read_dir(entry.path()).is_ok_and(|mut inside| inside.next().is_some())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const IMAGE: &str = "data";

    /// A container with PostgreSQL 18. All mounts are below its home; `data` is an anonymous volume
    /// unless `named` lists it.
    struct Container(tempfile::TempDir);

    impl Container {
        fn new(directories: &[&str]) -> Self {
            let container = Self(tempfile::tempdir().expect("a directory"));
            for directory in [IMAGE].iter().chain(directories) {
                fs::create_dir_all(container.0.path().join(directory)).expect("a directory");
            }
            container
        }

        fn with(directories: &[&str], files: &[&str]) -> Self {
            let container = Self::new(directories);
            for file in files {
                let version = if file.contains("17") { "17" } else { "18" };
                let file = container.0.path().join(file);
                fs::create_dir_all(file.parent().expect("a directory")).expect("a directory");
                fs::write(file, version).expect("written");
            }
            container
        }

        /// Returns the chosen directory relative to the home, or the error.
        fn volume(&self, named: &[&str], pgdata: &str) -> Result<String, String> {
            let home = self.0.path();
            let mount = |point: &&str| Mount {
                point: home.join(point).components().collect(),
                is_persistent: named.contains(point),
                is_writable: true,
            };
            let image = [IMAGE];
            let image = image.iter().filter(|point| !named.contains(point));
            let search = VolumeSearch {
                mounts: image.chain(named).map(mount).collect(),
                home: home.to_owned(),
                major: "18".to_owned(),
                wal: None,
            };
            let found = search.volume(&home.join(pgdata));
            let found = found.map_err(|error| error.to_string())?;
            let found = found.strip_prefix(home).expect("below it");
            Ok(found.display().to_string())
        }
    }

    #[test]
    fn a_new_database_is_made_in_the_volume_of_the_user() {
        for (named, wanted) in [
            (&[][..], IMAGE),
            (&["data"], "data"),
            (&[""], ""),
            (&["18/docker"], "18/docker"),
            (&["18"], "18"),
            (&["17/docker"], "17/docker"),
            (&["data", "backup"], "data"),
            (&["data", "data/more"], "data"),
            (&["", "18/docker"], "18/docker"),
        ] {
            let container = Container::new(named);
            let found = container.volume(named, IMAGE);
            assert_eq!(found.as_deref(), Ok(wanted), "{named:?}");
        }
        let refused = Container::new(&[]).volume(&[""], "data/pg");
        assert!(refused.is_err(), "hidden by what Docker mounts");
        let container = Container::new(&["stuff", "pg", "certs"]);
        fs::write(container.0.path().join("certs/key"), "").expect("written");
        assert_eq!(container.volume(&["certs"], IMAGE).as_deref(), Ok(IMAGE));
        let found = container.volume(&["stuff"], "stuff/pg");
        assert_eq!(found.as_deref(), Ok("stuff/pg"));
        for pgdata in [IMAGE, "pg"] {
            let refused = container.volume(&["stuff"], pgdata).expect_err(pgdata);
            assert!(
                refused.contains("would be lost when the container is removed"),
                "{refused}"
            );
        }
    }

    #[test]
    fn a_database_is_found_or_refused() {
        for (file, named, wanted) in [
            ("data/PG_VERSION", "data", "data"),
            ("data/pgdata/PG_VERSION", "data", "data"),
            ("18/docker/PG_VERSION", "18/docker", "18/docker"),
            ("18/docker/PG_VERSION", "", ""),
            ("18/main/PG_VERSION", "", ""),
            // Created by an earlier release, in the anonymous volume.
            ("data/member-1/raft", "18/docker", "data"),
        ] {
            let container = Container::with(&[named], &[file]);
            let found = container.volume(&[named], IMAGE);
            assert_eq!(found.as_deref(), Ok(wanted), "{file}");
        }
        let both = ["", "data"];
        let container = Container::with(&[], &["data/PG_VERSION"]);
        assert_eq!(container.volume(&both, IMAGE).as_deref(), Ok("data"));
        assert!(container.volume(&both, "18/new").is_err(), "passed over");
        for (files, named) in [
            (&["17/docker/PG_VERSION"][..], &[""][..]),
            (&["backup/PG_VERSION"], &[""]),
            (
                &["data/member-1/raft", "18/docker/PG_VERSION"],
                &["18/docker"],
            ),
        ] {
            let container = Container::with(named, files);
            assert!(container.volume(named, IMAGE).is_err(), "{files:?}");
        }
    }

    #[test]
    fn mounts_are_classified() {
        let id = "0123456789abcdef".repeat(4);
        let read = |root: &str, system: &str| {
            let line =
                format!("1 2 8:1 {root} /my\\040data rw,relatime master:1 - {system} /dev/sda rw");
            Mount::parse(&line).expect("a mount")
        };
        let named = read("/var/lib/docker/volumes/db/_data", "ext4");
        assert!(named.is_persistent && named.is_writable && named.point == Path::new("/my data"));
        assert!(!read(&format!("/var/lib/docker/volumes/{id}/_data"), "ext4").is_persistent);
        assert!(!read("/", "tmpfs").is_persistent);
    }
}

//! Locates the PostgreSQL binaries and determines their version.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;
use std::{fmt, fs, io};

use serde::{Deserialize, Serialize};

use crate::files::{At as _, FileError};

/// The binaries that pgha runs. They must all be in one directory, because different versions
/// cannot share a data directory.
pub const BINARIES: [&str; 7] = [
    "postgres",
    "initdb",
    "pg_basebackup",
    "pg_controldata",
    "pg_ctl",
    "pg_rewind",
    "pg_waldump",
];

/// A directory with the binaries of one PostgreSQL version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installation {
    /// The directory of the binaries, with symbolic links resolved.
    pub bin_dir: PathBuf,
    /// The PostgreSQL version.
    pub version: Version,
}

/// No usable PostgreSQL.
#[derive(Debug, thiserror::Error)]
pub enum InstallationError {
    /// The configured directory lacks required binaries.
    #[error(
        "postgres.bin_dir {} does not contain {}: set it to the directory of the PostgreSQL \
         server binaries, or install the server package (Debian: postgresql-NN, Red Hat: \
         postgresqlNN-server)",
        dir.display(), missing.join(", ")
    )]
    Incomplete {
        /// The directory.
        dir: PathBuf,
        /// The missing binaries.
        missing: Vec<&'static str>,
    },
    /// `postgres --version` did not run.
    #[error(transparent)]
    CannotRun(#[from] FileError),
    /// `postgres --version` printed unexpected output.
    #[error(transparent)]
    Version(#[from] ParseVersionError),
    /// Too old.
    #[error(
        "PostgreSQL {version} in {} is not supported: pgha works with {} to {}",
        dir.display(), Version::MAJOR_MIN, Version::MAJOR_MAX
    )]
    Unsupported {
        /// The directory.
        dir: PathBuf,
        /// Its version.
        version: Version,
    },
    /// Newer than pgha, with files that pgha cannot read.
    #[error(
        "PostgreSQL {version} in {} is newer than this pgha release supports (up to {}) and \
         failed the compatibility check: {why}; upgrade pgha",
        dir.display(), Version::MAJOR_MAX
    )]
    IncompatibleFormat {
        /// The directory.
        dir: PathBuf,
        /// Its version.
        version: Version,
        /// What pgha does not understand.
        why: String,
    },
    /// No search path holds a usable version.
    #[error(
        "no PostgreSQL {} to {} found in PATH, /usr/lib/postgresql/*/bin or /usr/pgsql-*/bin{}: \
         install the server package (Debian: postgresql-NN, Red Hat: postgresqlNN-server) or set \
         postgres.bin_dir",
        Version::MAJOR_MIN,
        Version::MAJOR_MAX,
        format_rejected(rejected)
    )]
    NotFound {
        /// The directories that were searched, and why each is unusable.
        rejected: Vec<String>,
    },
}

fn format_rejected(rejected: &[String]) -> String {
    if rejected.is_empty() {
        String::new()
    } else {
        format!(" ({})", rejected.join("; "))
    }
}

impl Installation {
    /// Returns the installation in `bin_dir`, or else the highest version in `PATH` and the Debian
    /// and PGDG directories. Versions that pgha knows are preferred.
    pub fn find(bin_dir: Option<&Path>) -> Result<Self, InstallationError> {
        match bin_dir {
            Some(dir) => Self::in_directory(dir),
            None => Self::best_of(candidates(std::env::var_os("PATH").as_deref())),
        }
    }

    /// Finds another major version: at this path with the version number replaced, or in the
    /// directories that [`Self::find`] searches.
    pub fn find_major(&self, major: u32) -> Option<Self> {
        let path = self.bin_dir.to_string_lossy();
        let similar_path = path.rsplit_once(&self.version.major.to_string());
        let similar_path =
            similar_path.map(|(before, after)| PathBuf::from(format!("{before}{major}{after}")));
        let dirs = similar_path
            .into_iter()
            .chain(candidates(std::env::var_os("PATH").as_deref()));
        let mut found = dirs.filter_map(|dir| Self::in_directory(&dir).ok());
        found.find(|installation| installation.version.major == major)
    }

    /// The version that is on disk now. A package upgrade may have changed it.
    pub fn installed_version(&self) -> Result<Version, InstallationError> {
        query_version(&self.binary("postgres"))
    }

    /// The full path of a binary.
    pub fn binary(&self, name: &str) -> PathBuf {
        self.bin_dir.join(name)
    }

    fn best_of(dirs: BTreeSet<PathBuf>) -> Result<Self, InstallationError> {
        let mut rejected = Vec::new();
        let mut found: Vec<Self> = Vec::new();
        for dir in dirs {
            match Self::in_directory(&dir) {
                Ok(installation) => found.push(installation),
                Err(error) => rejected.push(error.to_string()),
            }
        }
        found
            .into_iter()
            .max_by_key(|it| (it.version.is_known(), it.version))
            .ok_or(InstallationError::NotFound { rejected })
    }

    fn in_directory(dir: &Path) -> Result<Self, InstallationError> {
        // PATH may contain only a link to `postgres`; the other binaries are next to its target.
        let real = fs::canonicalize(dir.join("postgres"))
            .ok()
            .and_then(|program| program.parent().map(Path::to_owned))
            .unwrap_or_else(|| dir.to_owned());
        let missing: Vec<_> = BINARIES
            .into_iter()
            .filter(|name| !is_executable(&real.join(name)))
            .collect();
        if !missing.is_empty() {
            return Err(InstallationError::Incomplete { dir: real, missing });
        }
        let version = query_version(&real.join("postgres"))?;
        if version.major < Version::MAJOR_MIN {
            return Err(InstallationError::Unsupported { dir: real, version });
        }
        Ok(Self {
            bin_dir: real,
            version,
        })
    }
}

fn is_executable(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}

fn query_version(program: &Path) -> Result<Version, InstallationError> {
    let mut command = Command::new(program);
    let output = command.arg("--version").env("LC_ALL", "C").output();
    let output = output.at("run", program)?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Ok(Err(io::Error::other(stderr.trim())).at("run", program)?);
    }
    Ok(String::from_utf8_lossy(&output.stdout).parse()?)
}

/// Returns the distinct directories that contain an entry named `postgres`.
fn candidates(path: Option<&OsStr>) -> BTreeSet<PathBuf> {
    let in_path = path
        .map(|path| std::env::split_paths(path).collect())
        .unwrap_or_default();
    [
        in_path,
        versions_in(Path::new("/usr/lib/postgresql"), ""),
        versions_in(Path::new("/usr"), "pgsql-"),
    ]
    .concat()
    .into_iter()
    .filter(|dir| dir.is_absolute())
    .filter_map(|dir| fs::canonicalize(dir.join("postgres")).ok())
    .filter_map(|program| program.parent().map(Path::to_owned))
    .collect()
}

fn versions_in(parent: &Path, prefix: &str) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(parent) else {
        return Vec::new();
    };
    entries
        .flatten()
        .filter(|entry| {
            let name = entry.file_name();
            let number = name.to_str().and_then(|name| name.strip_prefix(prefix));
            number.is_some_and(|number| number.parse::<u32>().is_ok())
        })
        .map(|entry| entry.path().join("bin"))
        .collect()
}

/// The version of a PostgreSQL binary or server (manual, 19.6 "Upgrading": the first number is the
/// major version and determines the on-disk format).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// Major version.
    pub major: u32,
    /// Minor version; 0 for a pre-release.
    pub minor: u32,
}

/// The text holds no version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("could not parse version `{0}`: expected something like `postgres (PostgreSQL) 15.18`")]
pub struct ParseVersionError(String);

impl Version {
    /// The oldest major version that pgha works with.
    pub const MAJOR_MIN: u32 = 13;
    /// The newest major version that pgha was made for.
    pub const MAJOR_MAX: u32 = 19;

    /// Whether pgha was made for this version. A newer one has to pass
    /// [`crate::compatibility::check_formats`].
    pub const fn is_known(self) -> bool {
        Self::MAJOR_MIN <= self.major && self.major <= Self::MAJOR_MAX
    }

    /// The version in a server's `server_version_num`, such as 150018.
    pub const fn from_number(number: u32) -> Self {
        Self {
            major: number / 10_000,
            minor: number % 10_000,
        }
    }
}

impl FromStr for Version {
    type Err = ParseVersionError;

    /// Parses the output of `postgres --version`, with or without a distribution suffix.
    fn from_str(line: &str) -> Result<Self, Self::Err> {
        let wrong = || ParseVersionError(line.trim().to_owned());
        let (_, rest) = line.split_once("(PostgreSQL)").ok_or_else(wrong)?;
        let word = rest.split_whitespace().next().ok_or_else(wrong)?;
        let digits = word
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(word.len());
        let (major, tail) = word.split_at(digits);
        let major = major.parse().map_err(|_| wrong())?;
        let minor = match tail.strip_prefix('.') {
            Some(minor) => minor.parse().map_err(|_| wrong())?,
            None if is_pre_release(tail) => 0,
            None => return Err(wrong()),
        };
        Ok(Self { major, minor })
    }
}

/// `18beta2`, `17rc1`, `19devel`, and the bare `15`.
fn is_pre_release(tail: &str) -> bool {
    ["", "beta", "rc", "devel"].into_iter().any(|kind| {
        let number = tail.strip_prefix(kind);
        number.is_some_and(|number| number.bytes().all(|byte| byte.is_ascii_digit()))
    })
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn fake(dir: &Path, version: &str, binaries: &[&str]) {
        fs::create_dir_all(dir).unwrap();
        for name in binaries {
            let script = format!("#!/bin/sh\necho \"{name} (PostgreSQL) {version}\"\n");
            crate::files::write_executable(&dir.join(name), script);
        }
    }

    #[test]
    fn takes_the_highest_complete_version_that_it_knows() {
        let root = tempfile::tempdir().unwrap();
        let mut dirs = BTreeSet::new();
        for (version, binaries) in [
            ("14.9", &BINARIES[..]),
            ("16.1", &BINARIES),
            ("18.0", &BINARIES[..3]),
            ("99.0", &BINARIES),
        ] {
            let dir = root.path().join(version);
            fake(&dir, version, binaries);
            dirs.insert(dir);
        }
        let best = Installation::best_of(dirs).unwrap();
        assert_eq!(best.version.to_string(), "16.1");
    }

    #[test]
    fn follows_symlink_to_bin_dir() {
        let root = tempfile::tempdir().unwrap();
        let real = root.path().join("real");
        fake(&real, "15.3", &BINARIES);
        let linked = root.path().join("linked");
        fs::create_dir(&linked).unwrap();
        symlink(real.join("postgres"), linked.join("postgres")).unwrap();
        let found = Installation::find(Some(&linked)).unwrap();
        assert_eq!(found.bin_dir, fs::canonicalize(&real).unwrap());
    }

    #[test]
    fn error_lists_missing_binaries_with_hint() {
        let root = tempfile::tempdir().unwrap();
        fake(root.path(), "15.3", &["postgres", "initdb", "pg_ctl"]);
        let error = Installation::find(Some(root.path()))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("pg_basebackup, pg_controldata, pg_rewind"),
            "{error}"
        );
        assert!(error.contains("postgresql-NN"), "{error}");
    }

    #[test]
    fn refuses_versions_it_does_not_know() {
        let root = tempfile::tempdir().unwrap();
        fake(root.path(), "12.3", &BINARIES);
        let error = Installation::find(Some(root.path())).unwrap_err();
        assert!(
            matches!(error, InstallationError::Unsupported { .. }),
            "{error}"
        );
    }

    #[test]
    fn finds_local_installation() {
        let found = Installation::find(None).unwrap();
        assert!(found.version.is_known());
        assert!(found.binary("pg_rewind").is_file());
    }

    #[test]
    fn parses_distribution_version_strings() {
        for (line, major, minor) in [
            (
                "postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)",
                15,
                18,
            ),
            ("postgres (PostgreSQL) 13.22\n", 13, 22),
            (
                "postgres (PostgreSQL) 16.2 (Ubuntu 16.2-1.pgdg22.04+1)",
                16,
                2,
            ),
            ("pg_ctl (PostgreSQL) 18beta2", 18, 0),
            ("postgres (PostgreSQL) 17rc1", 17, 0),
            ("postgres (PostgreSQL) 19devel", 19, 0),
        ] {
            assert_eq!(line.parse(), Ok(Version { major, minor }), "{line}");
        }
    }

    #[test]
    fn rejects_invalid_version_strings() {
        for line in [
            "",
            "postgres 15.1",
            "postgres (PostgreSQL)",
            "x (PostgreSQL) 15.x",
            "x (PostgreSQL) 15foo1",
        ] {
            assert!(line.parse::<Version>().is_err(), "{line}");
        }
    }
}

//! The paths of a member's PostgreSQL, and lookups of mount points and the OS user.

use std::fs;
use std::path::{Path, PathBuf};

use crate::files::{FileError, names_in};

use nix::unistd::{Uid, User};

/// The paths of one member's PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// PostgreSQL's data directory (manual, 73.1 "Database File Layout").
    pub data_dir: PathBuf,
    /// Runtime files outside the data directory: the job marker.
    pub run_dir: PathBuf,
    /// Generated `pg_hba.conf`, `pg_ident.conf` and password files, outside the data directory:
    /// `pg_rewind` and `pg_basebackup` copy everything that is in it from another member.
    pub conf_dir: PathBuf,
    /// Directory of the unix socket.
    pub socket_dir: PathBuf,
}

impl Layout {
    /// The generated client authentication file.
    pub fn hba_file(&self) -> PathBuf {
        self.conf_dir.join("pg_hba.conf")
    }

    /// The rules for PostgreSQL's own TCP port: all of them, and only those of the members.
    pub fn direct_hba_files(&self) -> [PathBuf; 2] {
        pgha_board::offer::DIRECT_RULES
            .map(|suffix| crate::files::sibling(&self.hba_file(), suffix))
    }

    /// The generated user name map.
    pub fn ident_file(&self) -> PathBuf {
        self.conf_dir.join("pg_ident.conf")
    }

    /// The server certificate that pgha generates for client connections.
    pub fn certificate(&self) -> PathBuf {
        self.conf_dir.join("server.crt")
    }

    /// The private key of the server certificate.
    pub fn certificate_key(&self) -> PathBuf {
        self.conf_dir.join("server.key")
    }

    /// The password file of the replication role (manual, 34.16 "The Password File").
    pub fn passfile(&self) -> PathBuf {
        self.conf_dir.join("replication.pgpass")
    }

    /// The password file of the role with which a standby cluster connects to its source.
    pub fn source_passfile(&self) -> PathBuf {
        self.conf_dir.join("source.pgpass")
    }
}

/// Whether `path` is a mount point, which a rename cannot replace. This reads the kernel's list
/// (proc(5), `mountinfo`), because a mount of the same file system has the device of its parent.
pub fn is_mount_point(path: &Path) -> bool {
    mount_points().iter().any(|point| point == path)
}

/// Where file systems are mounted.
pub fn mount_points() -> Vec<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    points
        .map(|point| point.replace("\\040", " ").into())
        .collect()
}

/// The name of the operating system user that this process runs as: the user that peer
/// authentication sees (manual, 21.9 "Peer Authentication"). A container's user may have no name;
/// PostgreSQL itself then refuses peer logins, so there is nothing to fall back to.
pub fn effective_user_name() -> Option<String> {
    User::from_uid(Uid::effective())
        .ok()
        .flatten()
        .map(|user| user.name)
}

/// The paths at which other copies of a data directory can be. They may link to the same directories.
pub(crate) fn neighbors(data_dir: &Path) -> Result<Vec<PathBuf>, FileError> {
    let Some(parent) = data_dir.parent().filter(|parent| parent.exists()) else {
        return Ok(Vec::new());
    };
    let beside = names_in(parent)?.into_iter().map(|name| parent.join(name));
    // A directory that was moved aside may be inside the data directory.
    let enclosing = parent.parent().map(Path::to_owned);
    Ok(beside
        .filter(|path| path != data_dir)
        .chain(enclosing)
        .collect())
}

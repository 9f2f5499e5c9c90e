//! Classifies the contents of a data directory.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::unistd::Uid;

use crate::Installation;
use crate::control::{ControlData, ControlError};
use crate::files::{At, FileError, read_if_present};
use crate::swap;

/// The state of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataDirectory {
    /// The path does not exist.
    Missing,
    /// A directory with nothing in it.
    Empty,
    /// Files of something other than PostgreSQL: pgha must not touch them.
    NotPostgres {
        /// One of the files, for the message.
        example: String,
    },
    /// A PostgreSQL cluster of the installation's major version.
    Cluster(Box<Cluster>),
    /// A PostgreSQL cluster of another major version.
    OtherMajor {
        /// The content of its `PG_VERSION`.
        major: String,
    },
    /// A PostgreSQL cluster whose control file cannot be trusted.
    Corrupt {
        /// Why the control file cannot be trusted.
        reason: String,
    },
    /// A directory of another operating system user: PostgreSQL refuses to start there.
    ForeignOwner {
        /// Its owner.
        uid: u32,
    },
}

/// A PostgreSQL cluster on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Its control file.
    pub control: ControlData,
    /// Its major version, from `PG_VERSION`.
    pub major: u32,
    /// Whether `standby.signal` is there: PostgreSQL would start as a standby.
    pub standby: bool,
    /// Whether `backup_label` is there: PostgreSQL has yet to replay a base backup or a rewind.
    pub backup_label: bool,
}

impl DataDirectory {
    /// Inspects `path`. Cheap: a few system calls and one `pg_controldata`; it blocks.
    pub fn inspect(installation: &Installation, path: &Path) -> Result<Self, ControlError> {
        let metadata = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::Missing),
            other => other.at("inspect", path)?,
        };
        if metadata.uid() != Uid::effective().as_raw() {
            return Ok(Self::ForeignOwner {
                uid: metadata.uid(),
            });
        }
        match read_if_present(&path.join("PG_VERSION"))? {
            None => Ok(Self::inspect_non_cluster(path)?),
            Some(version) => Self::inspect_cluster(installation, path, version.trim()),
        }
    }

    fn inspect_non_cluster(path: &Path) -> Result<Self, FileError> {
        let mut entries = fs::read_dir(path).at("list", path)?;
        let entry = entries.find(|entry| !entry.as_ref().is_ok_and(swap::mount_point::is_swap_dir));
        Ok(match entry.transpose().at("list", path)? {
            None => Self::Empty,
            Some(entry) => Self::NotPostgres {
                example: entry.file_name().to_string_lossy().into_owned(),
            },
        })
    }

    fn inspect_cluster(
        installation: &Installation,
        path: &Path,
        version: &str,
    ) -> Result<Self, ControlError> {
        if version != installation.version.major.to_string() {
            return Ok(Self::OtherMajor {
                major: version.to_owned(),
            });
        }
        match ControlData::read(installation, path) {
            Ok(control) => Ok(Self::Cluster(Box::new(Cluster {
                control,
                major: installation.version.major,
                standby: path.join("standby.signal").exists(),
                backup_label: path.join("backup_label").exists(),
            }))),
            // This does not imply corruption: the binary is missing, or the system is out of
            // processes, memory or descriptors.
            Err(error @ ControlError::Run { .. }) => Err(error),
            Err(error @ ControlError::Unreadable(_)) if ControlData::is_complete(path)? => {
                Err(error)
            }
            Err(error) => Ok(Self::Corrupt {
                reason: error.to_string(),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Version;

    /// Inspects a data directory with `script` as `pg_controldata` and a control file of the given
    /// length.
    fn inspect_with(
        script: &str,
        control_file_bytes: usize,
    ) -> Result<DataDirectory, ControlError> {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("pg_controldata");
        crate::files::write_executable(&program, format!("#!/bin/sh\n{script}\n"));
        let data_dir = dir.path().join("data");
        fs::create_dir_all(data_dir.join("global")).unwrap();
        fs::write(data_dir.join("PG_VERSION"), "15\n").unwrap();
        let control_file = data_dir.join("global/pg_control");
        fs::write(control_file, vec![0; control_file_bytes]).unwrap();
        let installation = Installation {
            bin_dir: dir.path().to_owned(),
            version: Version {
                major: 15,
                minor: 0,
            },
        };
        DataDirectory::inspect(&installation, &data_dir)
    }

    /// Corrupt data is replaced by a clone, so running out of processes or descriptors during the
    /// check must not count as corruption (P8).
    #[test]
    fn pg_controldata_failure_does_not_mark_data_corrupt() {
        let truncated = inspect_with("exit 1", 100);
        assert!(
            matches!(truncated, Ok(DataDirectory::Corrupt { .. })),
            "{truncated:?}"
        );
        for script in ["exit 1", "kill -9 $$"] {
            inspect_with(script, 8192).expect_err(script);
        }
    }
}

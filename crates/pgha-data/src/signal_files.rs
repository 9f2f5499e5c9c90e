//! The signal files that make PostgreSQL start as a standby or a primary (manual, 26.3.4 and 27.2.4
//! "Setting Up a Standby Server"), and the flag file set after pg_rewind.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::Path;

use pgha_core::Epoch;

use crate::files::{
    At, FileError, blocking_io, read_if_present, remove_durably, sync_directory, write_atomically,
};

const NOT_REPLAYED: &str = "backup_label exists, so WAL has not been replayed since a base backup \
    or rewind; start it as a standby";

/// Makes PostgreSQL start as a standby. Removes `recovery.signal`: `standby.signal` takes
/// precedence, but if that were removed later, PostgreSQL would start a point-in-time recovery.
pub fn prepare_standby(data_dir: &Path) -> Result<(), FileError> {
    let signal = data_dir.join("standby.signal");
    blocking_io(|| {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&signal);
        file.and_then(|file| file.sync_all())
    })
    .at("create", &signal)?;
    remove_durably(&data_dir.join("recovery.signal"))?;
    sync_directory(data_dir)
}

/// Makes PostgreSQL start as a primary, with crash recovery on its own timeline. Fails if a
/// base backup must be replayed first, because the primary would start with incomplete data.
pub fn prepare_primary(data_dir: &Path) -> Result<(), FileError> {
    if fs::exists(data_dir.join("backup_label")).at("inspect", data_dir)? {
        return Err(io::Error::other(NOT_REPLAYED)).at("start a primary from", data_dir);
    }
    remove_durably(&data_dir.join("standby.signal"))?;
    remove_durably(&data_dir.join("recovery.signal"))?;
    Ok(())
}

/// A flag file outside the data directory: the data was rewound and is not yet consistent.
/// `pg_rewind` copies pages as new as its source, so PostgreSQL accepts no connections until it has
/// replayed WAL up to that point, which may have to come from the source. A restarted sidecar must
/// know this: without an upstream the standby would wait forever.
const REWOUND_FILE: &str = "rewound";

/// Durably records that the data directory was rewound to the primary of this epoch.
///
/// # Errors
///
/// Fails if the file cannot be written.
pub fn mark_rewound(run_dir: &Path, epoch: Epoch) -> Result<(), FileError> {
    write_atomically(
        &run_dir.join(REWOUND_FILE),
        format!("{}\n", epoch.0).as_bytes(),
    )
}

/// Returns the epoch to whose primary the data directory was rewound, unless it has become
/// consistent since. An unparsable flag file yields an epoch that no primary has, because the
/// data's timeline history is then unknown.
///
/// # Errors
///
/// Fails if the file exists but cannot be read.
pub fn rewound_to(run_dir: &Path) -> Result<Option<Epoch>, FileError> {
    let text = read_if_present(&run_dir.join(REWOUND_FILE))?;
    Ok(text.map(|text| text.trim().parse().map_or(Epoch::NONE, Epoch)))
}

/// Clears the rewound flag, once the data is consistent or has been replaced.
///
/// # Errors
///
/// Fails if the file cannot be removed.
pub fn clear_rewound(run_dir: &Path) -> Result<(), FileError> {
    remove_durably(&run_dir.join(REWOUND_FILE)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::names_in;

    #[test]
    fn switches_between_standby_and_primary() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("recovery.signal"), "").unwrap();
        prepare_standby(dir.path()).unwrap();
        prepare_standby(dir.path()).unwrap();
        assert_eq!(names_in(dir.path()).unwrap(), ["standby.signal"]);
        prepare_primary(dir.path()).unwrap();
        prepare_primary(dir.path()).unwrap();
        assert!(names_in(dir.path()).unwrap().is_empty());
    }

    #[test]
    fn a_base_backup_does_not_start_as_a_primary_and_keeps_its_label() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("backup_label"), "x").unwrap();
        fs::write(dir.path().join("standby.signal"), "").unwrap();
        let error = prepare_primary(dir.path()).unwrap_err();
        assert!(error.to_string().contains(NOT_REPLAYED), "{error}");
        prepare_standby(dir.path()).unwrap();
        let there = names_in(dir.path()).unwrap();
        assert_eq!(there, ["backup_label", "standby.signal"]);
    }

    #[test]
    fn rewound_flag_persists_until_cleared() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(rewound_to(dir.path()).unwrap(), None);
        mark_rewound(dir.path(), Epoch(7)).unwrap();
        assert_eq!(rewound_to(dir.path()).unwrap(), Some(Epoch(7)));
        clear_rewound(dir.path()).unwrap();
        clear_rewound(dir.path()).unwrap();
        assert_eq!(rewound_to(dir.path()).unwrap(), None);
    }

    #[test]
    fn corrupt_rewound_flag_still_counts() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(REWOUND_FILE), "seven").unwrap();
        assert_eq!(rewound_to(dir.path()).unwrap(), Some(Epoch::NONE));
    }
}

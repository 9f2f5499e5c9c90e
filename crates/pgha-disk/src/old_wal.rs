//! Removes WAL that the next checkpoint would remove, when PostgreSQL lacks the free space for that
//! checkpoint.

use std::fs;
use std::path::Path;

use pgha_core::Lsn;
use pgha_data::files::{At as _, FileError, names_in};
use pgha_data::segment_number;

use crate::policy::wal::deletable_files;

/// Removes the oldest files that end before `needed_from`, and returns their names. If the server
/// `archives`, this stops at the first file that is not marked `.done`: on a full disk PostgreSQL
/// may have failed to create its `.ready`.
pub fn remove_old_wal(
    wal_dir: &Path,
    needed_from: Lsn,
    segment_bytes: u64,
    archives: bool,
) -> Result<Vec<String>, FileError> {
    let numbered = names_in(wal_dir)?.into_iter().filter_map(|name| {
        let name = name.into_string().ok()?;
        Some((segment_number(&name, segment_bytes)?, name))
    });
    let done = |name: &str| wal_dir.join(format!("archive_status/{name}.done"));
    let awaits_archive = |name: &str| archives && !done(name).exists();
    let removed = deletable_files(
        numbered.collect(),
        needed_from.0 / segment_bytes,
        awaits_archive,
    );
    for name in &removed {
        let path = wal_dir.join(name);
        fs::remove_file(&path).at("remove", &path)?;
        // Without archiving there is no status file.
        let _ = fs::remove_file(done(name));
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use pgha_core::TimelineId;

    use super::*;
    use pgha_data::segment_name;

    const SEGMENT: u64 = 16 << 20;

    #[test]
    fn keeps_wal_needed_for_recovery_or_archiving() {
        let wal = tempfile::tempdir().expect("a directory");
        fs::create_dir(wal.path().join("archive_status")).expect("made");
        // The timeline changes with the third file.
        let name = |number| {
            segment_name(
                TimelineId(1 + u32::from(number > 255)),
                Lsn(number * SEGMENT),
                SEGMENT,
            )
        };
        let touch = |name: &str| fs::write(wal.path().join(name), "").expect("written");
        (254..262).for_each(|number| touch(&name(number)));
        touch("00000002.history");
        touch(&format!("archive_status/{}.done", name(254)));
        let remove = |from: u64, archives| {
            remove_old_wal(wal.path(), Lsn(from), SEGMENT, archives).expect("removed")
        };
        assert_eq!(remove(255 * SEGMENT - 1, true), [""; 0]);
        // The second file has no status at all.
        assert_eq!(remove(260 * SEGMENT, true), [name(254)]);
        assert_eq!(remove(260 * SEGMENT, false), [255, 256, 257].map(name));
        assert_eq!(remove(260 * SEGMENT + 1, false), [258, 259].map(name));
        assert!(wal.path().join("00000002.history").exists());
    }
}

//! WAL files that wait for `archive_command`, which PostgreSQL marks in `pg_wal/archive_status`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use pgha_core::{Lsn, TimelineId};

use crate::files::{At, FileError, names_in};
use crate::segment::{segment_bytes, segment_number};
use crate::timeline::history_name;

/// The environment variable that tells pgha's own `archive_command` that PostgreSQL has shut down.
pub const AFTER_SHUTDOWN: &str = "PGHA_AFTER_SHUTDOWN";

const STATUS_DIR: &str = "pg_wal/archive_status";

/// The waiting files of `timelines`, oldest first. Segments past the end of their timeline are left
/// out, because a restore could replay them instead of the next timeline.
pub fn find(
    data_dir: &Path,
    timelines: &BTreeMap<TimelineId, Option<Lsn>>,
) -> Result<Vec<String>, FileError> {
    let Some(bytes) = segment_bytes(&data_dir.join("pg_wal")) else {
        return Ok(Vec::new());
    };
    let is_wanted = |name: &&str| {
        timelines.iter().any(|(timeline, end)| {
            let is_complete = |number| end.is_none_or(|end| number < end.0 / bytes);
            *name == history_name(*timeline)
                || name.starts_with(&format!("{:08X}", timeline.0))
                    && segment_number(name, bytes).is_some_and(is_complete)
        })
    };
    let marks = names_in(&data_dir.join(STATUS_DIR))?;
    let names = marks
        .iter()
        .filter_map(|it| it.to_str()?.strip_suffix(".ready"));
    let mut names: Vec<_> = names.filter(is_wanted).map(str::to_owned).collect();
    names.sort();
    Ok(names)
}

/// The file that marks `name` as waiting.
pub fn ready_path(data_dir: &Path, name: &str) -> PathBuf {
    data_dir.join(STATUS_DIR).join(format!("{name}.ready"))
}

/// Whether `name` is marked as archived.
pub fn is_done(data_dir: &Path, name: &str) -> bool {
    data_dir
        .join(STATUS_DIR)
        .join(format!("{name}.done"))
        .exists()
}

/// Marks `name` as archived.
pub fn mark_done(data_dir: &Path, name: &str) -> Result<(), FileError> {
    let done = data_dir.join(STATUS_DIR).join(format!("{name}.done"));
    fs::rename(ready_path(data_dir, name), &done).at("create", &done)
}

/// Replaces the placeholders in an `archive_command`, as PostgreSQL does.
pub fn expand(command: &str, directory: &str, name: &str) -> String {
    let parts = command.split("%%");
    let parts = parts.map(|it| {
        it.replace("%p", &format!("{directory}/%f"))
            .replace("%f", name)
    });
    parts.collect::<Vec<_>>().join("%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_the_given_history_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path();
        fs::create_dir_all(data_dir.join(STATUS_DIR)).unwrap();
        let (history, archived, last) = (
            "00000002.history",
            "000000020000000000000003",
            "000000020000000000000004",
        );
        let segment = fs::File::create(data_dir.join("pg_wal").join(last)).unwrap();
        segment.set_len(16 << 20).unwrap();
        let others = [
            "000000010000000000000001",
            "000000020000000000000002.partial",
            "000000020000000000000005",
            "00000003.history",
        ];
        for name in others.into_iter().chain([last, history, archived]) {
            fs::write(ready_path(data_dir, name), "").unwrap();
        }
        mark_done(data_dir, archived).unwrap();

        let timelines = [(TimelineId(2), Some(Lsn(0x500_0100)))].into();
        assert_eq!(find(data_dir, &timelines).unwrap(), [history, last]);
        assert!(is_done(data_dir, archived) && !is_done(data_dir, last));
    }

    #[test]
    fn placeholders_are_replaced() {
        assert_eq!(expand("cp %p %%f/%%%f", "pg_wal", "A"), "cp pg_wal/A %f/%A");
    }
}

//! Recognizes the empty cluster that a package creates when it is installed.

use std::fs;
use std::path::{Path, PathBuf};

/// The first OID of user objects, which also names their files (`FirstNormalObjectId`).
const FIRST_NORMAL_OID: u32 = 16384;

/// Returns true if the cluster has only the tables and databases of `initdb`. Anything unreadable
/// counts as data.
pub fn is_untouched(data_dir: &Path) -> bool {
    let is_of_initdb = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let digits: String = name.chars().take_while(char::is_ascii_digit).collect();
        !digits
            .parse::<u32>()
            .is_ok_and(|number| number >= FIRST_NORMAL_OID)
    };
    let list = |directory: &Path| -> std::io::Result<Vec<PathBuf>> {
        fs::read_dir(directory)?
            .map(|entry| Ok(entry?.path()))
            .collect()
    };
    let Ok(databases) = list(&data_dir.join("base")) else {
        return false;
    };
    list(&data_dir.join("pg_tblspc")).is_ok_and(|tablespaces| tablespaces.is_empty())
        && databases.iter().all(|database| {
            is_of_initdb(database)
                && list(database).is_ok_and(|files| files.iter().all(|file| is_of_initdb(file)))
        })
}

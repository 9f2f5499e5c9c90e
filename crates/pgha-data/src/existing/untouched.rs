//! Recognizes the empty cluster that a package creates when it is installed.

use std::collections::BTreeSet;
use std::path::Path;

use crate::files::names_in;

/// The first OID of user objects, which also names their files (`FirstNormalObjectId`).
const FIRST_NORMAL_OID: u32 = 16384;
/// `postgres`, `template0` and `template1`.
const DATABASES: usize = 3;

/// Returns true if the cluster has only the tables and databases of `initdb`. Anything unreadable
/// counts as data.
pub fn is_untouched(data_dir: &Path) -> bool {
    let base = data_dir.join("base");
    let Some(databases) = oids_in(&base).filter(|it| it.len() <= DATABASES) else {
        return false;
    };
    let relations = databases
        .iter()
        .map(|it| oids_in(&base.join(it.to_string())));
    // Single-user mode gives new tables low OIDs, but not in `template0`.
    let relations: Option<BTreeSet<_>> = relations.collect();
    relations.is_some_and(|distinct| distinct.len() == 1)
        && names_in(&data_dir.join("pg_tblspc")).is_ok_and(|it| it.is_empty())
}

/// The numbers with which the names in a directory begin. `None` if one is that of a user's object.
fn oids_in(directory: &Path) -> Option<BTreeSet<u32>> {
    let names = names_in(directory).ok()?;
    let oids = names.iter().filter_map(|name| {
        let name = name.to_str()?;
        name.split(['.', '_']).next()?.parse().ok()
    });
    oids.map(|oid| (oid < FIRST_NORMAL_OID).then_some(oid))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_table_from_single_user_mode_is_data() {
        let data = tempfile::tempdir().unwrap();
        let path = |name: &str| data.path().join(name);
        for directory in ["base/4", "base/5", "base/pgsql_tmp", "pg_tblspc"] {
            fs::create_dir_all(path(directory)).unwrap();
        }
        for file in ["base/4/1259", "base/5/1259", "base/5/1259_vm"] {
            fs::write(path(file), "").unwrap();
        }
        assert!(is_untouched(data.path()));
        fs::write(path("base/5/13500"), "").unwrap();
        assert!(!is_untouched(data.path()));
    }
}

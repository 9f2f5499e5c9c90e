//! Repairs the file modes that PostgreSQL and libpq insist on. Kubernetes changes them for `fsGroup`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::Layout;
use crate::files::names_in;

/// Makes the data directory, the keys in it, and pgha's generated files private again. A failure is
/// left for PostgreSQL to report.
pub fn repair(layout: &Layout) {
    // PostgreSQL allows its group to read the directory.
    restrict(&layout.data_dir, 0o027, 0o700);
    let files_in = |directory: &Path| {
        let names = names_in(directory).unwrap_or_default();
        Vec::from_iter(names.iter().map(|name| directory.join(name)))
    };
    let mut keys = files_in(&layout.data_dir);
    keys.retain(|file| file.extension().is_some_and(|it| it == "key"));
    for file in keys.into_iter().chain(files_in(&layout.conf_dir)) {
        // A link leads to a file that others may need, such as the host's own key.
        if fs::symlink_metadata(&file).is_ok_and(|found| found.is_file()) {
            restrict(&file, 0o077, 0o600);
        }
    }
}

fn restrict(path: &Path, forbidden: u32, mode: u32) {
    let before = fs::metadata(path).map_or(0, |found| found.permissions().mode() & 0o7777);
    if before & forbidden != 0 && fs::set_permissions(path, Permissions::from_mode(mode)).is_ok() {
        let path = path.display();
        tracing::warn!("changed the mode of {path} from {before:o} to {mode:o}");
    }
}

//! Counts the panics while a store is being opened. A corrupt file can make the database panic, which
//! aborts the sidecar. Any other death, such as by the OOM killer, says nothing about the store.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::{fs, io};

use parking_lot::Mutex;

use super::disk::ignore_not_found;

const FILE: &str = "panics";
/// In this file, releases up to 0.5 counted every death.
const RELEASED_FILE: &str = "opening";
/// How an error of the operating system appears in the message of a panic.
const OS_ERROR: &str = "Os { code";

/// The file of each store that is being opened, with the count that a panic writes to it. The
/// database has threads of its own, so this is not thread-local.
static OPENING: Mutex<BTreeMap<PathBuf, u32>> = Mutex::new(BTreeMap::new());

/// Counts a panic until it is dropped.
pub(super) struct PanicCounter {
    path: PathBuf,
    /// How many attempts in a row have panicked before this one.
    pub(super) earlier: u32,
}

impl PanicCounter {
    pub(super) fn start(store_dir: &Path) -> io::Result<Self> {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let next = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                // The database also panics if an fsync fails, which says nothing about its content.
                if !panic.to_string().contains(OS_ERROR) {
                    for (path, count) in OPENING.lock().iter() {
                        let _uncounted = fs::write(path, count.to_string());
                    }
                }
                next(panic);
            }));
        });
        let path = store_dir.join(FILE);
        let earlier = match fs::read(&path) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).parse().unwrap_or(1),
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
        OPENING
            .lock()
            .insert(path.clone(), u32::saturating_add(earlier, 1));
        Ok(Self { path, earlier })
    }

    /// Forgets the earlier panics.
    pub(super) fn reset(self) -> io::Result<()> {
        ignore_not_found(fs::remove_file(self.path.with_file_name(RELEASED_FILE)))?;
        ignore_not_found(fs::remove_file(&self.path))
    }
}

impl Drop for PanicCounter {
    fn drop(&mut self) {
        OPENING.lock().remove(&self.path);
    }
}

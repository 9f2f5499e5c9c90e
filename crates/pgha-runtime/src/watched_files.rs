//! Watches user files that are replaced while the sidecar runs, such as renewed certificates and
//! rotated tokens.

use std::path::PathBuf;
use std::time::Duration;

use sha2::{Digest, Sha256};

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Some files, and their content when it was last read.
pub struct WatchedFiles {
    files: Vec<PathBuf>,
    loaded: Content,
    last: Content,
}

/// A hash for each file; `None` for one that cannot be read.
type Content = Vec<Option<[u8; 32]>>;

impl WatchedFiles {
    /// Records the current content. A reader that opens the files afterwards misses no change.
    pub fn new(files: Vec<PathBuf>) -> Self {
        let loaded = content(&files);
        let last = loaded.clone();
        Self {
            files,
            loaded,
            last,
        }
    }

    /// The watched files.
    pub fn files(&self) -> &[PathBuf] {
        &self.files
    }

    /// Calls `read` after each change, for the life of the process. An error is logged, and the
    /// next change triggers a retry. Uses a dedicated thread, so that a hung file system blocks
    /// nothing else.
    pub fn watch(
        mut self,
        read: impl Fn() -> Result<(), String> + Send + 'static,
    ) -> std::io::Result<()> {
        let thread = std::thread::Builder::new().name("watched-files".to_owned());
        let follow = move || {
            loop {
                std::thread::sleep(POLL_INTERVAL);
                if !self.have_changed() {
                    continue;
                }
                match read() {
                    Ok(()) => tracing::info!("reloaded {:?} after a change", self.files),
                    Err(why) => {
                        tracing::warn!("{why}; continuing to use the previously loaded version");
                    }
                }
            }
        };
        thread.spawn(follow).map(drop)
    }

    /// Whether the files have changed and settled. Renewal tools replace one file at a time, so a
    /// change counts only once two polls agree.
    pub fn have_changed(&mut self) -> bool {
        let now = content(&self.files);
        let is_settled = now == self.last;
        self.last = now;
        let have_changed = is_settled && self.last != self.loaded;
        if have_changed {
            self.loaded.clone_from(&self.last);
        }
        have_changed
    }
}

fn content(files: &[PathBuf]) -> Content {
    let read = files.iter().map(std::fs::read);
    read.map(|bytes| Some(Sha256::digest(bytes.ok()?).into()))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    /// As Kubernetes does it: the files are links into a directory, and a link to that directory is
    /// replaced.
    #[test]
    fn change_is_reported_once_after_it_settles() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name: &str| dir.path().join(name);
        for (version, text) in [("1", "old"), ("2", "new")] {
            fs::create_dir(at(version)).expect("made");
            fs::write(at(version).join("tls.crt"), text).expect("written");
        }
        symlink("1", at("data")).expect("linked");
        symlink("data/tls.crt", at("tls.crt")).expect("linked");
        let mut files = WatchedFiles::new(vec![at("tls.crt"), at("tls.key")]);
        assert!(!files.have_changed());
        symlink("2", at("next")).expect("linked");
        fs::rename(at("next"), at("data")).expect("replaced");
        assert!(!files.have_changed(), "the key may still be the old one");
        fs::write(at("tls.key"), "new").expect("written");
        assert!(!files.have_changed(), "more may follow");
        assert!(files.have_changed());
        assert!(!files.have_changed(), "it was read already");
    }
}

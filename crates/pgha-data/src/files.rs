//! Crash-safe file operations: write a temporary file, fsync it, rename it over the old one, and
//! fsync the directory.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tokio::runtime::{Handle, RuntimeFlavor};

/// A file system operation failed.
#[derive(Debug, thiserror::Error)]
#[error("could not {action} {}: {cause}", path.display())]
pub struct FileError {
    /// What pgha tried to do.
    pub action: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The OS error, or the check that failed. Not a `source`, which `{:#}` would print twice.
    pub cause: io::Error,
}

/// Adds context to a file system error.
pub trait At<T> {
    /// Adds the action and the path to the error.
    fn at(self, action: &'static str, path: &Path) -> Result<T, FileError>;
}

impl<T, E: Into<io::Error>> At<T> for Result<T, E> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, FileError> {
        self.map_err(|cause| FileError {
            action,
            path: path.to_owned(),
            cause: cause.into(),
        })
    }
}

/// Runs work that may block on a disk. Only the calling task waits: the other tasks of its runtime
/// move to another thread.
pub fn blocking_io<T>(work: impl FnOnce() -> T) -> T {
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    match flavor {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        // Either there is no other task to block, or blocking is unavoidable.
        Ok(_) | Err(_) => work(),
    }
}

/// Atomically replaces `path` with a file of this content and mode 0600. A crash leaves the old
/// file or the new one, never a partial one.
pub fn write_atomically(path: &Path, content: &[u8]) -> Result<(), FileError> {
    let temp_path = sibling(path, "new");
    blocking_io(|| {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temp_path)
            .at("create", &temp_path)?;
        file.write_all(content).at("write", &temp_path)?;
        file.sync_all().at("flush", &temp_path)?;
        fs::rename(&temp_path, path).at("rename temporary file to", path)?;
        sync_parent(path)
    })
}

/// Flushes every file system that may hold a part of the data directory. On a slow disk that is far
/// quicker than one fsync for each file.
pub fn sync_file_systems(data_dir: &Path) -> Result<(), FileError> {
    let tablespaces = data_dir.join("pg_tblspc");
    let linked = names_in(&tablespaces)?.into_iter();
    let linked = linked.map(|name| tablespaces.join(name));
    let own = [data_dir.to_owned(), data_dir.join("pg_wal")];
    for path in own.into_iter().chain(linked) {
        let opened = File::open(&path).at("open", &path)?;
        let synced = blocking_io(|| nix::unistd::syncfs(&opened)).map_err(io::Error::from);
        synced.at("sync", &path)?;
    }
    Ok(())
}

/// Flushes the directory itself, which makes creations, renames and removals in it durable.
pub fn sync_directory(path: &Path) -> Result<(), FileError> {
    blocking_io(|| File::open(path).and_then(|directory| directory.sync_all()))
        .at("fsync directory", path)
}

/// Flushes the directory that holds `path`.
pub fn sync_parent(path: &Path) -> Result<(), FileError> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_directory(parent),
        Some(_) | None => sync_directory(Path::new(".")),
    }
}

/// Removes a file durably; a missing file is no error. Returns whether the file was there.
pub fn remove_durably(path: &Path) -> Result<bool, FileError> {
    match blocking_io(|| fs::remove_file(path)) {
        Ok(()) => sync_parent(path).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error).at("remove", path),
    }
}

/// Returns the sorted names of a directory's entries.
pub fn names_in(directory: &Path) -> Result<Vec<OsString>, FileError> {
    let entries = fs::read_dir(directory).at("list", directory)?;
    let names = entries.map(|entry| entry.map(|entry| entry.file_name()));
    let mut names = names
        .collect::<io::Result<Vec<_>>>()
        .at("list", directory)?;
    names.sort();
    Ok(names)
}

/// The text of a file, `None` if there is no file.
pub fn read_if_present(path: &Path) -> Result<Option<String>, FileError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).at("read", path),
    }
}

/// Returns `path` with `.suffix` appended. The result is in the same directory, hence on the same
/// file system, so a rename can replace `path`.
pub fn sibling(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".");
    name.push(suffix);
    path.with_file_name(name)
}

/// Writes an executable from a child process. Otherwise another test's child could inherit the
/// descriptor, and Linux refuses to execute a file that is open for writing.
#[cfg(test)]
pub(crate) fn write_executable(path: &Path, content: impl AsRef<[u8]>) {
    let draft = tempfile::NamedTempFile::new().unwrap();
    fs::write(&draft, content).unwrap();
    let mut install = std::process::Command::new("install");
    assert!(
        install
            .arg(draft.path())
            .arg(path)
            .status()
            .unwrap()
            .success()
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn atomic_write_replaces_content_with_mode_0600() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        write_atomically(&path, b"a longer content").unwrap();
        write_atomically(&path, b"short").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"short");
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn slow_disk_does_not_block_other_tasks() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .unwrap();
        let (sender, receiver) = std::sync::mpsc::channel();
        let slow = runtime.spawn(async move {
            // Spawned first, so that this worker owns both tasks.
            tokio::spawn(async move { sender.send(()).unwrap() });
            blocking_io(|| receiver.recv_timeout(std::time::Duration::from_secs(10)))
        });
        runtime.block_on(slow).unwrap().expect("the other task ran");
    }

    #[test]
    fn removing_missing_file_succeeds() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "x").unwrap();
        assert!(remove_durably(&path).unwrap());
        assert!(!remove_durably(&path).unwrap());
    }
}

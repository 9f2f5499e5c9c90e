//! Keeps the files of `logging_collector` through a rewind or re-clone. They may be the only record of
//! why a primary failed.

use std::fs;
use std::path::{Path, PathBuf};

use crate::files::{At as _, FileError, names_in, read_if_present, sibling, write_atomically};
use crate::{Layout, Marker};

fn kept(layout: &Layout) -> PathBuf {
    layout.run_dir.join("kept-logs")
}

/// The file that says where the logs belong, relative to the data directory.
fn origin(layout: &Layout) -> PathBuf {
    sibling(&kept(layout), "origin")
}

/// Moves the logs out of the data directory, if they are in it. Those of an interrupted job stay.
pub fn save(layout: &Layout, log_directory: &Path) -> Result<(), FileError> {
    let data_dir = layout.data_dir.canonicalize().unwrap_or_default();
    let logs = data_dir.join(log_directory).canonicalize();
    let logs = logs.unwrap_or_default();
    let inside = logs.strip_prefix(&data_dir).ok();
    let Some(inside) = inside.filter(|it| !it.as_os_str().is_empty()) else {
        return Ok(());
    };
    if Marker::exists(&layout.run_dir)? {
        return Ok(());
    }
    write_atomically(&origin(layout), inside.as_os_str().as_encoded_bytes())?;
    move_files(&logs, &kept(layout))
}

/// Puts saved logs back, unless the job is unfinished. They replace the source's files of the same
/// name.
pub fn restore(layout: &Layout) -> Result<(), FileError> {
    let (kept, origin) = (kept(layout), origin(layout));
    let Some(inside) = read_if_present(&origin)? else {
        return Ok(());
    };
    if Marker::exists(&layout.run_dir)? || !layout.data_dir.join("PG_VERSION").exists() {
        return Ok(());
    }
    move_files(&kept, &layout.data_dir.join(inside))?;
    let _ = fs::remove_dir(&kept);
    fs::remove_file(&origin).at("remove", &origin)
}

/// Each file is complete in one of the two directories at all times.
fn move_files(from: &Path, to: &Path) -> Result<(), FileError> {
    fs::create_dir_all(to).at("create", to)?;
    for name in names_in(from).unwrap_or_default() {
        let (from, to) = (from.join(&name), to.join(&name));
        if from.is_file() && fs::rename(&from, &to).is_err() {
            // The directories are on different file systems.
            let partial = sibling(&to, "partial");
            let moved = fs::copy(&from, &partial)
                .and_then(|_| fs::rename(&partial, &to))
                .and_then(|()| fs::remove_file(&from));
            if moved.is_err() {
                let _ = fs::remove_file(&partial);
            }
            moved.at("move", &from)?;
        }
    }
    Ok(())
}

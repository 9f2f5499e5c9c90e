//! Keeps a member's configuration files through a rewind or re-clone, which bring those of the source.

use std::fs;
use std::path::PathBuf;

use pgha_core::SystemIdentifier;

use crate::existing::HOST_FILE;
use crate::files::{At as _, FileError, remove_durably, write_atomically};
use crate::{Layout, Marker};

/// `postgresql.conf` comes last: its copy shows that both are complete.
const FILES: [&str; 2] = ["postgresql.auto.conf", "postgresql.conf"];

/// Other data, such as that of another major version, never gets the copies.
fn copy_of(layout: &Layout, data: SystemIdentifier, name: &str) -> PathBuf {
    layout.run_dir.join(format!("{name}.{data}"))
}

/// Saves the files before a job replaces them. The copies of an interrupted job stay.
pub fn save(layout: &Layout, data: SystemIdentifier) -> Result<(), FileError> {
    if Marker::exists(&layout.run_dir)? || copy_of(layout, data, FILES[1]).exists() {
        return Ok(());
    }
    if let Ok(content) = fs::read(layout.data_dir.join(HOST_FILE)) {
        write_atomically(&copy_of(layout, data, HOST_FILE), &content)?;
    }
    for name in FILES {
        let file = layout.data_dir.join(name);
        write_atomically(
            &copy_of(layout, data, name),
            &fs::read(&file).at("read", &file)?,
        )?;
    }
    Ok(())
}

/// Puts saved files back, unless the job is unfinished.
pub fn restore(layout: &Layout, data: SystemIdentifier) -> Result<(), FileError> {
    if !copy_of(layout, data, FILES[1]).exists() || Marker::exists(&layout.run_dir)? {
        return Ok(());
    }
    for name in FILES {
        let copy = copy_of(layout, data, name);
        write_atomically(
            &layout.data_dir.join(name),
            &fs::read(&copy).at("read", &copy)?,
        )?;
    }
    if let Ok(content) = fs::read(copy_of(layout, data, HOST_FILE)) {
        write_atomically(&layout.data_dir.join(HOST_FILE), &content)?;
    }
    let names = FILES.iter().rev().chain([&HOST_FILE]);
    let mut copies = names.map(|name| copy_of(layout, data, name));
    copies.try_for_each(|copy| remove_durably(&copy).map(drop))
}

#[cfg(test)]
mod tests {
    use pgha_core::Epoch;

    use super::*;
    use crate::JobKind;

    #[test]
    fn the_files_survive_an_interrupted_job() {
        let dir = tempfile::tempdir().unwrap();
        let [data_dir, run_dir] = ["data", "run"].map(|name| dir.path().join(name));
        for directory in [&data_dir, &run_dir] {
            fs::create_dir(directory).unwrap();
        }
        let layout = Layout {
            data_dir,
            conf_dir: run_dir.clone(),
            socket_dir: run_dir.clone(),
            run_dir,
        };
        let write = |text| FILES.map(|it| fs::write(layout.data_dir.join(it), text).unwrap());
        let read = || FILES.map(|it| fs::read_to_string(layout.data_dir.join(it)).unwrap());
        let data = SystemIdentifier(7);
        write("own");
        save(&layout, data).unwrap();
        let marker = Marker::begin(&layout.run_dir, JobKind::Rewind, Epoch(1)).unwrap();
        write("source");
        save(&layout, data).unwrap();
        restore(&layout, data).unwrap();
        marker.finish().unwrap();
        restore(&layout, SystemIdentifier(8)).unwrap();
        assert_eq!(read(), ["source"; 2]);
        restore(&layout, data).unwrap();
        assert_eq!(read(), ["own"; 2]);
        write("edited");
        restore(&layout, data).unwrap();
        assert_eq!(read(), ["edited"; 2]);
    }
}

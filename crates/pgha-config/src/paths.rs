//! Files, directories and devices that a configuration names.

use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use pgha_core::free_space::Reserve;
use pgha_core::settings::{format_size, parse_size};

use crate::error::ConfigError;
use crate::resolver::Resolver;

/// Rejects a directory without `mark` if the same relative path resolves elsewhere to one that has
/// it. A rollout or a new working directory can change how a path resolves, and an empty cluster
/// would then start there.
pub(crate) fn refuse_misplaced(
    resolver: &Resolver,
    key: &'static str,
    directory: &Path,
    mark: &str,
    file: Option<&Path>,
) -> Result<(), ConfigError> {
    let Some(text) = resolver.text(key) else {
        return Ok(());
    };
    let folders = [
        std::env::current_dir().ok(),
        std::env::home_dir(),
        file.and_then(Path::parent)
            .and_then(|parent| std::path::absolute(parent).ok()),
    ];
    match find_previous_location(text, directory, mark, folders.into_iter().flatten()) {
        Some(there) => {
            let what = format!(
                "the path now resolves to {}, which has no data, but existing data was found in \
                 {}: specify that path, or move the data",
                directory.display(),
                there.display()
            );
            Err(resolver.refusal(key, what))
        }
        None => Ok(()),
    }
}

/// Finds existing data by resolving `text` against each of `folders`. Release 0.1.0 treated `~` as
/// a plain directory name.
fn find_previous_location(
    text: &str,
    directory: &Path,
    mark: &str,
    folders: impl Iterator<Item = PathBuf>,
) -> Option<PathBuf> {
    if Path::new(text).is_absolute() || directory.join(mark).exists() {
        return None;
    }
    let mut places = folders.map(|folder| folder.join(text));
    places.find(|place| place != directory && place.join(mark).exists())
}

const DEVICE: &str = "watchdog.device";

/// Parses the watchdog device. A member that cannot use it never becomes primary, but still votes
/// and replicates. Only a new member is rejected, since the kernel module may be missing after a
/// reboot. The device is not opened here, as that arms it.
pub(crate) fn parse_watchdog(
    resolver: &mut Resolver,
    is_new: bool,
) -> Result<Option<PathBuf>, ConfigError> {
    let device = resolver.optional_path(DEVICE)?;
    let what = device.as_deref().and_then(watchdog_obstacle);
    match what.filter(|_| is_new) {
        Some(what) => Err(resolver.refusal(DEVICE, what)),
        None => Ok(device),
    }
}

/// Why this user cannot use the device, if so.
pub fn watchdog_obstacle(device: &Path) -> Option<String> {
    let error = access(device, AccessFlags::W_OK).err()?;
    let user = nix::unistd::geteuid();
    Some(format!(
        "device is not writable by user {user}: {}",
        error.desc()
    ))
}

/// Each half of the reserve must hold a few WAL files.
const RESERVE_MIN: u64 = 128 << 20;

pub(crate) fn parse_reserve(resolver: &mut Resolver) -> Result<Option<Reserve>, ConfigError> {
    let shown = resolver.required("disk.reserve", |text| match parse_size(text) {
        None if text.eq_ignore_ascii_case("auto") => Ok("auto".to_owned()),
        Some(bytes @ (0 | RESERVE_MIN..)) => Ok(format_size(bytes)),
        _ => Err("expected auto, a size of at least 128MiB, or 0 for no reserve".to_owned()),
    })?;
    Ok(match parse_size(&shown) {
        None => Some(Reserve::AUTO),
        Some(0) => None,
        Some(bytes) => Some(Reserve::fixed(bytes)),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn finds_data_at_previous_resolution_of_relative_path() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir_all(path("work/~/n1/raft")).unwrap();
        fs::create_dir_all(path("home/n2/raft")).unwrap();
        let folders = || [path("work"), path("home")].into_iter();
        let found =
            |text: &str, now: &str| find_previous_location(text, &path(now), "raft", folders());
        assert_eq!(found("~/n1", "home/n1"), Some(path("work/~/n1")));
        assert_eq!(found("n2", "work/n2"), Some(path("home/n2")));
        assert_eq!(found("n2", "home/n2"), None);
        assert_eq!(found("n3", "work/n3"), None);
        assert_eq!(found("/n2", "work/n2"), None);
        // If both have data, the current resolution wins.
        fs::create_dir_all(path("home/n1/raft")).unwrap();
        assert_eq!(found("~/n1", "home/n1"), None);
    }
}

//! What this process was started with: its program, and variables that nothing else may inherit.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::OnceLock;

/// Where systemd listens. A program that inherits it could speak for the sidecar, and PostgreSQL does.
pub const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// Set in a container, by its engine or by `pgha container` (systemd's "Container Interface").
pub const CONTAINER: &str = "container";

static HIDDEN: OnceLock<Vec<(String, OsString)>> = OnceLock::new();

/// Takes these secrets and the service manager's socket out of the environment. Every child would inherit them
/// otherwise: the user's scripts, programs of PostgreSQL, and whatever these start. Call this before a second
/// thread is started.
#[allow(unsafe_code)]
pub fn hide(secrets: impl Iterator<Item = String>) {
    let names = secrets.chain([NOTIFY_SOCKET.to_owned()]);
    let given = names.filter_map(|name| {
        let value = std::env::var_os(&name)?;
        Some((name, value))
    });
    let hidden = HIDDEN.get_or_init(|| given.collect()).iter();
    let hidden = hidden.map(|(name, _)| OsString::from(name));
    // An empty variable counts as absent, whatever reads it.
    let empty = std::env::vars_os().filter(|(name, value)| {
        value.is_empty() && name.to_str().is_some_and(|name| name.starts_with("PGHA_"))
    });
    for name in hidden.chain(empty.map(|(name, _)| name)) {
        // SAFETY: this is the only thread, so no other one reads the environment meanwhile.
        unsafe { std::env::remove_var(name) };
    }
}

/// What was taken out: for the configuration of this process, and for the sidecar that takes its place.
pub fn hidden() -> impl Iterator<Item = (OsString, OsString)> {
    let hidden = HIDDEN.get().into_iter().flatten();
    hidden.map(|(name, value)| (name.into(), value.clone()))
}

/// The name of this host, where it is text.
pub fn host_name() -> Option<String> {
    hostname::get().ok()?.into_string().ok()
}

/// The path or name by which this program was started.
pub fn started_as() -> OsString {
    std::env::args_os().next().unwrap_or_default()
}

/// This program, for what PostgreSQL and others run.
pub fn own_program() -> PathBuf {
    let name = started_as();
    installed(&name).unwrap_or_else(|| name.into())
}

/// The file that is installed under that name by now. The kernel would tell which file runs: after an upgrade that may be
/// the old one still, moved aside or left where a link has pointed.
pub fn installed(name: &OsStr) -> Option<PathBuf> {
    if name.as_bytes().contains(&b'/') {
        return std::path::absolute(name).ok();
    }
    let directories = std::env::var_os("PATH")?;
    let mut found = std::env::split_paths(&directories).map(|directory| directory.join(name));
    found.find(|program| program.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Not the file that runs: an operator moves it aside, or points a link to the new version.
    #[test]
    fn after_an_upgrade_the_file_that_is_installed_goes_on() {
        let dir = tempfile::tempdir().expect("a directory");
        let link = dir.path().join("pgha");
        std::os::unix::fs::symlink("/opt/pgha-0.2.0/pgha", &link).expect("linked");
        assert_eq!(installed(link.as_os_str()), Some(link));
        assert!(installed(OsStr::new("sh")).is_some_and(|program| program.ends_with("bin/sh")));
        assert_eq!(installed(OsStr::new("no-such-program")), None);
    }
}

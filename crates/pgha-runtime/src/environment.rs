//! What this process was started with: its binary, and variables that no child may inherit.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::OnceLock;

/// systemd's notification socket. A child that inherits it could send notifications as the sidecar,
/// and PostgreSQL does.
pub const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// Set in a container, by its engine or by `pgha container` (systemd's "Container Interface").
pub const CONTAINER: &str = "container";

static HIDDEN: OnceLock<Vec<(String, OsString)>> = OnceLock::new();

/// Removes these secrets and the service manager's socket from the environment. Otherwise every
/// child would inherit them: user scripts, PostgreSQL's binaries, and whatever those start. Call
/// this before starting a second thread.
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

/// The removed variables, for this process's configuration and for the sidecar that replaces it.
pub fn hidden() -> impl Iterator<Item = (OsString, OsString)> {
    let hidden = HIDDEN.get().into_iter().flatten();
    hidden.map(|(name, value)| (name.into(), value.clone()))
}

/// The host name, if it is valid UTF-8.
pub fn host_name() -> Option<String> {
    hostname::get().ok()?.into_string().ok()
}

/// The path or name with which this process was started (`argv[0]`).
pub fn started_as() -> OsString {
    std::env::args_os().next().unwrap_or_default()
}

/// The path of the pgha binary, for commands that PostgreSQL and others run.
pub fn own_binary() -> PathBuf {
    let name = started_as();
    installed_binary(&name).unwrap_or_else(|| name.into())
}

/// Finds the binary currently installed under `name`. The kernel only reports the running one,
/// which after a rollout may be the old binary, moved aside or a link's former target.
pub fn installed_binary(name: &OsStr) -> Option<PathBuf> {
    if name.as_bytes().contains(&b'/') {
        return std::path::absolute(name).ok();
    }
    let directories = std::env::var_os("PATH")?;
    let mut found = std::env::split_paths(&directories).map(|directory| directory.join(name));
    found.find(|binary| binary.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The running binary is the wrong one: an operator moves it aside, or points a link to the new
    /// version.
    #[test]
    fn resolves_the_installed_binary_after_a_rollout() {
        let dir = tempfile::tempdir().expect("a directory");
        let link = dir.path().join("pgha");
        std::os::unix::fs::symlink("/opt/pgha-0.2.0/pgha", &link).expect("linked");
        assert_eq!(installed_binary(link.as_os_str()), Some(link));
        assert!(
            installed_binary(OsStr::new("sh")).is_some_and(|binary| binary.ends_with("bin/sh"))
        );
        assert_eq!(installed_binary(OsStr::new("no-such-program")), None);
    }
}

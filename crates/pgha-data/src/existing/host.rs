//! Where clients and tools on the host of an adopted server find it: its sockets, PID file and log.

use std::path::{Path, PathBuf};

use super::{ConfEntry, DEBIAN_CONFIG_DIR, read_conf};
use crate::config::{GENERATED_HEADER, INCLUDE_FILE, conf_text};
use crate::files::{At as _, FileError, read_if_present, write_atomically};

/// The file in the data directory. PostgreSQL does not read it, so the servers that pgha starts for
/// trials and test restores claim none of these names.
pub const HOST_FILE: &str = "pgha.host";
const SOCKETS: &str = "unix_socket_directories";
const PERMISSIONS: &str = "unix_socket_permissions";
const PID_FILE: &str = "external_pid_file";
const LOG_FILE: &str = "log_file";
const DETACHED_HEADER: &str = "# Written by pgha";

/// The content of [`HOST_FILE`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostSettings {
    /// `unix_socket_directories`.
    pub socket_dirs: Option<String>,
    /// `unix_socket_permissions`.
    pub socket_permissions: Option<String>,
    /// `external_pid_file`, by which Debian's tools see that the server runs.
    pub pid_file: Option<String>,
    /// The file that gets the server's standard error.
    pub log_file: Option<String>,
}

impl HostSettings {
    /// Reads the file. A missing or unreadable one has no settings.
    pub fn stored(data_dir: &Path) -> Self {
        Self::of(&read_conf(&data_dir.join(HOST_FILE)).unwrap_or_default())
    }

    /// The settings of a plain server with this configuration file.
    pub(super) fn of_server(given: &[ConfEntry], config_file: Option<&Path>) -> Self {
        let log_file = config_file.and_then(|it| debian_log(it, Path::new(DEBIAN_CONFIG_DIR)));
        Self {
            log_file: log_file.map(|it| it.display().to_string()),
            ..Self::of(given)
        }
    }

    fn of(given: &[ConfEntry]) -> Self {
        let value = |name: &str| Some(given.iter().rfind(|it| it.name == name)?.value.clone());
        let path = |name: &str| value(name).filter(|it| Path::new(it).is_absolute());
        Self {
            socket_dirs: value(SOCKETS),
            socket_permissions: value(PERMISSIONS),
            pid_file: path(PID_FILE),
            log_file: path(LOG_FILE),
        }
    }

    /// The socket directories that pgha can keep. A relative one is inside the data directory, where
    /// backups would meet pgha's link, and an abstract socket can have no link.
    pub fn socket_dirs(&self) -> Option<Vec<PathBuf>> {
        let listed = list_items(self.socket_dirs.as_deref()?).map(PathBuf::from);
        Some(listed.filter(|it| it.is_absolute()).collect())
    }

    pub(super) fn write(&self, data_dir: &Path, header: &str) -> Result<(), FileError> {
        let all = [
            (SOCKETS, &self.socket_dirs),
            (PERMISSIONS, &self.socket_permissions),
            (PID_FILE, &self.pid_file),
            (LOG_FILE, &self.log_file),
        ];
        let given = all
            .into_iter()
            .filter_map(|(name, value)| Some((name, value.as_deref()?)));
        let file = data_dir.join(HOST_FILE);
        let text = conf_text(given).at("write", &file)?;
        write_atomically(&file, format!("{header}\n{text}").as_bytes())
    }

    /// Records that the addresses and sockets in PostgreSQL's own files do not apply to this data.
    pub fn detach(data_dir: &Path) -> Result<(), FileError> {
        Self::stored(data_dir).write(data_dir, DETACHED_HEADER)
    }
}

/// Whether the server ran without pgha, so that its own files say where its clients connect.
pub(super) fn is_plain(data_dir: &Path) -> Result<bool, FileError> {
    let stored = read_if_present(&data_dir.join(HOST_FILE))?;
    let is_detached = stored.is_some_and(|text| !text.starts_with(GENERATED_HEADER));
    Ok(!is_detached && !data_dir.join(INCLUDE_FILE).exists())
}

/// The items of a parameter that is a list.
pub fn list_items(list: &str) -> impl Iterator<Item = &str> {
    let items = list.split(',').map(|it| it.trim_matches([' ', '"', '\'']));
    items.filter(|item| !item.is_empty())
}

/// The file to which `pg_ctlcluster` sends the output of the cluster with this configuration.
fn debian_log(config_file: &Path, clusters: &Path) -> Option<PathBuf> {
    let directory = config_file.parent()?;
    let cluster = directory.strip_prefix(clusters).ok()?.to_str()?;
    let usual = format!(
        "/var/log/postgresql/postgresql-{}.log",
        cluster.replace('/', "-")
    );
    let linked = directory.join("log").read_link();
    Some(linked.map_or_else(|_| usual.into(), |target| directory.join(target)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debian_names_the_log_after_the_cluster_unless_it_has_a_link() {
        let root = tempfile::tempdir().unwrap();
        let cluster = root.path().join("15/main");
        std::fs::create_dir_all(&cluster).unwrap();
        let log = || debian_log(&cluster.join("postgresql.conf"), root.path()).unwrap();
        let usual = Path::new("/var/log/postgresql/postgresql-15-main.log");
        assert_eq!(log(), usual);
        std::os::unix::fs::symlink("/srv/main.log", cluster.join("log")).unwrap();
        assert_eq!(log(), Path::new("/srv/main.log"));
        let elsewhere = debian_log(Path::new("/data/postgresql.conf"), root.path());
        assert_eq!(elsewhere, None);
    }
}

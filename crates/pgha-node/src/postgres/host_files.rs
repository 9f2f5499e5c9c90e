//! The files by which clients and tools on this host find PostgreSQL: sockets, PID file and log.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use pgha_core::report::Finding;
use pgha_data::existing::{HOST_FILE, HostSettings};
use pgha_data::postmaster::running_postmaster;
use pgha_data::sockets;

use super::LocalPostgres;

impl LocalPostgres {
    /// The socket directories beside pgha's own. An adopted server gets no others than it had.
    pub(crate) fn client_socket_dirs(&self, host: &HostSettings) -> Vec<PathBuf> {
        let configured = || Vec::from_iter(self.config.postgres.client_socket_dir.clone());
        let mut all = host.socket_dirs().unwrap_or_else(configured);
        let is_own = |it: &Path| {
            let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
            real(it) == real(&self.layout.socket_dir) || real(it).starts_with(&self.layout.data_dir)
        };
        all.retain(|it| !is_own(it));
        all
    }

    /// Whether the users' `local` rules decide the superuser's logins, once pgha has its own role.
    pub(super) fn has_plain_socket_rules(&self) -> bool {
        let adopted = || HostSettings::stored(&self.layout.data_dir).socket_dirs();
        self.config.postgres.local_trust || adopted().is_some_and(|it| !it.is_empty())
    }

    /// Prepares a start, and returns further settings for its command line. PostgreSQL starts without
    /// what this host does not allow, and [`Self::publish_host_files`] reports that.
    pub(super) fn prepare_host_files(&self) -> Vec<String> {
        let host = HostSettings::stored(&self.layout.data_dir);
        if let Err(error) = self.link_log(host.log_file.as_deref()) {
            tracing::warn!(%error, "could not use the log_file in {HOST_FILE}");
        }
        let mut directories = self.client_socket_dirs(&host);
        directories.retain(|directory| {
            let prepared = sockets::prepare(directory, self.config.postgres.listen.port());
            let shown = directory.display();
            prepared
                .inspect_err(|error| tracing::warn!(%error, "could not create a socket in {shown}"))
                .is_ok()
        });
        let all = [&self.layout.socket_dir].into_iter().chain(&directories);
        let all = Vec::from_iter(all.map(|it| format!("\"{}\"", it.display())));
        let all = (all.len() > 1).then(|| format!("unix_socket_directories={}", all.join(",")));
        let permissions = host.socket_permissions.into_iter();
        let permissions = permissions.map(|mode| format!("unix_socket_permissions={mode}"));
        permissions.chain(all).collect()
    }

    /// Makes pgha's name for the log a link to the adopted server's file.
    fn link_log(&self, target: Option<&str>) -> io::Result<()> {
        let own = self.log_path();
        if own.is_symlink() {
            fs::remove_file(&own)?;
        }
        let Some(target) = target else { return Ok(()) };
        let mut options = File::options();
        options.append(true).create(true).mode(0o640).open(target)?;
        if own.exists() {
            fs::rename(&own, own.with_extension("log.old"))?;
        }
        symlink(target, own)
    }

    /// Creates the links to the sockets of the running server, and its PID file. This is repeated,
    /// because systemd removes that file whenever something starts Debian's disabled service.
    pub fn publish_host_files(&self) -> Option<Finding> {
        let pid = running_postmaster(&self.layout.data_dir)?;
        let host = HostSettings::stored(&self.layout.data_dir);
        let port = self.config.postgres.listen.port();
        let application_port = self.config.listeners.proxy_read_write.port();
        // Members on one host may share this directory, and the port.
        let _ = sockets::link(&self.layout.socket_dir, application_port, port);
        let mut missing = Vec::new();
        for directory in self.client_socket_dirs(&host) {
            let linked = fs::metadata(sockets::socket_path(&directory, port))
                .and_then(|_| sockets::link(&directory, application_port, port));
            let socket = sockets::socket_path(&directory, application_port);
            missing.extend(linked.err().map(|it| format!("{}: {it}", socket.display())));
        }
        if let Some(file) = &host.pid_file {
            let written = write_pid_file(Path::new(file), pid);
            missing.extend(written.err().map(|it| format!("{file}: {it}")));
        }
        (!missing.is_empty()).then(|| Finding {
            text: format!("local clients and tools lack {}", missing.join("; and ")),
            hint: format!(
                "create the directory for PostgreSQL's user, or correct {}; then run `pgha-ctl restart {}`",
                self.layout.data_dir.join(HOST_FILE).display(),
                self.config.name
            ),
        })
    }
}

fn write_pid_file(file: &Path, pid: u32) -> io::Result<()> {
    let found = fs::read_to_string(file).unwrap_or_default();
    let found: Option<u32> = found.trim().parse().ok();
    let is_postgres = |pid: u32| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm"));
        name.is_ok_and(|name| name.starts_with("postgres"))
    };
    match found {
        Some(found) if found == pid => Ok(()),
        Some(found) if is_postgres(found) => Err(io::Error::other("another server uses it")),
        _ => {
            fs::write(file, format!("{pid}\n"))?;
            fs::set_permissions(file, Permissions::from_mode(0o644))
        }
    }
}

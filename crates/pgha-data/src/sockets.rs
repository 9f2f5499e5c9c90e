//! PostgreSQL's Unix sockets for local clients.

use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::unistd::{AccessFlags, access};

use crate::files::sibling;

/// The socket at which clients look for a server with this port.
pub fn socket_path(directory: &Path, port: u16) -> PathBuf {
    directory.join(format!(".s.PGSQL.{port}"))
}

/// Removes what a stopped server has left. Fails if PostgreSQL could not create the socket, which
/// would keep it from starting.
pub fn prepare(directory: &Path, port: u16) -> io::Result<()> {
    access(directory, AccessFlags::W_OK | AccessFlags::X_OK)?;
    let socket = socket_path(directory, port);
    remove_unless_served(&socket)?;
    remove(&sibling(&socket, "lock"))
}

/// Lets clients that name the applications' port reach the socket of PostgreSQL's own.
pub fn link(directory: &Path, application_port: u16, port: u16) -> io::Result<()> {
    let (link, target) = (
        socket_path(directory, application_port),
        socket_path(Path::new(""), port),
    );
    if link.read_link().is_ok_and(|found| found == target) {
        return Ok(());
    }
    remove_unless_served(&link)?;
    symlink(target, link)
}

fn remove_unless_served(socket: &Path) -> io::Result<()> {
    match UnixStream::connect(socket).map_err(|error| (error.kind(), error)) {
        Ok(_) => Err(io::Error::other("another server uses it")),
        Err((io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused, _)) => remove(socket),
        Err((_, error)) => Err(error),
    }
}

fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn the_socket_of_another_server_is_replaced_only_after_it_has_stopped() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let other = UnixListener::bind(socket_path(directory, 5432)).unwrap();
        prepare(directory, 5432).unwrap_err();
        link(directory, 5432, 5433).unwrap_err();
        drop(other);
        link(directory, 5432, 5433).unwrap();
        let _own = UnixListener::bind(socket_path(directory, 5433)).unwrap();
        link(directory, 5432, 5433).unwrap();
        UnixStream::connect(socket_path(directory, 5432)).unwrap();
    }
}

//! A PostgreSQL-style Unix socket, for applications that cannot use TCP. It forwards to this
//! process's read-write port, so it adds nothing to the path of TCP clients.

use std::fs::{self, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use pgha_runtime::net::reachable;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::sleep;

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The socket file, removed on drop.
pub(super) struct Socket(PathBuf);

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Listens in `directory` for at most `clients_max` clients at a time; the next ones wait to be
/// accepted.
pub(super) async fn open(
    directory: &Path,
    port: SocketAddr,
    clients_max: usize,
) -> anyhow::Result<Socket> {
    // Clients expect PostgreSQL's socket name.
    let path = directory.join(format!(".s.PGSQL.{}", port.port()));
    if UnixStream::connect(&path).await.is_ok() {
        bail!("{path:?} is in use by another process: stop that process or change --socket-dir");
    }
    // Remove a stale socket of a killed process. Any other file stays, and makes the bind fail.
    if let Ok(found) = fs::symlink_metadata(&path)
        && std::os::unix::fs::FileTypeExt::is_socket(&found.file_type())
    {
        let _ = fs::remove_file(&path);
    }
    let listener = UnixListener::bind(&path);
    let listener = listener.with_context(|| {
        format!("could not listen on {path:?}: set --socket-dir to a directory that this user can write to")
    })?;
    let socket = Socket(path);
    // As with PostgreSQL, any local user may connect, and authenticates to the server.
    fs::set_permissions(&socket.0, Permissions::from_mode(0o777))?;
    tokio::spawn(accept(listener, reachable(port), clients_max));
    Ok(socket)
}

async fn accept(listener: UnixListener, port: SocketAddr, clients_max: usize) {
    let permits = Arc::new(Semaphore::new(clients_max));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let Ok((client, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        tokio::spawn(async move {
            if let Err(error) = forward(client, port).await {
                tracing::debug!(%error, "could not forward a Unix socket connection");
            }
            drop(permit);
        });
    }
}

async fn forward(mut client: UnixStream, port: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(port).await?;
    server.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn clients_of_the_socket_reach_the_port() {
        let directory = tempfile::tempdir().expect("a directory");
        let listener = TcpListener::bind("0.0.0.0:0").await.expect("a free port");
        let port = listener.local_addr().expect("bound");
        let path = directory.path().join(format!(".s.PGSQL.{}", port.port()));
        // Left by a process that was killed.
        drop(UnixListener::bind(&path).expect("bound"));
        let socket = open(directory.path(), port, 1).await.expect("opened");
        let mut client = UnixStream::connect(&path).await.expect("accepted");
        client.write_all(b"hello").await.expect("sent");
        let (mut server, _) = listener.accept().await.expect("a connection");
        let mut received = [0; 5];
        server.read_exact(&mut received).await.expect("passed on");
        assert_eq!(&received, b"hello");
        let second = open(directory.path(), port, 1).await.map(drop);
        let refusal = second.expect_err("it is taken").to_string();
        assert!(refusal.contains("--socket-dir"), "{refusal}");
        drop(socket);
        assert!(!path.exists());
    }
}

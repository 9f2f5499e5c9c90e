//! A PostgreSQL-style Unix socket, for applications that cannot use TCP. It forwards to this
//! process's read-write port, so it adds nothing to the path of TCP clients.

use std::fs::{self, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use pgha_runtime::net::reachable;
use pgha_session_proxy::Listeners;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A listening socket. Dropping it removes its file, unless another process has taken over.
pub(super) struct Socket {
    path: Option<PathBuf>,
    accepting: AbortOnDropHandle<()>,
    clients: TaskTracker,
}

impl Socket {
    /// Stops accepting, and waits until the clients have disconnected.
    pub(super) async fn retire(&mut self) {
        self.path = None;
        self.accepting.abort();
        self.clients.close();
        self.clients.wait().await;
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.path.as_ref().map(fs::remove_file);
    }
}

pub(super) fn listen(
    directory: &Path,
    port: SocketAddr,
    listeners: &mut Listeners,
) -> anyhow::Result<(UnixListener, PathBuf)> {
    // Clients expect PostgreSQL's socket name.
    let path = directory.join(format!(".s.PGSQL.{}", port.port()));
    let listener = listeners.get_or_bind(&path.to_string_lossy(), || bind(&path))?;
    Ok((listener.try_into()?, path))
}

/// Serves at most `clients_max` clients at a time; the next ones wait to be accepted.
pub(super) fn serve(
    (listener, path): (UnixListener, PathBuf),
    port: SocketAddr,
    clients_max: usize,
) -> Socket {
    let clients = TaskTracker::new();
    let accepting = accept(listener, reachable(port), clients.clone(), clients_max);
    Socket {
        path: Some(path),
        accepting: AbortOnDropHandle::new(tokio::spawn(accepting)),
        clients,
    }
}

fn bind(path: &Path) -> anyhow::Result<net::UnixListener> {
    if net::UnixStream::connect(path).is_ok() {
        bail!("{path:?} is in use by another process: stop that process or change --socket-dir");
    }
    // Remove a stale socket of a killed process. Any other file stays, and makes the bind fail.
    if let Ok(found) = fs::symlink_metadata(path)
        && std::os::unix::fs::FileTypeExt::is_socket(&found.file_type())
    {
        let _ = fs::remove_file(path);
    }
    let listener = net::UnixListener::bind(path);
    let listener = listener.with_context(|| {
        format!("could not listen on {path:?}: set --socket-dir to a directory that this user can write to")
    })?;
    listener.set_nonblocking(true)?;
    // As with PostgreSQL, any local user may connect, and authenticates to the server.
    fs::set_permissions(path, Permissions::from_mode(0o777))?;
    Ok(listener)
}

async fn accept(
    listener: UnixListener,
    port: SocketAddr,
    clients: TaskTracker,
    clients_max: usize,
) {
    let permits = Arc::new(Semaphore::new(clients_max));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let Ok((client, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        clients.spawn(async move {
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
        let open = || listen(directory.path(), port, &mut Listeners::default());
        let socket = serve(open().expect("opened"), port, 1);
        let mut client = UnixStream::connect(&path).await.expect("accepted");
        client.write_all(b"hello").await.expect("sent");
        let (mut server, _) = listener.accept().await.expect("a connection");
        let mut received = [0; 5];
        server.read_exact(&mut received).await.expect("passed on");
        assert_eq!(&received, b"hello");
        let second = open().map(drop);
        let refusal = second.expect_err("it is taken").to_string();
        assert!(refusal.contains("--socket-dir"), "{refusal}");
        drop(socket);
        assert!(!path.exists());
    }
}

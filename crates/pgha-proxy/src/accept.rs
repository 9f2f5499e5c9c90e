//! The accept loop of one port.

use std::convert::Infallible;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};

use crate::handshake;
use crate::preamble::PortKind;
use crate::routes::{Route, Routes};
use crate::runtime::{Worker, WorkerSlot};
use crate::shared::{ConnectionSlot, Shared};
use crate::socket::BACKLOG;
use crate::stats::count;

/// Pause after a failure for lack of descriptors or memory: a retry at once would only burn a core.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How often to check the connection limit, even without a notification that a connection has
/// closed.
const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum interval between warnings about the connection limit.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Accepts until its task is dropped. Runs on the first of `workers`.
pub(crate) async fn accept_loop(
    listener: std::net::TcpListener,
    port: PortKind,
    shared: Arc<Shared>,
    workers: Vec<Arc<Worker>>,
) -> io::Result<()> {
    match accept(&TcpListener::from_std(listener)?, port, &shared, &workers).await {}
}

/// Serves the primary port. It really does not listen while another member is primary, because libpq
/// tries its next host only after a refused connection. A client that was held is forwarded.
pub(crate) async fn accept_unless_replica(
    listener: std::net::TcpListener,
    shared: Arc<Shared>,
    workers: Vec<Arc<Worker>>,
) -> io::Result<()> {
    let is_replica = |routes: &Arc<Routes>| matches!(routes.read_write, Route::Remote { .. });
    let (mut routes, port) = (shared.routes.clone(), PortKind::ReadWrite);
    loop {
        // The event loop would take a socket that has stopped listening for closed, and never reset
        // that.
        let registered = TcpListener::from_std(listener.try_clone()?)?;
        tokio::select! {
            never = accept(&registered, port, &shared, &workers) => match never {},
            true = async { routes.wait_for(is_replica).await.is_ok() } => {}
        }
        drop(registered);
        while let Ok((stream, peer)) = listener.accept() {
            stream.set_nonblocking(true)?;
            assign_to_worker(TcpStream::from_std(stream)?, peer, port, &shared, &workers);
        }
        // The address stays bound.
        SockRef::from(&listener).shutdown(Shutdown::Read)?;
        routes
            .wait_for(|it| !is_replica(it))
            .await
            .map_err(io::Error::other)?;
        // The driver finds the read-write ports at the end of its list instead.
        let listening = SockRef::from(&listener).listen(BACKLOG);
        listening.inspect_err(
            |error| tracing::error!(%error, "could not listen on proxy.primary again"),
        )?;
    }
}

async fn accept(
    listener: &TcpListener,
    port: PortKind,
    shared: &Arc<Shared>,
    workers: &[Arc<Worker>],
) -> Infallible {
    let mut logged_at = None;
    loop {
        wait_for_capacity(shared, port, &mut logged_at).await;
        match listener.accept().await {
            Ok((stream, peer)) => assign_to_worker(stream, peer, port, shared, workers),
            Err(error) => pause_after(&error, port, shared).await,
        }
    }
}

async fn wait_for_capacity(shared: &Shared, port: PortKind, logged_at: &mut Option<Instant>) {
    loop {
        let freed = shared.freed.notified();
        let max = shared.limits.connections_max;
        if shared.connections() < max as u64 {
            return;
        }
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(
                max,
                ?port,
                "open file limit reached: new connections wait in the listen backlog; raise the \
                 hard limit (systemd: LimitNOFILE; shell: `ulimit -Hn`)"
            );
        }
        // Woken or not, the count decides.
        let _ = tokio::time::timeout(CAPACITY_POLL_INTERVAL, freed).await;
    }
}

async fn pause_after(error: &io::Error, port: PortKind, shared: &Shared) {
    // The client left before it was accepted: accept(2) says to try again.
    if error.kind() == io::ErrorKind::ConnectionAborted {
        return;
    }
    count(&shared.stats.accept_failures_total);
    tracing::warn!(%error, ?port, "could not accept connection; new connections wait in the listen backlog");
    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
}

fn assign_to_worker(
    stream: TcpStream,
    peer: SocketAddr,
    port: PortKind,
    shared: &Arc<Shared>,
    workers: &[Arc<Worker>],
) {
    count(match port {
        PortKind::ReadWrite => &shared.stats.read_write_accepted_total,
        PortKind::ReadOnly => &shared.stats.read_only_accepted_total,
    });
    let workers = workers.iter().enumerate();
    let least_busy = workers.min_by_key(|(_, worker)| worker.connections());
    let Some((index, worker)) = least_busy else {
        return;
    };
    let (worker_slot, connection_slot) = (WorkerSlot::take(worker), ConnectionSlot::take(shared));
    let (shared, worker) = (Arc::clone(shared), Arc::clone(worker));
    let handle = worker.handle.clone();
    if index == 0 {
        handle.spawn(async move {
            let _counted = (worker_slot, connection_slot);
            handshake::serve(stream, peer, port, shared, worker).await;
        });
        return;
    }
    // A socket belongs to the event loop of one worker: detach it here, and attach it there.
    let detached = stream.into_std();
    handle.spawn(async move {
        let _counted = (worker_slot, connection_slot);
        match detached.and_then(TcpStream::from_std) {
            Ok(client) => handshake::serve(client, peer, port, shared, worker).await,
            Err(error) => tracing::warn!(%error, %peer, "could not register an accepted connection for polling"),
        }
    });
}

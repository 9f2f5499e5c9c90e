//! Accepts clients, and distributes them over the worker threads.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use pgha_proxy::{FirstPacket, Listen, PortKind, parse_first_packet};
use pgha_session::Session;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::driver::Driver;
use crate::members::Stage;
use crate::metrics::Metrics;
use crate::shared::Shared;
use crate::sockets::linger;
use crate::takeover::Listeners;
use crate::tracker::Tracker;
use crate::upstream;

const WORKER_NAME: &str = "sessions";
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long the sessions that outlast a drain get to send their error.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The bound ports of a proxy that keeps sessions.
pub struct Proxy {
    shared: Arc<Shared>,
    listeners: [Option<TcpListener>; 2],
    workers: Vec<Handle>,
    connections: Arc<Semaphore>,
    next_id: AtomicUsize,
    retired: CancellationToken,
}

impl Proxy {
    /// Binds the read-write and the read-only port, and makes the tracker poll the session status.
    pub fn bind(
        ports: [Option<Listen>; 2],
        listeners: &mut Listeners,
        config: Config,
        tracker: &mut Tracker,
    ) -> anyhow::Result<Self> {
        let mut bind = |(address, flag): Listen| {
            let listener = listeners.tcp(address);
            listener.with_context(|| format!("could not listen on {address} (change {flag})"))
        };
        let [read_write, read_only] = ports.map(|port| port.map(&mut bind).transpose());
        let ports = [read_write?, read_only?];
        let workers: io::Result<_> = (0..config.limits.workers).map(|_| start_worker()).collect();
        let (view, relay) = (tracker.view.clone(), listeners.cancel_relay()?);
        let shared = Arc::new(Shared::new(config, view, Metrics::new()?, relay));
        tracker.sessions = Some(Arc::clone(&shared));
        Ok(Self {
            listeners: ports,
            workers: workers.context("could not start a worker thread")?,
            connections: Arc::new(Semaphore::new(shared.config.limits.connections_max)),
            shared,
            next_id: AtomicUsize::new(0),
            retired: CancellationToken::new(),
        })
    }

    pub fn metrics(&self) -> Metrics {
        self.shared.metrics.clone()
    }

    /// Once it is awaited, stops accepting, and waits until all clients have disconnected.
    pub fn retirement(&self) -> impl Future<Output = ()> + use<> {
        let (retired, connections) = (self.retired.clone(), Arc::clone(&self.connections));
        let all = self
            .shared
            .config
            .limits
            .connections_max
            .try_into()
            .unwrap_or(u32::MAX);
        async move {
            retired.cancel();
            drop(connections.acquire_many(all).await);
        }
    }

    /// Serves until `stop`, and then until the open transactions have finished or timed out.
    pub async fn run(self, stop: CancellationToken) {
        let shared = Arc::clone(&self.shared);
        tokio::select! {
            () = self.serve(stop) => {}
            never = serve_relayed_cancels(&shared) => match never {},
            never = shared.metrics.log_increases() => match never {},
        }
    }

    async fn serve(self, stop: CancellationToken) {
        let [read_write, read_only] = &self.listeners;
        tokio::select! {
            never = self.accept(read_write.as_ref(), PortKind::ReadWrite) => match never {},
            never = self.accept(read_only.as_ref(), PortKind::ReadOnly) => match never {},
            () = stop.cancelled() => {}
            () = self.retired.cancelled() => {}
        }
        drop(self.listeners);
        stop.cancelled().await;
        let grace = self.shared.config.limits.shutdown_grace;
        for (stage, limit) in [(Stage::Draining, grace), (Stage::Stopping, STOP_TIMEOUT)] {
            self.shared.update_view(|view| view.stage = stage);
            // Only sessions subscribe to the view.
            let _ = timeout(limit, self.shared.view.closed()).await;
        }
    }

    async fn accept(&self, listener: Option<&TcpListener>, port: PortKind) -> ! {
        let Some(listener) = listener else {
            pending::<!>().await;
        };
        loop {
            let permit = Arc::clone(&self.connections).acquire_owned().await;
            let Ok(client) = listener
                .accept()
                .await
                .and_then(|(client, _)| client.into_std())
            else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let (shared, id) = (
                Arc::clone(&self.shared),
                self.next_id.fetch_add(1, Ordering::Relaxed),
            );
            self.workers[id % self.workers.len()].spawn(async move {
                let limit = shared.config.limits.startup_timeout;
                // Boxed, so that a long session does not keep the memory.
                match Box::pin(timeout(limit, admit(shared, id, port, client))).await {
                    Ok(Ok(Some(driver))) => linger(driver.run().await).await,
                    Ok(Err(error)) => tracing::debug!("connection rejected: {error:#}"),
                    Ok(Ok(None)) | Err(_) => {}
                }
                drop(permit);
            });
        }
    }
}

async fn cancel(shared: &Shared, key: &[u8]) -> anyhow::Result<()> {
    let Some(target) = shared.registry.cancel(key).await else {
        return Ok(());
    };
    upstream::cancel(&shared.config, target)
        .await
        .context("could not forward a cancel request")
}

async fn serve_relayed_cancels(shared: &Arc<Shared>) -> ! {
    loop {
        let Ok((key, client)) = shared.cancel_relay.next().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let shared = Arc::clone(shared);
        tokio::spawn(async move {
            let _ = timeout(shared.config.limits.startup_timeout, cancel(&shared, &key)).await;
            drop(client);
        });
    }
}

/// Makes a panic abort the process, unless it is in a session. That ends only the session.
pub fn abort_on_panic_outside_sessions() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        if std::thread::current().name() != Some(WORKER_NAME) {
            std::process::abort();
        }
    }));
}

/// Each thread has a runtime of its own, so that relaying a message wakes no other thread.
fn start_worker() -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name(WORKER_NAME.to_owned());
    thread.spawn(move || runtime.block_on(pending::<()>()))?;
    Ok(handle)
}

/// Reads the client's first packets. Returns `None` if they start no session.
async fn admit(
    shared: Arc<Shared>,
    id: usize,
    port: PortKind,
    client: std::net::TcpStream,
) -> anyhow::Result<Option<Box<Driver>>> {
    let (peer, mut client) = (client.peer_addr()?, TcpStream::from_std(client)?);
    let mut bytes = Vec::with_capacity(512);
    loop {
        match parse_first_packet(&bytes)? {
            None if client.read_buf(&mut bytes).await? == 0 => return Ok(None),
            None => {}
            Some((FirstPacket::Ssl | FirstPacket::GssEncryption, size)) => {
                bytes.drain(..size);
                client.write_all(b"N").await?;
            }
            Some((FirstPacket::Startup, size)) => {
                let mut session = Session::new(&bytes[..size], shared.config.session);
                session.receive_from_client(&bytes[size..]);
                return Ok(Some(Driver::new(shared, id, port, (client, peer), session)));
            }
            Some((FirstPacket::Cancel, size)) => {
                shared.cancel_relay.forward(&bytes[8..size], &client);
                cancel(&shared, &bytes[8..size]).await?;
                return Ok(None);
            }
            Some((FirstPacket::DirectTls | FirstPacket::Forward(_), _)) => {
                anyhow::bail!(
                    "--keep-sessions accepts only unencrypted connections from applications"
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Registration;

    #[tokio::test]
    async fn a_panic_ends_only_its_session() {
        abort_on_panic_outside_sessions();
        let (worker, registry) = (start_worker().expect("a thread"), Arc::default());
        let mut registration = Registration::new(&registry, 1);
        let mut cancels = registration.set_cancel_key(vec![1]);
        let other = worker.spawn(async move { cancels.recv().await.is_none() });
        let failed = worker.spawn(async move {
            registration.set_location(None);
            panic!("a bug");
        });
        assert!(failed.await.is_err());
        assert!(other.await.expect("it runs on"), "the key is removed");
    }
}

//! The two ports: bound early, run until shutdown.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use pgha_core::clients::POOLED;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::accept::{accept_loop, accept_unless_replica};
use crate::limits::Limits;
use crate::pooler_fence::PoolerFence;
use crate::preamble::PortKind;
use crate::runtime::ProxyRuntime;
use crate::shared::{Shared, Wiring, supervise};
use crate::socket;
use crate::stats::Stats;

/// How often a stopping port checks whether its sessions have ended.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A port that cannot be listened on, with its address and the setting that changes it.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process is using the port.
    #[error("the {0} port {1} is already in use; stop the process that uses it, or change {2}")]
    Taken(PortKind, SocketAddr, &'static str),
    /// Any other reason.
    #[error("could not listen on the {0} port {1}: {3}; change {2}")]
    Refused(PortKind, SocketAddr, &'static str, io::Error),
}

/// A fatal error of the running ports.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The threads could not be started.
    #[error("could not start the proxy threads: {0}")]
    Threads(#[source] io::Error),
    /// A listening socket failed.
    #[error("could not continue listening on a client port: {0}")]
    Accept(#[source] io::Error),
}

/// Where a port listens, and the setting that changes it.
pub type Listen = (SocketAddr, &'static str);

/// The ports, bound.
pub struct Ports {
    read_write: Option<TcpListener>,
    read_only: Option<TcpListener>,
    primary: Option<TcpListener>,
    /// Extra listeners for local poolers, needed if the ports do not listen on all addresses.
    for_poolers: Vec<(PortKind, TcpListener)>,
    pooler_fence: Arc<PoolerFence>,
    limits: Limits,
    stats: Arc<Stats>,
}

impl Ports {
    /// Binds both ports. From here on clients can connect, and wait.
    pub fn bind(
        read_write: SocketAddr,
        read_only: SocketAddr,
        limits: Limits,
    ) -> Result<Self, BindError> {
        let read_write = (read_write, setting_name(PortKind::ReadWrite));
        let read_only = (read_only, setting_name(PortKind::ReadOnly));
        Self::bind_some(Some(read_write), Some(read_only), limits)
    }

    /// Binds the ports for which an address is given.
    pub fn bind_some(
        read_write: Option<Listen>,
        read_only: Option<Listen>,
        limits: Limits,
    ) -> Result<Self, BindError> {
        let bind = |port, listen: Option<Listen>| listen.map(|at| bind(port, at)).transpose();
        Ok(Self {
            read_write: bind(PortKind::ReadWrite, read_write)?,
            read_only: bind(PortKind::ReadOnly, read_only)?,
            primary: None,
            for_poolers: Vec::new(),
            pooler_fence: Arc::default(),
            stats: Arc::new(Stats::new(limits.workers.max(1))),
            limits,
        })
    }

    /// The address of the read-write port, with the port the kernel chose if it was zero.
    pub fn read_write_address(&self) -> io::Result<SocketAddr> {
        address_of(self.read_write.as_ref())
    }

    /// The address of the read-only port, with the port the kernel chose if it was zero.
    pub fn read_only_address(&self) -> io::Result<SocketAddr> {
        address_of(self.read_only.as_ref())
    }

    /// Listens for poolers of this host too, at [`POOLED`], with the numbers of both ports.
    pub fn bind_for_poolers(&mut self) -> Result<(), BindError> {
        let ports = [
            (PortKind::ReadWrite, self.read_write_address()),
            (PortKind::ReadOnly, self.read_only_address()),
        ];
        for (port, address) in ports {
            if let Ok(address) = address
                && !address.ip().is_unspecified()
            {
                let pooled = (POOLED, address.port()).into();
                let listener = bind(port, (pooled, setting_name(port)))?;
                self.for_poolers.push((port, listener));
            }
        }
        Ok(())
    }

    /// Adds a read-write port that refuses connections while another member is primary. Returns its
    /// address.
    pub fn bind_primary(&mut self, address: SocketAddr) -> Result<SocketAddr, BindError> {
        let listener = bind(PortKind::ReadWrite, (address, "proxy.primary"))?;
        Ok(self
            .primary
            .insert(listener)
            .local_addr()
            .unwrap_or(address))
    }

    /// Controls which primaries the local poolers may reach.
    pub fn pooler_fence(&self) -> Arc<PoolerFence> {
        Arc::clone(&self.pooler_fence)
    }

    /// The counters of the ports.
    pub fn stats(&self) -> Arc<Stats> {
        Arc::clone(&self.stats)
    }

    /// Serves until `shutdown`, on threads of its own. Then accepts no more connections, refuses
    /// those that wait, gives forwarded sessions [`shutdown_grace`](Limits::shutdown_grace) to
    /// reach their next idle point, and resets the rest. Sessions with this host's PostgreSQL go on.
    pub async fn run(self, wiring: Wiring, shutdown: CancellationToken) -> Result<(), RunError> {
        let runtime = ProxyRuntime::start(&self.stats, self.limits.workers);
        let runtime = runtime.map_err(RunError::Threads)?;
        let shared = Shared::new(wiring, self.limits, self.stats, self.pooler_fence);
        let shared = Arc::new(shared);
        let accept = |listener: Option<TcpListener>, port| {
            let (shared, workers) = (Arc::clone(&shared), runtime.workers().to_vec());
            runtime.workers()[0].handle.spawn(async move {
                match listener {
                    Some(listener) => accept_loop(listener, port, shared, workers).await,
                    None => std::future::pending().await,
                }
            })
        };
        for (kind, listener) in self.for_poolers {
            accept(Some(listener), kind);
        }
        let primary = self.primary.map(|listener| {
            let (shared, workers) = (Arc::clone(&shared), runtime.workers().to_vec());
            runtime.workers()[0]
                .handle
                .spawn(accept_unless_replica(listener, shared, workers))
        });
        let mut read_write = accept(self.read_write, PortKind::ReadWrite);
        let mut read_only = accept(self.read_only, PortKind::ReadOnly);
        let failed = tokio::select! {
            () = supervise(&shared, &runtime, &shutdown) => None,
            ended = &mut read_write => Some(ended),
            ended = &mut read_only => Some(ended),
        };
        read_write.abort();
        read_only.abort();
        primary.inspect(tokio::task::JoinHandle::abort);
        stop(&shared, &runtime).await;
        match failed {
            None | Some(Ok(Ok(()))) => Ok(()),
            Some(Ok(Err(error))) => Err(RunError::Accept(error)),
            Some(Err(error)) => Err(RunError::Accept(io::Error::other(error))),
        }
    }
}

fn address_of(listener: Option<&TcpListener>) -> io::Result<SocketAddr> {
    let listener = listener.ok_or_else(|| io::Error::other("this port is disabled"))?;
    listener.local_addr()
}

async fn stop(shared: &Shared, runtime: &ProxyRuntime) {
    let cells = shared.cells();
    cells.iter().for_each(|cell| cell.drain());
    shared.stop();
    runtime.wake_sessions();
    let deadline = Instant::now() + shared.limits.shutdown_grace;
    while shared.connections() > 0 && Instant::now() < deadline {
        tokio::time::sleep(STOP_POLL_INTERVAL).await;
    }
    // Cut the forwarded sessions, and give the workers time to send the resets before they stop.
    let [_, _, cells @ ..] = cells;
    cells.iter().for_each(|cell| cell.kill());
    runtime.wake_sessions();
    let deadline = Instant::now() + shared.limits.shutdown_grace;
    while cells.iter().any(|cell| cell.sessions() > 0) && Instant::now() < deadline {
        tokio::time::sleep(STOP_POLL_INTERVAL).await;
    }
}

/// The name of the setting that configures this port's address.
const fn setting_name(port: PortKind) -> &'static str {
    match port {
        PortKind::ReadWrite => "proxy.read_write",
        PortKind::ReadOnly => "proxy.read_only",
    }
}

fn bind(port: PortKind, (address, setting): Listen) -> Result<TcpListener, BindError> {
    socket::listen(address).map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => BindError::Taken(port, address, setting),
        _ => BindError::Refused(port, address, setting, error),
    })
}

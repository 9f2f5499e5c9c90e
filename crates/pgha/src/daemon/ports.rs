//! Binds the ports before anything else is touched, and starts serving them.

use std::net::TcpListener;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pgha_api::{Features, grpc, http};
use pgha_config::Config;
use pgha_core::ClusterId;
use pgha_core::report::Finding;
use pgha_node::context::Context;
use pgha_node::lease::LeaseSlot;
use pgha_node::rundir;
use pgha_proxy::{ClusterTag, Limits, Ports, Wiring};
use pgha_raft::RaftService;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The bound ports: once this exists, no port can turn out to be taken.
pub(super) struct BoundPorts {
    pub(super) grpc: TcpListener,
    pub(super) http: TcpListener,
    pub(super) ports: Ports,
    pub(super) primary_port: Option<u16>,
}

impl BoundPorts {
    pub(super) fn bind(config: &Config) -> anyhow::Result<Self> {
        let listeners = &config.listeners;
        let limits = Limits {
            trusted_proxies: listeners.trusted_proxies.clone(),
            ..Limits::default()
        };
        let (read_write, read_only) = (listeners.proxy_read_write, listeners.proxy_read_only);
        let mut ports = Ports::bind(read_write, read_only, limits)?;
        if config.pooler.is_some() {
            ports.bind_for_poolers()?;
        }
        let primary = listeners
            .proxy_primary
            .map(|port| (ports.bind_primary(port.address), port.is_default));
        let primary_port = match primary {
            Some((Err(error), true)) => {
                tracing::warn!(
                    "{error}; meanwhile, applications may reach this member through another one"
                );
                None
            }
            Some((bound, _)) => Some(bound?.port()),
            None => None,
        };
        Ok(Self {
            primary_port,
            grpc: bind("listen", listeners.grpc)?,
            http: bind("http.listen", listeners.http)?,
            ports,
        })
    }
}

fn bind(key: &str, address: std::net::SocketAddr) -> anyhow::Result<TcpListener> {
    let listener = rundir::listen(key, address)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// How long shutdown waits for open connections.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The running ports for applications. Until there is a cluster, they hold and refuse connections
/// as they do without a primary.
pub(super) struct ClientPorts {
    cluster: Arc<OnceLock<ClusterTag>>,
    cancel: CancellationToken,
    running: JoinHandle<()>,
}

impl ClientPorts {
    /// Accepts connections, and holds them until there is a route.
    pub(super) fn start(ports: Ports, context: &Context) -> Self {
        let cancel = CancellationToken::new();
        let cluster = Arc::default();
        let wiring = Wiring {
            gate: Arc::clone(&context.gate),
            admission: Arc::clone(&context.admission),
            routes: context.routes.subscribe(),
            cluster: Arc::clone(&cluster),
        };
        let node = Arc::clone(&context.node);
        let running = ports.run(wiring, cancel.clone());
        Self {
            cluster,
            cancel,
            running: tokio::spawn(async move {
                if let Err(error) = running.await {
                    let text = format!("no longer accepting connections: {error}");
                    let hint = "restart the sidecar".to_owned();
                    node.findings
                        .set("task client ports", Some(Finding { text, hint }));
                }
            }),
        }
    }

    /// Sets the cluster: from now on connections go to and come from the other members.
    pub(super) fn set_cluster(&self, cluster_id: &ClusterId) {
        self.cluster.get_or_init(|| ClusterTag::of(cluster_id));
    }

    /// Closes the ports and their connections.
    pub(super) async fn shut_down(self) {
        self.cancel.cancel();
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, self.running).await;
    }
}

/// The running listeners, with slots for the services that start later. Until this member belongs
/// to a cluster, they report what it is waiting for.
pub(super) struct Frontend {
    pub(super) raft: RaftService,
    pub(super) lease: LeaseSlot,
    pub(super) clients: ClientPorts,
}

impl Frontend {
    /// Starts serving gRPC and HTTP, and holding PostgreSQL clients.
    pub(super) fn open(
        context: &Arc<Context>,
        features: &Arc<Features>,
        bound: BoundPorts,
    ) -> anyhow::Result<Self> {
        let frontend = Self {
            raft: RaftService::new(),
            lease: LeaseSlot::default(),
            clients: ClientPorts::start(bound.ports, context),
        };
        grpc::start(
            bound.grpc,
            context,
            features,
            frontend.raft.clone(),
            frontend.lease.clone(),
        )?;
        http::start(bound.http, context, features)?;
        Ok(frontend)
    }
}

//! A pair of ports on loopback, servers that speak just enough of the protocol, and a clock that
//! tests can move.
#![allow(dead_code, reason = "each test program uses its part")]
#![allow(unused_imports, reason = "each test program uses its part")]

mod client;
mod postmaster;
mod server;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pgha_core::gate::GateSetting;
use pgha_core::{ClusterId, Epoch, MemberName, Mono};
use pgha_guard::LeaseBoard;
use pgha_proxy::{
    Clock, ClusterTag, Gate, GateRefused, Limits, OriginKey, PoolerFence, Ports, Postmaster,
    ReadOnlyAdmission, Route, Routes, RunError, Stats, Wiring,
};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub(crate) use client::{Client, GSSAPI, SSL, message, packet, startup};
pub(crate) use server::{Behavior, Server};

/// Nothing in these tests takes longer than this unless it is broken.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const CLUSTER: &str = "test";

/// Awaits `future`, panicking after a timeout.
pub(crate) async fn with_timeout<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(TIMEOUT, future)
        .await
        .expect("it took too long")
}

/// Waits until `condition` holds.
pub(crate) async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "never came: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// An address on which nothing listens.
pub(crate) fn unused_address() -> SocketAddr {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap()
}

/// Whether a local socket has an unanswered connection attempt to `address` (`SYN_SENT` in
/// proc(5)).
pub(crate) fn is_being_connected_to(address: SocketAddr) -> bool {
    const SYN_SENT: &str = "02";
    let port = format!(":{:04X}", address.port());
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    table.lines().skip(1).any(|line| {
        let mut fields = line.split_whitespace().skip(2);
        let is_remote = fields.next().is_some_and(|remote| remote.ends_with(&port));
        is_remote && fields.next() == Some(SYN_SENT)
    })
}

/// A clock that stays at one second until it is set.
pub(crate) struct TestClock(AtomicU64);

impl TestClock {
    pub(crate) fn jump_to(&self, millis: u64) {
        self.0.store(millis, Ordering::SeqCst);
    }
}

impl Clock for TestClock {
    fn now(&self) -> Mono {
        Mono::from_millis(self.0.load(Ordering::SeqCst))
    }
}

pub(crate) fn tag() -> ClusterTag {
    ClusterTag::of(&ClusterId::from(CLUSTER))
}

pub(crate) fn key() -> OriginKey {
    OriginKey::of(&pgha_core::Secret::new("of the members".to_owned()))
}

pub(crate) fn open(epoch: u64) -> GateSetting {
    GateSetting {
        epoch: Epoch(epoch),
        hold_at: Mono::from_millis(60_000),
        close_at: Mono::from_millis(120_000),
    }
}

/// One sidecar's ports.
pub(crate) struct Rig {
    pub(crate) read_write: SocketAddr,
    pub(crate) read_only: SocketAddr,
    pub(crate) primary_port: SocketAddr,
    pub(crate) gate: Arc<Gate>,
    pub(crate) admission: Arc<ReadOnlyAdmission>,
    pub(crate) board: LeaseBoard,
    pub(crate) clock: Arc<TestClock>,
    pub(crate) pooler_fence: Arc<PoolerFence>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) shutdown: CancellationToken,
    routes: watch::Sender<Arc<Routes>>,
    running: JoinHandle<Result<(), RunError>>,
}

impl Rig {
    pub(crate) fn start() -> Self {
        Self::with_limits(|_| {})
    }

    /// Starts the ports of the primary of epoch 1, and its mock server.
    pub(crate) async fn primary(behavior: Behavior) -> (Self, Server) {
        let (rig, server) = (Self::start(), Server::start(behavior).await);
        rig.serve(1, server.address);
        (rig, server)
    }

    /// Starts a primary, another member that forwards to it, and the mock server.
    pub(crate) async fn pair() -> (Self, Self, Server) {
        let (primary, server) = Self::primary(Behavior::Normal).await;
        let other = Self::start();
        other.forward(1, primary.read_write);
        (primary, other, server)
    }

    /// Starts the ports of a member that belongs to no cluster yet.
    pub(crate) fn start_without_cluster() -> (Self, Arc<OnceLock<ClusterTag>>) {
        let cluster = Arc::default();
        (Self::start_in(Arc::clone(&cluster), |_| {}), cluster)
    }

    pub(crate) fn with_limits(change: impl FnOnce(&mut Limits)) -> Self {
        Self::start_in(Arc::new(OnceLock::from(tag())), change)
    }

    fn start_in(cluster: Arc<OnceLock<ClusterTag>>, change: impl FnOnce(&mut Limits)) -> Self {
        let mut limits = Limits {
            workers: 2,
            ..Limits::default()
        };
        change(&mut limits);
        let any = "127.0.0.1:0".parse().unwrap();
        let mut ports = Ports::bind(any, any, limits).unwrap();
        ports.bind_for_poolers().unwrap();
        let clock = Arc::new(TestClock(AtomicU64::new(1000)));
        let gate = Arc::new(Gate::with_clock(clock.clone()));
        let admission = Arc::new(ReadOnlyAdmission::new());
        let board = LeaseBoard::create().unwrap();
        board.set_server(pgha_board::gate::Server::Primary { epoch: 1 });
        gate.attach(&board);
        admission.attach(&board);
        let mut routes = Routes::hold("nobody is primary yet");
        routes.origins.key = Some(key());
        let (routes, receiver) = watch::channel(Arc::new(routes));
        let shutdown = CancellationToken::new();
        let wiring = Wiring {
            gate: gate.clone(),
            admission: admission.clone(),
            routes: receiver,
            cluster,
        };
        Self {
            read_write: ports.read_write_address().unwrap(),
            read_only: ports.read_only_address().unwrap(),
            // A port that the kernel has chosen is released when it stops listening.
            primary_port: ports
                .bind_primary(([127, 0, 8, 1], ports.read_write_address().unwrap().port()).into())
                .unwrap(),
            stats: ports.stats(),
            pooler_fence: ports.pooler_fence(),
            running: tokio::spawn(ports.run(wiring, shutdown.clone())),
            gate,
            admission,
            board,
            clock,
            shutdown,
            routes,
        }
    }

    /// Changes the routes.
    pub(crate) fn route(&self, change: impl FnOnce(&mut Routes)) {
        self.routes
            .send_modify(|routes| change(Arc::make_mut(routes)));
    }

    /// A postmaster whose backends pass their clients on to the mock server at `address`.
    pub(crate) fn postmaster(&self, address: SocketAddr) -> Postmaster {
        postmaster::start(address, self.board.clone(), Arc::clone(&self.clock))
    }

    /// Makes this member the primary of `epoch` and opens its gate.
    pub(crate) fn serve(&self, epoch: u64, server: SocketAddr) {
        self.gate.set(open(epoch)).unwrap();
        self.route_locally(epoch, self.postmaster(server));
    }

    pub(crate) fn route_locally(&self, epoch: u64, postgres: Postmaster) {
        self.route(|routes| {
            routes.epoch = Epoch(epoch);
            routes.session_epoch = routes.epoch;
            routes.read_write = Route::Local { postgres };
        });
    }

    /// Forwards to `address`, the read-write port of the primary of `epoch`.
    pub(crate) fn forward(&self, epoch: u64, address: SocketAddr) {
        self.route(|routes| {
            routes.epoch = Epoch(epoch);
            routes.session_epoch = routes.epoch;
            routes.read_write = Route::Remote {
                member: MemberName::from("other"),
                address: address.to_string(),
                epoch: Epoch(epoch),
                silent: false,
            };
        });
    }

    /// Relays to `address` as a standalone proxy does.
    pub(crate) fn relay_to(&self, address: SocketAddr) {
        self.route(|routes| {
            (routes.epoch, routes.session_epoch) = (Epoch(1), Epoch(1));
            routes.read_write = Route::Members {
                ports: vec![address],
                epoch: Epoch(1),
            };
        });
    }

    /// Moves the deadlines of epoch 1.
    pub(crate) fn extend(&self, hold_at: u64, close_at: u64) -> Result<(), GateRefused> {
        let [hold_at, close_at] = [hold_at, close_at].map(Mono::from_millis);
        self.gate.extend(Epoch(1), hold_at, close_at)
    }

    pub(crate) fn hold_for(&self, hold: Duration) {
        self.route(|routes| routes.hold_timeout = hold);
    }

    pub(crate) fn count(&self, counter: impl Fn(&Stats) -> &AtomicU64) -> u64 {
        counter(&self.stats).load(Ordering::Relaxed)
    }

    /// Waits until a counter has come to `number`.
    pub(crate) async fn wait_for_count(
        &self,
        what: &str,
        number: u64,
        counter: impl Fn(&Stats) -> &AtomicU64,
    ) {
        wait_until(what, || self.count(&counter) == number).await;
    }

    /// Waits until `number` connections are held.
    pub(crate) async fn wait_for_held(&self, number: u64) {
        self.wait_for_count("held connections", number, |stats| &stats.held_now)
            .await;
    }

    pub(crate) async fn stop(self) {
        self.shutdown.cancel();
        with_timeout(self.running).await.unwrap().unwrap();
    }
}

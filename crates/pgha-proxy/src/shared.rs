//! State shared by all connections of both ports, and the supervisor task that wakes them on
//! changes.
//!
//! Safety does not depend on the supervisor: the check in each backend stops the bytes. The
//! supervisor only makes idle sessions terminate promptly too.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pgha_core::Epoch;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::admission::ReadOnlyAdmission;
use crate::balance::Balancer;
use crate::gate::{Gate, GateCell, Permit};
use crate::held::HeldConnections;
use crate::limits::{Limits, StartupLimit};
use crate::login_queue::LoginQueue;
use crate::pooler_fence::PoolerFence;
use crate::preamble::ClusterTag;
use crate::resolve::Resolver;
use crate::routes::{Route, Routes};
use crate::runtime::ProxyRuntime;
use crate::stats::Stats;
use crate::unreachable::Unreachable;

/// The minimum interval between messages throttled by [`LogThrottle`].
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What controls the ports.
pub struct Wiring {
    /// Written by the lease thread. Belongs to one pair of ports.
    pub gate: Arc<Gate>,
    /// Written by the agent. Belongs to one pair of ports.
    pub admission: Arc<ReadOnlyAdmission>,
    /// Where connections go.
    pub routes: watch::Receiver<Arc<Routes>>,
    /// The cluster that forwarded connections must come from. A member that forms or joins a
    /// cluster learns it while the ports run. Until then the member neither forwards a connection
    /// nor takes one from another member.
    pub cluster: Arc<OnceLock<ClusterTag>>,
}

/// The shared state of one pair of ports.
pub(crate) struct Shared {
    pub(crate) gate: Arc<Gate>,
    pub(crate) admission: Arc<ReadOnlyAdmission>,
    pub(crate) pooler_fence: Arc<PoolerFence>,
    pub(crate) routes: watch::Receiver<Arc<Routes>>,
    pub(crate) cluster: Arc<OnceLock<ClusterTag>>,
    pub(crate) limits: Limits,
    pub(crate) stats: Arc<Stats>,
    pub(crate) resolver: Resolver,
    pub(crate) balancer: Balancer,
    pub(crate) startups: Arc<StartupLimit>,
    pub(crate) unreachable: Unreachable,
    /// Limits the warnings about unexpected and missing PROXY headers.
    pub(crate) proxy_header_warnings: LogThrottle,
    /// Limits the warnings about a full login queue.
    pub(crate) queue_warnings: LogThrottle,
    pub(crate) held: HeldConnections,
    pub(crate) logins: LoginQueue,
    /// When each server last answered a login, by its name in messages.
    pub(crate) answered_at: Mutex<HashMap<String, tokio::time::Instant>>,
    /// When a test of the port last reached PostgreSQL.
    pub(crate) handover_tested_at: Mutex<Option<tokio::time::Instant>>,
    /// Wakes connection attempts. The supervisor increments it after every change of gate, routes or
    /// admission, and is their only listener, so the lease thread never wakes thousands of tasks
    /// itself.
    pub(crate) ticks: watch::Sender<u64>,
    /// Notified when a connection ends while the ports are full.
    pub(crate) freed: Notify,
    open: AtomicU64,
    remote: Mutex<Arc<GateCell>>,
    unbound: Arc<GateCell>,
    stopping: AtomicBool,
}

impl Shared {
    pub(crate) fn new(
        wiring: Wiring,
        limits: Limits,
        stats: Arc<Stats>,
        pooler_fence: Arc<PoolerFence>,
    ) -> Self {
        let remote = GateCell::unlimited(Epoch::NONE);
        let startups = Arc::new(StartupLimit::new(limits.startups_per_address_max));
        Self {
            gate: wiring.gate,
            admission: wiring.admission,
            pooler_fence,
            routes: wiring.routes,
            cluster: wiring.cluster,
            held: HeldConnections::default(),
            logins: LoginQueue::new(&limits),
            answered_at: Mutex::default(),
            handover_tested_at: Mutex::default(),
            queue_warnings: LogThrottle::default(),
            limits,
            stats,
            startups,
            unreachable: Unreachable::default(),
            proxy_header_warnings: LogThrottle::default(),
            resolver: Resolver::default(),
            balancer: Balancer::default(),
            ticks: watch::Sender::new(0),
            freed: Notify::new(),
            open: AtomicU64::new(0),
            remote: Mutex::new(Arc::new(remote)),
            unbound: Arc::new(GateCell::unlimited(Epoch::NONE)),
            stopping: AtomicBool::new(false),
        }
    }

    pub(crate) fn routes(&self) -> Arc<Routes> {
        Arc::clone(&self.routes.borrow())
    }

    /// A permit for a session forwarded to the primary of `epoch`.
    pub(crate) fn enter_remote(&self, epoch: Epoch) -> Option<Permit> {
        let cell = self.remote_cell();
        (cell.epoch() == epoch && !cell.is_closed()).then(|| Permit::new(cell))
    }

    /// A permit for a session with another member's replica, whose own sidecar terminates it.
    pub(crate) fn enter_unbound(&self) -> Permit {
        Permit::new(Arc::clone(&self.unbound))
    }

    /// Terminates forwarded sessions whose primary was replaced. If the new route only holds
    /// connections, they continue, subject to the primary's own gate.
    pub(crate) fn follow_routes(&self, routes: &Routes) {
        let mut remote = self.remote.lock();
        if remote.epoch() < routes.session_epoch && !remote.is_closed() {
            // Bytes from that primary have passed its own gate.
            remote.allow_final_messages();
            remote.kill();
        }
        let (epoch, silent) = match routes.read_write {
            Route::Remote { epoch, silent, .. } => (epoch, silent),
            Route::Members { epoch, .. } => (epoch, false),
            Route::Hold { .. } | Route::Refuse { .. } | Route::Local { .. } => return,
        };
        if epoch > remote.epoch() && remote.is_closed() {
            *remote = Arc::new(GateCell::unlimited(epoch));
        } else if epoch > remote.epoch() {
            remote.set_epoch(epoch);
        }
        if epoch == remote.epoch() {
            remote.set_silent(silent);
        }
    }

    /// All cells that established sessions may be bound to, except those that are over.
    pub(crate) fn cells(&self) -> [Arc<GateCell>; 4] {
        let (remote, unbound) = (self.remote_cell(), Arc::clone(&self.unbound));
        [self.gate.cell(), self.admission.cell(), remote, unbound]
    }

    fn remote_cell(&self) -> Arc<GateCell> {
        Arc::clone(&self.remote.lock())
    }

    pub(crate) fn tick(&self) {
        self.ticks
            .send_modify(|count| *count = count.wrapping_add(1));
        self.held.wake_all();
    }

    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.tick();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub(crate) fn connections(&self) -> u64 {
        self.open.load(Ordering::Acquire)
    }
}

/// Rate-limits a log message that could occur for every connection.
#[derive(Default)]
pub(crate) struct LogThrottle(Mutex<Option<Instant>>);

impl LogThrottle {
    pub(crate) fn is_due(&self) -> bool {
        let mut logged_at = self.0.lock();
        let is_due = logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            *logged_at = Some(Instant::now());
        }
        is_due
    }
}

/// Counts an accepted connection against the connection limit.
pub(crate) struct ConnectionSlot {
    shared: Arc<Shared>,
}

impl ConnectionSlot {
    pub(crate) fn take(shared: &Arc<Shared>) -> Self {
        shared.open.fetch_add(1, Ordering::AcqRel);
        shared.stats.connections_now.fetch_add(1, Ordering::Relaxed);
        Self {
            shared: Arc::clone(shared),
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let before = self.shared.open.fetch_sub(1, Ordering::AcqRel);
        let stats = &self.shared.stats;
        stats.connections_now.fetch_sub(1, Ordering::Relaxed);
        if before >= self.shared.limits.connections_max as u64 {
            // Both accept loops may be waiting for capacity.
            self.shared.freed.notify_waiters();
        }
    }
}

/// Propagates changes of gate, routes and admission to connections until `shutdown`.
pub(crate) async fn supervise(
    shared: &Arc<Shared>,
    runtime: &ProxyRuntime,
    shutdown: &CancellationToken,
) {
    let mut routes = shared.routes.clone();
    let mut routes_live = true;
    let mut seen = None;
    loop {
        // Mark the routes as seen before acting on them: a change in between comes round again.
        let current = Arc::clone(&routes.borrow_and_update());
        shared.follow_routes(&current);
        shared.tick();
        // New lag figures in the routes are no reason to wake thousands of sessions.
        let controls = session_controls(shared);
        if seen.replace(controls) != Some(controls) {
            runtime.wake_sessions();
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = shared.gate.changed() => {}
            () = shared.admission.changed() => {}
            () = shared.pooler_fence.changed() => {}
            // The last routes stay in force when their sender is gone.
            changed = routes.changed(), if routes_live => routes_live = changed.is_ok(),
        }
    }
}

/// The state that controls established sessions: the term, and the closed and silent flags.
fn session_controls(shared: &Shared) -> [(u64, [bool; 2]); 4] {
    shared
        .cells()
        .map(|cell| (cell.term(), [cell.is_closed(), cell.is_silent()]))
}

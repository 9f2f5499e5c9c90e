//! Watches the running PostgreSQL through a session of its own.

mod probe_loop;
mod shared;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pgha_data::{WalTail, wait_for_removal};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::shutdown::watch_shutdown;
use super::{CurrentRun, LocalPostgres};
use crate::lease::HolderShared;
use probe_loop::ProbeLoop;
pub use shared::ProbeReport;
use shared::{ReportCallback, Shared};

/// PostgreSQL logs a FATAL line for each connection attempt while it starts, so none is made for
/// this long. Later attempts tell a long recovery from a hang.
const QUIET_START_MAX: Duration = Duration::from_secs(3);
/// Longer for a cluster's first primary, which no other member could replace if it hung.
const QUIET_FIRST_START_MAX: Duration = Duration::from_secs(30);

/// A running prober. It stops when dropped.
pub struct Prober {
    _tasks: JoinSet<()>,
    watches_shutdown: watch::Sender<bool>,
    shared: Arc<Shared>,
}

impl Prober {
    /// Starts probing a newly started PostgreSQL. For a cluster's first primary, also checks the
    /// data's collations.
    pub fn start(
        server: &Arc<LocalPostgres>,
        holder: Arc<HolderShared>,
        flush_interval: Duration,
        is_first_primary: bool,
        reports: impl Fn(ProbeReport) + Send + Sync + 'static,
    ) -> Self {
        *server.run.lock() = CurrentRun::default();
        let reports: ReportCallback = Arc::new(reports);
        let shared = Arc::new(Shared {
            holder,
            probe_requested: Notify::new(),
            tail: Arc::new(Mutex::new(WalTail::new(&server.layout))),
            flush_interval: AtomicU64::new(nanos(flush_interval)),
            probe_interval: AtomicU64::new(u64::MAX),
            watches_locks: AtomicBool::default(),
            unblocks_replay: AtomicBool::default(),
            flush_read_at: AtomicU64::default(),
        });
        let mut tasks = JoinSet::new();
        let (watched, report) = (Arc::clone(server), Arc::clone(&reports));
        tasks.spawn(async move {
            wait_for_removal(&watched.layout.data_dir).await;
            report(ProbeReport::Removed);
        });
        let (watches_shutdown, is_wanted) = watch::channel(false);
        let report = Arc::clone(&reports);
        tasks.spawn(watch_shutdown(
            server.layout.data_dir.clone(),
            is_wanted,
            move || report(ProbeReport::ShutdownProgress),
        ));
        let run = ProbeLoop::new(server, Arc::clone(&shared), reports, is_first_primary);
        tasks.spawn(run.run(match is_first_primary {
            true => QUIET_FIRST_START_MAX,
            false => QUIET_START_MAX,
        }));
        Self {
            _tasks: tasks,
            watches_shutdown,
            shared,
        }
    }

    /// Probes more often than usual, because commits or a handover wait for the result.
    pub fn set_probe_interval(&self, interval: Option<Duration>) {
        let interval = nanos(interval.unwrap_or(Duration::MAX));
        if self.shared.probe_interval.swap(interval, Ordering::AcqRel) > interval {
            self.probe_now();
        }
    }

    /// Has the next probe terminate the sessions that block replay. A job may hold the worker's session.
    pub fn unblock_replay(&self) {
        self.shared.unblocks_replay.store(true, Ordering::Release);
    }

    /// Turns [`Probe::lock_holders`] on or off.
    pub fn watch_locks(&self, is_wanted: bool) {
        self.shared
            .watches_locks
            .store(is_wanted, Ordering::Release);
    }

    /// Turns [`ProbeReport::ShutdownProgress`] on or off.
    pub fn watch_shutdown(&self, is_wanted: bool) {
        self.watches_shutdown
            .send_if_modified(|it| std::mem::replace(it, is_wanted) != is_wanted);
    }

    /// Sets the lease renewal interval. The flush position that a primary reports to its voters
    /// must be at least that fresh (P3).
    pub fn set_renew_interval(&self, interval: Duration) {
        let interval = nanos(interval);
        if self.shared.flush_interval.swap(interval, Ordering::AcqRel) != interval {
            self.probe_now();
        }
    }

    /// The newest WAL of the primary that was watched.
    pub fn tail(&self) -> Arc<Mutex<WalTail>> {
        Arc::clone(&self.shared.tail)
    }

    /// Asks for a probe at once, as something has changed.
    pub fn probe_now(&self) {
        self.shared.probe_requested.notify_one();
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

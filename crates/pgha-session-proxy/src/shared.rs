//! What all sessions and pollers share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use pgha_core::Mono;
use pgha_core::continuity::ServerId;
use pgha_session::{Functions, History};
use tokio::sync::{OwnedMutexGuard, Semaphore, watch};

use crate::config::Config;
use crate::members::{self, View};
use crate::metrics::Metrics;
use crate::registry::Registry;
use crate::takeover::CancelRelay;

/// How many sessions move at a time. All at once would starve the new primary.
const MOVING_IDLE_MAX: usize = 32;
const MOVING_WAITING_MAX: usize = 32;
/// Logins take the CPU time that the active sessions need right after a failover.
const RESTORING_IDLE_MAX: usize = 8;
/// Fewer leave ahead of a switchover, because the other sessions still need the primary.
const LEAVING_EARLY_MIN: usize = 4;
const LEAVING_EARLY_MAX: usize = 64;
const CACHE_ENTRIES_MAX: usize = 256;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn now() -> Mono {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Mono::ZERO + START.elapsed()
}

/// A value, and when fetching it began.
type Fetched<T> = Option<(Mono, T)>;
pub(crate) type CacheEntry<T> = OwnedMutexGuard<Fetched<T>>;

/// Lets one session fetch a value that thousands need at the same moment.
pub(crate) struct Cache<K, T>(Mutex<BTreeMap<K, Arc<tokio::sync::Mutex<Fetched<T>>>>>);

impl<K: Ord, T> Cache<K, T> {
    pub(crate) async fn lock(&self, key: K) -> CacheEntry<T> {
        let entry = {
            let mut entries = self.0.lock();
            if entries.len() >= CACHE_ENTRIES_MAX {
                entries.clear();
            }
            Arc::clone(entries.entry(key).or_default())
        };
        entry.lock_owned().await
    }
}

/// A server, whether sessions are leaving it, and the names of a database and a user.
pub(crate) type DatabaseKey = (Option<ServerId>, bool, [Vec<u8>; 2]);

pub(crate) struct Shared {
    pub(crate) config: Config,
    /// Identifies this process to the members.
    pub(crate) id: u64,
    pub(crate) view: watch::Sender<Arc<View>>,
    pub(crate) history: RwLock<History>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) metrics: Metrics,
    pub(crate) cancel_relay: CancelRelay,
    /// Separate, so that sessions whose clients wait do not queue behind idle ones.
    pub(crate) idle_turns: Arc<Semaphore>,
    pub(crate) waiting_turns: Arc<Semaphore>,
    pub(crate) early_turns: Arc<Semaphore>,
    early_turn_count: AtomicUsize,
    pub(crate) restore_turns: Arc<Semaphore>,
    pub(crate) functions: Cache<DatabaseKey, Arc<Functions>>,
    /// Whether a server is shutting down.
    pub(crate) shutdowns: Cache<ServerId, bool>,
    next_warning: Mutex<Mono>,
}

impl Shared {
    pub(crate) fn new(
        config: Config,
        view: watch::Sender<Arc<View>>,
        metrics: Metrics,
        cancel_relay: CancelRelay,
    ) -> Self {
        Self {
            config,
            id: rand::random(),
            view,
            history: RwLock::default(),
            next_warning: Mutex::default(),
            registry: Arc::default(),
            metrics,
            cancel_relay,
            idle_turns: Arc::new(Semaphore::new(MOVING_IDLE_MAX)),
            waiting_turns: Arc::new(Semaphore::new(MOVING_WAITING_MAX)),
            early_turns: Arc::new(Semaphore::new(LEAVING_EARLY_MIN)),
            early_turn_count: AtomicUsize::new(LEAVING_EARLY_MIN),
            restore_turns: Arc::new(Semaphore::new(RESTORING_IDLE_MAX)),
            functions: Cache(Mutex::default()),
            shutdowns: Cache(Mutex::default()),
        }
    }

    /// Lets one idle session at a time leave for each core of the largest primary so far.
    pub(crate) fn scale_early_turns(&self, cores: usize) {
        let wanted = cores.min(LEAVING_EARLY_MAX);
        let before = self.early_turn_count.fetch_max(wanted, Ordering::Relaxed);
        self.early_turns.add_permits(wanted.saturating_sub(before));
    }

    /// Whether a session whose client waits is moving.
    pub(crate) fn has_urgent_moves(&self) -> bool {
        self.waiting_turns.available_permits() < MOVING_WAITING_MAX
    }

    /// Logs a warning that every session may have, unless one was logged recently.
    pub(crate) fn warn_occasionally(&self, text: &str) {
        let mut next = self.next_warning.lock();
        if now() >= *next {
            *next = now() + WARNING_INTERVAL;
            tracing::warn!("{text}");
        }
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    pub(crate) fn update_view(&self, update: impl FnOnce(&mut View)) {
        members::update(&self.view, update);
    }
}

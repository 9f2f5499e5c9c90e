//! What the prober and the agent exchange.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;
use pgha_core::Mono;
use pgha_core::decide::Probe;
use pgha_data::WalTail;
use tokio::sync::Notify;

use crate::lease::HolderShared;
use crate::postgres::logins::LoginHang;

/// What the prober saw.
#[derive(Clone, Debug)]
pub enum ProbeReport {
    /// PostgreSQL answered on the existing session. Includes the login hang if a primary admits no
    /// new clients.
    Answer(Box<Probe>, Option<LoginHang>),
    /// PostgreSQL is alive but refused a session or query with this message.
    Refusal(String),
    /// PostgreSQL is running but has not answered since the given time.
    Silent {
        since: Mono,
        error: String,
        is_timeout: bool,
    },
    /// A test login failed with this system error, or logins work again.
    Login(Option<String>),
    /// PostgreSQL does not accept sessions yet, and its recovery has advanced to this step.
    RecoveryProgress(String),
    /// A shutdown, or the checkpoint before it, has advanced.
    ShutdownProgress,
    /// `standby.signal` is gone: PostgreSQL is being promoted, or was no standby.
    LeftRecovery,
    /// The data directory is gone.
    Removed,
    /// This many sessions were terminated because they blocked WAL replay.
    ReplayUnblocked(u64),
}

/// Receives the prober's reports.
pub(super) type ReportCallback = Arc<dyn Fn(ProbeReport) + Send + Sync>;

/// What the tasks of a prober and the agent share. Times are in nanoseconds.
pub(super) struct Shared {
    pub(super) holder: Arc<HolderShared>,
    pub(super) probe_requested: Notify,
    pub(super) tail: Arc<Mutex<WalTail>>,
    pub(super) flush_interval: AtomicU64,
    pub(super) probe_interval: AtomicU64,
    pub(super) watches_locks: AtomicBool,
    pub(super) unblocks_replay: AtomicBool,
    /// When the primary last reported how far it has flushed.
    pub(super) flush_read_at: AtomicU64,
}

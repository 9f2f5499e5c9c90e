//! The deadlines of one run of a primary, and the sessions bound to it.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pgha_core::gate::{self, GateSetting};
use pgha_core::{Epoch, Mono};

use super::Clock;

/// Replaces the deadline once the cell is permanently closed.
const CLOSED: u64 = Mono::ZERO.as_nanos();

/// A deadline that has passed, and may be extended.
pub(super) const EXPIRED: Mono = Mono::from_nanos(1);

/// How long the final messages of a server that exited in time may still be delivered. A new
/// primary rarely serves that soon.
const FINAL_MESSAGES_GRACE: Duration = Duration::from_millis(100);

/// What all sessions of one run check before each write.
pub(crate) struct GateCell {
    /// Rises when the primary is reinstated with its sessions.
    epoch: AtomicU64,
    hold_at: AtomicU64,
    close_at: AtomicU64,
    /// Traffic was held since the last extension.
    has_waiters: AtomicBool,
    /// How often an extension has let held traffic go on.
    resumptions: AtomicU64,
    holding: AtomicBool,
    draining: AtomicBool,
    silent: AtomicBool,
    finish_until: AtomicU64,
    sessions: AtomicUsize,
    logins: Arc<Logins>,
    clock: Arc<dyn Clock>,
    /// The server's answers pass only as long as this file is there.
    signal_file: Option<Arc<Path>>,
}

impl GateCell {
    pub(crate) fn new(epoch: Epoch, hold_at: Mono, close_at: Mono, clock: Arc<dyn Clock>) -> Self {
        Self {
            epoch: AtomicU64::new(epoch.0),
            hold_at: AtomicU64::new(hold_at.min(close_at).as_nanos()),
            close_at: AtomicU64::new(close_at.as_nanos()),
            has_waiters: AtomicBool::new(false),
            resumptions: AtomicU64::new(0),
            holding: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            silent: AtomicBool::new(false),
            finish_until: AtomicU64::new(0),
            sessions: AtomicUsize::new(0),
            logins: Arc::default(),
            clock,
            signal_file: None,
        }
    }

    /// A cell that stays open until it is killed, and never reads the clock. For sessions that pass
    /// the gate of another sidecar, and for reads from a replica.
    pub(crate) fn unlimited(epoch: Epoch, clock: Arc<dyn Clock>) -> Self {
        Self::new(epoch, Mono::NEVER, Mono::NEVER, clock)
    }

    /// Lets the server's answers pass only as long as that file is there.
    pub(crate) fn with_signal_file(self, signal_file: Option<Arc<Path>>) -> Self {
        Self {
            signal_file,
            ..self
        }
    }

    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Acquire))
    }

    /// Lets the sessions go on under a later epoch of the same PostgreSQL.
    pub(crate) fn set_epoch(&self, epoch: Epoch) {
        self.epoch.store(epoch.0, Ordering::Release);
    }

    /// Whether a byte may pass now. The deadline is loaded first: the rule reads the clock last.
    /// After a refusal, the next extension wakes the caller.
    #[inline]
    pub(crate) fn may_pass(&self) -> bool {
        let hold_at = Mono::from_nanos(self.hold_at.load(Ordering::Acquire));
        let passes = !self.is_closed() && gate::may_pass(hold_at, || self.clock.now());
        if !passes {
            self.has_waiters.store(true, Ordering::Release);
        }
        passes
    }

    /// Whether the lease is valid, even if traffic is currently held.
    pub(crate) fn is_open(&self) -> bool {
        self.setting().is_open(self.clock.now())
    }

    /// Whether sessions that may not pass now have to wait instead of ending.
    pub(crate) fn keeps_sessions(&self) -> bool {
        !self.is_closed() && self.signal_file.is_none()
    }

    /// Whether a server response may reach its client now. Only this direction checks the signal
    /// file.
    pub(crate) fn may_answer(&self) -> bool {
        self.may_pass() && self.signal_file.as_ref().is_none_or(|file| file.exists())
    }

    /// Whether a new session may be bound to this epoch now.
    pub(crate) fn may_enter(&self) -> bool {
        !self.holding.load(Ordering::Acquire) && self.may_pass()
    }

    pub(crate) fn setting(&self) -> GateSetting {
        let close_at = self.close_at.load(Ordering::Acquire);
        if close_at == CLOSED {
            return GateSetting::CLOSED;
        }
        GateSetting {
            epoch: self.epoch(),
            hold_at: Mono::from_nanos(self.hold_at.load(Ordering::Acquire)),
            close_at: Mono::from_nanos(close_at),
        }
    }

    /// Moves the deadlines, unless this run is over.
    pub(crate) fn extend(&self, hold_at: Mono, close_at: Mono) -> bool {
        self.hold_at
            .store(hold_at.min(close_at).as_nanos(), Ordering::Release);
        // Compare and swap: an extension must not undo a `kill` that comes between.
        self.close_at
            .try_update(Ordering::AcqRel, Ordering::Acquire, |old| {
                (old != CLOSED).then_some(close_at.as_nanos())
            })
            .is_ok()
    }

    /// Returns whether held traffic has to be woken after an extension.
    pub(super) fn take_waiters(&self) -> bool {
        let has_waiters = self.has_waiters.swap(false, Ordering::AcqRel);
        self.resumptions
            .fetch_add(has_waiters.into(), Ordering::AcqRel);
        has_waiters
    }

    pub(crate) fn resumptions(&self) -> u64 {
        self.resumptions.load(Ordering::Acquire)
    }

    pub(crate) fn kill(&self) {
        self.close_at.store(CLOSED, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.close_at.load(Ordering::Acquire) == CLOSED
    }

    pub(crate) fn hold(&self) {
        self.holding.store(true, Ordering::Release);
    }

    pub(crate) fn drain(&self) {
        self.holding.store(true, Ordering::Release);
        self.draining.store(true, Ordering::Release);
    }

    pub(crate) fn resume(&self) {
        self.draining.store(false, Ordering::Release);
        self.holding.store(false, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// Records that the server exited in time, so that clients may briefly receive its final
    /// messages even after the epoch is over.
    pub(crate) fn allow_final_messages(&self) {
        let close_at = Mono::from_nanos(self.close_at.load(Ordering::Acquire));
        let until = close_at.min(self.clock.now() + FINAL_MESSAGES_GRACE);
        self.finish_until.store(until.as_nanos(), Ordering::Release);
    }

    /// Whether an exited server's final messages may reach its client now. Also checked before each
    /// write: this process may have been frozen, and the next primary may be serving.
    pub(crate) fn may_finish(&self) -> bool {
        let until = Mono::from_nanos(self.finish_until.load(Ordering::Acquire));
        gate::may_pass(until, || self.clock.now())
    }

    pub(crate) fn set_silent(&self, silent: bool) {
        self.silent.store(silent, Ordering::Release);
    }

    /// Whether the member to which the sessions are forwarded is silent.
    #[inline]
    pub(crate) fn is_silent(&self) -> bool {
        self.silent.load(Ordering::Acquire)
    }

    pub(crate) fn sessions(&self) -> usize {
        self.sessions.load(Ordering::Acquire)
    }

    /// Counts a login that reaches PostgreSQL from that address.
    pub(crate) fn begin_login(&self, from: SocketAddr) -> Login {
        self.logins.begin(from)
    }

    pub(crate) fn logins(&self) -> Vec<SocketAddr> {
        self.logins.pending()
    }
}

/// Binds a session to the epoch in which it entered, and counts it while it lives.
pub(crate) struct Permit {
    cell: Arc<GateCell>,
}

impl Permit {
    pub(crate) fn new(cell: Arc<GateCell>) -> Self {
        cell.sessions.fetch_add(1, Ordering::AcqRel);
        Self { cell }
    }
}

impl std::ops::Deref for Permit {
    type Target = GateCell;

    fn deref(&self) -> &GateCell {
        &self.cell
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.cell.sessions.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The logins in progress. Each has its own id, as an address may be reused before its previous
/// login is removed.
#[derive(Default)]
pub(super) struct Logins(Mutex<LoginTable>);

#[derive(Default)]
struct LoginTable {
    pending: HashMap<u64, SocketAddr>,
    next: u64,
}

impl Logins {
    pub(super) fn begin(self: &Arc<Self>, from: SocketAddr) -> Login {
        let mut table = self.0.lock();
        let number = table.next;
        table.next += 1;
        table.pending.insert(number, from);
        drop(table);
        Login {
            logins: Arc::clone(self),
            number,
        }
    }

    pub(super) fn pending(&self) -> Vec<SocketAddr> {
        self.0.lock().pending.values().copied().collect()
    }
}

/// A login in progress, from connecting to PostgreSQL until the session is, or may be, ready.
/// Dropping it ends the login.
pub(crate) struct Login {
    logins: Arc<Logins>,
    number: u64,
}

impl Drop for Login {
    fn drop(&mut self) {
        self.logins.0.lock().pending.remove(&self.number);
    }
}

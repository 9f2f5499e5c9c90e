//! One term of sessions: its deadlines, and the sessions bound to it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use pgha_board::gate::{Client, Term};
use pgha_core::gate::{self, GateSetting};
use pgha_core::{Epoch, Mono};

use super::{BootClock, Clock};

/// Replaces the deadline once the cell is permanently closed.
const CLOSED: u64 = Mono::ZERO.as_nanos();

/// A deadline that has passed, and may be extended.
pub(super) const EXPIRED: Mono = Mono::from_nanos(1);

/// How long a relay still delivers the final messages of a primary that was replaced. A new primary
/// rarely serves that soon.
const FINAL_MESSAGES_GRACE: Duration = Duration::from_millis(100);

/// What all sessions of one term have in common.
pub(crate) struct GateCell {
    /// The id of the term on the board.
    term: u64,
    is_read_only: bool,
    /// Rises when the primary is reinstated with its sessions.
    epoch: AtomicU64,
    hold_at: AtomicU64,
    close_at: AtomicU64,
    /// A new connection was held since the last extension.
    has_waiters: AtomicBool,
    draining: AtomicBool,
    silent: AtomicBool,
    finish_until: AtomicU64,
    sessions: AtomicUsize,
    logins: Arc<AtomicUsize>,
    clock: Arc<dyn Clock>,
}

impl GateCell {
    pub(crate) fn new(epoch: Epoch, hold_at: Mono, close_at: Mono, clock: Arc<dyn Clock>) -> Self {
        Self {
            term: epoch.0,
            is_read_only: false,
            epoch: AtomicU64::new(epoch.0),
            hold_at: AtomicU64::new(hold_at.min(close_at).as_nanos()),
            close_at: AtomicU64::new(close_at.as_nanos()),
            has_waiters: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            silent: AtomicBool::new(false),
            finish_until: AtomicU64::new(0),
            sessions: AtomicUsize::new(0),
            logins: Arc::default(),
            clock,
        }
    }

    /// A cell that stays open until it is killed, for sessions that pass the gate of another member.
    pub(crate) fn unlimited(epoch: Epoch) -> Self {
        Self::new(epoch, Mono::NEVER, Mono::NEVER, Arc::new(BootClock))
    }

    /// A cell for the readers of this host's replica.
    pub(crate) fn for_readers(term: u64) -> Self {
        Self {
            term,
            is_read_only: true,
            ..Self::unlimited(Epoch::NONE)
        }
    }

    pub(crate) const fn term(&self) -> u64 {
        self.term
    }

    /// The kind of client and its term, as sent to the backend.
    pub(crate) const fn client(&self) -> Client {
        match self.is_read_only {
            true => Client::Reader { term: self.term },
            false => Client::Writer { term: self.term },
        }
    }

    /// What the board has to say about these sessions.
    pub(super) fn published(&self) -> Term {
        match self.is_closed() {
            true => Term::default(),
            false => Term {
                id: self.term,
                until: self.hold_at.load(Ordering::Acquire),
            },
        }
    }

    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Acquire))
    }

    /// Lets the sessions go on under a later epoch of the same PostgreSQL.
    pub(crate) fn set_epoch(&self, epoch: Epoch) {
        self.epoch.store(epoch.0, Ordering::Release);
    }

    /// Whether the last deadline is still ahead, even if the cell was closed before it.
    #[inline]
    pub(crate) fn is_in_time(&self) -> bool {
        let hold_at = Mono::from_nanos(self.hold_at.load(Ordering::Acquire));
        gate::may_pass(hold_at, || self.clock.now())
    }

    /// Whether a byte may pass now. After a refusal, the next extension wakes the caller.
    #[inline]
    pub(crate) fn may_pass(&self) -> bool {
        let passes = !self.is_closed() && self.is_in_time();
        if !passes {
            self.has_waiters.store(true, Ordering::Release);
        }
        passes
    }

    /// Whether the lease is valid, even if traffic is currently held.
    pub(crate) fn is_open(&self) -> bool {
        self.setting().is_open(self.clock.now())
    }

    /// Whether a new session may be bound to this epoch now.
    pub(crate) fn may_enter(&self) -> bool {
        !self.is_draining() && self.may_pass()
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

    /// Returns whether held connections have to be woken after an extension.
    pub(super) fn take_waiters(&self) -> bool {
        self.has_waiters.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn kill(&self) {
        self.close_at.store(CLOSED, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.close_at.load(Ordering::Acquire) == CLOSED
    }

    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::SeqCst);
    }

    #[inline]
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    /// Lets clients briefly receive the server's final messages after the epoch is over.
    pub(crate) fn allow_final_messages(&self) {
        let until = self.clock.now() + FINAL_MESSAGES_GRACE;
        self.finish_until.store(until.as_nanos(), Ordering::Release);
    }

    /// Whether the server's final messages may reach its client now. Also checked before each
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

    pub(crate) fn begin_login(&self) -> Login {
        self.logins.fetch_add(1, Ordering::SeqCst);
        Login(Arc::clone(&self.logins))
    }

    pub(crate) fn logins(&self) -> usize {
        self.logins.load(Ordering::SeqCst)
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

/// Counts a login, from the offer to PostgreSQL until the session is ready.
pub(crate) struct Login(Arc<AtomicUsize>);

impl Drop for Login {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

//! The sidecar's side of the gate: it admits read-write sessions, and publishes their deadline on
//! the board that their backends check.
//!
//! Each run of a primary has its own cell with its own deadlines, and a session is bound to one
//! cell on entry, so it never sees another run's deadline. An expired deadline only holds sessions;
//! terminating them takes an explicit command.

mod cell;

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use pgha_core::gate::GateSetting;
use pgha_core::{Epoch, Mono};
use pgha_guard::LeaseBoard;
use tokio::sync::Notify;

pub(crate) use cell::{GateCell, Login, Permit};

/// Why a command to the gate had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GateRefused {
    /// The gate has seen a higher epoch, or was never set to this one.
    #[error("the command is for epoch {asked}, but the gate is set to epoch {current}")]
    OtherEpoch { asked: Epoch, current: Epoch },
    /// The gate has closed for this epoch, and nothing opens it for the same epoch again.
    #[error(
        "the gate is permanently closed for epoch {epoch}; writes can resume only in a later epoch"
    )]
    Closed { epoch: Epoch },
}

/// Holds the [`GateSetting`], which the lease thread writes.
///
/// The lock guards only which cell is the current one: it is held for writing once per epoch, and
/// shared by extensions, closing and the entry of new sessions.
pub struct Gate {
    clock: Arc<dyn Clock>,
    current: RwLock<Arc<GateCell>>,
    board: Mutex<Option<LeaseBoard>>,
    changed: Notify,
}

impl Default for Gate {
    fn default() -> Self {
        Self::new()
    }
}

impl Gate {
    /// A closed gate that reads `CLOCK_BOOTTIME`.
    pub fn new() -> Self {
        Self::with_clock(Arc::new(BootClock))
    }

    /// A closed gate that reads `clock`.
    pub fn with_clock(clock: Arc<dyn Clock>) -> Self {
        let cell = GateCell::new(Epoch::NONE, Mono::ZERO, Mono::ZERO, Arc::clone(&clock));
        Self {
            clock,
            current: RwLock::new(Arc::new(cell)),
            board: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Publishes to the board of a new guard from now on.
    pub fn attach(&self, board: &LeaseBoard) {
        *self.board.lock() = Some(board.clone());
        self.publish();
    }

    /// Copies the current state to the board. It is read under the lock, so the last copy is that
    /// of the last change.
    fn publish(&self) {
        if let Some(board) = &*self.board.lock() {
            board.set_term(|board| &board.writers, self.cell().published());
        }
    }

    /// Sets epoch and deadlines. A higher epoch ends the sessions of the one before; the same
    /// epoch is an extension; [`GateSetting::CLOSED`] closes.
    pub fn set(&self, setting: GateSetting) -> Result<(), GateRefused> {
        if setting.close_at == Mono::ZERO {
            self.close();
            return Ok(());
        }
        let current = self.cell();
        if setting.epoch == current.epoch() {
            return self.extend(setting.epoch, setting.hold_at, setting.close_at);
        }
        if setting.epoch < current.epoch() {
            return Err(GateRefused::OtherEpoch {
                asked: setting.epoch,
                current: current.epoch(),
            });
        }
        self.install(setting)
    }

    /// Like [`set`](Self::set) for a primary that was reinstated: the sessions that it has go on
    /// under the new epoch.
    pub fn reinstate(&self, setting: GateSetting) -> Result<(), GateRefused> {
        let cell = self.cell();
        if cell.epoch() < setting.epoch && !cell.is_closed() {
            cell.set_epoch(setting.epoch);
        }
        self.set(setting)
    }

    /// Moves the deadlines of `epoch`, and lets held traffic go on. Refused once the gate was
    /// closed for that epoch: a session that was cut must stay cut.
    #[must_use = "a refused extension means that the epoch is over"]
    pub fn extend(&self, epoch: Epoch, hold_at: Mono, close_at: Mono) -> Result<(), GateRefused> {
        let cell = self.cell();
        if cell.epoch() != epoch {
            return Err(GateRefused::OtherEpoch {
                asked: epoch,
                current: cell.epoch(),
            });
        }
        if !cell.extend(hold_at, close_at) {
            return Err(GateRefused::Closed { epoch });
        }
        self.publish();
        // A mere renewal wakes no task.
        if cell.take_waiters() {
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Holds all traffic of `epoch` from now on, as if its lease had lapsed. The sessions stay.
    pub fn suspend(&self, epoch: Epoch) {
        if let Some(cell) = self.cell_of(epoch) {
            cell.extend(cell::EXPIRED, cell::EXPIRED);
            self.publish();
        }
    }

    /// Closes the gate permanently for its current epoch.
    pub fn close(&self) {
        self.cell().kill();
        self.publish();
        self.changed.notify_one();
    }

    /// Holds new connections of `epoch` for the next primary, along with those that PostgreSQL has
    /// not answered yet. Established sessions go on until PostgreSQL stops.
    pub fn drain(&self, epoch: Epoch) {
        if let Some(cell) = self.cell_of(epoch).filter(|cell| cell.is_open()) {
            cell.drain();
            self.changed.notify_one();
        }
    }

    /// How many clients of `epoch` are logging in.
    pub fn logins(&self, epoch: Epoch) -> usize {
        self.cell_of(epoch).map_or(0, |cell| cell.logins())
    }

    fn cell_of(&self, epoch: Epoch) -> Option<Arc<GateCell>> {
        Some(self.cell()).filter(|cell| cell.epoch() == epoch)
    }

    /// Whether the lease is currently valid. This is what `/primary` reports.
    pub fn is_open(&self) -> bool {
        self.cell().is_open()
    }

    /// The epoch for which the gate is currently open, if any. Both facts come from one read, so
    /// they are consistent.
    pub fn open_epoch(&self) -> Option<Epoch> {
        let cell = self.cell();
        let setting = cell.setting();
        setting.is_open(self.clock.now()).then_some(setting.epoch)
    }

    /// Whether a new connection would be admitted now.
    pub fn may_enter(&self) -> bool {
        self.cell().may_enter()
    }

    /// The current setting; [`GateSetting::CLOSED`] once closed.
    pub fn setting(&self) -> GateSetting {
        self.cell().setting()
    }

    /// The highest epoch that the gate was set to, closed or not.
    pub fn epoch(&self) -> Epoch {
        self.cell().epoch()
    }

    /// Binds a new session to the present epoch, if new sessions may enter.
    pub(crate) fn enter(&self) -> Option<Permit> {
        let cell = self.cell();
        cell.may_enter().then(|| Permit::new(cell))
    }

    /// A permit for a cancel request, which is admitted even while new sessions are held.
    pub(crate) fn enter_to_cancel(&self) -> Option<Permit> {
        let cell = self.cell();
        cell.may_pass().then(|| Permit::new(cell))
    }

    pub(crate) fn cell(&self) -> Arc<GateCell> {
        Arc::clone(&self.current.read())
    }

    /// Waits for the next change that is not a mere renewal. Only one task may listen, the
    /// supervisor.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    fn install(&self, setting: GateSetting) -> Result<(), GateRefused> {
        let mut current = self.current.write();
        if setting.epoch <= current.epoch() {
            return Err(GateRefused::OtherEpoch {
                asked: setting.epoch,
                current: current.epoch(),
            });
        }
        // End the old epoch before the new one begins, so that two are never open at once.
        current.kill();
        let clock = Arc::clone(&self.clock);
        *current = Arc::new(GateCell::new(
            setting.epoch,
            setting.hold_at,
            setting.close_at,
            clock,
        ));
        drop(current);
        self.publish();
        self.changed.notify_one();
        Ok(())
    }
}

/// The gate's time source, which tests can replace.
pub trait Clock: Send + Sync + 'static {
    /// A fresh reading of `CLOCK_BOOTTIME`.
    fn now(&self) -> Mono;
}

/// The kernel's `CLOCK_BOOTTIME`: it counts while the host is suspended. Read through the vDSO,
/// without a system call.
#[derive(Clone, Copy, Debug, Default)]
pub struct BootClock;

impl Clock for BootClock {
    fn now(&self) -> Mono {
        pgha_guard::clock::now()
    }
}

#[cfg(test)]
mod tests;

//! The gate, which fences client traffic against split brain: it decides whether a read-write byte
//! may pass.
//!
//! Each run of a primary has its own cell with its own deadlines, and a session is bound to one
//! cell on entry, so it never sees another run's deadline. An expired deadline only holds sessions;
//! terminating them takes an explicit command.

mod cell;

use std::net::SocketAddr;
use std::sync::Arc;

use nix::time::{ClockId, clock_gettime};
use parking_lot::RwLock;
use pgha_core::gate::GateSetting;
use pgha_core::{Epoch, Mono};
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

/// Holds the [`GateSetting`], which the lease thread writes and every write of a session reads.
///
/// A session's check is one atomic load and one reading of the clock. The lock guards only which
/// cell is the current one: it is held for writing once per epoch, and shared by extensions,
/// closing and the entry of new sessions, so that none of these waits for another.
pub struct Gate {
    clock: Arc<dyn Clock>,
    current: RwLock<Arc<GateCell>>,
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
            changed: Notify::new(),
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
        }
    }

    /// Closes the gate permanently for its current epoch.
    pub fn close(&self) {
        self.cell().kill();
        self.changed.notify_one();
    }

    /// Holds new connections of `epoch` from now on while established sessions go on: the first
    /// step of a handover. Returns whether `epoch` is the open one.
    pub fn hold_new(&self, epoch: Epoch) -> bool {
        self.apply_if_open(epoch, GateCell::hold)
    }

    /// Closes each session of `epoch` at its next point outside a transaction, and lets no new one
    /// in. A client that PostgreSQL has not answered yet waits for the next primary. The proxy
    /// cannot see into encrypted sessions: they end when PostgreSQL stops.
    pub fn drain_idle(&self, epoch: Epoch) -> bool {
        self.apply_if_open(epoch, GateCell::drain)
    }

    /// Undoes [`hold_new`](Self::hold_new) and [`drain_idle`](Self::drain_idle), because the
    /// handover was aborted.
    pub fn resume(&self, epoch: Epoch) -> bool {
        self.apply_if_open(epoch, GateCell::resume)
    }

    /// Records that PostgreSQL has exited. If the gate is still open for `epoch`, its final
    /// messages were sent in time and may reach clients briefly after the gate closes. Returns
    /// whether the gate was open.
    pub fn record_server_exit(&self, epoch: Epoch) -> bool {
        self.apply_if_open(epoch, GateCell::allow_final_messages)
    }

    /// How many sessions of `epoch` are established through this gate.
    pub fn sessions(&self, epoch: Epoch) -> usize {
        self.cell_of(epoch).map_or(0, |cell| cell.sessions())
    }

    /// The source addresses, as PostgreSQL sees them, of the sessions of `epoch` that are not known
    /// to be logged in. Always includes encrypted sessions, whose state only PostgreSQL knows.
    pub fn logins(&self, epoch: Epoch) -> Vec<SocketAddr> {
        self.cell_of(epoch)
            .map_or_else(Vec::new, |cell| cell.logins())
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
        self.changed.notify_one();
        Ok(())
    }

    fn apply_if_open(&self, epoch: Epoch, command: fn(&GateCell)) -> bool {
        let cell = self.cell();
        let open = cell.epoch() == epoch && cell.is_open();
        if open {
            command(&cell);
            self.changed.notify_one();
        }
        open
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
        // A clock that cannot be read counts as "too late": the gate shuts.
        clock_gettime(ClockId::CLOCK_BOOTTIME)
            .ok()
            .and_then(|time| {
                let seconds = u64::try_from(time.tv_sec()).ok()?;
                let nanos = u64::try_from(time.tv_nsec()).ok()?;
                Some(Mono::from_nanos(seconds * 1_000_000_000 + nanos))
            })
            .unwrap_or(Mono::NEVER)
    }
}

#[cfg(test)]
mod tests;

//! Whether this member's own replica may serve reads.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use pgha_core::{Epoch, Mono};
use tokio::sync::Notify;

use crate::gate::{BootClock, GateCell, Permit};

/// The request's epoch is lower than that of the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stale command for epoch {asked}: read admission is already set for epoch {current}")]
pub struct AdmissionRefused {
    pub asked: Epoch,
    pub current: Epoch,
}

/// Admission of read-only sessions to the local replica. Withdrawing it disconnects them at once.
/// Unlike the gate it has no deadline, because a stale read violates no invariant.
pub struct ReadOnlyAdmission {
    /// A file that exists only while PostgreSQL is a standby.
    signal_file: Option<Arc<Path>>,
    state: RwLock<State>,
    changed: Notify,
    /// See [`Self::is_advertised`], in nanoseconds.
    advertised_until: AtomicU64,
}

struct State {
    epoch: Epoch,
    cell: Arc<GateCell>,
}

impl Default for ReadOnlyAdmission {
    fn default() -> Self {
        Self::new()
    }
}

impl ReadOnlyAdmission {
    /// Creates an admission that refuses all sessions until [`Self::set`] allows them.
    pub fn new() -> Self {
        Self::build(None)
    }

    /// Creates an admission that also requires `file` to exist. PostgreSQL removes `standby.signal`
    /// before a promoted server takes its first write, so no reader sees writes made after a manual
    /// promotion.
    pub fn with_signal_file(file: &Path) -> Self {
        Self::build(Some(file.into()))
    }

    fn build(signal_file: Option<Arc<Path>>) -> Self {
        let cell = GateCell::unlimited(Epoch::NONE, Arc::new(BootClock));
        cell.kill();
        Self {
            signal_file,
            state: RwLock::new(State {
                epoch: Epoch::NONE,
                cell: Arc::new(cell),
            }),
            changed: Notify::new(),
            advertised_until: AtomicU64::new(0),
        }
    }

    /// Sets until when load balancers may send reads here.
    pub fn advertise_until(&self, until: Mono) {
        self.advertised_until
            .store(until.as_nanos(), Ordering::Release);
    }

    /// Whether load balancers may send reads here now. This expires unless
    /// [`Self::advertise_until`] is called again, so it never rests on stale state.
    pub fn is_advertised(&self, now: Mono) -> bool {
        now.as_nanos() < self.advertised_until.load(Ordering::Acquire)
    }

    /// Admits or cuts the read-only sessions of the local replica. A new epoch alone cuts none: a
    /// replica goes on serving reads when the primary changes.
    pub fn set(&self, epoch: Epoch, allowed: bool) -> Result<(), AdmissionRefused> {
        let mut state = self.state.write();
        if epoch < state.epoch {
            return Err(AdmissionRefused {
                asked: epoch,
                current: state.epoch,
            });
        }
        state.epoch = epoch;
        match (allowed, state.cell.is_closed()) {
            (true, true) => {
                // If the file is already missing, an operator removed it from a running standby,
                // which has no effect before a restart.
                let file = self.signal_file.clone().filter(|file| file.exists());
                let cell = GateCell::unlimited(epoch, Arc::new(BootClock));
                state.cell = Arc::new(cell.with_signal_file(file));
            }
            (false, false) => state.cell.kill(),
            (true, false) | (false, true) => return Ok(()),
        }
        drop(state);
        self.changed.notify_one();
        Ok(())
    }

    /// Whether reads are admitted.
    pub fn is_allowed(&self) -> bool {
        !self.cell().is_closed()
    }

    pub(crate) fn enter(&self) -> Option<Permit> {
        let cell = self.cell();
        (!cell.is_closed()).then(|| Permit::new(cell))
    }

    pub(crate) fn cell(&self) -> Arc<GateCell> {
        let state = self.state.read();
        Arc::clone(&state.cell)
    }

    /// Waits for the next change. Only one task may listen, the supervisor.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_passes_after_standby_signal_is_removed() {
        let signal = tempfile::NamedTempFile::new().expect("a file");
        let admission = ReadOnlyAdmission::with_signal_file(signal.path());
        admission.set(Epoch(1), true).expect("the first order");
        let present = admission.enter().expect("reads are admitted");
        assert!(present.may_answer());
        signal.close().expect("removed");
        assert!(!present.may_answer(), "before the next order");
        for allowed in [false, true] {
            admission.set(Epoch(1), allowed).expect("the same epoch");
        }
        assert!(admission.cell().may_answer(), "it stayed a replica");
    }
}

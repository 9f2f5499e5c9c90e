//! Whether this member's own replica may serve reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use pgha_board::gate::Term;
use pgha_core::decide::STALE_READ_TIMEOUT;
use pgha_core::{Epoch, Mono};
use pgha_guard::{LeaseBoard, clock};
use tokio::sync::Notify;

use crate::gate::{GateCell, Permit};

/// The request's epoch is lower than that of the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stale command for epoch {asked}: read admission is already set for epoch {current}")]
pub struct AdmissionRefused {
    pub asked: Epoch,
    pub current: Epoch,
}

/// Admission of read-only sessions to the local replica. Withdrawing it disconnects them at once.
///
/// The sessions outlive the sidecar. They wait if no sidecar has confirmed the admission for
/// [`STALE_READ_TIMEOUT`], and while a new one verifies the data.
pub struct ReadOnlyAdmission {
    state: RwLock<State>,
    changed: Notify,
    /// See [`Self::is_advertised`], in nanoseconds.
    advertised_until: AtomicU64,
}

struct State {
    epoch: Epoch,
    cell: Arc<GateCell>,
    board: Option<LeaseBoard>,
    /// The term of the previous sidecar's sessions, and until when they may wait.
    inherited: Option<(u64, Mono)>,
}

impl State {
    fn publish(&self, now: Mono) {
        let term = match self.inherited {
            Some((id, _)) => Term { id, until: 0 },
            None if self.cell.is_closed() => Term::default(),
            None => Term {
                id: self.cell.term(),
                until: (now + STALE_READ_TIMEOUT).as_nanos(),
            },
        };
        if let Some(board) = self
            .board
            .as_ref()
            .filter(|it| it.gate().readers.load() != term)
        {
            board.set_term(|board| &board.readers, term);
        }
    }
}

impl Default for ReadOnlyAdmission {
    fn default() -> Self {
        Self::new()
    }
}

impl ReadOnlyAdmission {
    /// Creates an admission that refuses all sessions until [`Self::set`] allows them.
    pub fn new() -> Self {
        let cell = GateCell::for_readers(0);
        cell.kill();
        Self {
            state: RwLock::new(State {
                epoch: Epoch::NONE,
                cell: Arc::new(cell),
                board: None,
                inherited: None,
            }),
            changed: Notify::new(),
            advertised_until: AtomicU64::new(0),
        }
    }

    /// Publishes to the board of a new or adopted guard from now on.
    pub fn attach(&self, board: &LeaseBoard) {
        let (mut state, now) = (self.state.write(), clock::now());
        let term = board.gate().readers.load().id;
        state.inherited = (term != 0).then_some((term, now + STALE_READ_TIMEOUT));
        state.board = Some(board.clone());
        state.publish(now);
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
        let (mut state, now) = (self.state.write(), clock::now());
        if epoch < state.epoch {
            return Err(AdmissionRefused {
                asked: epoch,
                current: state.epoch,
            });
        }
        state.epoch = epoch;
        let inherited = state
            .inherited
            .take_if(|(_, until)| allowed || now >= *until);
        let is_change = allowed == state.cell.is_closed();
        if is_change && allowed {
            let term = inherited.map_or_else(|| now.as_nanos(), |(term, _)| term);
            state.cell = Arc::new(GateCell::for_readers(term));
        } else if is_change {
            state.cell.kill();
        }
        state.publish(now);
        if is_change {
            self.changed.notify_one();
        }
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
    use pgha_board::gate::{Server, Verdict};

    use super::*;

    #[test]
    fn readers_of_the_previous_sidecar_wait_until_the_data_is_verified() {
        let board = LeaseBoard::create().expect("made");
        board.set_server(Server::Standby);
        let [old, new] = [(); 2].map(|()| ReadOnlyAdmission::new());
        old.attach(&board);
        old.set(Epoch(1), true).expect("the first command");
        let reader = old.enter().expect("admitted").client();
        let verdict_at = |now: Mono| board.gate().verdict(reader, || false, || now.as_nanos());
        assert_eq!(verdict_at(clock::now()), Verdict::Pass);
        assert_eq!(verdict_at(clock::now() + STALE_READ_TIMEOUT), Verdict::Hold);

        new.attach(&board);
        for (allowed, expected) in [
            (false, Verdict::Hold),
            (true, Verdict::Pass),
            (false, Verdict::End),
            (true, Verdict::End),
        ] {
            new.set(Epoch(1), allowed).expect("the same epoch");
            assert_eq!(verdict_at(clock::now()), expected);
        }
    }
}

//! The gate: whether a read-write byte may pass.

use crate::{Epoch, Mono};

/// What the gate is set to. It is closed by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct GateSetting {
    /// The epoch whose primary is served.
    pub epoch: Epoch,
    /// Sessions and new connections are held from here on: no byte passes in either direction until the gate is extended.
    pub hold_at: Mono,
    /// The lease lapses, and the gate counts as closed for health checks and the virtual address. Zero: closed for good.
    pub close_at: Mono,
}

/// Whether a byte may pass through a gate that closes at `close_at`: the rule behind every write of a session.
///
/// The clock is read here and last, so that nothing but the write itself comes after it: a process that was stopped in
/// between must find the gate shut (P1). It is not read where no reading can change the answer: [`Mono::ZERO`] is
/// closed for good, [`Mono::NEVER`] is open until the setting changes.
#[inline]
pub fn may_pass(close_at: Mono, now: impl FnOnce() -> Mono) -> bool {
    match close_at {
        Mono::ZERO => false,
        Mono::NEVER => true,
        close_at => now() < close_at,
    }
}

impl GateSetting {
    /// Lets nothing pass.
    pub const CLOSED: Self = Self {
        epoch: Epoch::NONE,
        hold_at: Mono::ZERO,
        close_at: Mono::ZERO,
    };

    /// Whether a byte or a new connection may pass at `now`, by the rule of [`may_pass`].
    pub fn may_pass(&self, now: Mono) -> bool {
        may_pass(self.hold_at.min(self.close_at), || now)
    }

    /// Whether the gate counts as open at `now`. It may hold traffic all the same.
    pub fn is_open(&self, now: Mono) -> bool {
        may_pass(self.close_at, || now)
    }
}

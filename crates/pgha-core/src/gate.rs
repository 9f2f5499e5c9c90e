//! The gate: fences read-write traffic when the lease is not renewed.

use crate::{Epoch, Mono};

/// The gate's deadlines. The default is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct GateSetting {
    /// The epoch whose primary is served.
    pub epoch: Epoch,
    /// Sessions and new connections are held from here on: no byte passes in either direction until
    /// the gate is extended.
    pub hold_at: Mono,
    /// When the lease lapses and the gate counts as closed for health checks and the virtual IP.
    /// Zero means always closed.
    pub close_at: Mono,
}

/// Whether `deadline` is still ahead, by the rule that backends apply.
#[inline]
pub fn may_pass(deadline: Mono, now: impl FnOnce() -> Mono) -> bool {
    pgha_board::gate::may_pass(deadline.as_nanos(), || now().as_nanos())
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

    /// Whether the gate counts as open at `now`. An open gate may still hold traffic.
    pub fn is_open(&self, now: Mono) -> bool {
        may_pass(self.close_at, || now)
    }
}

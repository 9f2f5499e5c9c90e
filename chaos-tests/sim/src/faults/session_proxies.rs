//! The `pgha proxy --keep-sessions` processes that delay a planned stop.

use std::time::Duration;

use pgha_core::Mono;
use pgha_core::decide::{Decision, Local};

/// How the proxies answer a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionProxies {
    /// No proxy polls the members.
    Absent,
    /// They have detached their sessions after this time.
    ConfirmAfter(Duration),
    /// They keep polling, but a transaction never ends.
    NeverConfirm,
}

impl SessionProxies {
    /// Not drawn at random, so that the rest of the seed stays the same.
    pub(crate) const fn for_seed(seed: u64) -> Self {
        match seed % 11 {
            3 => Self::ConfirmAfter(Duration::from_millis(20)),
            // On both sides of the drain timeout.
            4 => Self::ConfirmAfter(Duration::from_secs(1 + seed / 11 % 6)),
            5 => Self::NeverConfirm,
            _ => Self::Absent,
        }
    }

    /// The transaction that never ends holds an advisory lock.
    pub(crate) fn lock_holders(self) -> Vec<String> {
        Vec::from_iter((self == Self::NeverConfirm).then(|| "a session".to_owned()))
    }

    /// Until when the proxies have sessions on this member.
    pub(crate) fn attached_until(self, local: &Local) -> Mono {
        match (self, local.planned.draining_since) {
            (Self::Absent, _) => Mono::ZERO,
            (Self::ConfirmAfter(delay), Some(since)) => since + delay,
            (Self::ConfirmAfter(_) | Self::NeverConfirm, _) => Mono::NEVER,
        }
    }

    /// Starts or ends the drain as decided. A confirmation wakes the agent.
    pub(crate) fn record_drain(self, local: &mut Local, decision: &mut Decision, now: Mono) {
        local.record_drain(decision, now);
        let confirms_at = self.attached_until(local);
        if now < confirms_at {
            decision.wake_at = decision.wake_at.min(confirms_at);
        }
    }
}

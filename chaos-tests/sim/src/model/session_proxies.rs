//! The member's side of `pgha proxy --keep-sessions`: drains before a planned stop, and the primary
//! changes that a primary publishes.

use std::time::Duration;

use pgha_core::continuity::{Change, RecoveryEnd, changes};
use pgha_core::decide::{Decision, Local};
use pgha_core::{ClusterState, Mono};

use crate::model::World;
use crate::model::observation::Observation;
use crate::mutant::Mutant;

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

    /// Until when the proxies have sessions on this member.
    pub(crate) fn attached_until(self, local: &Local) -> Mono {
        match (self, local.draining_since) {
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

impl World {
    /// Publishes the primary changes once the opening is committed and the gate is open.
    pub(super) fn publish_changes(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        let (Some(sidecar), Some(postgres)) = (&mut n.sidecar, &n.postgres) else {
            return;
        };
        let opened = n.disk.state.primary().filter(|record| record.opened);
        let epoch = opened.map(|record| record.epoch);
        let epoch = epoch.filter(|epoch| sidecar.local.gate_open == Some(*epoch));
        if std::mem::replace(&mut sidecar.published, epoch) == epoch || epoch.is_none() {
            return;
        }
        let published = match self.mutant {
            Some(mutant) => mutated_changes(mutant, n.disk.state.clone(), postgres.recovery_end),
            None => changes(&n.disk.state, postgres.recovery_end),
        };
        self.trace(Some(node), || format!("publishes {published:?}"));
        self.observe(Observation::Published(node, &published));
    }
}

fn mutated_changes(
    mutant: Mutant,
    mut state: ClusterState,
    recovery: Option<RecoveryEnd>,
) -> Vec<Change> {
    for entry in &mut state.journal {
        match mutant {
            Mutant::UnknownLossIsNone => entry.has_all_wal = entry.lost.is_none(),
            Mutant::AsyncPublishedAsSync => entry.is_synchronous = true,
            Mutant::RecoveryEndReused => {
                entry.fork_lsn = entry.fork_lsn.or_else(|| Some(recovery?.lsn));
            }
            _ => break,
        }
    }
    changes(&state, recovery)
}

//! The primary changes that a primary publishes for `pgha proxy --keep-sessions`.

use pgha_core::ClusterState;
use pgha_core::continuity::{Change, RecoveryEnd, changes};

use crate::model::World;
use crate::model::observation::Observation;
use crate::mutant::Mutant;

impl World {
    /// Publishes the primary changes once the opening is committed and the gate is open.
    pub(super) fn publish_changes(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        let (Some(sidecar), Some(postgres)) = (&mut n.sidecar, &n.postgres) else {
            return;
        };
        let opened = n.disk.state.primary().filter(|record| record.opened);
        let epoch = opened.map(|record| record.epoch);
        let epoch = epoch.filter(|epoch| sidecar.local.epochs.gate_open == Some(*epoch));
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

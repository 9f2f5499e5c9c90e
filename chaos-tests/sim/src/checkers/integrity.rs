//! Checks that data with a known corruption or collation mismatch neither serves clients nor
//! replaces other data (P13).

use pgha_core::decide::Action;
use pgha_core::invariant::check_integrity;
use pgha_core::operation::Change;
use pgha_core::{Command, MemberName};

use crate::checkers::Checkers;
use crate::model::World;

impl Checkers {
    pub(super) fn check_integrity(&mut self, world: &World, node: usize, action: &Action) {
        let n = &world.nodes[node];
        let Some(sidecar) = &n.sidecar else { return };
        let integrity_of = |name: &MemberName| {
            let peer = sidecar.peers.get(name);
            peer.map_or(&sidecar.local.host.integrity, |peer| &peer.report.integrity)
        };
        let record = n.disk.state.primary();
        let (does, has_problem) = match action {
            Action::OpenGate(_) => (
                "opens an epoch although it sorts differently",
                sidecar.local.host.integrity.collation_mismatch
                    && record.is_some_and(|it| !it.opened),
            ),
            Action::Repair(_) => (
                "gives up its data beside a damaged primary",
                record.is_none_or(|it| integrity_of(&it.node).corruption.is_some()),
            ),
            Action::Propose(command) => match &**command {
                Command::Primary(primary) if primary.system_identifier.is_none() => (
                    "names a primary that sorts differently",
                    integrity_of(&primary.node).collation_mismatch,
                ),
                Command::Operation(operation) => match &operation.change {
                    Change::Switchover { to: Some(to), .. } => (
                        "hands over to flawed data",
                        integrity_of(to).reason().is_some(),
                    ),
                    _ => return,
                },
                _ => return,
            },
            _ => return,
        };
        self.check(world, check_integrity(&n.name, does, has_problem));
    }

    pub(super) fn check_read_integrity(&mut self, world: &World) {
        for n in world.nodes.iter().filter(|n| n.sidecar_runs()) {
            let reads = n.sidecar.as_ref().filter(|sidecar| sidecar.serves_readers);
            let has_problem = reads.is_some_and(|it| it.local.host.integrity.reason().is_some());
            self.check(
                world,
                check_integrity(&n.name, "lets flawed data be read", has_problem),
            );
        }
    }
}

//! Checks that the right member is promoted (P4). Uses each member's actual data, because the
//! evidence in the journal comes from the decision itself.

use pgha_core::command::Primary;
use pgha_core::decide::ReceivedReport;
use pgha_core::free_space::FreeSpace;
use pgha_core::invariant::Violation;
use pgha_core::journal::Cause;
use pgha_core::report::MemberReport;
use pgha_core::state::Fitness;
use pgha_core::{Phase, StartKind};

use crate::checkers::Checkers;
use crate::model::World;
use crate::model::links::Port;
use crate::model::reader::REPLAY_BLOCKED;
use crate::model::sidecar::Sidecar;

impl Checkers {
    /// Checks a proposed promotion: no member within the timeline history that has reported to the
    /// leader may have more WAL, or the same WAL and better readiness.
    pub(super) fn check_choice(&mut self, world: &World, leader: usize, primary: &Primary) {
        self.check_free_space(world, leader, primary);
        if primary.kind != StartKind::Promotion {
            return;
        }
        let n = &world.nodes[leader];
        let (Phase::Revoked(revoked), Some(sidecar)) = (&n.disk.state.phase, &n.sidecar) else {
            return;
        };
        if revoked.requested_target().is_some()
            || n.disk
                .state
                .operations
                .restore()
                .is_some_and(|(it, _)| it.member == primary.node)
            || matches!(revoked.cause, Cause::Switchover)
        {
            return;
        }
        // A leader that was frozen proposes too late: another leader has named a primary, and
        // all members may have followed it since.
        let open = matches!(world.truth.phase, Phase::Revoked(_));
        if !open || world.truth.epoch != primary.epoch {
            return;
        }
        let lease = n.disk.state.settings.lease().lease();
        let now = n.now(world.now);
        let answers = |peer: &&ReceivedReport| {
            let position = peer.report.wal_position.as_ref();
            let current = position.is_some_and(|position| {
                position.epoch == n.disk.state.epoch
                    && position.index == revoked.index
                    && !position.former_primary
            });
            current && peer.refused_at.is_none() && now < peer.at + lease / 2
        };
        let chosen = sidecar.peers.get(&primary.node);
        let readiness = chosen.map_or(sidecar.local.host.readiness, |peer| peer.report.readiness);
        let ahead = sidecar.peers.values().filter(answers).find_map(|peer| {
            let other = world.index_of(&peer.report.name)?;
            let data = world.nodes[other].disk.data.as_ref()?;
            let is_tied = peer.report.wal_position.as_ref()?.position.end == primary.lsn;
            let was_primary =
                (revoked.previous.as_ref()).is_some_and(|it| it.node == peer.report.name);
            let is_readier =
                peer.report.readiness < readiness && !was_primary && !n.disk.state.paused;
            let further = data.timeline() == primary.parent
                && (data.end() > primary.lsn || is_tied && is_readier);
            let in_history = world.is_in_history(other);
            // Exempt a member that keeps failing, has bad links, a full disk or an integrity
            // problem, or was excluded by an operator.
            let member = world.truth.members.get(&peer.report.name)?;
            let fails = world.truth.is_failing_repeatedly(&peer.report.name)
                || !peer.report.is_healthy()
                || member.no_failover_reason().is_some()
                || has_bad_links(world, sidecar, &peer.report);
            (further && in_history && !fails && peer.report.name != primary.node)
                .then(|| (peer.report.name.clone(), data.end()))
        });
        let Some((other, end)) = ahead else { return };
        self.count("better one passed over");
        let passed_over = Violation::Promoted {
            epoch: primary.epoch,
            node: primary.node.clone(),
            why: format!(
                "{other} had answered and came to {end}, it to {}",
                primary.lsn
            ),
        };
        self.fail(world, passed_over);
    }

    /// Checks that no epoch goes to a member that reported having no space for WAL.
    fn check_free_space(&mut self, world: &World, leader: usize, primary: &Primary) {
        let Some(sidecar) = &world.nodes[leader].sidecar else {
            return;
        };
        let peer = sidecar.peers.get(&primary.node);
        let free_space = peer.map_or(sidecar.local.host.free_space, |peer| peer.report.free_space);
        let starts = matches!(primary.kind, StartKind::Promotion | StartKind::Restart);
        if starts && free_space == FreeSpace::Exhausted {
            let violation = Violation::Promoted {
                epoch: primary.epoch,
                node: primary.node.clone(),
                why: "its disk has no room for WAL".to_owned(),
            };
            self.fail(world, violation);
        }
    }
}

impl Checkers {
    /// Checks that a member receives no WAL after reporting its position. If a query blocked
    /// replay, the report must match the fully replayed data.
    pub(super) fn check_reported_position(
        &mut self,
        world: &World,
        node: usize,
        report: &MemberReport,
    ) {
        let answer = report.wal_position.as_ref().filter(|s| !s.former_primary);
        let (Some(answer), Some(data)) = (answer, &world.nodes[node].disk.data) else {
            return;
        };
        let postgres = world.nodes[node].postgres.as_ref();
        if postgres.is_some_and(|postgres| postgres.receiver.is_some()) {
            return self.fail(
                world,
                Violation::Promoted {
                    epoch: answer.epoch,
                    node: report.name.clone(),
                    why: "it tells its end while its receiver runs".to_owned(),
                },
            );
        }
        // A member that was manually promoted since its last probe notices that at the next one.
        if !self.counts.contains_key(REPLAY_BLOCKED) || !world.nodes[node].is_running_standby() {
            return;
        }
        let state = &world.nodes[node].disk.state;
        let fit = |position| state.fitness(&report.name, position) == Fitness::OnHistory;
        let (reported, actual) = (fit(&answer.position), fit(&data.position()));
        if reported != actual {
            self.fail(
                world,
                Violation::Promoted {
                    epoch: answer.epoch,
                    node: report.name.clone(),
                    why: format!("on the line by its answer: {reported}, by its data: {actual}"),
                },
            );
        }
    }
}

/// Whether the Raft leader knows that the member of `report` has lost half of the cluster, that its
/// PostgreSQL is out of reach, or that it could not commit as primary.
fn has_bad_links(world: &World, leader: &Sidecar, report: &MemberReport) -> bool {
    let links = &report.links;
    let view = &leader.raft.view;
    !view
        .quorums
        .reached(|id| view.voters.get(&id).is_some_and(|it| links.is_mutual(it)))
        || leader
            .peers
            .values()
            .any(|it| it.report.cannot_connect(&report.name, Port::Postgres))
        || world.truth.has_failed_to_commit(&report.name)
}

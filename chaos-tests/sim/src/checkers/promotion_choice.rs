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

use crate::checkers::Judges;
use crate::model::World;
use crate::model::reader::HELD;

impl Judges {
    /// Checks a proposed promotion: no member within the timeline history that has reported to the
    /// leader may have more WAL, or the same WAL and better readiness.
    pub(super) fn check_choice(&mut self, world: &World, leader: usize, primary: &Primary) {
        self.check_room(world, leader, primary);
        if primary.kind != StartKind::Promotion {
            return;
        }
        let n = &world.nodes[leader];
        let (Phase::Revoked(revoked), Some(sidecar)) = (&n.disk.state.phase, &n.sidecar) else {
            return;
        };
        if revoked.requested_target().is_some() || matches!(revoked.cause, Cause::Switchover) {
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
        let answers = |heard: &&ReceivedReport| {
            let standing = heard.report.wal_position.as_ref();
            let current = standing.is_some_and(|standing| {
                standing.epoch == n.disk.state.epoch
                    && standing.index == revoked.index
                    && !standing.former_primary
            });
            current && heard.refused_at.is_none() && now < heard.at + lease / 2
        };
        let chosen = sidecar.peers.get(&primary.node);
        let readiness = chosen.map_or(sidecar.local.readiness, |heard| heard.report.readiness);
        let ahead = sidecar.peers.values().filter(answers).find_map(|heard| {
            let other = world.index_of(&heard.report.name)?;
            let data = world.nodes[other].disk.data.as_ref()?;
            let is_level = heard.report.wal_position.as_ref()?.position.end == primary.lsn;
            let was_primary =
                (revoked.previous.as_ref()).is_some_and(|it| it.node == heard.report.name);
            let is_readier =
                heard.report.readiness < readiness && !was_primary && !n.disk.state.paused;
            let further = data.timeline() == primary.parent
                && (data.end() > primary.lsn || is_level && is_readier);
            let on_line = world.is_on_line(other);
            // Exempt a member that keeps failing, has a full disk or an integrity problem, or was
            // excluded by an operator.
            let member = world.truth.members.get(&heard.report.name)?;
            let fails = world.truth.is_failing_repeatedly(&heard.report.name)
                || !heard.report.is_healthy()
                || member.no_failover_reason().is_some();
            (further && on_line && !fails && heard.report.name != primary.node)
                .then(|| (heard.report.name.clone(), data.end()))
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
    fn check_room(&mut self, world: &World, leader: usize, primary: &Primary) {
        let Some(sidecar) = &world.nodes[leader].sidecar else {
            return;
        };
        let heard = sidecar.peers.get(&primary.node);
        let room = heard.map_or(sidecar.local.free_space, |heard| heard.report.free_space);
        let starts = matches!(primary.kind, StartKind::Promotion | StartKind::Restart);
        if starts && room == FreeSpace::Exhausted {
            let spent = Violation::Promoted {
                epoch: primary.epoch,
                node: primary.node.clone(),
                why: "its disk has no room for WAL".to_owned(),
            };
            self.fail(world, spent);
        }
    }
}

impl Judges {
    /// Checks that a member receives no WAL after reporting its position. If a query blocked
    /// replay, the report must match the fully replayed data.
    pub(super) fn check_answer(&mut self, world: &World, node: usize, report: &MemberReport) {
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
        if !self.counts.contains_key(HELD) || !world.nodes[node].reads_standby() {
            return;
        }
        let state = &world.nodes[node].disk.state;
        let fit = |position| state.fitness(&report.name, position) == Fitness::OnHistory;
        let (told, is) = (fit(&answer.position), fit(&data.position()));
        if told != is {
            self.fail(
                world,
                Violation::Promoted {
                    epoch: answer.epoch,
                    node: report.name.clone(),
                    why: format!("on the line by its answer: {told}, by its data: {is}"),
                },
            );
        }
    }
}

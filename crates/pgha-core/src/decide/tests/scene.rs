//! One member's view of a cluster of three, to be changed and decided on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::fixtures::{cluster, create, expired, name, opened, primary, report_of};
use crate::command::{Command, Primary, Revoke};
use crate::decide::*;
use crate::downtime::SendTime;
use crate::journal::Cause;
use crate::lease::Quorums;
use crate::lineage::Position;
use crate::report::{MemberReport, WalPosition};
use crate::state::Phase;
use crate::{
    ClusterState, Epoch, ForkId, Level, Lsn, MemberKind, MemberName, Mono, Nonce, RaftId, StartKind,
};

pub(super) const NOW: Mono = Mono::from_millis(1_000_000);

/// One member's view, n1's unless changed, of a cluster of three; n1 leads the Raft group.
pub(super) struct Scene {
    pub(super) me: Me,
    pub(super) state: ClusterState,
    pub(super) since: AppliedTimes,
    pub(super) raft: RaftView,
    pub(super) local: Local,
    pub(super) peers: BTreeMap<MemberName, ReceivedReport>,
    pub(super) index: u64,
    pub(super) wall_seconds: u64,
}

impl Scene {
    /// n2 was the first primary, opened, on timeline 1.
    pub(super) fn new() -> Self {
        let ids: BTreeSet<RaftId> = (1..=3).map(RaftId).collect();
        let voters = ids.iter().map(|id| (*id, name(id.0))).collect();
        let mut scene = Self {
            me: Me {
                name: name(1),
                nonce: Nonce(1),
                kind: MemberKind::Data,
                knows: Level::V0_6,
            },
            state: ClusterState::default(),
            since: AppliedTimes::default(),
            raft: RaftView {
                leader: Some(name(1)),
                leads: true,
                quorum: true,
                quorums: Quorums::new([ids]),
                voters,
                transfer_tried: Some(NOW),
            },
            local: Local::default(),
            peers: BTreeMap::new(),
            index: 0,
            wall_seconds: 0,
        };
        scene.apply(create());
        scene.state.level = Level::V0_6;
        scene.apply(Command::Bootstrap {
            expected: Epoch(0),
            node: name(2),
        });
        scene.apply(primary(1, 2, StartKind::Initial, 1, 1, 0));
        scene.apply(opened(1, 1, None));
        scene.local.epochs.adopted = Epoch(1);
        scene.local.data = Data::Cluster(cluster());
        scene
    }

    pub(super) fn apply(&mut self, command: Command) {
        self.index += 1;
        self.state.apply(self.index, &command).expect("accepted");
        self.local.epochs.adopted = self.state.epoch;
    }

    /// Revokes the newest epoch for this cause, 10 s in the past.
    pub(super) fn revoke(&mut self, cause: Cause) {
        self.apply(Command::Revoke(Revoke {
            expected: self.state.epoch,
            cause,
            leader: name(1),
            at: String::new(),
            steps: Vec::new(),
        }));
        self.since.phase = NOW - Duration::from_secs(10);
    }

    pub(super) fn receive(&mut self, report: MemberReport) {
        let received = ReceivedReport {
            report,
            at: NOW,
            sent: SendTime::new(None, NOW, NOW),
            since: Mono::ZERO,
            refused_at: None,
        };
        self.peers.insert(received.report.name.clone(), received);
    }

    /// Sets the last flush LSN that the holder of `epoch` reported to this member.
    pub(super) fn set_reported_flush(&mut self, epoch: u64, flush_lsn: u64) {
        self.local.grant = LocalGrant {
            epoch: Epoch(epoch),
            flush_lsn: Some(Lsn(flush_lsn)),
            remembers: true,
            ..LocalGrant::default()
        };
    }

    /// A peer answers the current Revoke.
    pub(super) fn receive_position(&mut self, who: u64, position: Position, former_primary: bool) {
        let Phase::Revoked(revoked) = &self.state.phase else {
            panic!("not revoked")
        };
        let mut report = report_of(who);
        report.wal_position = Some(WalPosition {
            epoch: self.state.epoch,
            index: revoked.index,
            position,
            former_primary,
            running: false,
            end_is_exact: former_primary,
            stopped_cleanly: false,
            redo_bytes: Some(0),
        });
        self.receive(report);
    }

    fn fresh(&self) -> ExternalValues {
        ExternalValues {
            fork_id: ForkId::from("fresh"),
            at: String::new(),
            wall_seconds: self.wall_seconds,
        }
    }

    fn input<'a>(&'a self, fresh: &'a ExternalValues) -> Input<'a> {
        Input {
            me: &self.me,
            now: NOW,
            state: &self.state,
            since: self.since,
            raft: &self.raft,
            local: &self.local,
            peers: &self.peers,
            fresh,
        }
    }

    pub(super) fn decide(&self) -> Decision {
        let decision = decide(&self.input(&self.fresh()));
        assert!(
            decision.wake_at > NOW,
            "wakes at {:?} for what was just decided",
            decision.wake_at
        );
        decision
    }

    /// This member's replay progress.
    pub(super) fn replay_progress(&self) -> ReplayProgress {
        replay_progress(&self.input(&self.fresh()))
    }

    /// The problem that this primary shows about its commits.
    pub(super) fn commits_finding(&self) -> Option<crate::report::Finding> {
        commits_finding(&self.input(&self.fresh()))
    }

    /// What this member knows of the last commit, even if it does not report that.
    pub(super) fn last_writable(&self) -> Option<crate::downtime::LastWritable> {
        last_writable(&self.input(&self.fresh()), &self.decide().why)
    }

    /// What this member reports.
    pub(super) fn own_report(&self) -> MemberReport {
        report(&self.input(&self.fresh()), &Rationale::default()).expect("a member")
    }

    /// The entry of a primary that is proposed.
    pub(super) fn proposed_primary(&self) -> Option<Primary> {
        self.decide()
            .actions
            .into_iter()
            .find_map(|action| match action {
                Action::Propose(command) => match *command {
                    Command::Primary(primary) => Some(primary),
                    _ => None,
                },
                _ => None,
            })
    }

    /// Who is proposed as primary, and how.
    pub(super) fn elected(&self) -> Option<(MemberName, StartKind)> {
        self.proposed_primary()
            .map(|primary| (primary.node, primary.kind))
    }

    /// Promotes n3 to timeline 2 at 0/1000 in the next epoch, and opens it if `open` is set.
    pub(super) fn promote_n3(&mut self, open: bool) {
        self.revoke(expired());
        let epoch = self.state.epoch.0;
        self.apply(primary(epoch, 3, StartKind::Promotion, 2, 1, 0x1000));
        if open {
            self.apply(opened(epoch, 2, Some(0x1000)));
        }
        self.since.phase = NOW - Duration::from_secs(60);
    }

    /// A standby without upstream runs here, and its data was read.
    pub(super) fn run_detached_standby(&mut self, position: Position) {
        self.local.tree = Tree::Standby {
            since: NOW,
            pinned: None,
        };
        self.local.run.probe = Some(Probe {
            in_recovery: true,
            timeline: position.timeline,
            received: position.end,
            replayed: position.end,
            ..Probe::default()
        });
        self.local.wal.settled = Some(position);
    }
}

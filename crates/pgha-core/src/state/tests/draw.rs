//! Generates random commands from small numbers, so that they are often valid in sequence.

use proptest::prelude::*;

use crate::command::{Command, Create, Opened, Primary, Recover, Revoke, SyncStep, Synchronize};
use crate::journal::LostRange;
use crate::major_upgrade::{AcceptedDifferences, CutoverProof, Stage, UpgradeStep};
use crate::notification::{Notification, Topic};
use crate::operation::{Change, Operation, Scheduled};
use crate::settings::SettingsChange;
use crate::state::*;
use crate::sync::{Method, SyncSet};
use crate::{Addresses, MemberKind, RaftId, SourceHistory, StoreId, Tags};

/// The [`Draw::what`] of a major upgrade step.
pub(super) const UPGRADE: u8 = 26;

/// The random inputs of one command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Draw {
    pub(super) what: u8,
    pub(super) node: u64,
    /// The offset from the newest epoch or version; usually 0.
    pub(super) beyond: i64,
    pub(super) small: u32,
}

pub(super) fn draw() -> impl Strategy<Value = Draw> {
    let beyond = prop_oneof![6 => Just(0), 1 => -2_i64..3];
    (0..=UPGRADE, 1_u64..5, beyond, 0_u32..4).prop_map(|(what, node, beyond, small)| Draw {
        what,
        node,
        beyond,
        small,
    })
}

pub(super) fn name(number: u64) -> MemberName {
    format!("n{number}").into()
}

/// The first primary of a cluster, open.
pub(in crate::state) fn record(node: &str) -> PrimaryRecord {
    PrimaryRecord {
        epoch: Epoch(1),
        node: node.into(),
        nonce: Nonce(1),
        kind: StartKind::Initial,
        timeline: TimelineId(1),
        parent: TimelineId(1),
        lsn: Lsn::ZERO,
        known_end: Lsn::ZERO,
        opened: true,
        index: 1,
    }
}

/// n3 is a witness, and there is no n4 at first.
pub(in crate::state) fn member(number: u64, raft_id: u64) -> Member {
    let kind = if number == 3 {
        MemberKind::Witness
    } else {
        MemberKind::Data
    };
    let store = StoreId::from(format!("s{raft_id}"));
    Member::new(kind, RaftId(raft_id), store, Addresses::default())
}

pub(in crate::state) fn create(id: u32) -> Command {
    Command::Create(Create {
        cluster: "main".to_owned(),
        cluster_id: ClusterId::from(format!("c{id}")),
        generation: Generation(1),
        members: (1..=3).map(|id| (name(id), member(id, id))).collect(),
        settings: Settings::default(),
        replication_secret: Secret::default(),
        adopted: None,
        source: None,
    })
}

fn near(number: u64, beyond: i64) -> u64 {
    number.saturating_add_signed(beyond)
}

/// A command that may fit `state`, or come too early or too late for it.
pub(super) fn command(state: &ClusterState, draw: Draw) -> Command {
    let epoch = Epoch(near(state.epoch.0, draw.beyond));
    let node = name(draw.node);
    match draw.what {
        0 => create(draw.small),
        1 => Command::Bootstrap {
            expected: epoch,
            node,
        },
        2..=4 => Command::Revoke(Revoke {
            expected: epoch,
            cause: match draw.small {
                0 => Cause::Switchover,
                1 => Cause::OperatorFailover {
                    target: node,
                    allow_data_loss: false,
                },
                _ => Cause::HolderRestarted,
            },
            leader: name(1),
            at: String::new(),
            steps: Vec::new(),
        }),
        5..=7 => Command::Primary(primary(state, draw, epoch)),
        8..=9 => Command::Opened(Opened {
            epoch,
            timeline: state
                .primary()
                .map_or(TimelineId(1), |record| record.timeline),
            fork_lsn: (draw.small > 1).then_some(Lsn(u64::from(draw.small))),
            fork_row_lsn: None,
            history: None,
            history_prefix: 0,
            steps: Vec::new(),
        }),
        10 => Command::Handover {
            epoch,
            target: (draw.small > 0).then_some(node),
            deadline_ms: 1000,
        },
        11 => Command::HandoverEnd {
            epoch,
            why: String::new(),
        },
        12 => Command::SetSettings {
            expected_version: near(state.settings.version, draw.beyond),
            set: [("lease_ms".to_owned(), (500 + 700 * draw.small).to_string())].into(),
            unset: Vec::new(),
        },
        16 => Command::ChangeSettings(SettingsChange {
            expected_version: near(state.settings.version, draw.beyond),
            settings: Settings {
                lease_ms: u64::from(500 + 700 * draw.small),
                ..Settings::default()
            },
            parameters: [(
                "work_mem".to_owned(),
                (draw.small > 1).then(|| "8MB".to_owned()),
            )]
            .into(),
            ..SettingsChange::default()
        }),
        17 => Command::RaiseLevel {
            expected: state.level,
            level: Level(state.level.0 + draw.small),
            members: if draw.beyond == 0 {
                state.voting_members()
            } else {
                BTreeMap::new()
            },
        },
        13 => Command::Recover(Recover {
            by: String::new(),
            generation: Generation(near(state.generation.0, draw.beyond + 1)),
            epoch: Epoch(near(state.epoch.0, i64::from(draw.small))),
            survivor: node,
            reported_flush: None,
            at: String::new(),
        }),
        18 => Command::LostCommits {
            epoch,
            commits: u64::from(draw.small),
            by: node,
        },
        14 => Command::Lost {
            epoch,
            range: LostRange {
                from: Lsn(draw.node),
                to: Lsn(u64::from(draw.small) * 2),
                is_final: true,
            },
            by: node,
        },
        22 => Command::Source {
            index: state
                .source
                .as_ref()
                .map_or(0, |source| near(source.index, draw.beyond)),
            history: history(SystemIdentifier(7 + draw.node % 2), draw.small),
        },
        23 => Command::Operation(Operation {
            by: "an operator".to_owned(),
            at: String::new(),
            change: match draw.small {
                0 => Change::PromoteCluster,
                _ => Change::DemoteCluster(Box::new(source(7 + draw.node % 2))),
            },
        }),
        24 => Command::Notification(Notification {
            about: match draw.small {
                0 => Topic::Primary(epoch),
                1 => Topic::Solved(node.to_string()),
                2 => Topic::Loss(epoch),
                _ => Topic::Problem(node.to_string()),
            },
            at: String::new(),
            text: String::new(),
            hint: String::new(),
        }),
        25 => Command::Notified {
            target: node.to_string(),
            upto: u64::from(draw.small),
        },
        UPGRADE => Command::Operation(Operation {
            by: "an operator".to_owned(),
            at: String::new(),
            change: Change::Upgrade(step(state, draw, epoch)),
        }),
        21 if state.awaits_writes() => Command::Writable {
            routed_ms: None,
            epoch,
            downtime_ms: u64::from(draw.small).checked_sub(1),
        },
        21 => Command::Unconfirmed {
            epoch,
            commits: u64::from(draw.small),
        },
        20 => Command::Synchronize(Synchronize {
            at: String::new(),
            epoch,
            from: state
                .synchronous
                .as_ref()
                .map(|s| near(s.index, draw.beyond)),
            step: match draw.small {
                0 => SyncStep::Off,
                1 => SyncStep::Done,
                _ => SyncStep::To(
                    SyncSet::new(vec![node], 1, Method::Quorum).expect("one waits for one"),
                ),
            },
        }),
        19 => Command::Operation(Operation {
            by: "an operator".to_owned(),
            at: String::new(),
            change: change(state, draw, node, epoch),
        }),
        _ => Command::PutMember {
            replaces: state.members.get(&node).map(|known| known.raft_id),
            member: member(draw.node, 10 * draw.node + u64::from(draw.small)),
            name: node,
            knows: state.level,
        },
    }
}

/// An upgrade step, usually the one that comes next.
fn step(state: &ClusterState, draw: Draw, epoch: Epoch) -> UpgradeStep {
    let accepted = |name: &str| AcceptedDifferences::new(vec![name.to_owned()]).expect(name);
    let Some(upgrade) = &state.upgrade else {
        return UpgradeStep::Begin {
            epoch,
            from: 15,
            to: 16,
            subscriber: name(draw.node),
            in_place: draw.small == 0,
            rows: None,
            rehearsal: false,
            deferred: false,
            accepted: accepted("database a: view v*"),
        };
    };
    let (index, why) = (near(upgrade.index, draw.beyond), String::new());
    let former = upgrade.former.as_ref();
    let proof = CutoverProof {
        revoke: match &state.phase {
            Phase::Revoked(revoked) => revoked.index,
            _ => 0,
        },
        has: (state.lineage.head, Lsn(200)),
        system_identifier: former.map_or(SystemIdentifier(100 + index), |it| it.system_identifier),
        end: (former.map_or(TimelineId(1), |it| it.lineage.head), Lsn(100)),
    };
    match (&upgrade.stage, draw.small) {
        (_, 0) if draw.node > 2 => UpgradeStep::Stay { index, why },
        (_, 0) => UpgradeStep::End { index, why },
        (Stage::Preparing, _) => UpgradeStep::Cutover {
            index,
            epoch,
            deadline_ms: 1000,
            compared: None,
        },
        (Stage::Switching, _) => UpgradeStep::Exchange {
            index,
            to: upgrade.other,
            proof,
            waited_ms: 0,
        },
        (Stage::Switched, _) => UpgradeStep::Rollback {
            index,
            rows: None,
            accepted: accepted("ROLE b"),
        },
        (Stage::Ending { .. }, _) => UpgradeStep::Done { index, why },
    }
}

pub(super) fn source(identifier: u64) -> Source {
    Source {
        addresses: vec!["there:5432".to_owned()],
        user: "site_b".to_owned(),
        password: Secret::default(),
        slots: false,
        require_tls: false,
        system_identifier: SystemIdentifier(identifier),
        index: 0,
        consent: None,
    }
}

pub(super) fn history(system_identifier: SystemIdentifier, timeline: u32) -> SourceHistory {
    SourceHistory {
        system_identifier,
        timeline: TimelineId(1 + timeline),
        left: (1..=timeline)
            .map(|left| (TimelineId(left), Lsn(100 * u64::from(left))))
            .collect(),
        fork_ids: BTreeMap::new(),
    }
}

fn change(state: &ClusterState, draw: Draw, name: MemberName, epoch: Epoch) -> Change {
    let known = state.members.get(&name);
    match draw.small {
        0 => Change::Admit(name),
        1 => Change::Remove {
            raft_id: known.map_or(RaftId(0), |known| known.raft_id),
            name,
            may_return: draw.beyond == 0,
        },
        2 => Change::Tag {
            name,
            priority: 0,
            tags: Tags {
                drained: true,
                ..Tags::default()
            },
        },
        _ => match draw.beyond {
            0 => Change::Stop([name].into()),
            1 => Change::Pause { until: Some(7) },
            _ if state.scheduled.is_some() => Change::BeginScheduled {
                epoch,
                deadline_ms: 1,
            },
            _ => Change::Schedule(Scheduled { at: 7, to: None }),
        },
    }
}

pub(super) fn primary(state: &ClusterState, draw: Draw, epoch: Epoch) -> Primary {
    let kind = match (&state.phase, draw.small) {
        (Phase::Bootstrap { .. }, _) => StartKind::Initial,
        (_, 0 | 1) => StartKind::Promotion,
        (_, 2) => StartKind::Restart,
        _ => StartKind::Reinstatement,
    };
    Primary {
        epoch,
        node: name(draw.node),
        nonce: Nonce(draw.node),
        kind,
        timeline: TimelineId(state.lineage.highest.0 + draw.small),
        parent: state.lineage.head,
        lsn: Lsn(100),
        known_end: Lsn::ZERO,
        fork_id: (kind == StartKind::Promotion).then(|| "f".into()),
        system_identifier: Some(SystemIdentifier(7)),
        at: String::new(),
        evidence: Vec::new(),
        lost: None,
        late_opening: None,
        has_all_wal: false,
        steps: Vec::new(),
    }
}

//! Test fixtures: local state, reports and log entries.

use super::scene::NOW;
use crate::command::{Command, Opened, Primary};
use crate::decide::*;
use crate::journal::Cause;
use crate::lease::{Hold, LeaseTiming};
use crate::lineage::Position;
use crate::report::{MemberReport, MemberState};
use crate::{
    Addresses, ClusterId, Epoch, Generation, Lsn, Member, MemberKind, MemberName, Nonce, RaftId,
    Secret, Settings, StartKind, StoreId, SystemIdentifier, TimelineId,
};

pub(super) fn cluster() -> DataCluster {
    DataCluster {
        system_identifier: IDENTIFIER,
        timeline: TimelineId(1),
        ..DataCluster::default()
    }
}

pub(super) fn at(timeline: u32, end: u64, rows: &[u32]) -> Position {
    Position {
        timeline: TimelineId(timeline),
        end: Lsn(end),
        fork_ids: rows
            .iter()
            .map(|t| (TimelineId(*t), format!("f{t}").into()))
            .collect(),
        left: Default::default(),
    }
}

pub(super) fn report_of(who: u64) -> MemberReport {
    MemberReport {
        adopted: Epoch(1),
        state: MemberState::Fenced,
        timeline: Some(TimelineId(1)),
        system_identifier: Some(IDENTIFIER),
        ..MemberReport::initial(name(who), &member(who), Nonce(who))
    }
}

pub(super) fn serving_primary() -> MemberReport {
    MemberReport {
        gate_open: Some(Epoch(1)),
        clone_turn: Some(name(1)),
        ..report_of(2)
    }
}

pub(super) fn expired() -> Cause {
    Cause::Expired {
        why: None,
        reporters: Vec::new(),
    }
}

pub(super) fn held(epoch: u64) -> LeaseView {
    let timing = LeaseTiming::from_millis(1500).expect("valid");
    LeaseView {
        epoch: Epoch(epoch),
        hold: Hold::Held(timing.deadlines(NOW)),
        deadlines: Some(timing.deadlines(NOW)),
        granted_timing: Some(timing),
        held_since: Some(NOW),
        last_gap: None,
    }
}

pub(super) fn begun_jobs(decision: &Decision) -> Vec<JobKind> {
    let job = |action: &Action| match action {
        Action::Begin(kind) => Some(kind.clone()),
        _ => None,
    };
    decision.actions.iter().filter_map(job).collect()
}

/// The upstream that the member is to stream from.
pub(super) fn followed(decision: &Decision) -> Option<Upstream> {
    let upstream = |action: &Action| match action {
        Action::Follow(upstream) => Some(upstream.clone()),
        _ => None,
    };
    decision.actions.iter().find_map(upstream)
}

pub(super) const IDENTIFIER: SystemIdentifier = SystemIdentifier(77);

pub(super) fn name(number: u64) -> MemberName {
    format!("n{number}").into()
}

pub(super) fn member(number: u64) -> Member {
    let store = StoreId::from(format!("s{number}"));
    let addresses = Addresses::default();
    Member::new(MemberKind::Data, RaftId(number), store, addresses)
}

pub(super) fn create() -> Command {
    Command::Create(crate::command::Create {
        cluster: "main".to_owned(),
        cluster_id: ClusterId::from("c"),
        generation: Generation(1),
        members: (1..=3).map(|id| (name(id), member(id))).collect(),
        settings: Settings::default(),
        replication_secret: Secret::default(),
        adopted: None,
        source: None,
    })
}

pub(super) fn primary(
    epoch: u64,
    node: u64,
    kind: StartKind,
    timeline: u32,
    parent: u32,
    lsn: u64,
) -> Command {
    Command::Primary(Primary {
        epoch: Epoch(epoch),
        node: name(node),
        nonce: Nonce(node),
        kind,
        timeline: TimelineId(timeline),
        parent: TimelineId(parent),
        lsn: Lsn(lsn),
        known_end: Lsn::ZERO,
        fork_id: (kind == StartKind::Promotion).then(|| format!("f{timeline}").into()),
        system_identifier: Some(IDENTIFIER),
        at: String::new(),
        evidence: Vec::new(),
        lost: None,
        late_opening: None,
        has_all_wal: false,
        steps: Vec::new(),
    })
}

pub(super) fn opened(epoch: u64, timeline: u32, fork: Option<u64>) -> Command {
    Command::Opened(Opened {
        epoch: Epoch(epoch),
        timeline: TimelineId(timeline),
        fork_lsn: fork.map(Lsn),
        fork_row_lsn: fork.map(|lsn| Lsn(lsn + 0x100)),
        history: None,
        history_prefix: 0,
        steps: Vec::new(),
    })
}

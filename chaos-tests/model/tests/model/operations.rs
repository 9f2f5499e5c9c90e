//! A restart and a re-clone of one replica, with the shipped rules of the Raft leader and of the
//! member. The member applies the log late, and the leader reads old reports (P17).

mod restore;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use pgha_core::decide::{
    self, Action, AppliedTimes, Data, DataCluster, ExternalValues, Input, JobDone, JobKind, Local,
    Me, RaftView, Rationale, Tree,
};
use pgha_core::invariant::{Effects, check_no_conflict, check_step_effect};
use pgha_core::operation::{Maintenance, Record, RequestId, Update};
use pgha_core::report::MemberReport;
use pgha_core::state::PrimaryRecord;
use pgha_core::steps::{self, Next, Requested, View};
use pgha_core::{
    Addresses, ClusterState, Command, Epoch, Level, Lsn, Member, MemberKind, Mono, Nonce,
    OperationId, Phase, RaftId, StartKind, TimelineId,
};
use stateright::{Model, Property};

const REPLICA: &str = "n1";
const STANDBY: Tree = Tree::Standby {
    since: Mono::ZERO,
    pinned: None,
};
const TRUE_OUTCOME: &str = "a completed step has had its effect";

#[derive(Clone, Debug, PartialEq)]
struct State {
    committed: ClusterState,
    applied: ClusterState,
    nonce: Nonce,
    local: Local,
    report: Option<MemberReport>,
    effects: BTreeMap<OperationId, Effects>,
    /// How many more of the events from [`Event::Start`] on may happen.
    budget: u8,
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let report = self.report.as_ref().map(|it| (it.nonce, &it.evidence));
        let member = (
            self.nonce,
            &self.local.requests,
            &self.local.tree,
            &self.local.job,
            &self.local.data,
            &self.local.wal.settled,
            &self.local.run.upstream,
        );
        let log = (&self.committed.operations, &self.applied.operations);
        format!("{:?}", (log, member, report, &self.effects, self.budget)).hash(hasher);
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Request(Maintenance),
    Lead(Duration),
    Decide,
    Report,
    Start,
    Clone,
    Rewind,
    Promote,
    Repair,
    NewSidecar,
}

struct OperationModel {
    /// The naive rule that any replacement of the data completes a re-clone.
    rewind_counts: bool,
}

fn standby() -> Local {
    Local {
        tree: STANDBY,
        data: Data::Cluster(DataCluster::default()),
        ..Local::default()
    }
}

impl State {
    fn commit(&mut self, update: Update) -> Option<()> {
        let index = self.committed.operations.index + 1;
        self.committed
            .apply(index, &Command::Track(Box::new(update)))
            .ok()
    }

    fn lead(&mut self, blocked: Duration) -> Option<()> {
        let record = self.committed.operations.running().next()?;
        let view = View {
            state: &self.committed,
            reports: self.report.iter().collect(),
        };
        let Next::Advance(transition, change) = steps::next(&view, record, blocked) else {
            return None;
        };
        self.commit(Update::of(record, String::new(), transition, change))
    }

    fn with_input<T>(&self, read: impl FnOnce(&Input<'_>) -> T) -> T {
        read(&Input {
            me: &Me {
                name: REPLICA.into(),
                nonce: self.nonce,
                kind: MemberKind::Data,
                knows: Level::KNOWN,
            },
            now: Mono::ZERO,
            state: &self.applied,
            since: AppliedTimes::default(),
            raft: &RaftView {
                quorum: true,
                ..RaftView::default()
            },
            local: &self.local,
            peers: &BTreeMap::new(),
            fresh: &ExternalValues {
                fork_id: "f".into(),
                at: String::new(),
                wall_seconds: 0,
            },
        })
    }

    fn note(&mut self, effect: fn(&mut Effects)) {
        for record in self.committed.operations.running() {
            effect(self.effects.entry(record.id.clone()).or_default());
        }
    }

    fn replace_data(&mut self, is_clone: bool) {
        let (from, epoch) = ("n2".into(), Epoch(1));
        let job = if is_clone {
            JobKind::Clone { from, epoch }
        } else {
            JobKind::Rewind { from, epoch }
        };
        self.local.begin_job(job, Mono::ZERO);
        self.local.finish_job(JobDone::Replaced {
            lost: None,
            commits: None,
            rewound: None,
        });
        self.local.data = standby().data;
    }
}

impl Model for OperationModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let member = |id| {
            Member::new(
                MemberKind::Data,
                RaftId(id),
                "s".into(),
                Addresses::default(),
            )
        };
        let primary = PrimaryRecord {
            epoch: Epoch(1),
            node: "n2".into(),
            nonce: Nonce(0),
            kind: StartKind::Initial,
            timeline: TimelineId(1),
            parent: TimelineId(1),
            lsn: Lsn::ZERO,
            known_end: Lsn::ZERO,
            opened: true,
            index: 0,
        };
        let committed = ClusterState {
            members: [(REPLICA.into(), member(1)), ("n2".into(), member(2))].into(),
            phase: Phase::Primary(primary),
            ..ClusterState::default()
        };
        vec![State {
            applied: committed.clone(),
            committed,
            nonce: Nonce(1),
            local: standby(),
            report: None,
            effects: BTreeMap::new(),
            budget: 2,
        }]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        events.extend([Maintenance::Restart, Maintenance::Reinit].map(Event::Request));
        events.extend([
            Event::Lead(Duration::ZERO),
            Event::Lead(Duration::MAX),
            Event::Decide,
            Event::Report,
        ]);
        if state.budget > 0 {
            events.extend([
                Event::Start,
                Event::Clone,
                Event::Rewind,
                Event::Promote,
                Event::Repair,
                Event::NewSidecar,
            ]);
        }
    }

    fn next_state(&self, before: &State, event: Event) -> Option<State> {
        let mut state = before.clone();
        match event {
            Event::Request(kind) => {
                let requested = Requested {
                    id: kind.to_string().into(),
                    by: String::new(),
                    at: String::new(),
                };
                let mut record = requested.maintenance(&REPLICA.into(), kind);
                record.steps.truncate(1);
                state.commit(Update::start(record, None))?;
            }
            Event::Lead(blocked) => state.lead(blocked)?,
            Event::Decide => {
                state.applied = state.committed.clone();
                for action in state.with_input(decide::decide).actions {
                    match action {
                        Action::Maintain(id, kind) => state.local.request_maintenance(id, kind),
                        Action::Withdraw(id) => state.local.requests.withdraw(&id),
                        _ => {}
                    }
                }
            }
            Event::Report => {
                state.report =
                    state.with_input(|input| decide::report(input, &Rationale::default()));
            }
            Event::Start => {
                state.local.record_start(STANDBY);
                state.note(|it| it.restarted = true);
            }
            Event::Clone => {
                state.replace_data(true);
                state.note(|it| it.cloned = true);
            }
            Event::Rewind => state.replace_data(self.rewind_counts),
            Event::Promote => state.local.assume_primary(Epoch(2), Mono::ZERO),
            Event::Repair => state
                .local
                .request_maintenance(RequestId::unrecorded("repair"), Maintenance::Reinit),
            Event::NewSidecar => (state.nonce, state.local) = (Nonce(state.nonce.0 + 1), standby()),
        }
        let is_free = matches!(
            event,
            Event::Request(_) | Event::Lead(_) | Event::Decide | Event::Report
        );
        state.budget -= u8::from(!is_free);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(TRUE_OUTCOME, |_, state: &State| {
                let is_true = |record: &Record| {
                    check_step_effect(record, |_| {
                        state.effects.get(&record.id).copied().unwrap_or_default()
                    })
                    .is_ok()
                };
                state.committed.operations.records.iter().all(is_true)
            }),
            Property::always(
                "conflicting operations never overlap",
                |_, state: &State| check_no_conflict(&state.committed.operations).is_ok(),
            ),
            Property::always("no request waits on a primary", |_, state: &State| {
                state.local.tree == STANDBY || state.local.requests.pending().is_none()
            }),
            Property::sometimes("both are done", |_, state: &State| {
                state
                    .committed
                    .operations
                    .records
                    .iter()
                    .filter(|it| !it.finished.is_empty())
                    .count()
                    == 2
            }),
        ]
    }
}

#[test]
fn a_restart_and_a_reinit_report_what_happened() {
    let occurred = crate::explore(
        "a restart and a re-clone",
        OperationModel {
            rewind_counts: false,
        },
    );
    assert_eq!(occurred.len(), 1);
    crate::assert_caught(
        "RewindCounts",
        "a restart and a re-clone",
        OperationModel {
            rewind_counts: true,
        },
        TRUE_OUTCOME,
    );
}

//! A restore up to its election, with a cancellation, timeouts and new sidecars at every point (P19).

use std::time::Duration;

use pgha_core::decide::{
    self, Action, Data, DataCluster, Epochs, JobDone, JobKind, Local, Probe, Tree,
};
use pgha_core::journal::Restore;
use pgha_core::operation::{Transition, Update};
use pgha_core::steps::Requested;
use pgha_core::{Epoch, Lsn, Mono, Nonce, SystemIdentifier, TimelineId};
use stateright::{Model, Property};

use super::{OperationModel, REPLICA, STANDBY, State};

const TARGET: Lsn = Lsn(10);
const ISOLATED: &str = "restored data follows no upstream";

#[derive(Clone, Debug, PartialEq, Hash)]
struct Host {
    state: State,
    /// Whether the restored data is in place, whatever the sidecar believes.
    is_restored: bool,
    has_run_restored: bool,
    has_followed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Lead(Duration),
    Cancel,
    Apply,
    Act,
    Report,
    NewSidecar,
}

struct RestoreModel {
    /// The naive rule that only the sidecar's memory marks restored data.
    forgets_mark: bool,
}

fn stopped(is_restored: bool) -> Local {
    Local {
        tree: Tree::Empty,
        epochs: Epochs {
            adopted: Epoch(1),
            ..Epochs::default()
        },
        data: Data::Cluster(DataCluster {
            is_restored,
            ..DataCluster::default()
        }),
        ..Local::default()
    }
}

impl Host {
    fn execute(&mut self, action: &Action) {
        let local = &mut self.state.local;
        match action {
            Action::Stop(_) => *local = stopped(local.has_restored_data()),
            Action::StartStandby { .. } => {
                local.record_start(STANDBY);
                local.run.probe = Some(Probe {
                    in_recovery: true,
                    timeline: TimelineId(1),
                    ..Probe::default()
                });
                self.has_run_restored |= self.is_restored;
            }
            Action::Begin(job @ (JobKind::InstallRestore | JobKind::RevertRestore)) => {
                self.is_restored = *job == JobKind::InstallRestore;
                *local = stopped(self.is_restored);
            }
            Action::Begin(job @ JobKind::DetachAndReadEnd) => {
                let end = if self.is_restored { TARGET } else { Lsn(20) };
                let position = self.state.applied.lineage.position_at(TimelineId(1), end);
                local.begin_job(job.clone(), Mono::ZERO);
                local.finish_job(JobDone::Settled {
                    position,
                    newest_history: None,
                    unreplayed: None,
                    is_standby: true,
                });
            }
            Action::Follow(_) | Action::StartAttached(_) => self.has_followed |= self.is_restored,
            _ => {}
        }
    }
}

impl Model for RestoreModel {
    type State = Host;
    type Action = Event;

    fn init_states(&self) -> Vec<Host> {
        let mut state = OperationModel {
            rewind_counts: false,
        }
        .init_states()
        .remove(0);
        let (cluster, timeline) = (&mut state.committed, TimelineId(1));
        (cluster.epoch, cluster.system_identifier) = (Epoch(1), Some(SystemIdentifier::default()));
        (cluster.lineage.root, cluster.lineage.head) = (timeline, timeline);
        (state.applied, state.local) = (cluster.clone(), stopped(false));
        let requested = Requested {
            id: "a".into(),
            by: String::new(),
            at: String::new(),
        };
        let restore = Restore {
            member: REPLICA.into(),
            target: String::new(),
            timeline,
            lsn: TARGET,
            abandons: timeline,
        };
        state
            .commit(Update::start(requested.restore(&restore), None))
            .expect("accepted");
        vec![Host {
            state,
            is_restored: false,
            has_run_restored: false,
            has_followed: false,
        }]
    }

    fn actions(&self, host: &Host, events: &mut Vec<Event>) {
        events.extend([
            Event::Lead(Duration::ZERO),
            Event::Lead(Duration::MAX),
            Event::Cancel,
            Event::Apply,
            Event::Act,
            Event::Report,
        ]);
        events.extend((host.state.budget > 0).then_some(Event::NewSidecar));
    }

    fn next_state(&self, before: &Host, event: Event) -> Option<Host> {
        let mut host = before.clone();
        let state = &mut host.state;
        match event {
            Event::Lead(blocked) => state.lead(blocked)?,
            Event::Cancel => {
                let record = state
                    .committed
                    .operations
                    .running()
                    .find(|it| it.canceled_by.is_none())?;
                state.commit(Update::of(
                    record,
                    String::new(),
                    Transition::Cancel(String::new()),
                    None,
                ))?;
            }
            Event::Apply => state.applied = state.committed.clone(),
            Event::Act => state
                .with_input(decide::decide)
                .actions
                .iter()
                .for_each(|it| host.execute(it)),
            Event::Report => {
                state.report =
                    state.with_input(|input| decide::report(input, &decide::Rationale::default()));
            }
            Event::NewSidecar => {
                state.local = stopped(host.is_restored && !self.forgets_mark);
                (state.nonce, state.budget) = (Nonce(state.nonce.0 + 1), state.budget - 1);
            }
        }
        Some(host)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ISOLATED, |_, host: &Host| !host.has_followed),
            Property::always(
                "the primary serves until the restored data runs",
                |_, host: &Host| host.state.committed.primary().is_some() || host.has_run_restored,
            ),
            Property::sometimes("the election begins", |_, host: &Host| {
                host.state.committed.primary().is_none()
            }),
            Property::sometimes("the previous data returns", |_, host: &Host| {
                host.has_run_restored && !host.is_restored
            }),
        ]
    }
}

#[test]
fn restored_data_is_promoted_or_put_back() {
    assert_eq!(
        crate::explore(
            "a restore",
            RestoreModel {
                forgets_mark: false
            }
        )
        .len(),
        2
    );
    crate::assert_caught(
        "MarkForgotten",
        "a restore",
        RestoreModel { forgets_mark: true },
        ISOLATED,
    );
}

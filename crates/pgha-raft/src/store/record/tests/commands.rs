//! Commands of every kind.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::mem::discriminant;

use pgha_core::command::{
    Adopted, Create, Opened, Primary, Recover, Revoke, SyncStep, Synchronize,
};
use pgha_core::journal::{Cause, Evidence, LostRange, TimedStep};
use pgha_core::notification::{Notification, Topic};
use pgha_core::operation::{Change, Maintenance, Operation, Scheduled, Update};
use pgha_core::settings::{OnPrimaryCrash, SettingsChange};
use pgha_core::steps::Requested;
use pgha_core::sync::{Method, SyncSet};
use pgha_core::{
    Addresses, Command, Epoch, Generation, Level, Lsn, Member, MemberKind, Nonce, RaftId, Secret,
    Settings, Source, SourceHistory, StartKind, SystemIdentifier, Tags, TimelineId,
};
use proptest::prelude::*;
use proptest::sample::Index;

use super::contents::number;

#[test]
fn a_command_of_each_kind_is_made() {
    let made = commands(1, "a", true);
    let kinds: BTreeSet<_> = made
        .iter()
        .map(|command| format!("{:?}", discriminant(command)))
        .collect();
    assert_eq!((made.len(), kinds.len()), (27, 27));
}

pub(super) fn any_command() -> impl Strategy<Value = Command> {
    (any::<Index>(), number(), any::<String>(), any::<bool>())
        .prop_map(|(kind, number, text, some)| kind.get(&commands(number, &text, some)).clone())
}

fn commands(number: u64, text: &str, yes: bool) -> Vec<Command> {
    let first = next(None, number, text, yes);
    iter::successors(first, |before| next(Some(before), number, text, yes)).collect()
}

fn causes(number: u64, text: &str, yes: bool) -> [Cause; 10] {
    [
        Cause::Formation,
        Cause::Released {
            why: text.to_owned().into(),
        },
        Cause::Expired {
            why: None,
            reporters: vec![text.into(); 2],
        },
        Cause::HolderRestarted,
        Cause::Switchover,
        Cause::OperatorFailover {
            target: text.into(),
            allow_data_loss: yes,
        },
        Cause::PromotionFailed { why: text.into() },
        Cause::QuorumRecovered {
            survivor: text.into(),
            generation: Generation(number),
        },
        Cause::ClusterDemoted,
        Cause::ClusterPromoted,
    ]
}

/// Builds the command variant that follows `before`, filling its fields from the arguments. The
/// exhaustive match forces new variants to be added here.
fn next(before: Option<&Command>, number: u64, text: &str, yes: bool) -> Option<Command> {
    let epoch = Epoch(number);
    let lsn = Lsn(number);
    let at = text.to_owned();
    let steps = vec![TimedStep {
        name: text.into(),
        ms: number,
    }];
    let range = LostRange {
        from: lsn,
        to: lsn,
        is_final: yes,
    };
    Some(match before {
        None => Command::Create(Create {
            cluster: text.into(),
            cluster_id: text.into(),
            generation: Generation(number),
            members: BTreeMap::from([(text.into(), member(number, text, yes))]),
            settings: settings(number, text, yes),
            replication_secret: Secret::new(text.into()),
            source: None,
            adopted: yes.then(|| Adopted {
                is_standby: false,
                node: text.into(),
                system_identifier: SystemIdentifier(number),
                timeline: TimelineId(number as u32),
            }),
        }),
        Some(Command::Create(_)) => Command::Bootstrap {
            expected: epoch,
            node: text.into(),
        },
        Some(Command::Bootstrap { .. }) => Command::Revoke(Revoke {
            expected: epoch,
            cause: causes(number, text, yes)[number as usize % 10].clone(),
            leader: text.into(),
            at,
            steps,
        }),
        Some(Command::Revoke(_)) => Command::Primary(primary(number, text, yes)),
        Some(Command::Primary(_)) => Command::Opened(Opened {
            epoch,
            timeline: TimelineId(number as u32),
            fork_lsn: yes.then_some(lsn),
            fork_row_lsn: yes.then_some(lsn),
            history: None,
            history_prefix: 0,
            steps,
        }),
        Some(Command::Opened(_)) => Command::Handover {
            epoch,
            target: yes.then(|| text.into()),
            deadline_ms: number,
        },
        Some(Command::Handover { .. }) => Command::HandoverEnd {
            epoch,
            why: text.into(),
        },
        Some(Command::HandoverEnd { .. }) => Command::SetSettings {
            expected_version: number,
            set: BTreeMap::from([(text.into(), text.into())]),
            unset: vec![text.into()],
        },
        Some(Command::SetSettings { .. }) => Command::PutMember {
            name: text.into(),
            replaces: yes.then_some(RaftId(number)),
            member: member(number, text, yes),
            knows: Level(number as u32),
        },
        Some(Command::PutMember { .. }) => Command::Recover(Recover {
            by: String::new(),
            generation: Generation(number),
            epoch,
            survivor: text.into(),
            reported_flush: yes.then_some(lsn),
            at,
        }),
        Some(Command::Recover(_)) => Command::Lost {
            epoch,
            range,
            by: text.into(),
        },
        Some(Command::Lost { .. }) => Command::RaiseLevel {
            expected: Level(number as u32),
            level: Level(number as u32),
            members: BTreeMap::from([(text.into(), RaftId(number))]),
        },
        Some(Command::RaiseLevel { .. }) => Command::ChangeSettings(SettingsChange {
            expected_version: number,
            settings: settings(number, text, yes),
            parameters: BTreeMap::from([(text.into(), yes.then(|| text.into()))]),
            ..SettingsChange::default()
        }),
        Some(Command::ChangeSettings(_)) => Command::LostCommits {
            epoch,
            commits: number,
            by: text.into(),
        },
        Some(Command::LostCommits { .. }) => Command::Operation(Operation {
            by: text.into(),
            at,
            change: change(number, text, yes),
        }),
        Some(Command::Operation(_)) => Command::Synchronize(Synchronize {
            at,
            epoch,
            from: yes.then_some(number),
            step: match number % 3 {
                0 => SyncStep::Off,
                1 => SyncStep::Done,
                _ => SyncStep::To(
                    SyncSet::new(vec![text.into()], 1, Method::Priority).expect("one of one"),
                ),
            },
        }),
        Some(Command::Synchronize(_)) => Command::Unconfirmed {
            epoch,
            commits: number,
        },
        Some(Command::Unconfirmed { .. }) => Command::Writable {
            routed_ms: Some(number),
            epoch,
            downtime_ms: yes.then_some(number),
        },
        Some(Command::Writable { .. }) => Command::Source {
            index: number,
            history: SourceHistory {
                system_identifier: SystemIdentifier(number),
                timeline: TimelineId(number as u32),
                left: BTreeMap::from([(TimelineId(number as u32), lsn)]),
                fork_ids: BTreeMap::from([(TimelineId(number as u32), text.into())]),
            },
        },
        Some(Command::Source { .. }) => Command::Notification(Notification {
            about: match number % 3 {
                0 => Topic::Primary(epoch),
                1 => Topic::Problem(text.into()),
                _ => Topic::Operation(number),
            },
            at,
            text: text.into(),
            hint: text.into(),
        }),
        Some(Command::Notification(_)) => Command::Notified {
            target: text.into(),
            upto: number,
        },
        Some(Command::Notified { .. }) => {
            let requested = Requested {
                id: text.into(),
                by: text.into(),
                at,
            };
            let record = requested.maintenance(&text.into(), Maintenance::Reinit);
            Command::Track(Box::new(Update::start(
                record,
                Some(change(number, text, yes)),
            )))
        }
        Some(Command::Track(_)) => Command::SlotMissing {
            epoch,
            slot: text.into(),
        },
        Some(Command::SlotMissing { .. }) => Command::LowerLeaseCeiling {
            epoch,
            version: number,
        },
        Some(Command::LowerLeaseCeiling { .. }) => Command::LocalCommits {
            epoch,
            value: yes.then(|| text.into()),
        },
        Some(Command::LocalCommits { .. }) => Command::RaiseReplicationLimit(number as u32),
        Some(Command::RaiseReplicationLimit(_)) => Command::Part(pgha_core::command::Part {
            digest: number,
            number: number as usize,
            count: number as usize,
            text: Secret::new(text.into()),
        }),
        Some(Command::Part(_)) => return None,
    })
}

fn change(number: u64, text: &str, yes: bool) -> Change {
    let name = text.into();
    let to = yes.then(|| text.into());
    match number % 6 {
        5 => Change::DemoteCluster(Box::new(Source {
            addresses: vec![text.into()],
            user: text.into(),
            password: Secret::new(text.into()),
            slots: yes,
            require_tls: yes,
            system_identifier: SystemIdentifier(number),
            index: number,
            consent: None,
        })),
        0 => Change::Admit(name),
        1 => Change::Remove {
            name,
            raft_id: RaftId(number),
            may_return: yes,
        },
        2 => Change::Tag {
            name,
            priority: number as u32,
            tags: Tags {
                clone_from: to,
                apply_delay_ms: number,
                site: text.into(),
                drained: yes,
                ..Tags::default()
            },
        },
        3 => Change::Schedule(Scheduled { at: number, to }),
        _ => Change::Stop([name].into()),
    }
}

fn primary(number: u64, text: &str, yes: bool) -> Primary {
    const STARTS: [StartKind; 4] = [
        StartKind::Initial,
        StartKind::Promotion,
        StartKind::Restart,
        StartKind::Reinstatement,
    ];
    let lsn = Lsn(number);
    let evidence = Evidence {
        member: text.into(),
        timeline: TimelineId(number as u32),
        end_of_wal: lsn,
        former_primary: yes,
        refused: yes.then(|| text.into()),
    };
    let lost = LostRange {
        from: lsn,
        to: lsn,
        is_final: yes,
    };
    Primary {
        kind: STARTS[number as usize % STARTS.len()],
        timeline: TimelineId(number as u32),
        lsn,
        known_end: lsn,
        fork_id: yes.then(|| text.into()),
        system_identifier: yes.then_some(SystemIdentifier(number)),
        evidence: vec![evidence; 2],
        lost: yes.then_some(lost),
        ..Primary::initial(
            Epoch(number),
            text.into(),
            Nonce(number),
            SystemIdentifier(number),
            text.into(),
        )
    }
}

fn member(number: u64, text: &str, yes: bool) -> Member {
    let kind = if yes {
        MemberKind::Data
    } else {
        MemberKind::Witness
    };
    let addresses = Addresses {
        raft: text.into(),
        proxy_read_only: text.into(),
        ..Addresses::default()
    };
    Member {
        priority: number as u32,
        excluded: yes,
        ..Member::new(kind, RaftId(number), text.into(), addresses)
    }
}

fn settings(number: u64, text: &str, yes: bool) -> Settings {
    const CHOICES: [OnPrimaryCrash; 3] = [
        OnPrimaryCrash::Auto,
        OnPrimaryCrash::Restart,
        OnPrimaryCrash::Failover,
    ];
    Settings {
        version: number,
        lease_ms: number,
        read_fallback_to_primary: yes,
        on_primary_crash: CHOICES[number as usize % CHOICES.len()],
        postgres_parameters: BTreeMap::from([(text.into(), text.into())]),
        ..Settings::default()
    }
}

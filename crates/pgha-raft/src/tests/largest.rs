//! The largest legal value of everything that grows with a cluster's age or its users' input passes
//! the real encoders and their limits (P24).

use std::collections::BTreeMap;

use openraft::EntryPayload;
use pgha_core::command::{Create, Primary, Revoke};
use pgha_core::discarded::DiscardedWal;
use pgha_core::drill::{Application, DrillReport, Switchover};
use pgha_core::journal::{Cause, Evidence};
use pgha_core::lineage::{TIMELINES_MAX, WalRange};
use pgha_core::operation::{Change, Operation};
use pgha_core::report::MemberReport;
use pgha_core::settings::SETTINGS_BYTES_MAX;
use pgha_core::state::MEMBERS_MAX;
use pgha_core::{
    Addresses, ClusterState, Command, Consent, Epoch, Generation, Level, Lsn, Member, MemberKind,
    MemberName, Nonce, RaftId, Secret, Settings, Source, SourceHistory, SourceStatus,
    SystemIdentifier, TimelineId,
};
use pgha_proto::MESSAGE_BYTES_MAX;
use proptest::prelude::*;

use crate::clock::ENTRIES_PER_APPEND;
use crate::encoding;
use crate::network::codec::{self, STATE_BYTES_MAX};
use crate::store::record;
use crate::types::{Entry, Membership, Peer, entry_id};

/// Stores an entry and sends it to a follower. Returns what arrives.
fn transfer(payload: EntryPayload<Command, Membership>) -> Entry {
    let log_id = entry_id(u64::MAX, u64::MAX, u64::MAX);
    let stored = record::encode(b"key", &Entry { log_id, payload }).expect("fits a record");
    let sent = codec::entry_to_proto(&record::decode(b"key", &stored).unwrap()).unwrap();
    codec::entry_from_proto(&sent).unwrap()
}

fn commit(state: &mut ClusterState, command: Command) {
    for entry in command.into_entries(Level::KNOWN).expect("fits the log") {
        let EntryPayload::Normal(arrived) = transfer(EntryPayload::Normal(entry)).payload else {
            panic!("not a command");
        };
        state.apply(7, &arrived).expect("applies");
    }
}

fn operation(change: Change) -> Command {
    let (by, at) = Default::default();
    Command::Operation(Operation { by, at, change })
}

/// Settings at their limits, with values that consist of `fill`.
fn settings(before: &Settings, fill: &str) -> Settings {
    let lines = (0..500).map(|number| (format!("postgres.hba.{number}"), 1000));
    let parameters = (0..5000).map(|number| (format!("postgres.parameters.a.p{number}"), 40));
    let scoped = (0..1000).map(|number| (format!("postgres.role.primary.a.p{number}"), 40));
    let all = lines.chain(parameters).chain(scoped);
    let set = all.map(|(key, bytes)| (key, fill.repeat(bytes))).collect();
    let mut settings = before.changed(&set, &[]).expect("legal");
    let values = settings.values().into_iter();
    let used: usize = values.map(|(key, value)| key.len() + value.len()).sum();
    let fill_up = |bytes| {
        let key = "postgres.parameters.a.p0".to_owned();
        settings.changed(&BTreeMap::from([(key, fill.repeat(bytes))]), &[])
    };
    fill_up(SETTINGS_BYTES_MAX - used + 41).expect_err("one byte too many");
    settings = fill_up(SETTINGS_BYTES_MAX - used + 40).expect("legal");
    settings
}

fn members() -> BTreeMap<MemberName, Member> {
    let address = format!("{}:65535", "h".repeat(253));
    let addresses = Addresses {
        raft: address.clone(),
        postgres: address.clone(),
        http: address.clone(),
        proxy_read_write: address.clone(),
        proxy_read_only: address,
    };
    let each = (1..=MEMBERS_MAX as u64).map(|id| {
        let store = format!("{id:032}").into();
        let member = Member::new(MemberKind::Data, RaftId(id), store, addresses.clone());
        (format!("{id:040}").into(), member)
    });
    each.collect()
}

fn create(settings: Settings) -> Command {
    Command::Create(Create {
        cluster: "c".repeat(63),
        cluster_id: "id".into(),
        generation: Generation(1),
        members: members(),
        settings,
        replication_secret: Secret::default(),
        adopted: None,
        source: None,
    })
}

fn timelines() -> impl Iterator<Item = TimelineId> {
    (1..=TIMELINES_MAX as u32).map(|number| TimelineId(1_000_000_000 + number))
}

fn assert_snapshot_fits(state: &ClusterState) {
    let snapshot = encoding::encode(state).unwrap();
    assert!(snapshot.len() as u64 <= STATE_BYTES_MAX);
    assert!(encoding::decode(&snapshot).unwrap() == *state);
}

proptest! {
    // A case moves megabytes. JSON doubles both characters, and no legal one grows more.
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::with_cases(1) })]

    #[test]
    fn the_largest_settings_form_a_cluster_and_are_replaced_at_once(
        fills in Just(vec!["\"", "\\"]).prop_shuffle(),
    ) {
        let (mut state, first) = (ClusterState::default(), settings(&Settings::default(), fills[0]));
        commit(&mut state, create(first.clone()));
        prop_assert!(state.settings == first && state.level == Level::V0_7);
        // As a member is asked whether its PostgreSQL would start with them.
        prop_assert!(serde_json::to_vec(&first).unwrap().len() < MESSAGE_BYTES_MAX);
        let second = settings(&Settings::default(), fills[1]);
        let change = first.change_to(&second, Level::KNOWN).unwrap();
        commit(&mut state, operation(Change::Settings(Box::new(change))));
        prop_assert!(state.settings.values() == second.values());
        assert_snapshot_fits(&state);
    }
}

#[test]
fn the_most_members_and_timelines_fit_every_command_and_report() {
    let (mut state, members) = (ClusterState::default(), members());
    let (name, member) = members.first_key_value().unwrap();
    let (system_identifier, far) = (SystemIdentifier(u64::MAX), Lsn(u64::MAX));
    // The longest sentence about a member is a job's error.
    let sentence = "x".repeat(6000);
    commit(&mut state, create(Settings::default()));
    assert!(state.check_room_for(&"one-more".into()).is_err());
    let (expected, node) = (state.epoch, name.clone());
    commit(&mut state, Command::Bootstrap { expected, node });

    let evidence = members.keys().map(|member| Evidence {
        member: member.clone(),
        timeline: TimelineId(u32::MAX),
        end_of_wal: far,
        former_primary: false,
        refused: Some(sentence.clone()),
    });
    let primary = Primary {
        evidence: evidence.collect(),
        ..Primary::initial(
            state.epoch,
            name.clone(),
            Nonce(1),
            system_identifier,
            String::new(),
        )
    };
    commit(&mut state, Command::Primary(primary));

    let application = Application {
        name: "a".repeat(63),
        user: "u".repeat(63),
        host: "h".repeat(253),
        sessions: u64::MAX,
        was_idle: false,
    };
    let switchovers = members.keys().map(|to| Switchover {
        to: to.clone(),
        gap_ms: u64::MAX,
        failed_statements: None,
        missing: vec![application.clone(); 20],
        sessions: None,
    });
    let drill = DrillReport {
        at: u64::MAX,
        primary: name.clone(),
        runs_in: None,
        unfit: BTreeMap::new(),
        switchovers: switchovers.collect(),
        stopped: None,
    };
    commit(&mut state, operation(Change::Drill(Box::new(drill))));

    let ranges = timelines().map(|timeline| WalRange {
        timeline,
        from: far,
        to: far,
    });
    let discarded = DiscardedWal {
        member: name.clone(),
        epoch: Epoch(1),
        at: String::new(),
        ranges: ranges.collect(),
        commits: None,
        path: None,
        problem: None,
    };
    commit(
        &mut state,
        operation(Change::WalDiscarded(Box::new(discarded))),
    );

    let source = Source {
        system_identifier,
        consent: Some(Consent {
            own_timelines: timelines().collect(),
            source_timeline: None,
        }),
        ..Source::default()
    };
    commit(
        &mut state,
        operation(Change::DemoteCluster(Box::new(source))),
    );
    let revoke = Revoke {
        expected: state.epoch,
        cause: Cause::Expired {
            reporters: members.keys().cloned().collect(),
            why: Some(sentence),
        },
        leader: name.clone(),
        at: String::new(),
        steps: Vec::new(),
    };
    commit(&mut state, Command::Revoke(revoke));
    let history = SourceHistory {
        system_identifier,
        timeline: TimelineId(u32::MAX),
        left: timelines().map(|it| (it, far)).collect(),
        fork_ids: timelines().map(|it| (it, "f".repeat(32).into())).collect(),
    };
    let report = MemberReport {
        source: Some(SourceStatus {
            history: history.clone(),
            end: far,
        }),
        ..MemberReport::initial(name.clone(), member, Nonce(1))
    };
    commit(&mut state, Command::Source { index: 7, history });
    assert_eq!(state.lineage.forks.len(), TIMELINES_MAX);
    assert_snapshot_fits(&state);

    // During an election, a report also has the member's fork ids.
    let position = state.lineage.position_at(state.lineage.head, far);
    assert!(serde_json::to_vec(&(report, position)).unwrap().len() < MESSAGE_BYTES_MAX);

    let peers = members.iter().map(|(name, it)| {
        let peer = Peer {
            name: name.clone(),
            store_id: it.store_id.clone(),
            address: it.addresses.raft.clone(),
        };
        (it.raft_id.0, peer)
    });
    let voters = vec![(1..=7).collect(), (8..=14).collect()];
    let membership = Membership::new(voters, BTreeMap::from_iter(peers)).unwrap();
    let entry = transfer(EntryPayload::Membership(membership));
    // No entry is larger, and a request carries many.
    let bytes = serde_json::to_vec(&entry).unwrap().len();
    assert!(bytes > pgha_core::state::parts::ENTRY_BYTES_MAX);
    assert!(bytes * (ENTRIES_PER_APPEND as usize) < MESSAGE_BYTES_MAX);
}

//! Canned replies from the members of one cluster.

use pgha_proto::v1;

fn names() -> Vec<String> {
    ["n1", "n2", "n3"].map(str::to_owned).to_vec()
}

/// Three members, n2 primary, n3 a witness.
pub(crate) fn healthy() -> v1::StatusReply {
    v1::StatusReply {
        served_epoch: Some(3),
        feature_level: Some(11),
        open: Some(false),
        cluster: "main".into(),
        cluster_id: Some("c-1".into()),
        generation: 1,
        quorum: true,
        system_identifier: Some(7_501_234_567_890_123_457),
        epoch: Some(3),
        timeline: Some(3),
        primary: Some("n2".into()),
        raft: Some(v1::RaftStatus {
            leader: Some("n1".into()),
            term: 5,
            voters: names(),
            ..v1::RaftStatus::default()
        }),
        sync: Some(v1::SyncStatus {
            mode: "async".into(),
            ..v1::SyncStatus::default()
        }),
        members: vec![
            member(1, "replica", "streaming", Some(0x0500_0148)),
            member(2, "primary", "running", Some(0x0500_0148)),
            member(3, "witness", "running", None),
        ],
        answered_by: "n1".into(),
        ..v1::StatusReply::default()
    }
}

fn member(number: u16, role: &str, state: &str, lsn: Option<u64>) -> v1::MemberStatus {
    let data = role != "witness";
    let address = |base: u16| format!("127.0.0.1:{}", base + number);
    v1::MemberStatus {
        version: Some("0.6.0".to_owned()),
        knows_level: Some(11),
        supports_primary: Some(true),
        name: format!("n{number}"),
        kind: if data { "data" } else { "witness" }.into(),
        role: role.into(),
        state: state.into(),
        timeline: data.then_some(3),
        received_lsn: lsn,
        replayed_lsn: lsn,
        lag_bytes: data.then_some(0),
        addresses: Some(v1::Addresses {
            raft: address(7400),
            postgres: if data { address(5500) } else { String::new() },
            http: address(8100),
            proxy_read_write: address(6500),
            proxy_read_only: address(6600),
        }),
        ..v1::MemberStatus::default()
    }
}

/// The same cluster seen from a member that has lost the others.
pub(crate) fn without_quorum() -> v1::StatusReply {
    let mut status = healthy();
    status.quorum = false;
    status.stale_ms = 4200;
    status.primary = None;
    status.raft.as_mut().expect("there").leader = None;
    status.reason = Some("no_quorum".into());
    status.members[0].state = "fenced".into();
    status.members[0].reason = Some("no_quorum".into());
    status.members[1].role = "none".into();
    status.members[1].state = "unreachable".into();
    status.members[1].reason = Some("unreachable".into());
    status.members[1].detail = Some("last heard from 4.2 s ago".into());
    status
}

/// A voter that does not answer.
pub(crate) fn silent(name: &str, kind: &str) -> v1::QuorumMember {
    v1::QuorumMember {
        name: name.into(),
        kind: kind.into(),
        votes: true,
        address: format!("10.0.0.{}:7400", &name[1..]),
        ..v1::QuorumMember::default()
    }
}

/// The quorum reply of n1 after the others were lost.
pub(crate) fn survivor() -> v1::QuorumReply {
    v1::QuorumReply {
        cluster: "main".into(),
        cluster_id: "c-1".into(),
        generation: 1,
        name: "n1".into(),
        epoch: 3,
        adopted_epoch: 3,
        last_primary: Some("n2".into()),
        primary_flush_lsn: Some(0x0500_2148),
        timeline: Some(3),
        end_of_wal: Some(0x0500_0148),
        stale_ms: 95_400,
        last_index: 21,
        committed_index: 20,
        members: vec![
            v1::QuorumMember {
                answer: Some("this member".into()),
                ..silent("n1", "data")
            },
            silent("n2", "data"),
            silent("n3", "witness"),
        ],
        state: "replica fenced".into(),
        ..v1::QuorumReply::default()
    }
}

/// The formation, and a failover with a small data loss.
pub(crate) fn history() -> Vec<v1::HistoryEntry> {
    let first = v1::HistoryEntry {
        epoch: 1,
        timeline: 1,
        primary: "n1".into(),
        cause: "formation".into(),
        cause_text: "the cluster was formed".into(),
        loss_text: "none".into(),
        at: "2026-11-21T03:00:00Z".into(),
        ..Default::default()
    };
    let step = |name: &str, ms| v1::Step {
        name: name.into(),
        ms,
    };
    let second = v1::HistoryEntry {
        epoch: 2,
        timeline: 2,
        primary: "n2".into(),
        previous_primary: Some("n1".into()),
        cause: "lease_expired".into(),
        cause_text: "n1 stopped responding".into(),
        loss_text: "3 commits, at least 1.0 KiB of WAL".into(),
        duration_ms: Some(1900),
        at: "2026-11-21T03:10:00Z".into(),
        fork_lsn: Some(0x0500_0148),
        lost_from_lsn: Some(0x0500_0148),
        lost_to_lsn: Some(0x0500_0548),
        lost_bytes: Some(1024),
        lost_final: Some(false),
        lost_commits: Some(3),
        steps: vec![
            step("revoked", 1500),
            step("chosen", 1600),
            step("opened", 1900),
        ],
        ..Default::default()
    };
    vec![first, second]
}

pub(crate) fn settings() -> v1::SettingsReply {
    let pairs = [
        ("lease_ms", "1500"),
        ("max_lag_on_failover", "16MiB"),
        ("proxy.hold_ms", "5000"),
    ];
    v1::SettingsReply {
        version: 4,
        values: pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
        changed: vec!["proxy.hold_ms".into()],
        restart_pending: vec!["shared_buffers".into()],
        own_parameters: vec![v1::OwnParameters {
            member: "n2".into(),
            values: [("shared_buffers".into(), "8GB".into())].into(),
        }],
        sizes: vec![v1::MemberSizes {
            member: "n1".into(),
            memory_bytes: 8 << 30,
            is_limit: true,
            members_on_host: 1,
            sizes: vec![v1::Size {
                name: "work_mem".into(),
                value: "4MB".into(),
                source: "PostgreSQL's default".into(),
                fits: Some("20MB".into()),
            }],
        }],
    }
}

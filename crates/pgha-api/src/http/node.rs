//! `GET /patroni`: this member's status in Patroni's format.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::State;
use pgha_core::report::{MemberReport, MemberState, Role};
use pgha_core::sync::Method;
use pgha_node::status::{stale_ms, standby_leader};
use pgha_proto::json::patroni::{Node, PatroniInfo, Tags, VERSION, Xlog};

use super::HttpState;
use super::cluster::postgres_state;

pub(super) async fn node(State(http): State<HttpState>) -> Json<Node> {
    let config = &http.node.config;
    let program = PatroniInfo {
        version: VERSION,
        scope: config.cluster.clone(),
        name: config.name.0.clone(),
    };
    let Some(joined) = http.node.joined() else {
        return Json(from_report(None, program));
    };
    let view = joined.raft.state().borrow().clone();
    let age = stale_ms(joined, &joined.raft.role().borrow());
    let report = joined.published.borrow().report.clone();
    let reports = joined.latest_reports();
    let leader = standby_leader(&view.state, |name| reports.report(name));
    let method = http.sync_method();
    let base = from_report(report.as_ref(), program);
    Json(Node {
        role: match leader == Some(&config.name) {
            true => "standby_leader",
            false => base.role,
        },
        sync_standby: method == Some(Method::Priority),
        quorum_standby: method == Some(Method::Quorum),
        pause: view.state.paused,
        cluster_unlocked: reports.primary(&view).is_none() && leader.is_none(),
        dcs_last_seen: seconds_before(Duration::from_millis(age)),
        tags: http.tags(),
        ..base
    })
}

/// The fields that come from the member's own report, which it lacks until it has joined.
fn from_report(report: Option<&MemberReport>, program: PatroniInfo) -> Node {
    let (role, state) = report.map_or((Role::None, MemberState::Starting), |report| {
        (report.role, report.state)
    });
    let data = report.and_then(|report| report.system_identifier);
    Node {
        state: postgres_state(role, state),
        role: match role {
            Role::Primary => "primary",
            Role::Replica => "replica",
            Role::None if data.is_some() => "replica",
            Role::None | Role::Witness => "uninitialized",
        },
        xlog: report.and_then(xlog),
        timeline: report.and_then(|report| Some(report.timeline?.0)),
        replication_state: (state == MemberState::Streaming).then_some("streaming"),
        sync_standby: false,
        quorum_standby: false,
        pause: false,
        cluster_unlocked: true,
        dcs_last_seen: 0,
        database_system_identifier: data.map(|id| id.0.to_string()),
        pending_restart: report.is_some_and(|report| !report.restart_pending.is_empty()),
        tags: Tags::new(),
        patroni: program,
    }
}

fn xlog(report: &MemberReport) -> Option<Xlog> {
    let received_location = report.received?;
    Some(match report.role {
        Role::Primary => Xlog::Primary {
            location: received_location,
        },
        Role::Replica | Role::Witness | Role::None => Xlog::Replica {
            received_location,
            replayed_location: report.replayed?,
        },
    })
}

/// The Unix time `age` ago, or 0 for something that never happened.
fn seconds_before(age: Duration) -> u64 {
    let then = SystemTime::now().checked_sub(age);
    let since = then.and_then(|then| then.duration_since(UNIX_EPOCH).ok());
    since.map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use pgha_core::{Lsn, SystemIdentifier, TimelineId};
    use serde_json::{Value, json};

    use super::*;
    use crate::initial_report;

    fn report(role: Role, state: MemberState) -> MemberReport {
        MemberReport {
            role,
            state,
            system_identifier: Some(SystemIdentifier(7_268_616_322_854_375_442)),
            ..initial_report("n1")
        }
    }

    fn json_of(report: &MemberReport) -> Value {
        let program = PatroniInfo {
            version: VERSION,
            scope: "main".to_owned(),
            name: "n1".to_owned(),
        };
        serde_json::to_value(from_report(Some(report), program)).expect("written")
    }

    #[test]
    fn a_replica_matches_patroni_format() {
        let replica = MemberReport {
            timeline: Some(TimelineId(3)),
            received: Some(Lsn(0x5000)),
            replayed: Some(Lsn(0x4000)),
            restart_pending: vec!["max_connections".to_owned()],
            ..report(Role::Replica, MemberState::Streaming)
        };
        let expected = json!({
            "state": "running", "role": "replica", "replication_state": "streaming", "timeline": 3,
            "xlog": {"received_location": 0x5000, "replayed_location": 0x4000},
            "pending_restart": true, "cluster_unlocked": true, "dcs_last_seen": 0,
            "database_system_identifier": "7268616322854375442",
            "patroni": {"version": "4.1.0", "scope": "main", "name": "n1"},
        });
        assert_eq!(json_of(&replica), expected);
    }

    #[test]
    fn a_primary_has_one_position_and_what_is_stopped_has_none() {
        let primary = MemberReport {
            received: Some(Lsn(0x5000)),
            replayed: Some(Lsn(0x5000)),
            ..report(Role::Primary, MemberState::Running)
        };
        assert_eq!(json_of(&primary)["xlog"], json!({"location": 0x5000}));
        let stopped = json_of(&report(Role::None, MemberState::Stopped));
        assert_eq!(stopped["role"], "replica");
        assert_eq!(stopped["state"], "stopped");
        assert_eq!(stopped.get("xlog"), None);
    }
}

//! `GET /cluster`, as Patroni answers it.

use axum::Json;
use axum::extract::State;
use jiff::Timestamp;
use pgha_core::report::{MemberReport, MemberState, Role};
use pgha_core::sync::Method;
use pgha_core::{ClusterState, Lsn, Member, MemberName};
use pgha_node::lag::{lag_of, primary_wal_end};
use pgha_node::status::standby_leader;
use pgha_proto::json::patroni::{self, Cluster, ReplicaLag, ScheduledSwitchover};

use super::HttpState;
use super::history::with_utc_offset;

pub(super) async fn cluster(State(http): State<HttpState>) -> Json<Cluster> {
    let scope = http.node.config.cluster.clone();
    let Some(joined) = http.node.joined() else {
        return Json(Cluster {
            members: Vec::new(),
            pause: false,
            scope,
            scheduled_switchover: None,
        });
    };
    let view = joined.raft.state().borrow().clone();
    let reports = joined.latest_reports();
    let primary = reports.primary(&view);
    // Assume that all members use the same scheme, as none knows the others' HTTP configuration.
    let scheme = if http.node.config.http.tls {
        "https"
    } else {
        "http"
    };
    let report_of = |name: &MemberName| reports.report(name);
    Json(Cluster {
        members: members(&view.state, primary.as_ref(), report_of, scheme),
        pause: view.state.paused,
        scope,
        scheduled_switchover: view
            .state
            .scheduled
            .as_ref()
            .map(|plan| ScheduledSwitchover {
                at: format_time(plan.at),
                from: primary.map(|name| name.0),
                to: plan.to.as_ref().map(|name| name.0.clone()),
            }),
    })
}

/// Formats a Unix time with its UTC offset.
fn format_time(seconds: u64) -> String {
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
    let at = Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
    with_utc_offset(&at.to_string())
}

/// The members that Patroni would list: a witness has no PostgreSQL, and a member that does not
/// answer is gone from Patroni's list as well.
fn members<'a>(
    state: &ClusterState,
    leader: Option<&MemberName>,
    report_of: impl Fn(&MemberName) -> Option<&'a MemberReport>,
    scheme: &str,
) -> Vec<patroni::Member> {
    let standby_leader = standby_leader(state, &report_of).cloned();
    let reporting = state.data_members();
    let reporting = reporting.filter_map(|(name, member)| Some((member, report_of(name)?)));
    let reporting: Vec<_> = reporting.collect();
    let end = primary_wal_end(state, reporting.iter().map(|(_, report)| *report));
    let listed = reporting.into_iter().map(|(member, report)| {
        let role = match sync_method(state, &report.name) {
            _ if leader == Some(&report.name) => "leader",
            _ if standby_leader.as_ref() == Some(&report.name) => "standby_leader",
            Some(Method::Quorum) => "quorum_standby",
            Some(Method::Priority) => "sync_standby",
            None => "replica",
        };
        to_patroni_member(member, report, role, end, scheme)
    });
    listed.collect()
}

/// How commits wait for this member, if they do.
pub(super) fn sync_method(state: &ClusterState, name: &MemberName) -> Option<Method> {
    let set = state.sync_set();
    (set.count() > 0 && set.lists(name)).then(|| set.method())
}

fn to_patroni_member(
    member: &Member,
    report: &MemberReport,
    role: &'static str,
    end: Option<Lsn>,
    scheme: &str,
) -> patroni::Member {
    let address = &member.addresses.postgres;
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    patroni::Member {
        name: report.name.0.clone(),
        role,
        state: match report.state {
            MemberState::Streaming => "streaming",
            state => postgres_state(report.role, state),
        },
        api_url: format!("{scheme}://{}/patroni", member.addresses.http),
        host: host.trim_matches(['[', ']']).to_owned(),
        port: port.parse().unwrap_or_default(),
        timeline: report.timeline.map(|timeline| timeline.0),
        pending_restart: !report.restart_pending.is_empty(),
        tags: patroni::tags(&member.shown_tags()),
        behind: (role != "leader").then(|| lag_fields(report, end)),
    }
}

/// Patroni's name for the state of a member's PostgreSQL.
pub(super) fn postgres_state(role: Role, state: MemberState) -> &'static str {
    match state {
        _ if role == Role::Witness => "stopped",
        MemberState::Running
        | MemberState::Streaming
        | MemberState::Promoting
        | MemberState::Fenced => "running",
        // It answers, and does not stream yet.
        MemberState::Starting if role == Role::Replica => "running",
        MemberState::Starting => "starting",
        MemberState::Cloning => "creating replica",
        MemberState::Stopping => "stopping",
        MemberState::Rewinding | MemberState::Stopped | MemberState::Unreachable => "stopped",
        MemberState::Failed => "start failed",
    }
}

fn lag_fields(report: &MemberReport, end: Option<Lsn>) -> ReplicaLag {
    let replay_lag = lag_of(report, end);
    // The reports of the leader and the replica are from different instants. Cap the lag by the
    // replay lag, which is measured at a single instant.
    let lag = |lsn: Option<Lsn>| Some(lsn?.bytes_behind(end?).min(replay_lag?));
    let lsn = report.received.max(report.replayed);
    ReplicaLag {
        receive_lsn: report.received,
        receive_lag: lag(report.received),
        replay_lsn: report.replayed,
        replay_lag,
        lsn,
        lag: lag(lsn),
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::{Addresses, MemberKind, Nonce, RaftId, TimelineId};
    use serde_json::json;

    use super::*;

    fn test_member(number: u64, kind: MemberKind) -> Member {
        let addresses = Addresses {
            postgres: format!("[2001:db8::{number}]:5433"),
            http: format!("[2001:db8::{number}]:8008"),
            ..Addresses::default()
        };
        Member::new(kind, RaftId(number), "s".into(), addresses)
    }

    fn report(name: &str, member: &Member, state: MemberState) -> MemberReport {
        MemberReport {
            state,
            timeline: Some(TimelineId(3)),
            ..MemberReport::initial(name.into(), member, Nonce(1))
        }
    }

    #[test]
    fn members_match_patroni_format() {
        let kinds = [
            ("n1", MemberKind::Data),
            ("n2", MemberKind::Data),
            ("n3", MemberKind::Data),
            ("n4", MemberKind::Data),
            ("w", MemberKind::Witness),
        ];
        let mut state = ClusterState::default();
        for (number, (name, kind)) in (1..).zip(kinds) {
            state.members.insert(name.into(), test_member(number, kind));
        }
        let of = |name: &str, state_now| report(name, &state.members[&name.into()], state_now);
        let leader = MemberReport {
            role: Role::Primary,
            received: Some(Lsn(0x5000)),
            ..of("n1", MemberState::Running)
        };
        let replica = MemberReport {
            role: Role::Replica,
            received: Some(Lsn(0x4000)),
            replayed: Some(Lsn(0x3000)),
            lag: Some(0x1800),
            restart_pending: vec!["max_connections".to_owned()],
            ..of("n2", MemberState::Streaming)
        };
        let cloning = MemberReport {
            timeline: None,
            ..of("n3", MemberState::Cloning)
        };
        let reports = [leader, replica, cloning, of("w", MemberState::Running)];
        let report_of = |name: &MemberName| reports.iter().find(|report| report.name == *name);
        let listed = members(&state, Some(&"n1".into()), report_of, "http");
        let expected = json!([
            {
                "name": "n1", "role": "leader", "state": "running",
                "api_url": "http://[2001:db8::1]:8008/patroni",
                "host": "2001:db8::1", "port": 5433, "timeline": 3,
            },
            {
                "name": "n2", "role": "replica", "state": "streaming",
                "api_url": "http://[2001:db8::2]:8008/patroni",
                "host": "2001:db8::2", "port": 5433, "timeline": 3, "pending_restart": true,
                "receive_lsn": "0/4000", "receive_lag": 0x1000,
                "replay_lsn": "0/3000", "replay_lag": 0x1800,
                "lsn": "0/4000", "lag": 0x1000,
            },
            {
                "name": "n3", "role": "replica", "state": "creating replica",
                "api_url": "http://[2001:db8::3]:8008/patroni",
                "host": "2001:db8::3", "port": 5433,
                "receive_lsn": "unknown", "receive_lag": "unknown",
                "replay_lsn": "unknown", "replay_lag": "unknown",
                "lsn": "unknown", "lag": "unknown",
            },
        ]);
        assert_eq!(serde_json::to_value(listed).expect("written"), expected);
    }

    #[test]
    fn a_planned_time_has_an_offset() {
        assert_eq!(format_time(1_798_686_000), "2026-12-31T03:00:00+00:00");
    }

    #[test]
    fn what_the_leader_wrote_since_a_replica_answered_is_no_lag() {
        let member = test_member(2, MemberKind::Data);
        let replica = MemberReport {
            received: Some(Lsn(0x3000)),
            replayed: Some(Lsn(0x3000)),
            lag: Some(0),
            ..report("n2", &member, MemberState::Streaming)
        };
        assert_eq!(lag_fields(&replica, Some(Lsn(0x5000))).lag, Some(0));
    }
}

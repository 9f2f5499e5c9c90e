//! The cluster as this member sees it: replication to each member, and the last change of primary.

use jiff::Timestamp;
use pgha_core::drill::DrillReport;
use pgha_core::journal::{Cause, JournalEntry};
use pgha_core::report::{MemberReport, Role};
use pgha_core::steps::View;
use pgha_core::{ClusterState, MemberName};
use pgha_node::context::Joined;
use pgha_node::lag::{lag_of, primary_wal_end};
use pgha_node::status::{expects_standbys, sync_status, write_obstacle};
use prometheus::proto::{MetricFamily, MetricType};

use super::{Sample, gauge, labelled};

pub(super) fn cluster_metrics(joined: &Joined, me: &MemberName) -> Vec<MetricFamily> {
    let view = joined.raft.state().borrow().clone();
    let reports = joined.latest_reports();
    let members = view.state.data_members();
    let members: Vec<_> = members
        .map(|(name, _)| (name.as_str(), reports.report(name)))
        .collect();
    let mut families = replication(&view.state, &members);
    families.extend(expectations(&reports.view(&view.state), me));
    families.extend(last_change(&view.state.journal));
    families.extend(last_drill(joined.last_drill().as_ref()));
    families.push(gauge(
        "pgha_commits_wait_for",
        "Number of synchronous standbys that must confirm a commit.",
        u64::from(sync_status(&view, &reports).count),
    ));
    let primary = view.state.primary().and_then(|it| reports.report(&it.node));
    families.push(gauge(
        "pgha_commits_blocked",
        "1 if the primary holds the lease but cannot complete commits.",
        primary.and_then(write_obstacle).is_some().into(),
    ));
    let upgrade = view
        .state
        .upgrade
        .as_ref()
        .filter(|upgrade| upgrade.has_shadows());
    families.push(gauge(
        "pgha_upgrade_twin_version",
        "PostgreSQL major version of the shadow instance (prepared for an upgrade, or kept for \
         rollback); 0 if there is none.",
        upgrade.map_or(0, |upgrade| upgrade.other.into()),
    ));
    families
}

/// What alerts need to tell intended states from faults.
fn expectations(view: &View<'_>, me: &MemberName) -> [MetricFamily; 4] {
    let state = view.state;
    let members = state.members.keys();
    [
        labelled(
            "pgha_info",
            "Always 1. The label is this member's name.",
            MetricType::GAUGE,
            &["member"],
            [sample(me.as_str(), 1)],
        ),
        labelled(
            "pgha_member_maintenance",
            "1 if the member is drained, stopped, being cloned or part of a running operation.",
            MetricType::GAUGE,
            &["member"],
            members.map(|name| sample(name.as_str(), view.is_in_maintenance(name).into())),
        ),
        gauge(
            "pgha_standby_cluster",
            "1 in a standby cluster.",
            state.source.is_some().into(),
        ),
        gauge(
            "pgha_sync_expected",
            "1 if commits are meant to wait for a synchronous standby.",
            expects_standbys(state).into(),
        ),
    ]
}

/// The data members, each with its report if it is reachable.
type Members<'a> = [(&'a str, Option<&'a MemberReport>)];

fn replication(state: &ClusterState, members: &Members<'_>) -> Vec<MetricFamily> {
    let end = primary_wal_end(state, members.iter().filter_map(|(_, report)| *report));
    let primary = state.primary().map(|record| record.node.as_str());
    let replicas = members.iter().filter(|(name, report)| {
        report.map_or(Some(*name) != primary, |report| {
            report.role != Role::Primary
        })
    });
    let replicas: Vec<_> = replicas.collect();
    let per_replica = |name, help, value: &dyn Fn(&MemberReport) -> Option<u64>| {
        let samples = replicas.iter().filter_map(|(name, report)| {
            let value = report.and_then(value)?;
            Some((vec![(*name).to_owned()], value as f64))
        });
        labelled(name, help, MetricType::GAUGE, &["member"], samples)
    };
    let replayed = |report: &MemberReport| lag_of(report, end);
    // Cap the receive lag by the replay lag, which is measured at a single instant.
    let received = |report: &MemberReport| {
        let lag = report.received?.bytes_behind(end?);
        Some(lag.min(replayed(report).unwrap_or(lag)))
    };
    let streaming = replicas.iter().map(|(name, report)| {
        let streams = report.is_some_and(MemberReport::is_following);
        sample(name, u64::from(streams))
    });
    let waiting = members.iter().filter_map(|(name, report)| {
        let waiting = report.as_ref()?.restart_pending.len();
        Some(sample(name, waiting as u64))
    });
    let families = [
        labelled(
            "pgha_member_streaming",
            "1 if the replica is streaming from the primary.",
            MetricType::GAUGE,
            &["member"],
            streaming,
        ),
        per_replica(
            "pgha_member_received_lag_bytes",
            "Bytes of the primary's WAL that the replica has not received.",
            &received,
        ),
        per_replica(
            "pgha_member_replayed_lag_bytes",
            "Bytes of the primary's WAL that the replica has not replayed.",
            &replayed,
        ),
        labelled(
            "pgha_member_restart_pending",
            "Number of PostgreSQL settings pending a restart on the member.",
            MetricType::GAUGE,
            &["member"],
            waiting,
        ),
    ];
    families.into()
}

fn sample(member: &str, value: u64) -> Sample {
    (vec![member.to_owned()], value as f64)
}

fn last_drill(last: Option<&DrillReport>) -> [MetricFamily; 3] {
    let last = last.filter(|last| last.runs_in.is_none());
    let metric = |name, help, value: Option<f64>| {
        labelled(
            name,
            help,
            MetricType::GAUGE,
            &[],
            value.map(|value| (Vec::new(), value)),
        )
    };
    [
        metric(
            "pgha_rehearsal_timestamp_seconds",
            "Start of the last failover drill, as Unix time.",
            last.map(|last| last.at as f64),
        ),
        metric(
            "pgha_rehearsal_faults",
            "Number of members and applications that failed the last failover drill.",
            last.map(|last| last.faults().len() as f64),
        ),
        metric(
            "pgha_rehearsal_gap_seconds",
            "Longest write outage during the last failover drill.",
            last.and_then(DrillReport::longest_gap_ms)
                .map(|ms| ms as f64 / 1000.0),
        ),
    ]
}

/// Metrics of the last change of primary. They survive restarts because the journal is replicated.
/// There are no counters: old entries are pruned, so a sum would not be monotonic.
fn last_change(journal: &[JournalEntry]) -> Vec<MetricFamily> {
    let mut changes = journal.iter().rev();
    let change = changes.find(|entry| entry.opened && entry.cause != Cause::Formation);
    let Some(change) = change else {
        return Vec::new();
    };
    let metric = |name, help, value: Option<f64>| {
        let labels = vec![change.cause.code().to_owned()];
        let samples = value.map(|value| (labels, value));
        labelled(name, help, MetricType::GAUGE, &["cause"], samples)
    };
    let at = change.at.parse::<Timestamp>().ok();
    let took = change.steps.iter().map(|step| step.ms).max();
    let lost = change.lost.map_or(0, |lost| lost.bytes());
    vec![
        metric(
            "pgha_last_change_timestamp_seconds",
            "Time of the last primary change, as Unix time.",
            at.map(|at| at.as_second() as f64),
        ),
        metric(
            "pgha_last_change_duration_seconds",
            "Duration of the last primary change, from the failure or request until the new primary accepted writes.",
            took.map(|ms| ms as f64 / 1000.0),
        ),
        metric(
            "pgha_last_change_downtime_seconds",
            "Time in which no primary acknowledged commits during the last primary change.",
            change.downtime_ms.map(|ms| ms as f64 / 1000.0),
        ),
        metric(
            "pgha_last_change_lost_bytes",
            "Bytes of WAL known to be lost in the last primary change.",
            Some(lost as f64),
        ),
        metric(
            "pgha_last_change_lost_commits",
            "Number of commits lost in the last primary change.",
            change.lost_commits.map(|commits| commits as f64),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use pgha_core::journal::{LostRange, TimedStep};
    use pgha_core::report::MemberState;
    use pgha_core::{Epoch, Lsn};
    use prometheus::TextEncoder;

    use super::*;
    use crate::initial_report;

    /// The samples, as scrapers read them.
    fn samples(mut families: Vec<MetricFamily>) -> Vec<String> {
        families.retain(|family| !family.get_metric().is_empty());
        let text = TextEncoder::new().encode_to_string(&families).unwrap();
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.map(str::to_owned).collect()
    }

    fn report(name: &str, role: Role, received: u64, replayed: u64) -> MemberReport {
        MemberReport {
            role,
            state: MemberState::Streaming,
            received: Some(Lsn(received)),
            replayed: Some(Lsn(replayed)),
            ..initial_report(name)
        }
    }

    #[test]
    fn each_replica_has_its_lag_and_an_absent_one_does_not_stream() {
        let primary = report("n1", Role::Primary, 1000, 1000);
        let mut replica = report("n2", Role::Replica, 900, 700);
        replica.restart_pending = vec!["max_connections".to_owned()];
        let members = [("n1", Some(&primary)), ("n2", Some(&replica)), ("n3", None)];
        let expected = [
            r#"pgha_member_streaming{member="n2"} 1"#,
            r#"pgha_member_streaming{member="n3"} 0"#,
            r#"pgha_member_received_lag_bytes{member="n2"} 100"#,
            r#"pgha_member_replayed_lag_bytes{member="n2"} 300"#,
            r#"pgha_member_restart_pending{member="n1"} 0"#,
            r#"pgha_member_restart_pending{member="n2"} 1"#,
        ];
        let families = replication(&ClusterState::default(), &members);
        assert_eq!(samples(families), expected);
    }

    #[test]
    fn the_last_change_is_one_that_was_completed() {
        let entry = |epoch, cause| {
            let at = "2026-11-21T03:10:00.250Z".to_owned();
            JournalEntry::new(Epoch(epoch), cause, at)
        };
        let formed = JournalEntry {
            opened: true,
            ..entry(1, Cause::Formation)
        };
        assert!(last_change(std::slice::from_ref(&formed)).is_empty());
        let step = |name: &str, ms| TimedStep {
            name: name.to_owned(),
            ms,
        };
        let changed = JournalEntry {
            opened: true,
            steps: vec![step("revoked", 700), step("routed", 1620)],
            lost: Some(LostRange {
                from: Lsn(0x1000),
                to: Lsn(0x1080),
                is_final: true,
            }),
            ..entry(2, Cause::HolderRestarted)
        };
        let journal = [formed, changed, entry(3, Cause::Switchover)];
        let expected = [
            r#"pgha_last_change_timestamp_seconds{cause="holder_restarted"} 1795230600"#,
            r#"pgha_last_change_duration_seconds{cause="holder_restarted"} 1.62"#,
            r#"pgha_last_change_lost_bytes{cause="holder_restarted"} 128"#,
        ];
        assert_eq!(samples(last_change(&journal)), expected);
    }
}

//! A snapshot of the cluster for `top`, with rates computed from the previous sample.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::Timestamp;
use pgha_proto::json::status::Member;
use pgha_proto::v1::{HistoryEntry, Pool};
use serde::Serialize;
use tokio::time::Instant;

use super::Sample;
use crate::command::status;

/// As many clients as fit on one line.
const CLIENTS_MAX: usize = 5;

/// One line of `pgha-ctl top --output json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Snapshot {
    /// The time, by this host's clock.
    pub(super) at: String,
    pub(super) cluster: String,
    pub(super) primary: Option<String>,
    pub(super) epoch: Option<u64>,
    pub(super) quorum: bool,
    pub(super) paused: bool,
    pub(super) answered_by: String,
    /// The primary's WAL rate; null in the first sample, and after a change of primary.
    pub(super) wal_bytes_per_second: Option<u64>,
    /// The primary's transaction rate; null until its statistics were read three times, which takes
    /// up to half a minute.
    pub(super) transactions_per_second: Option<f64>,
    pub(super) members: Vec<Row>,
    /// The addresses with the most sessions, through all ports.
    pub(super) clients: Vec<Client>,
    pub(super) last_change: Option<HistoryEntry>,
    /// One sentence for each problem.
    pub(super) wrong: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) role: String,
    pub(super) state: String,
    pub(super) lag_bytes: Option<u64>,
    /// Negative while the member is catching up.
    pub(super) lag_bytes_per_second: Option<i64>,
    /// Sessions through this member's ports; null if its HTTP port does not answer.
    pub(super) sessions: Option<u64>,
    pub(super) pools: Vec<Pool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Client {
    pub(super) address: String,
    pub(super) sessions: u64,
}

/// Returns the clients with the most sessions. Each member reports those of its own PostgreSQL.
fn busiest_clients(current: &Sample) -> Vec<Client> {
    let mut sessions = BTreeMap::<&str, f64>::new();
    for metrics in current.metrics.values() {
        for (address, count) in metrics.by_label("pgha_client_sessions") {
            *sessions.entry(address).or_default() += count;
        }
    }
    let each = sessions.into_iter().map(|(address, count)| Client {
        address: address.to_owned(),
        sessions: count as u64,
    });
    let mut clients: Vec<_> = each.collect();
    clients.sort_by_key(|client| Reverse(client.sessions));
    clients.truncate(CLIENTS_MAX);
    clients
}

impl Snapshot {
    pub(super) fn of(current: &Sample, before: Option<&Sample>) -> Self {
        let status = &current.status;
        let row = |member: &Member| {
            let sessions = current.metrics.get(&member.name);
            let sessions = sessions.and_then(|metrics| metrics.sum("pgha_proxy_sessions_now"));
            let lag =
                |current: &Sample| Some(as_signed(current.status.member(&member.name)?.lag_bytes?));
            Row {
                name: member.name.clone(),
                role: member.role.clone(),
                state: member.state.clone(),
                lag_bytes: member.lag_bytes,
                lag_bytes_per_second: rate_per_second(current, before, lag),
                sessions: sessions.map(|sessions| sessions as u64),
                pools: member.pools.clone(),
            }
        };
        let is_same = |before: &&Sample| before.status.epoch == status.epoch;
        let end = |current: &Sample| {
            let primary = current.status.member(current.status.primary.as_ref()?)?;
            Some(as_signed(primary.received_lsn?.0))
        };
        let wal = rate_per_second(current, before.filter(is_same), end);
        Self {
            at: Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
            cluster: status.cluster.clone(),
            primary: status.primary.clone(),
            epoch: status.epoch,
            quorum: status.quorum,
            paused: status.paused,
            answered_by: status.answered_by.clone(),
            wal_bytes_per_second: wal.and_then(|bytes| u64::try_from(bytes).ok()),
            transactions_per_second: current.transactions.and_then(|all| all.per_second),
            members: status.members.iter().map(row).collect(),
            clients: busiest_clients(current),
            last_change: current.last_change.clone(),
            wrong: status::problems(status),
        }
    }
}

fn as_signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Returns the change of `value` per second between two samples.
fn rate_per_second(
    current: &Sample,
    before: Option<&Sample>,
    value: impl Fn(&Sample) -> Option<i64>,
) -> Option<i64> {
    let before = before?;
    let seconds = current.at.duration_since(before.at).as_secs_f64();
    let change = value(current)?.checked_sub(value(before)?)?;
    (seconds > 0.0).then(|| (change as f64 / seconds).round() as i64)
}

/// The primary's transaction counter. A member reads PostgreSQL's statistics at most every ten
/// seconds; in between, count and rate stay unchanged. Each reading is itself a transaction, so a
/// new reading always changes the count.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Transactions {
    total: f64,
    /// When this count first appeared. Unknown for the first reading.
    since: Option<Instant>,
    pub(super) per_second: Option<f64>,
}

impl Transactions {
    pub(super) fn of(current: &Sample, before: Option<&Sample>) -> Option<Self> {
        let metrics = current.metrics.get(current.status.primary.as_ref()?)?;
        let counts = ["xact_commit", "xact_rollback"];
        let counts = counts.map(|name| metrics.sum(&format!("pg_stat_database_{name}")));
        let total = counts[0]? + counts[1]?;
        // A new primary has its own counters.
        let before = before.filter(|before| before.status.epoch == current.status.epoch);
        let Some(before) = before.and_then(|before| before.transactions) else {
            return Some(Self {
                total,
                since: None,
                per_second: None,
            });
        };
        if before.total == total {
            return Some(before);
        }
        let per_second = before.since.map(|since| {
            let seconds = current.at.duration_since(since).as_secs_f64();
            ((total - before.total) / seconds * 10.0).round() / 10.0
        });
        Some(Self {
            total,
            since: Some(current.at),
            // Below 0 after the statistics were reset.
            per_second: per_second.filter(|rate| rate.is_finite() && *rate >= 0.0),
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use pgha_proto::json::status::Status;
    use pgha_proto::v1;
    use tokio::time::Instant;

    use super::*;
    use crate::metrics::Metrics;

    pub(in super::super) fn sample(at: Instant, end: u64, lag: u64) -> Sample {
        let member = |name: &str, role: &str, state: &str, lag| v1::MemberStatus {
            name: name.to_owned(),
            role: role.to_owned(),
            state: state.to_owned(),
            received_lsn: Some(end),
            lag_bytes: Some(lag),
            ..v1::MemberStatus::default()
        };
        let mut replica = member("n2", "replica", "streaming", lag);
        replica.pools.push(Pool {
            clients: 40,
            waiting: 2,
            ..Pool::default()
        });
        let status = v1::StatusReply {
            cluster: "main".to_owned(),
            quorum: true,
            epoch: Some(3),
            primary: Some("n1".to_owned()),
            members: vec![member("n1", "primary", "running", 0), replica],
            ..v1::StatusReply::default()
        };
        let metrics = Metrics("pgha_proxy_sessions_now 7\n".to_owned());
        Sample {
            at,
            status: Status::from(status),
            last_change: None,
            metrics: [("n1".to_owned(), metrics)].into(),
            transactions: None,
        }
    }

    #[test]
    fn rates_are_relative_to_the_previous_sample() {
        let begin = Instant::now();
        let before = sample(begin, 1000, 5000);
        let first = Snapshot::of(&before, None);
        assert_eq!(first.wal_bytes_per_second, None);
        assert_eq!(first.members[1].lag_bytes_per_second, None);
        let mut after = sample(begin + Duration::from_secs(2), 9000, 1000);
        let second = Snapshot::of(&after, Some(&before));
        assert_eq!(second.wal_bytes_per_second, Some(4000));
        assert_eq!(second.members[1].lag_bytes_per_second, Some(-2000));
        let sessions = second.members.iter().map(|row| row.sessions);
        assert_eq!(sessions.collect::<Vec<_>>(), [Some(7), None]);
        // Another primary may be at another position.
        after.status.epoch = Some(4);
        let other = Snapshot::of(&after, Some(&before));
        assert_eq!(other.wal_bytes_per_second, None);
    }

    #[test]
    fn the_rate_counts_between_two_readings_of_the_statistics() {
        let begin = Instant::now();
        let mut before: Option<Sample> = None;
        let mut rates = Vec::new();
        for (second, commits) in [(0, 90), (1, 90), (2, 500), (7, 500), (12, 1500), (13, 1500)] {
            let mut current = sample(begin + Duration::from_secs(second), 0, 0);
            let text = format!(
                "pg_stat_database_xact_commit{{datname=\"a\"}} {commits}\n\
             pg_stat_database_xact_commit{{datname=\"b\"}} 5\n\
             pg_stat_database_xact_rollback{{datname=\"a\"}} 1\n"
            );
            current.metrics.insert("n1".to_owned(), Metrics(text));
            current.transactions = Transactions::of(&current, before.as_ref());
            rates.push(current.transactions.and_then(|all| all.per_second));
            before = Some(current);
        }
        assert_eq!(rates, [None, None, None, None, Some(100.0), Some(100.0)]);
        let mut other = before.clone().expect("looked");
        other.status.epoch = Some(4);
        let first = Transactions::of(&other, before.as_ref()).expect("there");
        assert_eq!(first.per_second, None);
    }
}

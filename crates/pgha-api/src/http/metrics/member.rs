//! Metrics of this member: its role, Raft state, ports, poolers and backups.

use pgha_core::report::{Disk, PoolReport, Role};
use pgha_node::context::Context;
use pgha_node::postgres::free_space;
use pgha_proxy::Stats;
use prometheus::proto::{MetricFamily, MetricType};

use super::{family, gauge, labelled};
use crate::http::HttpState;

pub(super) fn member_metrics(http: &HttpState) -> Vec<MetricFamily> {
    let (role, _, lag) = http.role();
    let mut families = vec![
        gauge(
            "pgha_gate_open",
            "1 while read-write bytes pass here.",
            http.gate.is_open().into(),
        ),
        gauge(
            "pgha_is_primary",
            "1 where this member is primary.",
            (role == Role::Primary).into(),
        ),
        gauge(
            "pgha_is_replica",
            "1 where this member is a replica.",
            (role == Role::Replica).into(),
        ),
        gauge(
            "pgha_is_healthy",
            "1 where PostgreSQL serves what it may, as /health tells.",
            http.is_healthy().into(),
        ),
    ];
    families.extend(lag.map(|lag| {
        let help = "Bytes of WAL not replayed here.";
        gauge("pgha_replay_lag_bytes", help, lag)
    }));
    if let Some(own) = http.node.access.certificate() {
        let valid = own.validity_period();
        families.extend([
            gauge(
                "pgha_certificate_start_timestamp_seconds",
                "When this member's own certificate began, in seconds since 1970.",
                valid.start.as_secs(),
            ),
            gauge(
                "pgha_certificate_end_timestamp_seconds",
                "When this member's own certificate ends, in seconds since 1970.",
                valid.end.as_secs(),
            ),
        ]);
    }
    if let Some(joined) = http.node.joined() {
        let epoch = joined.raft.state().borrow().state.epoch;
        let raft = joined.raft.role().borrow().clone();
        let store = joined.raft.store();
        families.extend([
            gauge(
                "pgha_raft_id",
                "Place of this member in the Raft group.",
                store.binding().map_or(0, |binding| binding.raft_id.0),
            ),
            gauge("pgha_epoch", "Newest epoch applied here.", epoch.0),
            gauge("pgha_raft_term", "Newest Raft term heard here.", raft.term),
            gauge(
                "pgha_raft_is_leader",
                "1 where this member leads.",
                raft.is_leader.into(),
            ),
            gauge(
                "pgha_quorum",
                "1 while a quorum answers.",
                raft.quorum_fresh.into(),
            ),
            gauge(
                "pgha_raft_store_bytes",
                "Size of the Raft store.",
                store.size_bytes(),
            ),
        ]);
        let round_trips = joined.raft.round_trips().into_iter();
        families.extend([
            labelled(
                "pgha_round_trip_seconds",
                "Recent round-trip time to another member.",
                MetricType::GAUGE,
                &["peer"],
                round_trips.map(|(name, time)| (vec![name.0], time.as_secs_f64())),
            ),
            labelled(
                "pgha_raft_fsync_seconds",
                "Recent duration of an fsync in the Raft store.",
                MetricType::GAUGE,
                &[],
                store.fsync_time().map(|it| (Vec::new(), it.as_secs_f64())),
            ),
        ]);
    }
    families
}

/// Limits cardinality: otherwise every client host would get a series.
const CLIENTS_MAX: usize = 10;

/// The clients with the most sessions on this member's PostgreSQL.
pub(super) fn client_metrics(http: &HttpState) -> MetricFamily {
    let busiest = http
        .client_sessions
        .get()
        .map(|visits| visits.busiest(CLIENTS_MAX));
    let busiest = busiest.unwrap_or_default().into_iter();
    let samples = busiest.map(|(client, count)| (vec![client.to_string()], count as f64));
    labelled(
        "pgha_client_sessions",
        "Sessions of the busiest clients.",
        MetricType::GAUGE,
        &["client"],
        samples,
    )
}

/// The pooler metrics. Empty if no pooler runs.
pub(super) fn pool_metrics(http: &HttpState) -> Vec<MetricFamily> {
    let report = http
        .node
        .joined()
        .and_then(|joined| joined.published.borrow().report.clone());
    let pools = report.map(|report| report.pools).unwrap_or_default();
    if pools.is_empty() {
        return Vec::new();
    }
    let of_each = |name, help, value: fn(&PoolReport) -> u64| {
        let samples = pools.iter().map(|pool| {
            let port = match pool.read_only {
                true => "read-only",
                false => "read-write",
            };
            (vec![port.to_owned()], value(pool) as f64)
        });
        labelled(name, help, MetricType::GAUGE, &["port"], samples)
    };
    vec![
        of_each("pgha_pool_clients", "Clients of the pooler.", |pool| {
            pool.clients
        }),
        of_each(
            "pgha_pool_waiting",
            "Clients that wait for a session of PostgreSQL.",
            |pool| pool.waiting,
        ),
        of_each(
            "pgha_pool_sessions",
            "Its sessions of PostgreSQL.",
            |pool| pool.servers,
        ),
    ]
}

/// The disk metrics. Empty during a sidecar's first seconds.
pub(super) fn disk_metrics(http: &HttpState) -> Vec<MetricFamily> {
    let published = http
        .node
        .joined()
        .map(|joined| joined.published.borrow().clone());
    let disks = published.iter().flat_map(|it| &it.facts.disks);
    let of_each = |name, help, value: fn(&Disk) -> Option<u64>| {
        let sample = |disk: &Disk| Some((vec![disk.holds.join(",")], value(disk)? as f64));
        let samples: Vec<_> = disks.clone().filter_map(sample).collect();
        (!samples.is_empty()).then(|| labelled(name, help, MetricType::GAUGE, &["holds"], samples))
    };
    let all = [
        of_each("pgha_disk_total_bytes", "Size of the disk.", |disk| {
            Some(disk.total_bytes)
        }),
        of_each(
            "pgha_disk_spare_bytes",
            "What is free beside the reserve.",
            |disk| Some(disk.spare_bytes),
        ),
        of_each(
            "pgha_disk_held_bytes",
            "The part of the reserve that the sidecar holds.",
            |disk| Some(disk.held_bytes),
        ),
        of_each(
            "pgha_disk_full_in_seconds",
            "When the disk is full at its present pace.",
            |disk| disk.full_in_seconds,
        ),
    ];
    all.into_iter().flatten().collect()
}

pub(super) fn proxy_metrics(stats: &Stats) -> impl Iterator<Item = MetricFamily> {
    let bytes = [
        ("bytes_to_server_total", stats.bytes_to_server_total()),
        ("bytes_to_client_total", stats.bytes_to_client_total()),
    ];
    let counters = stats.counters().into_iter().chain(bytes);
    counters.map(|(name, value)| {
        let kind = if name.ends_with("_now") {
            MetricType::GAUGE
        } else {
            MetricType::COUNTER
        };
        family(&format!("pgha_proxy_{name}"), "", kind, value)
    })
}

/// The backup metrics. Empty without a repository.
pub(super) fn backup_metrics(http: &Context) -> Vec<MetricFamily> {
    let report = http
        .node
        .joined()
        .and_then(|joined| joined.published.borrow().report.clone());
    let Some(report) = report.and_then(|report| report.backup) else {
        return Vec::new();
    };
    let problems = report.findings.len() as u64;
    let help = "What is wrong with the backups, as `pgha-ctl doctor` tells.";
    let mut families = vec![gauge("pgha_backup_problems", help, problems)];
    let mut add = |name: &str, help: &str, value: Option<u64>| {
        let value = value.filter(|value| *value > 0);
        families.extend(value.map(|value| gauge(name, help, value)));
    };
    add(
        "pgha_backup_archived_timestamp_seconds",
        "When the newest WAL file was seen in the repository.",
        report.archived_at,
    );
    if let Some(restore_test) = &report.restore_test {
        let (at, seconds) = (restore_test.at, restore_test.seconds);
        let passed = restore_test.failed.is_none();
        add(
            "pgha_backup_proof_timestamp_seconds",
            "When this member last restored a backup.",
            passed.then_some(at),
        );
        add(
            "pgha_backup_proof_duration_seconds",
            "How long that took.",
            passed.then_some(seconds.max(1)),
        );
    }
    let own = http.node.config.backup.as_ref();
    let directory = own.and_then(|own| own.repository.directory());
    add(
        "pgha_backup_free_bytes",
        "Room in the repository, where it is a directory.",
        directory.and_then(|directory| free_space(directory.as_ref())),
    );
    if let Some(kept) = &report.kept {
        let (first, last) = (kept.started, kept.ended);
        let each = [
            (
                "pgha_backup_count",
                "Backups in the repository.",
                kept.count,
            ),
            (
                "pgha_backup_oldest_end_timestamp_seconds",
                "From when on one can go back.",
                kept.oldest,
            ),
            (
                "pgha_backup_last_start_timestamp_seconds",
                "Begin of the newest backup.",
                first,
            ),
            ("pgha_backup_last_end_timestamp_seconds", "Its end.", last),
            ("pgha_backup_last_bytes", "Data in it.", kept.bytes),
            (
                "pgha_backup_stored_bytes",
                "What all backups take, without WAL.",
                kept.stored_bytes,
            ),
        ];
        families.extend(each.map(|(name, help, value)| gauge(name, help, value)));
    }
    families
}

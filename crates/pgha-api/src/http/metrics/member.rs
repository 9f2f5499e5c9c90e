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
            "1 if this member is accepting writes (its gate is open).",
            http.gate.is_open().into(),
        ),
        gauge(
            "pgha_is_primary",
            "1 if this member is the primary.",
            (role == Role::Primary).into(),
        ),
        gauge(
            "pgha_is_replica",
            "1 if this member is a replica.",
            (role == Role::Replica).into(),
        ),
        gauge(
            "pgha_is_healthy",
            "1 if this member is healthy, as reported by /health.",
            http.is_healthy().into(),
        ),
    ];
    families.extend(lag.map(|lag| {
        let help = "Bytes of WAL not yet replayed on this member.";
        gauge("pgha_replay_lag_bytes", help, lag)
    }));
    if let Some(own) = http.node.access.certificate() {
        let valid = own.validity_period();
        families.extend([
            gauge(
                "pgha_certificate_start_timestamp_seconds",
                "Start of validity of this member's certificate, as Unix time.",
                valid.start.as_secs(),
            ),
            gauge(
                "pgha_certificate_end_timestamp_seconds",
                "Expiry of this member's certificate, as Unix time.",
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
                "Raft ID of this member.",
                store.binding().map_or(0, |binding| binding.raft_id.0),
            ),
            gauge(
                "pgha_epoch",
                "Latest epoch applied on this member.",
                epoch.0,
            ),
            gauge(
                "pgha_raft_term",
                "Latest Raft term seen by this member.",
                raft.term,
            ),
            gauge(
                "pgha_raft_is_leader",
                "1 if this member is the Raft leader.",
                raft.is_leader.into(),
            ),
            gauge(
                "pgha_quorum",
                "1 if a quorum is reachable.",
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
    let busiest = http.stats.busiest_clients(CLIENTS_MAX).into_iter();
    let samples = busiest.map(|(client, count)| (vec![client.to_string()], count as f64));
    labelled(
        "pgha_client_sessions",
        "Number of sessions per client, for the busiest clients.",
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
        of_each(
            "pgha_pool_clients",
            "Number of client connections to the pooler.",
            |pool| pool.clients,
        ),
        of_each(
            "pgha_pool_waiting",
            "Number of pooler clients waiting for a server connection.",
            |pool| pool.waiting,
        ),
        of_each(
            "pgha_pool_sessions",
            "Number of server connections from the pooler to PostgreSQL.",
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
            "Free disk space, excluding the reserve.",
            |disk| Some(disk.spare_bytes),
        ),
        of_each(
            "pgha_disk_held_bytes",
            "Part of the disk reserve currently allocated by the sidecar.",
            |disk| Some(disk.held_bytes),
        ),
        of_each(
            "pgha_disk_full_in_seconds",
            "Estimated time until the disk is full at the current growth rate.",
            |disk| disk.full_in_seconds,
        ),
    ];
    all.into_iter().flatten().collect()
}

pub(super) fn proxy_metrics(stats: &Stats) -> impl Iterator<Item = MetricFamily> {
    let bytes = ["bytes_to_server_total", "bytes_to_client_total"]
        .into_iter()
        .zip(stats.bytes_total());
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
    let help = "Number of backup problems reported by `pgha-ctl doctor`.";
    let mut families = vec![gauge("pgha_backup_problems", help, problems)];
    if let Some(at) = report.restorable_at {
        let now = u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or_default();
        let help = "Age of the newest point that the backup repository can restore.";
        families.push(gauge(
            "pgha_backup_restorable_age_seconds",
            help,
            now.saturating_sub(at),
        ));
    }
    let mut add = |name: &str, help: &str, value: Option<u64>| {
        let value = value.filter(|value| *value > 0);
        families.extend(value.map(|value| gauge(name, help, value)));
    };
    add(
        "pgha_backup_archived_timestamp_seconds",
        "When the latest WAL file was seen in the backup repository, as Unix time.",
        report.archived_at,
    );
    if let Some(restore_test) = &report.restore_test {
        let (at, seconds) = (restore_test.at, restore_test.seconds);
        let passed = restore_test.failed.is_none();
        add(
            "pgha_backup_proof_timestamp_seconds",
            "Time of this member's last test restore, if it succeeded, as Unix time.",
            passed.then_some(at),
        );
        add(
            "pgha_backup_proof_duration_seconds",
            "Duration of this member's last test restore, if it succeeded.",
            passed.then_some(seconds.max(1)),
        );
    }
    let own = http.node.config.backup.as_ref();
    let directory = own.and_then(|own| own.repository.directory());
    add(
        "pgha_backup_free_bytes",
        "Free space in the backup repository, if it is a directory.",
        directory.and_then(|directory| free_space(directory.as_ref())),
    );
    if let Some(kept) = &report.kept {
        let (first, last) = (kept.started, kept.ended);
        let each = [
            (
                "pgha_backup_count",
                "Number of backups in the repository.",
                kept.count,
            ),
            (
                "pgha_backup_oldest_end_timestamp_seconds",
                "End of the oldest backup (the earliest recovery target), as Unix time.",
                kept.oldest,
            ),
            (
                "pgha_backup_last_start_timestamp_seconds",
                "Start of the latest backup, as Unix time.",
                first,
            ),
            (
                "pgha_backup_last_end_timestamp_seconds",
                "End of the latest backup, as Unix time.",
                last,
            ),
            (
                "pgha_backup_last_bytes",
                "Size of the data in the latest backup.",
                kept.bytes,
            ),
            (
                "pgha_backup_stored_bytes",
                "Repository space used by all backups, excluding WAL.",
                kept.stored_bytes,
            ),
        ];
        families.extend(each.map(|(name, help, value)| gauge(name, help, value)));
    }
    families
}

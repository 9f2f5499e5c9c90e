//! The metrics of the health checks.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::HealthMonitor;

/// A gauge, or a counter if its name ends in `_total`.
pub struct Metric {
    pub name: &'static str,
    pub help: &'static str,
    pub value: u64,
}

/// Reads the current values. A witness has none.
pub fn read(monitor: &HealthMonitor) -> Vec<Metric> {
    let Some(server) = &monitor.node.server else {
        return Vec::new();
    };
    let checks = &monitor.checks;
    let metric = |name, help, value| Metric { name, help, value };
    let load = |name, help, value: &AtomicU64| metric(name, help, value.load(Relaxed));
    vec![
        metric(
            "pgha_sorts_differently",
            "1 if this host's sort order differs from that of the indexes (collation mismatch).",
            (!server.differing_collations().is_empty()).into(),
        ),
        load(
            "pgha_stale_indexes",
            "Number of indexes that must be rebuilt to match this primary's collations.",
            &checks.stale_indexes,
        ),
        load(
            "pgha_damaged_pages",
            "Number of known corrupt pages on this member.",
            &checks.corrupt_pages,
        ),
        load(
            "pgha_damage_found_total",
            "Number of times corruption was detected on this member.",
            &checks.corruption_found,
        ),
        load(
            "pgha_verified_timestamp_seconds",
            "Time of the last complete scrub, as Unix time.",
            &checks.scrubbed_at,
        ),
        load(
            "pgha_vacuum_held_transactions",
            "Number of transactions by which vacuum is held back on this member.",
            &checks.vacuum_held,
        ),
        load(
            "pgha_vacuum_holders_ended_total",
            "Number of times vacuum.hold_max terminated something that was holding back vacuum.",
            &checks.holders_terminated,
        ),
        load(
            "pgha_archive_wait_seconds",
            "Age of the oldest WAL file that is waiting to be archived; 0 if there is none.",
            &checks.archive_wait,
        ),
        load(
            "pgha_lock_queue_sessions",
            "Number of sessions blocked behind a statement that is waiting for a table lock.",
            &checks.lock_queue,
        ),
        load(
            "pgha_lock_queues_cancelled_total",
            "Number of statements cancelled by lock_queue_max.",
            &checks.queue_heads_cancelled,
        ),
    ]
}

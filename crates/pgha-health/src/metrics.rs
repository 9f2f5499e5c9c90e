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
            "1 where this host sorts text in another order than the indexes have.",
            (!server.differing_collations().is_empty()).into(),
        ),
        load(
            "pgha_stale_indexes",
            "Indexes that are to be rebuilt for this primary's order of text.",
            &checks.stale_indexes,
        ),
        load(
            "pgha_damaged_pages",
            "Pages that are known to be damaged here.",
            &checks.corrupt_pages,
        ),
        load(
            "pgha_damage_found_total",
            "How often damaged pages were found here.",
            &checks.corruption_found,
        ),
        load(
            "pgha_verified_timestamp_seconds",
            "When all pages were last read, in seconds since 1970.",
            &checks.scrubbed_at,
        ),
        load(
            "pgha_vacuum_held_transactions",
            "By how many transactions something here holds vacuum back.",
            &checks.vacuum_held,
        ),
        load(
            "pgha_vacuum_holders_ended_total",
            "What vacuum.hold_max has ended.",
            &checks.holders_terminated,
        ),
        load(
            "pgha_lock_queue_sessions",
            "Sessions behind a statement that waits for a table.",
            &checks.lock_queue,
        ),
        load(
            "pgha_lock_queues_cancelled_total",
            "Statements that lock_queue_max has cancelled.",
            &checks.queue_heads_cancelled,
        ),
    ]
}

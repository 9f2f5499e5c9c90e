//! What the checks of this member's data and sessions have found.

use std::sync::atomic::{AtomicU64, Ordering};

use pgha_node::context::Context;
use prometheus::proto::{MetricFamily, MetricType};

use super::{family, gauge};

/// None on a witness.
pub(super) fn of_the_checks(context: &Context) -> Vec<MetricFamily> {
    let Some(server) = &context.node.server else {
        return Vec::new();
    };
    let checks = &context.checks;
    let now = |name, help, value: &AtomicU64| gauge(name, help, value.load(Ordering::Relaxed));
    let total = |name, help, value: &AtomicU64| {
        family(
            name,
            help,
            MetricType::COUNTER,
            value.load(Ordering::Relaxed),
        )
    };
    vec![
        gauge(
            "pgha_sorts_differently",
            "1 where this host sorts text in another order than the indexes have.",
            (!server.differing_collations().is_empty()).into(),
        ),
        now(
            "pgha_stale_indexes",
            "Indexes that are to be rebuilt for this primary's order of text.",
            &checks.stale_indexes,
        ),
        now(
            "pgha_damaged_pages",
            "Pages that are known to be damaged here.",
            &checks.damaged_pages,
        ),
        total(
            "pgha_damage_found_total",
            "How often damaged pages were found here.",
            &checks.damage_found,
        ),
        now(
            "pgha_verified_timestamp_seconds",
            "When all pages were last read, in seconds since 1970.",
            &checks.verified_at,
        ),
        now(
            "pgha_vacuum_held_transactions",
            "By how many transactions something here holds vacuum back.",
            &checks.vacuum_held,
        ),
        total(
            "pgha_vacuum_holders_ended_total",
            "What vacuum.hold_max has ended.",
            &checks.holders_ended,
        ),
        now(
            "pgha_lock_queue_sessions",
            "Sessions behind a statement that waits for a table.",
            &checks.lock_queue,
        ),
        total(
            "pgha_lock_queues_cancelled_total",
            "Statements that lock_queue_max has cancelled.",
            &checks.heads_cancelled,
        ),
    ]
}
